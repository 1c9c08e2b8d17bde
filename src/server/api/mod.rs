//! etcd's gRPC services, one file each. A service checks a request, passes it to the [`Node`], and fills in the
//! answer's header. All other decisions are made by the node and by the code in `member/`.

mod asked;
pub mod auth;
pub mod budget;
mod chunked_range;
mod cluster;
mod counted;
mod damage;
mod direct;
mod downgrade;
mod election;
mod gzip;
mod health;
mod held_view;
mod keep_alive;
pub(crate) mod kv;
mod lease;
mod lease_forwarder;
mod lease_rights;
mod lock;
mod maintenance;
mod queue;
mod range_stream;
mod reader;
pub mod snapshot;
mod stream_codec;
mod tenancy;
pub(crate) mod watch;
mod watch_body;
mod watch_load;
mod watch_rights;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::Error as StoreError;
use lockstep_proto::etcdserverpb::auth_server::AuthServer;
use lockstep_proto::etcdserverpb::cluster_server::ClusterServer;
use lockstep_proto::etcdserverpb::kv_server::KvServer;
use lockstep_proto::etcdserverpb::lease_server::LeaseServer;
use lockstep_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use lockstep_proto::health::health_server::HealthServer;
use lockstep_proto::locksteppb::tenancy_server::TenancyServer;
use lockstep_proto::v3electionpb::election_server::ElectionServer;
use lockstep_proto::v3lockpb::lock_server::LockServer;
use tokio::sync::SemaphorePermit;
use tonic::{Code, Status};

pub(crate) use self::budget::Permit;
use crate::cluster::reconfigure::Reconfigure;
use crate::connection::direct::Direct;
use crate::connection::limits::Account;
use crate::node::Node;
use crate::peer::LeaseClient;
use crate::telemetry::process::METRICS;
use crate::telemetry::{Telemetry, traces};

/// As in etcd, a gRPC message may be longer than `--max-request-bytes` by this much.
pub(super) const GRPC_OVERHEAD_BYTES: usize = 512 << 10;

/// The largest message that the services accept.
pub(crate) fn max_message_bytes(node: &Node) -> usize {
    node.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES)
}

/// The error for a request that would exceed a limit on concurrent work.
pub(crate) fn too_many_requests() -> Status {
    status(EtcdError::TooManyRequests)
}

/// See [`Account::unsized_answer`]. A request that does not come from a client needs no turn.
async fn unsized_answer<'a>(node: &Node, account: Option<&'a Account>) -> Result<Option<SemaphorePermit<'a>>, Status> {
    let Some(account) = account else { return Ok(None) };
    account.unsized_answer(node.request_timeout).await.map(Some)
}

/// The services for the client listeners.
pub(crate) struct Services {
    pub router: Router,
    /// For the calls that skip the router.
    pub direct: Option<Direct>,
    /// For calls in process.
    pub(crate) kv: Arc<kv::Kv>,
}

pub(crate) fn services(node: Arc<Node>, reconfigure: Arc<Reconfigure>, max_txn_ops: usize) -> Services {
    let max_request = max_message_bytes(&node);
    macro_rules! serve {
        ($server:ident, $service:expr) => {
            $server::from_arc($service)
                .max_decoding_message_size(max_request)
                .max_encoding_message_size(i32::MAX as usize)
        };
    }
    let budget = budget::Budget::new(node.request_timeout);
    let kv = Arc::new(kv::Kv { node: node.clone(), max_txn_ops, budget });
    let lease = Arc::new(lease::Lease {
        node: node.clone(),
        transport: reconfigure.transport.clone(),
        leader: LeaseClient::of(node.peers()),
    });
    let queues = queue::Queues { node: node.clone(), kv: kv.clone(), lease: lease.clone() };
    let served = serve!(KvServer, kv.clone());
    let router = tonic::service::Routes::new(served.clone())
        .add_service(serve!(LeaseServer, lease.clone()))
        .add_service(serve!(LockServer, Arc::new(lock::Lock { queues: queues.clone() })))
        .add_service(serve!(ElectionServer, Arc::new(election::Election { queues })))
        .add_service(serve!(
            ClusterServer,
            Arc::new(cluster::Cluster { node: node.clone(), reconfigure: reconfigure.clone() })
        ))
        .add_service(serve!(MaintenanceServer, Arc::new(maintenance::Maintenance::new(node.clone(), reconfigure))))
        .add_service(serve!(AuthServer, Arc::new(auth::Auth { node: node.clone() })))
        .add_service(serve!(HealthServer, Arc::new(health::Health { node: node.clone() })))
        .add_service(
            TenancyServer::new(tenancy::Tenancy(node.clone())).max_decoding_message_size(tenancy::REQUEST_BYTES),
        )
        .add_service(watch::WatchServer { node: node.clone(), max_request })
        .prepare()
        .into_axum_router();
    let router = with_layers(router, max_request, node.telemetry.clone());
    if let Some(tracer) = node.telemetry.tracer.clone() {
        let router = router.layer(axum::middleware::from_fn_with_state(tracer, traces::calls::record));
        return Services { router, direct: None, kv };
    }
    let direct = Direct(Box::new(direct::Services { served, kv: kv.clone(), lease, max_request }));
    Services { router, direct: Some(direct), kv }
}

/// Adds what every gRPC service for clients has: metrics, limits on unfinished messages, gzip, and the errors of
/// grpc-go. The metrics are those of the process.
pub fn layered(services: Router, max_request: usize) -> Router {
    with_layers(services, max_request, Arc::new(Telemetry::new(METRICS.clone())))
}

fn with_layers(services: Router, max_request: usize, telemetry: Arc<Telemetry>) -> Router {
    let finished = services.layer(axum::middleware::map_response(async |response| finish(response)));
    finished.layer(axum::middleware::from_fn_with_state((telemetry, max_request), counted::count))
}

/// Changes responses in ways for which tonic has no option.
fn finish(response: Response) -> Response {
    size_refusals_as_grpc_go(chunked_range::substitute_body(response))
}

fn size_refusals_as_grpc_go(mut response: Response) -> Response {
    let headers = response.headers_mut();
    if headers.get("grpc-status").is_some_and(|code| code == "11")
        && let Some(status) = Status::from_header_map(headers)
    {
        // This cannot fail, because the status was read from headers.
        let _ = as_grpc_go(status).add_header(headers);
    }
    response
}

/// tonic refuses a message that is too large with the code `OutOfRange` and a text of its own. This function
/// replaces that error with grpc-go's, which clients of etcd expect. It returns all other statuses unchanged.
/// Services that receive a stream of requests call this function themselves, because the errors of such a stream
/// are not in the response's headers.
pub(crate) fn as_grpc_go(status: Status) -> Status {
    let refused = status
        .message()
        .strip_prefix("Error, decoded message length too large: found ")
        .and_then(|rest| rest.split_once(" bytes, the limit is: "));
    let Some((found, limit)) = refused.filter(|_| status.code() == Code::OutOfRange) else { return status };
    let limit = limit.trim_end_matches(" bytes");
    Status::resource_exhausted(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

pub(super) fn status(error: EtcdError) -> Status {
    error.into()
}

fn store_status(error: StoreError) -> Status {
    match error {
        StoreError::Compacted => status(EtcdError::Compacted),
        StoreError::FutureRev => status(EtcdError::FutureRev),
        // A compaction has overtaken the view, so the read has to be repeated. Clients retry after this error.
        StoreError::Overtaken => status(EtcdError::TimeoutWaitAppliedIndex),
        StoreError::Storage(_) => damage::concealed(damage::UNREADABLE, error.to_string()),
    }
}
