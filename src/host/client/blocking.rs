//! Calls that block, for commands. An error is the text to print, or the [`Failure`] that ends the command.

use std::future::Future;
use std::pin::Pin;
use std::sync::OnceLock;

use lockstep_proto::etcdserverpb::auth_client::AuthClient;
use lockstep_proto::etcdserverpb::downgrade_request::DowngradeAction;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::locksteppb::{SizesRequest, SizesResponse, TenantChange, TenantList, TenantListRequest};
use lockstep_proto::method::Method;
use prost::Message;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Response, Status};

use super::failure::{Failure, code};
use super::retry::NO_LEADER;
use super::{BACKOFF, Channel, Client, Retry, cluster, final_text, kv, lease, maintenance, stream_error, tenancy};

impl Client {
    pub fn range(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.run(Retry::Yes, request, async |channel, request| kv(channel).range(request).await)
    }

    /// Reads a range as a stream of chunks and merges them.
    pub fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        let failed = |why| Failure::new(code::ERROR, why);
        block_on(async {
            let deadline = self.deadline();
            let seeks_leader = self.endpoints.len() > 1 && !request.serializable;
            let send = async |channel, request| {
                kv(if seeks_leader { self.seek_leader(channel) } else { channel }).range_stream(request).await
            };
            let chunks = loop {
                match self.attempt_on(deadline, request.clone(), &send, &mut None).await {
                    Err(status) if seeks_leader && status.message() == NO_LEADER => sleep(BACKOFF).await,
                    Err(status) if Retry::No.repeats(&status) => sleep(BACKOFF).await,
                    opened => break opened,
                }
            };
            let mut chunks = chunks.map_err(|status| failed(final_text(&status, deadline)))?;
            let mut whole = RangeResponse::default();
            loop {
                let chunk = timeout_at(deadline, chunks.message()).await;
                let chunk = chunk.map_err(|_| failed("context deadline exceeded".into()))?;
                match chunk.map_err(|status| failed(stream_error(&status)))? {
                    Some(chunk) => add(&mut whole, chunk.range_response.unwrap_or_default()),
                    None => return Ok(whole),
                }
            }
        })
    }

    pub fn put(&self, request: PutRequest) -> Result<PutResponse, Failure> {
        self.run(Retry::No, request, async |channel, request| kv(channel).put(request).await)
    }

    pub fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Failure> {
        self.run(Retry::No, request, async |channel, request| kv(channel).delete_range(request).await)
    }

    /// This call ends at the command's timeout. In etcdctl it has no time limit.
    pub fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Failure> {
        self.run(Retry::No, request, async |channel, request| kv(channel).txn(request).await)
    }

    pub fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Failure> {
        self.run(Retry::No, request, async |channel, request| kv(channel).compact(request).await)
    }

    pub fn lease_grant(&self, ttl_s: i64) -> Result<LeaseGrantResponse, String> {
        block_on(self.lease_grant_until(self.deadline(), ttl_s))
    }

    pub fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, String> {
        let send = async |channel, request| lease(channel).lease_revoke(request).await;
        block_on(self.call(self.deadline(), Retry::Yes, LeaseRevokeRequest { id }, send))
    }

    /// This call and [`Client::leases`] end at the command's timeout. In etcdctl they have no time limit.
    pub fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse, String> {
        let send = async |channel, request| lease(channel).lease_time_to_live(request).await;
        block_on(self.call(self.deadline(), Retry::Yes, LeaseTimeToLiveRequest { id, keys }, send))
    }

    pub fn leases(&self) -> Result<LeaseLeasesResponse, String> {
        let send = async |channel, request| lease(channel).lease_leases(request).await;
        block_on(self.call(self.deadline(), Retry::Yes, LeaseLeasesRequest {}, send))
    }

    pub fn member_list(&self, linearizable: bool) -> Result<MemberListResponse, Failure> {
        let request = MemberListRequest { linearizable };
        self.run(Retry::Yes, request, async |channel, request| cluster(channel).member_list(request).await)
    }

    pub fn member_add(&self, request: MemberAddRequest) -> Result<MemberAddResponse, Failure> {
        self.run(Retry::No, request, async |channel, request| cluster(channel).member_add(request).await)
    }

    pub fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Failure> {
        let request = MemberRemoveRequest { id };
        self.run(Retry::No, request, async |channel, request| cluster(channel).member_remove(request).await)
    }

    pub fn member_update(&self, request: MemberUpdateRequest) -> Result<MemberUpdateResponse, Failure> {
        self.run(Retry::No, request, async |channel, request| cluster(channel).member_update(request).await)
    }

    pub fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Failure> {
        let request = MemberPromoteRequest { id };
        self.run(Retry::No, request, async |channel, request| cluster(channel).member_promote(request).await)
    }

    pub fn downgrade(&self, request: DowngradeRequest) -> Result<DowngradeResponse, Failure> {
        // A second cancel would end a migration, where the first one has only ended a downgrade.
        let retry = if request.action() == DowngradeAction::Cancel { Retry::No } else { Retry::Yes };
        self.run(retry, request, async |channel, request| maintenance(channel).downgrade(request).await)
    }

    pub fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse, Failure> {
        let request = MoveLeaderRequest { target_id };
        self.run(Retry::Yes, request, async |channel, request| maintenance(channel).move_leader(request).await)
    }

    pub fn alarm(&self, deadline: Instant, request: AlarmRequest) -> Result<AlarmResponse, Failure> {
        let send = async |channel, request| maintenance(channel).alarm(request).await;
        let answer = block_on(self.call(deadline, Retry::Yes, request, send));
        answer.map_err(|why| Failure::new(code::ERROR, why))
    }

    /// Sends the request to one endpoint. The error is the text to print.
    pub fn status(&self, endpoint: &str) -> Result<StatusResponse, String> {
        let (client, deadline) = (self.at(endpoint), self.deadline());
        let send = async |channel, request| maintenance(channel).status(request).await;
        block_on(client.call(deadline, Retry::Yes, StatusRequest {}, send))
    }

    /// Sends the request to one endpoint. The error is the text to print.
    pub fn hash_kv(&self, endpoint: &str, request: HashKvRequest) -> Result<HashKvResponse, String> {
        let (client, deadline) = (self.at(endpoint), self.deadline());
        let send = async |channel, request| maintenance(channel).hash_kv(request).await;
        block_on(client.call(deadline, Retry::Yes, request, send))
    }

    pub fn tenant_change(&self, request: TenantChange) -> Result<TenantList, Failure> {
        self.run(Retry::No, request, async |channel, request| tenancy(channel).change(request).await)
            .map_err(of_tenancy)
    }

    pub fn tenant_list(&self, request: TenantListRequest) -> Result<TenantList, Failure> {
        self.run(Retry::Yes, request, async |channel, request| tenancy(channel).list(request).await).map_err(of_tenancy)
    }

    pub fn sizes(&self, request: SizesRequest) -> Result<SizesResponse, Failure> {
        self.run(Retry::Yes, request, async |channel, request| tenancy(channel).sizes(request).await)
            .map_err(of_tenancy)
    }

    fn run<Q: Method + Message + Clone, A, F>(
        &self,
        retry: Retry,
        request: Q,
        send: impl Fn(Channel, Q) -> F,
    ) -> Result<A, Failure>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let answer = block_on(self.call(self.deadline(), retry, request, send));
        answer.map_err(|why| Failure::new(code::ERROR, why))
    }
}

