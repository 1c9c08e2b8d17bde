//! A client of etcd's API: endpoints and failover, timeouts, retries, and the error texts of etcd's Go client.
//!
//! ```text
//! channel        opens a gRPC connection to one endpoint
//! first_frame    whether the server at the other end speaks HTTP/2
//! retry          which failed calls are repeated, and where
//! blocking       calls that block, for commands
//! failure        the error of such a call
//! credentials    user, password and token
//! discovery      the endpoints of a cluster in DNS
//! hashes         asks members for their hashes, one etcd at a time
//! http           requests of the v2 API
//! watch          watches that outlast their connection
//! lease          keeps leases alive
//! concurrency    locks and elections
//! warning        the line that Go's client logs for a failed attempt
//! ```
//!
//! Scripts and people know the errors of etcd's Go client, so this client reports failures in the same form: one
//! warning for each failed attempt, and a short error text at the end. A call never waits longer than its deadline.

pub mod blocking;
pub mod channel;
pub mod concurrency;
pub mod credentials;
pub mod discovery;
pub(crate) mod failure;
mod first_frame;
pub mod hashes;
pub mod http;
pub mod lease;
mod retry;
pub mod warning;
pub mod watch;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use lockstep_proto::etcdserverpb::auth_client::AuthClient;
use lockstep_proto::etcdserverpb::cluster_client::ClusterClient;
use lockstep_proto::etcdserverpb::kv_client::KvClient;
use lockstep_proto::etcdserverpb::lease_client::LeaseClient;
use lockstep_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::locksteppb::tenancy_client::TenancyClient;
use lockstep_proto::method::Method;
use parking_lot::Mutex;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::transport;
use tonic::{Code, Response, Status, Streaming};

use self::channel::{Closed, Dialing, Trouble, connect_with};
use self::credentials::{Identity, NOT_ENABLED, Token, needs_login};
use self::retry::{Avoided, Fault, NO_LEADER, as_received, needs_leader, unserved};
pub use self::warning::Log;
use self::warning::{Peer, rpc_error, warning};

/// How the error of a member begins that sends its clients to the other members.
pub const CANNOT_SERVE: &str = "lockstep: this member cannot serve";

const ATTEMPTS_MAX: u32 = 100;
/// An attempt logs in again at most this often.
const LOGINS_MAX: u32 = 3;
const BACKOFF: Duration = Duration::from_millis(25);
/// For calls that are retried until they are answered: the time limit of one attempt, and the pause between two
/// attempts.
const RETRY_LIMIT: Duration = Duration::from_secs(10);
pub const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A call with a longer time limit reports problems with TLS while it waits for a connection. The others report them
/// when they fail.
const SHORT_WAIT: Duration = Duration::from_secs(5);
/// How often a waiting call looks for problems with TLS.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// How to reach a cluster.
#[derive(Clone, Debug)]
pub struct Settings {
    pub endpoints: Vec<String>,
    pub command_timeout: Duration,
    pub dialing: Dialing,
    pub identity: Identity,
    pub send_bytes_max: usize,
    pub receive_bytes_max: usize,
    /// Prints the warnings, one line for each failed attempt, and notices about TLS.
    pub report: fn(&str),
}

/// A client of one cluster. It connects on demand, and keeps the connection for later calls.
#[derive(Clone, Debug)]
pub struct Client {
    pub settings: Settings,
    endpoints: Vec<String>,
    target: String,
    log: Log,
    connection: Arc<Mutex<Connection>>,
}

/// A connection to one endpoint, from which the gRPC client of each service is made. The interceptor in `service`
/// adds the token to each call.
#[derive(Clone, Debug)]
pub struct Channel {
    pub service: Service,
    /// The value for `max_decoding_message_size` of the gRPC clients.
    pub receive_bytes_max: usize,
    transport: transport::Channel,
    peer: Peer,
    /// The index of the endpoint.
    endpoint: usize,
}

#[derive(Debug, Default)]
struct Connection {
    ready: Option<Channel>,
    avoided: Avoided,
}

/// The source of the status of a call that has found no connection because of TLS.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct TlsTrouble(String);

/// Whether a call may be repeated after `Unavailable`. Calls that write keys may not: they could be applied twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    Yes,
    No,
}

type Service = InterceptedService<transport::Channel, Token>;

impl Client {
    /// Fails if there are no endpoints. The error has the text of Go's client.
    pub fn new(settings: &Settings, endpoints: Vec<String>, log: Log) -> Result<Client, String> {
        let Some(first) = endpoints.first() else { return Err("etcdclient: no available endpoints".to_owned()) };
        let target = settings.dialing.address(first).shown().to_string();
        Ok(Client { settings: settings.clone(), target, endpoints, log, connection: Arc::default() })
    }

