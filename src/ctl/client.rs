//! The client that a command uses. Its settings come from flags and the environment. Its calls block, and their
//! errors end the command.

use std::ffi::OsString;
use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;

use lockstep_proto::etcdserverpb::auth_client::AuthClient;
use lockstep_proto::etcdserverpb::downgrade_request::DowngradeAction;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::method::Method;
use prost::Message;
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status};

use super::flags::Flags;
use super::{Context, Failure, code, discovery, login, say_error, security};
use crate::client::channel::Dialing;
use crate::client::credentials::Identity;
use crate::client::{Channel, Retry, cluster, final_text, kv, lease, maintenance};
pub use crate::client::{Client, Log, RETRY_PAUSE, Settings, is_transient, never, stream_error};
use crate::net::dialer::Dialer;

/// The default maximum message sizes, as in Go's client.
const SEND_BYTES_MAX: usize = 2 << 20;
const RECEIVE_BYTES_MAX: usize = i32::MAX as usize;

impl Settings {
    /// Takes missing flags from the environment, finds the endpoints, chooses the output format, and returns the
    /// settings for the client.
    pub fn read(context: &mut Context) -> Result<Settings, Failure> {
        // Scripts for etcd 3.4 set this variable, so it causes no warning.
        let is_v3 = |(name, value): &(OsString, OsString)| name == "ETCDCTL_API" && (value == "3" || value.is_empty());
        let environment: Vec<_> = std::env::vars_os().filter(|variable| !is_v3(variable)).collect();
        context.flags.fill_from_environment(&context.inherited, &environment)?;
        let flags = &context.flags;
        if flags.bool("debug") {
            flags.show(&context.inherited).iter().for_each(|line| say_error(line));
        }
        for name in ["cert", "key", "cacert"] {
            if flags.changed(name) && flags.bytes(name).is_empty() {
                return Err(Failure::new(code::BAD_ARGS, format!("empty string is passed to --{name} option")));
            }
        }
        let endpoints = discovery::endpoints(flags)?;
        let identity = Identity::read(flags, login::OWN)?;
        context.printer.choose(&flags.text("write-out"), flags.bool("hex"))?;
        let positive = |name: &str| Duration::from_nanos(flags.duration(name).max(0) as u64);
        let limit = |name: &str, default| match usize::try_from(flags.int(name)) {
            Ok(bytes @ 1..) => bytes,
            _ => default,
        };
        let (send, take) = (limit("max-request-bytes", SEND_BYTES_MAX), limit("max-recv-bytes", RECEIVE_BYTES_MAX));
        if flags.int("max-recv-bytes") > 0 && flags.int("max-request-bytes") > flags.int("max-recv-bytes") {
            let text = format!("gRPC message recv limit ({take} bytes) must be greater than send limit ({send} bytes)");
            return Err(Failure::new(code::BAD_CONNECTION, text));
        }
        let timeout = Some(positive("dial-timeout")).filter(|timeout| !timeout.is_zero());
        let mut dialing = Dialing {
            dialer: Dialer { timeout, ..Dialer::default() },
            is_tls: false,
            keepalive_time: positive("keepalive-time"),
            keepalive_timeout: positive("keepalive-timeout"),
            keeps_idle_alive: true,
            window_bytes: None,
        };
        dialing.secure(flags, security::OWN, &endpoints)?;
        Ok(Settings {
            endpoints,
            command_timeout: positive("command-timeout"),
            dialing,
            identity,
            send_bytes_max: send,
            receive_bytes_max: take,
            report: say_error,
        })
    }

    /// Requests an HTTP page of the member at this endpoint, with the token of the user who has logged in. Returns the
    /// status and the body.
    pub async fn page(&self, endpoint: &str, method: &str, path: &str) -> Result<(u16, String), String> {
        let (address, header) = (self.dialing.address(endpoint), self.identity.http_header());
        self.dialing.dialer.request_with(&address, method, path, &header).await
    }

