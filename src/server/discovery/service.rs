//! v3 discovery: the members of a new cluster find each other in the store of another cluster, the discovery service.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size    the size of the new cluster, which its operator has written
//! /_etcd/registry/TOKEN/members/ID      the peer URLs of a member, in the format of --initial-cluster
//! ```
//!
//! `registry` says what happens with these keys.

use lockstep_host::client::channel::Dialing;
use lockstep_host::client::credentials::Identity;
use lockstep_host::client::{Client, Log, Settings, final_text, is_transient, kv};
use lockstep_host::net::dialer::Dialer;
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use tokio::time::Instant;
use tonic::Status;
use tracing::{info, warn};

use super::Error;
use super::registry::{self, Entry, Failure, Registry, SIZE_INVALID, refused};
use crate::config::discovery::Service;

const MESSAGE_BYTES_MAX: usize = 2 << 20;

const SIZE_MISSING: &str = "discovery: size key not found";

/// The keys of one token.
struct Keys {
    client: Client,
    prefix: String,
}

/// Finds the members of a new cluster, see [`registry::find`].
pub(super) async fn find(service: &Service, own: Option<&Entry>) -> Result<String, Error> {
    let (token, endpoints) = (&service.token, service.endpoints.join(","));
    info!("discovery-token" = token, "discovery-endpoints" = endpoints, "Bootstrapping cluster using v3 discovery.");
    let found = registry::find(&endpoints, async || Keys::open(service).await, own).await;
    match &found {
        Ok(cluster) => info!("discovery-token" = token, cluster, "discovery joined cluster successfully"),
        Err(Error::Other(error)) => {
            if let Some(advice) = advice(error, token) {
                warn!("discovery-token" = token, "{advice}");
            }
        }
        Err(Error::ClusterIsFull) => {}
    }
    found
}

/// What the operator can do about an error whose text does not say it.
fn advice(error: &str, token: &str) -> Option<String> {
    match error {
        SIZE_MISSING | SIZE_INVALID => Some(format!(
            "write the number of members to the discovery service first: etcdctl put \
             /_etcd/registry/{token}/_config/size 3"
        )),
        "etcdserver: user name is empty" => {
            Some("the discovery service has users: set --discovery-user and --discovery-password".to_owned())
        }
        _ => None,
    }
}

impl Keys {
    async fn open(service: &Service) -> Result<Keys, Failure> {
        let timeout = Some(service.dial_timeout).filter(|timeout| !timeout.is_zero());
        let mut dialing = Dialing {
            dialer: Dialer::for_client(timeout),
            is_tls: false,
            keepalive_time: service.keepalive_time,
            keepalive_timeout: service.keepalive_timeout,
            keeps_idle_alive: true,
            window_bytes: None,
        };
        dialing.use_security(service.security.clone(), &service.endpoints).map_err(refused)?;
        let settings = Settings {
            endpoints: service.endpoints.clone(),
            command_timeout: service.request_timeout,
            dialing,
            identity: Identity::new(service.user.clone()),
            send_bytes_max: MESSAGE_BYTES_MAX,
            receive_bytes_max: MESSAGE_BYTES_MAX,
            // The failures are logged here.
            report: |_| (),
        };
        let client = Client::new(&settings, service.endpoints.clone(), Log::Command).map_err(refused)?;
        client.log_in().await.map_err(|error| match error.starts_with("etcdserver: ") {
            true => refused(error),
            false => {
                let what = "failed to log in to discovery service";
                Failure::Passing { what, error, cause: String::new() }
            }
        })?;
        Ok(Keys { client, prefix: format!("/_etcd/registry/{}", service.token) })
    }

    async fn range(&self, request: RangeRequest, what: &'static str) -> Result<RangeResponse, Failure> {
        let deadline = self.client.deadline();
        let send = async |channel, request| kv(channel).range(request).await;
        let found = self.client.attempt_on(deadline, request, &send, &mut None).await;
        found.map_err(|status| failure(what, &status, deadline))
    }

    fn member_key(&self, id: &str) -> String {
        format!("{}/members/{id}", self.prefix)
    }
}

impl Registry for Keys {
    const INVALID_URL: &str = "discovery: invalid peer URL";

    async fn size(&self) -> Result<String, Failure> {
        let key = format!("{}/_config/size", self.prefix).into();
        let found = self
            .range(RangeRequest { key, ..Default::default() }, "failed to get cluster size from discovery service")
            .await?;
        let size = found.kvs.first().ok_or_else(|| refused(SIZE_MISSING))?;
        Ok(String::from_utf8_lossy(&size.value).into_owned())
    }

    async fn members(&self) -> Result<Vec<Entry>, Failure> {
        let directory = format!("{}/members/", self.prefix);
        let request = RangeRequest {
            key: directory.clone().into(),
            // The byte after the slash: the range has all keys that begin with `key`.
            range_end: format!("{}/members0", self.prefix).into(),
            sort_order: SortOrder::Ascend as i32,
            sort_target: SortTarget::Create as i32,
            ..Default::default()
        };
        let found = self.range(request, "failed to get cluster members from discovery service").await?;
        let members = found.kvs.iter().filter_map(|kv| {
            let (key, member) = (String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value));
            if !member.contains('=') {
                warn!("memberKey" = %key, "invalid peer info returned from discovery service");
                return None;
            }
            let id = key.strip_prefix(&directory).unwrap_or(&key).to_owned();
            Some(Entry { id, member: member.into_owned() })
        });
        Ok(members.collect())
    }

    async fn register(&self, own: &Entry) -> Result<(), Failure> {
        let (key, value) = (self.member_key(&own.id).into(), own.member.clone().into());
        let request = PutRequest { key, value, ..Default::default() };
        let deadline = self.client.deadline();
        let send = async |channel, request| kv(channel).put(request).await;
        let sent = self.client.attempt_on(deadline, request, &send, &mut None).await;
        sent.map_err(|status| failure("failed to register itself in discovery service", &status, deadline))?;
        Ok(())
    }

    fn same_name(name: &str) -> String {
        format!("discovery: two members have the name {name:?}; start each with its own --name")
    }
}

fn failure(what: &'static str, status: &Status, deadline: Instant) -> Failure {
    let error = final_text(status, deadline);
    if is_transient(status) {
        Failure::Passing { what, error, cause: status.message().to_owned() }
    } else {
        refused(error)
    }
}