/// No script expects the texts of Go's client for these calls.
fn of_tenancy(failure: Failure) -> Failure {
    let text = match failure.message.as_deref().and_then(|text| text.split_once(" desc = ")) {
        Some(("rpc error: code = Unimplemented", _)) => {
            "this endpoint is an etcd or a proxy; use --endpoints with a member of Lockstep"
        }
        Some((_, text)) => text,
        None => return failure,
    };
    Failure::new(failure.code, text)
}

macro_rules! auth_calls {
    ($($name:ident $request:ident $response:ident $retry:ident)*) => {
        /// The calls about users and roles. They end at the command's timeout; in etcdctl, only those of the commands
        /// `auth …` have a time limit.
        impl Client {
            $(pub fn $name(&self, request: $request) -> Result<$response, Failure> {
                let send = async |channel: Channel, request| {
                    let client = AuthClient::new(channel.service);
                    client.max_decoding_message_size(channel.receive_bytes_max).$name(request).await
                };
                self.run(Retry::$retry, request, send)
            })*
        }
    };
}

auth_calls! {
    auth_enable AuthEnableRequest AuthEnableResponse No
    auth_disable AuthDisableRequest AuthDisableResponse No
    auth_status AuthStatusRequest AuthStatusResponse Yes
    user_add AuthUserAddRequest AuthUserAddResponse No
    user_get AuthUserGetRequest AuthUserGetResponse Yes
    user_list AuthUserListRequest AuthUserListResponse Yes
    user_delete AuthUserDeleteRequest AuthUserDeleteResponse No
    user_change_password AuthUserChangePasswordRequest AuthUserChangePasswordResponse No
    user_grant_role AuthUserGrantRoleRequest AuthUserGrantRoleResponse No
    user_revoke_role AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse No
    role_add AuthRoleAddRequest AuthRoleAddResponse No
    role_get AuthRoleGetRequest AuthRoleGetResponse Yes
    role_list AuthRoleListRequest AuthRoleListResponse Yes
    role_delete AuthRoleDeleteRequest AuthRoleDeleteResponse No
    role_grant_permission AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse No
    role_revoke_permission AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse No
}

/// The runtime of the program. It has a single thread, which is enough for one command.
pub fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built")
    })
}

/// Runs a future on [`runtime`]. The future's type is erased, because tokio's scheduler would otherwise be compiled
/// once for each caller.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    #[inline(never)]
    fn run(future: Pin<Box<dyn Future<Output = ()> + '_>>) {
        runtime().block_on(future);
    }
    let mut output = None;
    run(Box::pin(async { output = Some(future.await) }));
    output.expect("the future has ended")
}

/// Adds a chunk to the whole response, as protobuf merges two messages.
fn add(whole: &mut RangeResponse, chunk: RangeResponse) {
    whole.header = chunk.header.or(whole.header);
    whole.more |= chunk.more;
    whole.count = if chunk.count == 0 { whole.count } else { chunk.count };
    whole.kvs.extend(chunk.kvs);
}