    /// The same settings for the destination of `make-mirror`.
    pub fn for_destination(&self, flags: &Flags, endpoints: Vec<String>) -> Result<Settings, Failure> {
        let mut dialing = self.dialing.clone();
        dialing.secure(flags, security::DESTINATION, &endpoints)?;
        Ok(Settings { endpoints, dialing, identity: Identity::read(flags, login::DESTINATION)?, ..self.clone() })
    }
}

impl Client {
    /// Opens the client for this command line, and logs in.
    pub fn open(context: &mut Context) -> Result<Client, Failure> {
        Client::open_with(&Settings::read(context)?)
    }

    pub fn open_with(settings: &Settings) -> Result<Client, Failure> {
        let client = Client::with(settings, settings.endpoints.clone(), Log::Command)?;
        runtime().block_on(client.log_in()).map_err(|why| Failure::new(code::BAD_CONNECTION, why))?;
        Ok(client)
    }

    pub fn with(settings: &Settings, endpoints: Vec<String>, log: Log) -> Result<Client, Failure> {
        Client::new(settings, endpoints, log).map_err(|why| Failure::new(code::BAD_CONNECTION, why))
    }

    pub fn range(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.run(Retry::Yes, request, async |channel, request| kv(channel).range(request).await)
    }

    /// Reads a range as a stream of chunks and merges them.
    pub fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        let failed = |why| Failure::new(code::ERROR, why);
        runtime().block_on(async {
            let deadline = self.deadline();
            let send = async |channel, request| kv(channel).range_stream(request).await;
            let chunks = self.attempt_on(deadline, request, &send, &mut None).await;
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
        runtime().block_on(self.lease_grant_until(self.deadline(), ttl_s))
    }

    pub fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, String> {
        let send = async |channel, request| lease(channel).lease_revoke(request).await;
        runtime().block_on(self.call(self.deadline(), Retry::Yes, LeaseRevokeRequest { id }, send))
    }

    /// This call and [`Client::leases`] end at the command's timeout. In etcdctl they have no time limit.
    pub fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse, String> {
        let send = async |channel, request| lease(channel).lease_time_to_live(request).await;
        runtime().block_on(self.call(self.deadline(), Retry::Yes, LeaseTimeToLiveRequest { id, keys }, send))
    }

    pub fn leases(&self) -> Result<LeaseLeasesResponse, String> {
        let send = async |channel, request| lease(channel).lease_leases(request).await;
        runtime().block_on(self.call(self.deadline(), Retry::Yes, LeaseLeasesRequest {}, send))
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
        let answer = runtime().block_on(self.call(deadline, Retry::Yes, request, send));
        answer.map_err(|why| Failure::new(code::ERROR, why))
    }

    /// Sends the request to one endpoint. The error is the text to print.
    pub fn status(&self, endpoint: &str) -> Result<StatusResponse, String> {
        let (client, deadline) = (self.at(endpoint), self.deadline());
        let send = async |channel, request| maintenance(channel).status(request).await;
        runtime().block_on(client.call(deadline, Retry::Yes, StatusRequest {}, send))
    }

    /// Sends the request to one endpoint. The error is the text to print.
    pub fn hash_kv(&self, endpoint: &str, request: HashKvRequest) -> Result<HashKvResponse, String> {
        let (client, deadline) = (self.at(endpoint), self.deadline());
        let send = async |channel, request| maintenance(channel).hash_kv(request).await;
        runtime().block_on(client.call(deadline, Retry::Yes, request, send))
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
        let answer = runtime().block_on(self.call(self.deadline(), retry, request, send));
        answer.map_err(|why| Failure::new(code::ERROR, why))
    }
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

/// Adds a chunk to the whole response, as protobuf merges two messages.
fn add(whole: &mut RangeResponse, chunk: RangeResponse) {
    whole.header = chunk.header.or(whole.header);
    whole.more |= chunk.more;
    whole.count = if chunk.count == 0 { whole.count } else { chunk.count };
    whole.kvs.extend(chunk.kvs);
}