    /// If authentication is enabled, fetches the token that all clients with these settings use.
    pub async fn log_in(&self) -> Result<(), String> {
        let identity = &self.settings.identity;
        let Some((name, password)) = identity.user() else { return Ok(()) };
        let deadline = self.settings.dialing.dialer.timeout.map_or_else(never, |limit| Instant::now() + limit);
        let request = AuthenticateRequest { name, password };
        let send = |channel: Channel, request| async move {
            let mut client = AuthClient::new(channel.service);
            client.authenticate(request).await
        };
        match self.call(deadline, Retry::Yes, request, send).await {
            Ok(answer) => identity.take(&answer.token),
            Err(why) if why == NOT_ENABLED => identity.take(""),
            Err(why) => Err(why),
        }
    }

    /// A client with the same settings for a single endpoint.
    pub fn at(&self, endpoint: &str) -> Client {
        let target = self.settings.dialing.address(endpoint).shown().to_string();
        Client { endpoints: vec![endpoint.to_string()], target, connection: Arc::default(), ..self.clone() }
    }

    /// The deadline of a call that starts now.
    pub fn deadline(&self) -> Instant {
        let now = Instant::now();
        now.checked_add(self.settings.command_timeout).unwrap_or_else(never)
    }

    /// Checks the cluster with a linearizable read of one key. A denied permission counts as success, because the
    /// cluster has answered. The error is the text to print.
    pub async fn probe(&self, deadline: Instant) -> Result<(), String> {
        let request = RangeRequest { key: "health".into(), ..Default::default() };
        let answer = self.call(deadline, Retry::Yes, request, |channel, request| async move {
            let mut client = kv(channel);
            client.range(request).await
        });
        match answer.await {
            Err(why) if why != "etcdserver: permission denied" => Err(why),
            _ => Ok(()),
        }
    }

    pub async fn alarms(&self, deadline: Instant) -> Result<Vec<AlarmMember>, String> {
        let request = AlarmRequest::default();
        let answer = self.call(deadline, Retry::Yes, request, |channel, request| async move {
            let mut client = maintenance(channel);
            client.alarm(request).await
        });
        Ok(answer.await?.alarms)
    }

    /// The `…_until` calls give up at `deadline`. They are asynchronous, for commands that wait for several things
    /// at once; other commands use the blocking calls of [`blocking`]. The errors are the texts to print.
    pub async fn range_until(&self, deadline: Instant, request: RangeRequest) -> Result<RangeResponse, String> {
        self.call(deadline, Retry::Yes, request, async |channel, request| kv(channel).range(request).await).await
    }

    pub async fn put_until(&self, deadline: Instant, request: PutRequest) -> Result<PutResponse, String> {
        self.call(deadline, Retry::No, request, async |channel, request| kv(channel).put(request).await).await
    }

    pub(crate) async fn txn_until(&self, deadline: Instant, request: TxnRequest) -> Result<TxnResponse, String> {
        self.call(deadline, Retry::No, request, async |channel, request| kv(channel).txn(request).await).await
    }

