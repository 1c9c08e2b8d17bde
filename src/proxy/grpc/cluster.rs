//! The members that clients see: the proxies. Clients that look for all endpoints of the cluster then stay behind them.
//!
//! With `--resolver-prefix`, each proxy registers itself with a key below that prefix, which belongs to a lease. The
//! format is that of etcd's client libraries, which find the proxies in the same way.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_host::client::Client;
use lockstep_host::client::lease::Session;
use lockstep_proto::etcdserverpb::{
    LeaseRevokeRequest, LeaseRevokeResponse, Member, MemberListRequest, MemberListResponse, PutRequest, RangeRequest,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use super::caller::Caller;
use super::kv::store::Store;
use super::raw::encode;
use super::upstream::{Repeat, Upstream};

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long each of the proxy's leases may delay the end of the process.
const LEAVE_LIMIT: Duration = Duration::from_millis(500);

pub(super) struct Cluster {
    store: Arc<Store>,
    /// The URL at which clients reach this proxy. Empty: clients see the real members.
    url: String,
    registration: Option<Arc<Registration>>,
}

/// `--resolver-prefix` and `--resolver-ttl`.
pub(super) struct Registration {
    pub prefix: String,
    pub ttl_s: i64,
    pub url: String,
    pub store: Arc<Store>,
    /// For the keep-alives of the proxy's lease.
    pub client: Client,
    pub lease: Mutex<i64>,
}

/// The value of a proxy's key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Endpoint {
    #[serde(default)]
    op: u8,
    #[serde(default)]
    addr: String,
    /// JSON in a string.
    #[serde(default)]
    metadata: serde_json::Value,
}

#[derive(Serialize, Deserialize)]
struct Metadata {
    name: String,
}

impl Cluster {
    pub(super) fn new(store: Arc<Store>, url: String, registration: Option<Arc<Registration>>) -> Cluster {
        Cluster { store, url, registration }
    }

    /// Answers `MemberList`.
    pub(super) async fn members(&self, caller: &Caller, message: Bytes) -> Result<Bytes, Status> {
        if self.url.is_empty() {
            return self.store.upstream.call(caller, MEMBER_LIST, message, Repeat::Yes).await;
        }
        let mut members = match &self.registration {
            Some(registration) => registration.members(caller).await,
            None => Vec::new(),
        };
        if members.is_empty() {
            members.push(Member { name: host_name(), client_ur_ls: vec![self.url.clone()], ..Default::default() });
        }
        Ok(encode(&MemberListResponse { members, ..Default::default() }))
    }
}

impl Registration {
    /// The registered proxies. If they cannot be read, there are none.
    async fn members(&self, caller: &Caller) -> Vec<Member> {
        let prefix = format!("{}/", self.prefix);
        let range_end = prefix_end(prefix.as_bytes());
        let request = RangeRequest { key: prefix.into(), range_end, serializable: true, ..Default::default() };
        let found = self.store.range(caller, request).await.unwrap_or_default();
        let endpoints = found.kvs.iter().filter_map(|kv| serde_json::from_slice::<Endpoint>(&kv.value).ok());
        let member = |endpoint: Endpoint| {
            let metadata = endpoint.metadata.as_str().and_then(|text| serde_json::from_str::<Metadata>(text).ok());
            let name = metadata.map_or_else(String::new, |metadata| metadata.name);
            Member { name, client_ur_ls: vec![endpoint.addr], ..Default::default() }
        };
        endpoints.map(member).collect()
    }

    /// Keeps this proxy registered.
    pub(super) async fn keep(self: Arc<Registration>) {
        loop {
            match self.register().await {
                Ok(mut session) => {
                    info!(addr = self.url, "lease-ttl" = self.ttl_s, "registered session with lease");
                    session.expired().await;
                    warn!("session expired; possible network partition or server restart");
                    warn!("creating a new session to rejoin");
                }
                Err(error) => warn!(error, "failed to create a session"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn register(&self) -> Result<Session, String> {
        let session = Session::open(&self.client, self.ttl_s).await?;
        *self.lease.lock() = session.lease;
        let metadata = serde_json::to_string(&Metadata { name: host_name() }).unwrap_or_default();
        let endpoint = Endpoint { op: 0, addr: self.url.clone(), metadata: metadata.into() };
        let value = serde_json::to_string(&endpoint).unwrap_or_default().into();
        let key = format!("{}/{}", self.prefix, self.url).into();
        let request = PutRequest { key, value, lease: session.lease, ..Default::default() };
        let stored = self.store.put(&Caller::default(), request).await;
        stored.map(|_| session).map_err(|status| status.message().to_owned())
    }
}

/// Revokes the leases of this proxy before it ends, so that no client looks for it, and nobody waits for its keys.
pub(super) async fn leave(upstream: &Upstream, leases: impl IntoIterator<Item = i64>) {
    const PATH: &str = "/etcdserverpb.Lease/LeaseRevoke";
    for id in leases.into_iter().filter(|id| *id != 0) {
        let (caller, request) = (Caller::default(), LeaseRevokeRequest { id });
        let revoking = upstream.ask::<LeaseRevokeResponse>(&caller, PATH, &request, Repeat::Yes);
        // Otherwise the lease expires after its TTL.
        let _ = timeout(LEAVE_LIMIT, revoking).await;
    }
}

/// `--endpoints-auto-sync-interval`: uses the endpoints that the voters advertise. The given ones stay, too, while
/// there is a learner: they may lead to a replica, which can be all that is left of the cluster.
pub(super) async fn follow_members(upstream: Arc<Upstream>, interval: Duration) {
    let given = upstream.endpoints();
    loop {
        sleep(interval).await;
        let request = MemberListRequest::default();
        let members = upstream.ask::<MemberListResponse>(&Caller::default(), MEMBER_LIST, &request, Repeat::Yes).await;
        match members {
            Ok(response) => {
                let voters = response.members.iter().filter(|member| !member.name.is_empty() && !member.is_learner);
                let mut endpoints = Vec::from_iter(voters.flat_map(|member| member.client_ur_ls.clone()));
                if response.members.iter().any(|member| member.is_learner) {
                    endpoints.extend(Vec::from_iter(given.iter().filter(|url| !endpoints.contains(url)).cloned()));
                }
                if !endpoints.is_empty() {
                    upstream.set_endpoints(endpoints);
                }
            }
            Err(status) => warn!(error = status.message(), "auto sync endpoints failed"),
        }
    }
}

fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}