    pub async fn delete_range_until(
        &self,
        deadline: Instant,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, String> {
        let send = async |channel, request| kv(channel).delete_range(request).await;
        self.call(deadline, Retry::No, request, send).await
    }

    pub async fn compact_until(
        &self,
        deadline: Instant,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, String> {
        self.call(deadline, Retry::No, request, async |channel, request| kv(channel).compact(request).await).await
    }

    pub async fn lease_grant_until(&self, deadline: Instant, ttl_s: i64) -> Result<LeaseGrantResponse, String> {
        let request = LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let send = async |channel, request| lease(channel).lease_grant(request).await;
        self.call(deadline, Retry::Yes, request, send).await
    }

    /// Defragments the store of the member at this endpoint.
    pub async fn defragment_until(&self, deadline: Instant, endpoint: &str) -> Result<DefragmentResponse, String> {
        let send = async |channel, request| maintenance(channel).defragment(request).await;
        self.at(endpoint).call(deadline, Retry::No, DefragmentRequest {}, send).await
    }

    pub async fn put_retrying(&self, request: PutRequest) -> Result<PutResponse, String> {
        self.retry_until_answered(request, async |channel, request| kv(channel).put(request).await).await
    }

    /// Starts the download of a snapshot.
    pub async fn snapshot_until(&self, deadline: Instant) -> Result<Streaming<SnapshotResponse>, String> {
        let send = async |channel, request| maintenance(channel).snapshot(request).await;
        self.call(deadline, Retry::Yes, SnapshotRequest {}, send).await
    }

    /// Returns a connection for a stream. Waits without a time limit until an endpoint answers.
    pub async fn connection(&self) -> Channel {
        loop {
            if let Ok(channel) = self.channel_with_notices(&Arc::default()).await {
                return channel;
            }
            sleep(BACKOFF).await;
        }
    }

    /// Makes a call. It is repeated at another endpoint if it was not sent or a learner has refused it, and with
    /// [`Retry::Yes`] after every `Unavailable`: until the deadline, but at most `ATTEMPTS_MAX` times. The error is the
    /// text to print.
    pub async fn call<Q: Method + Message + Clone, A, F>(
        &self,
        deadline: Instant,
        retry: Retry,
        request: Q,
        send: impl Fn(Channel, Q) -> F,
    ) -> Result<A, String>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let mut attempt = 0;
        loop {
            let status = match self.attempt(deadline, request.clone(), &send, attempt).await {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            attempt += 1;
            let again = retry.repeats(&status) && attempt < ATTEMPTS_MAX && Instant::now() < deadline;
            // The reason is of more use than a timeout.
            if !again || self.endpoints.len() == 1 && status.message().starts_with(CANNOT_SERVE) {
                return Err(final_text(&status, deadline));
            }
            if timeout_at(deadline, sleep(BACKOFF)).await.is_err() {
                return Err("context deadline exceeded".into());
            }
        }
    }

    async fn retry_until_answered<Q: Method + Message + Clone, A, F>(
        &self,
        request: Q,
        send: impl Fn(Channel, Q) -> F,
    ) -> Result<A, String>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let mut attempt = 0;
        loop {
            let deadline = Instant::now() + RETRY_LIMIT;
            let status = match self.attempt(deadline, request.clone(), &send, attempt).await {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            if !is_transient(&status) {
                return Err(stream_error(&status));
            }
            self.switch_endpoint();
            attempt += 1;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes one attempt of a call, and reports a warning if the attempt fails. If only the token is refused, logs in
    /// again and repeats the attempt. It passes over endpoints without a leader in silence, but only once.
    async fn attempt<Q: Method + Message + Clone, A, F>(
        &self,
        deadline: Instant,
        request: Q,
        send: &impl Fn(Channel, Q) -> F,
        number: u32,
    ) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let seeks_leader = self.endpoints.len() > 1 && needs_leader(&request);
        let send = |channel, request| send(if seeks_leader { self.seek_leader(channel) } else { channel }, request);
        let (mut logins, mut refusals) = (0, 0);
        loop {
            let (token, mut peer) = (self.settings.identity.token().current(), None);
            let status = match self.attempt_on(deadline, request.clone(), &send, &mut peer).await {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            if seeks_leader && status.message() == NO_LEADER && refusals < self.endpoints.len() {
                refusals += 1;
                continue;
            }
            let object = std::ptr::from_ref(self).addr();
            (self.settings.report)(&warning(
                self.log,
                object,
                &self.target,
                &peer,
                Q::PATH,
                number,
                as_received(&status),
            ));
            // More than one login is necessary only if users change at the same time.
            if logins == LOGINS_MAX {
                return Err(status);
            }
            self.renew_token(token, status, deadline).await?;
            logins += 1;
        }
    }

    /// Has the member refuse the calls on this channel if it has no leader, unless it has just done so.
    fn seek_leader(&self, channel: Channel) -> Channel {
        if self.connection.lock().avoided.was_leaderless(channel.endpoint) {
            return channel;
        }
        let token = self.settings.identity.token().requiring_leader();
        Channel { service: InterceptedService::new(channel.transport.clone(), token), ..channel }
    }

    /// From now on, each endpoint may have a leader again.
    fn note_answer(&self) {
        self.connection.lock().avoided.note_answer();
    }

    /// Logs in again if that may help after this error of a stream. Otherwise returns the error, or that of the login.
    pub async fn log_in_again(&self, refusal: Status) -> Result<(), Status> {
        self.renew_token(self.settings.identity.token().current(), refusal, Instant::now() + RETRY_LIMIT).await
    }

    /// Like [`Client::log_in_again`], for a request with this token.
    async fn renew_token(
        &self,
        refused: Option<MetadataValue<Ascii>>,
        refusal: Status,
        deadline: Instant,
    ) -> Result<(), Status> {
        let identity = &self.settings.identity;
        let Some((name, password)) = identity.credentials().filter(|_| needs_login(refusal.message())) else {
            return Err(refusal);
        };
        let _turn = identity.renewing.lock().await;
        if identity.token().current() != refused {
            // Another call has logged in meanwhile.
            return Ok(());
        }
        let send = async |channel: Channel, request| AuthClient::new(channel.service).authenticate(request).await;
        let request = AuthenticateRequest { name, password };
        let token = match self.attempt_on(deadline, request, &send, &mut None).await {
            Ok(answer) => answer.token,
            Err(status) if status.message() == NOT_ENABLED => String::new(),
            Err(status) => return Err(status),
        };
        identity.take(&token).map_err(Status::internal)
    }

    pub async fn attempt_on<Q: Message, A, F>(
        &self,
        deadline: Instant,
        request: Q,
        send: &impl Fn(Channel, Q) -> F,
        peer: &mut Peer,
    ) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let expired = || Status::deadline_exceeded("context deadline exceeded");
        if deadline <= Instant::now() {
            return Err(expired());
        }
        let trouble = Arc::default();
        let is_long = deadline > Instant::now() + SHORT_WAIT;
        let connecting =
            async { if is_long { self.channel_with_notices(&trouble).await } else { self.channel(&trouble).await } };
        let channel = match timeout_at(deadline, connecting).await {
            Ok(channel) => channel?,
            Err(_) => return Err(no_connection(&trouble.lock())),
        };
        peer.clone_from(&channel.peer);
        let (size, limit) = (request.encoded_len(), self.settings.send_bytes_max);
        if size > limit {
            let text = format!("trying to send message larger than max ({size} vs. {limit})");
            return Err(Status::resource_exhausted(text));
        }
        let endpoint = channel.endpoint;
        match timeout_at(deadline, send(channel, request)).await {
            Err(_) => Err(expired()),
            Ok(Ok(answer)) => {
                self.note_answer();
                Ok(answer.into_inner())
            }
            Ok(Err(status)) => Err(self.handle_failure_at(Some(endpoint), status)),
        }
    }

    /// Converts the status of a failed call to the status that Go's client would return. It is `Unavailable` if the
    /// connection has failed, and also if one of several endpoints is a learner. After `Unavailable`, the client
    /// switches to another endpoint.
    pub fn handle_failure(&self, status: Status) -> Status {
        self.handle_failure_at(None, status)
    }

    fn handle_failure_at(&self, endpoint: Option<usize>, status: Status) -> Status {
        if let Some(text) = too_large(status.message()) {
            return Status::resource_exhausted(text);
        }
        if status.message().starts_with(NO_TRAILERS) {
            return Status::internal("server closed the stream without sending trailers");
        }
        let Some(mut cause) = std::error::Error::source(&status) else {
            let fault = match status.message() {
                "etcdserver: rpc not supported for learner" => Fault::Learner,
                NO_LEADER => Fault::NoLeader,
                _ => Fault::Other,
            };
            if self.endpoints.len() == 1 || !(fault == Fault::Learner || Retry::Yes.repeats(&status)) {
                return status;
            }
            self.leave_endpoint(endpoint, fault);
            return if fault == Fault::Learner { unserved(status) } else { status };
        };
        while let Some(deeper) = cause.source() {
            cause = deeper;
        }
        let text = format!("connection error: desc = \"transport: {cause}\"");
        self.leave_endpoint(endpoint, Fault::Other);
        // The channel has tried to reconnect: the connection had ended before this call.
        if cause.is::<Closed>() { unserved(Status::unavailable(text)) } else { Status::unavailable(text) }
    }

    /// Makes the next call use another endpoint, if there is one.
    pub fn switch_endpoint(&self) {
        self.leave_endpoint(None, Fault::Other);
    }

    /// Leaves this endpoint, unless another call has done so. `None` is the current one.
    fn leave_endpoint(&self, endpoint: Option<usize>, fault: Fault) {
        let mut connection = self.connection.lock();
        if let Some(left) = connection.ready.take_if(|ready| endpoint.is_none_or(|index| index == ready.endpoint)) {
            connection.avoided.add(left.endpoint, fault, self.endpoints.len());
        }
    }

    /// Like [`Client::channel`], for a long wait: reports each new problem with TLS, because waiting does not solve it.
    async fn channel_with_notices(&self, trouble: &Arc<Mutex<Trouble>>) -> Result<Channel, Status> {
        let connecting = self.channel(trouble);
        tokio::pin!(connecting);
        let mut reported = None;
        loop {
            if let Ok(channel) = timeout(NOTICE_INTERVAL, &mut connecting).await {
                return channel;
            }
            let problem = trouble.lock().tls();
            if let Some(problem) = problem.as_ref().filter(|_| problem != reported) {
                (self.settings.report)(&format!("{problem}; trying again"));
            }
            reported = problem;
        }
    }

    /// Returns the current connection. If there is none, dials all endpoints at the same time, repeatedly, and
    /// connects to the first endpoint that answers.
    async fn channel(&self, trouble: &Arc<Mutex<Trouble>>) -> Result<Channel, Status> {
        let avoided = {
            let connection = self.connection.lock();
            if let Some(channel) = &connection.ready {
                return Ok(channel.clone());
            }
            connection.avoided.clone()
        };
        let mut race = JoinSet::new();
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            let (settings, endpoint, trouble) = (self.settings.clone(), endpoint.clone(), trouble.clone());
            let (head_start, is_only) = (avoided.delay(index), self.endpoints.len() == 1);
            race.spawn(async move {
                sleep(head_start).await;
                let (transport, peer) = connect_with(&settings.dialing, &endpoint, &trouble, is_only).await;
                let service = InterceptedService::new(transport.clone(), settings.identity.token());
                Channel { service, transport, peer, endpoint: index, receive_bytes_max: settings.receive_bytes_max }
            });
        }
        match race.join_next().await {
            Some(Ok(channel)) => {
                let mut connection = self.connection.lock();
                connection.ready = Some(channel.clone());
                Ok(channel)
            }
            _ => Err(Status::unavailable("there is no connection available")),
        }
    }
}

/// How tonic's error text begins if a stream ends without a status. An etcd with TLS can end streams in this way when
/// it stops.
const NO_TRAILERS: &str = "protocol error: missing grpc-status trailer";

/// If `message` is tonic's error text for a response that exceeds the size limit, returns the text that Go's gRPC
/// has for this error.
fn too_large(message: &str) -> Option<String> {
    let sizes = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (found, limit) = sizes.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
    Some(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

/// What a Lockstep member reports about its disk and its store. A member that refuses to tell counts as sound.
pub async fn own_faults(client: &Client, deadline: Instant) -> Vec<String> {
    let answer = client.call(deadline, Retry::Yes, StatusRequest {}, |channel, request| async move {
        maintenance(channel).status(request).await
    });
    let errors = answer.await.map(|status| status.errors).unwrap_or_default();
    errors.iter().filter_map(|text| Some(text.strip_prefix("lockstep: ")?.to_owned())).collect()
}

pub fn kv(channel: Channel) -> KvClient<Service> {
    KvClient::new(channel.service).max_decoding_message_size(channel.receive_bytes_max)
}

pub fn cluster(channel: Channel) -> ClusterClient<Service> {
    ClusterClient::new(channel.service).max_decoding_message_size(channel.receive_bytes_max)
}

pub fn lease(channel: Channel) -> LeaseClient<Service> {
    LeaseClient::new(channel.service).max_decoding_message_size(channel.receive_bytes_max)
}

pub fn tenancy(channel: Channel) -> TenancyClient<Service> {
    TenancyClient::new(channel.service).max_decoding_message_size(channel.receive_bytes_max)
}

pub fn maintenance(channel: Channel) -> MaintenanceClient<Service> {
    MaintenanceClient::new(channel.service).max_decoding_message_size(channel.receive_bytes_max)
}

/// The status of a call that has found no connection before its deadline.
fn no_connection(trouble: &Trouble) -> Status {
    let mut status = Status::deadline_exceeded(match trouble.last_error.as_str() {
        "" => "context deadline exceeded while waiting for connections to become ready".to_owned(),
        why => format!("latest balancer error: {why}"),
    });
    if let Some(why) = trouble.tls() {
        status.set_source(Arc::new(TlsTrouble(why)));
    }
    status
}

/// The text to print for a failed call.
pub fn final_text(status: &Status, deadline: Instant) -> String {
    let over = matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled) && Instant::now() >= deadline;
    match status.message() {
        known if known.starts_with("etcdserver: ") => known.to_string(),
        _ if over => match std::error::Error::source(status).and_then(|source| source.downcast_ref::<TlsTrouble>()) {
            Some(why) => format!("context deadline exceeded: {why}"),
            None => "context deadline exceeded".into(),
        },
        _ => rpc_error(status),
    }
}

/// Whether the same call may succeed if it is repeated.
pub fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Aborted)
        || status.message() == "etcdserver: too many requests"
}

/// The text to print for a stream that has ended with this status.
pub fn stream_error(status: &Status) -> String {
    match status.message() {
        known if known.starts_with("etcdserver: ") => known.to_string(),
        _ => rpc_error(status),
    }
}

/// The deadline of a call without a time limit.
pub fn never() -> Instant {
    Instant::now() + Duration::from_secs(86_400 * 365)
}
