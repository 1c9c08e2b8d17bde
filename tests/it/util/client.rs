//! A thin blocking gRPC client of one server. Requests go over the wire exactly as the test builds them.
//!
//! The client neither validates nor retries requests. It sends all of them to this one server, even if another
//! member is the leader, because the tests check the responses of exactly this server.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use lockstep::proto::etcdserverpb::auth_client::AuthClient;
use lockstep::proto::etcdserverpb::cluster_client::ClusterClient;
use lockstep::proto::etcdserverpb::kv_client::KvClient;
use lockstep::proto::etcdserverpb::lease_client::LeaseClient;
use lockstep::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::*;
use lockstep_host::client::channel::{Dialing, connect_once};
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::tls::{self, ClientSettings, Settings};
use lockstep_server::wire::raw::Raw;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::request::{get, put};

pub struct Client {
    runtime: tokio::runtime::Runtime,
    channel: Channel,
    /// The token of the user who has logged in.
    token: Option<String>,
}

macro_rules! unary {
    ($($name:ident: $client:ident($request:ty) -> $response:ty;)*) => {
        $(pub fn $name(&self, request: $request) -> Result<$response, Status> {
            let mut client = $client::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
            self.runtime.block_on(client.$name(self.signed(request))).map(tonic::Response::into_inner)
        })*
    };
}

impl Client {
    /// Creates the client. The connection is made by the first request.
    pub fn connect(url: &str) -> Client {
        Client::connect_from(None, url)
    }

    /// Like [`Client::connect`], from this address of the loopback interface, such as 127.0.0.2.
    pub fn connect_from(address: Option<IpAddr>, url: &str) -> Client {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("a URL").tcp_nodelay(true).local_address(address);
        let channel = runtime.block_on(async { endpoint.connect_lazy() });
        Client { runtime, channel, token: None }
    }

    /// Connects at once, with this certificate. Unlike the others, this client never connects again.
    pub fn connect_as(certificate: &Settings, url: &str) -> Result<Client, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let tls = tls::Client::new(ClientSettings { common: certificate.clone(), ..ClientSettings::default() })?;
        let dialing = Dialing {
            dialer: Dialer { tls: Some(tls.into()), ..Dialer::default() },
            is_tls: true,
            keepalive_time: Duration::ZERO,
            keepalive_timeout: Duration::ZERO,
            keeps_idle_alive: false,
            window_bytes: None,
        };
        let (channel, _) = runtime.block_on(connect_once(&dialing, url)).map_err(|failed| failed.error)?;
        Ok(Client { runtime, channel, token: None })
    }

    /// Sends all further requests as this user.
    pub fn log_in(&mut self, name: &str, password: &str) -> Result<(), Status> {
        self.token = None;
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        self.token = Some(self.authenticate(request)?.token);
        Ok(())
    }

    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Sends all further requests with a token that another client has got.
    pub fn with_token(mut self, token: &str) -> Client {
        self.token = Some(token.to_owned());
        self
    }

    /// Sends all further requests without a user.
    pub fn log_out(&mut self) {
        self.token = None;
    }

    fn signed<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("a token"));
        }
        request
    }

    unary! {
        range: KvClient(RangeRequest) -> RangeResponse;
        put: KvClient(PutRequest) -> PutResponse;
        delete_range: KvClient(DeleteRangeRequest) -> DeleteRangeResponse;
        txn: KvClient(TxnRequest) -> TxnResponse;
        compact: KvClient(CompactionRequest) -> CompactionResponse;
        status: MaintenanceClient(StatusRequest) -> StatusResponse;
        hash: MaintenanceClient(HashRequest) -> HashResponse;
        hash_kv: MaintenanceClient(HashKvRequest) -> HashKvResponse;
        move_leader: MaintenanceClient(MoveLeaderRequest) -> MoveLeaderResponse;
        member_list: ClusterClient(MemberListRequest) -> MemberListResponse;
        member_add: ClusterClient(MemberAddRequest) -> MemberAddResponse;
        member_remove: ClusterClient(MemberRemoveRequest) -> MemberRemoveResponse;
        member_update: ClusterClient(MemberUpdateRequest) -> MemberUpdateResponse;
        member_promote: ClusterClient(MemberPromoteRequest) -> MemberPromoteResponse;
        lease_grant: LeaseClient(LeaseGrantRequest) -> LeaseGrantResponse;
        lease_revoke: LeaseClient(LeaseRevokeRequest) -> LeaseRevokeResponse;
        lease_time_to_live: LeaseClient(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
        alarm: MaintenanceClient(AlarmRequest) -> AlarmResponse;
        downgrade: MaintenanceClient(DowngradeRequest) -> DowngradeResponse;
        defragment: MaintenanceClient(DefragmentRequest) -> DefragmentResponse;
        lease_leases: LeaseClient(LeaseLeasesRequest) -> LeaseLeasesResponse;
        authenticate: AuthClient(AuthenticateRequest) -> AuthenticateResponse;
        auth_status: AuthClient(AuthStatusRequest) -> AuthStatusResponse;
        auth_enable: AuthClient(AuthEnableRequest) -> AuthEnableResponse;
        auth_disable: AuthClient(AuthDisableRequest) -> AuthDisableResponse;
        user_add: AuthClient(AuthUserAddRequest) -> AuthUserAddResponse;
        user_get: AuthClient(AuthUserGetRequest) -> AuthUserGetResponse;
        user_list: AuthClient(AuthUserListRequest) -> AuthUserListResponse;
        user_delete: AuthClient(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
        user_change_password: AuthClient(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
        user_grant_role: AuthClient(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
        user_revoke_role: AuthClient(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
        role_add: AuthClient(AuthRoleAddRequest) -> AuthRoleAddResponse;
        role_get: AuthClient(AuthRoleGetRequest) -> AuthRoleGetResponse;
        role_list: AuthClient(AuthRoleListRequest) -> AuthRoleListResponse;
        role_delete: AuthClient(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
        role_grant_permission: AuthClient(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
        role_revoke_permission: AuthClient(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
    }

    /// A put that must succeed. Returns its revision.
    #[track_caller]
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> i64 {
        self.set_leased(key, value, 0)
    }

    #[track_caller]
    pub fn set_leased(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> i64 {
        self.put(PutRequest { lease, ..put(key, value) }).expect("a put").header.expect("a header").revision
    }

    /// A linearizable read that must succeed.
    #[track_caller]
    pub fn value(&self, key: impl AsRef<[u8]>) -> Option<Bytes> {
        self.range(get(key)).expect("a range").kvs.pop().map(|kv| kv.value)
    }

    /// Sends a keep-alive for each of these leases on one stream, and returns the responses.
    pub fn keep_alive(&self, ids: &[i64]) -> Result<Vec<LeaseKeepAliveResponse>, Status> {
        let requests: Vec<_> = ids.iter().map(|id| LeaseKeepAliveRequest { id: *id }).collect();
        self.runtime.block_on(async {
            let mut client = LeaseClient::new(self.channel.clone());
            let requests = self.signed(tokio_stream::iter(requests));
            let mut answers = client.lease_keep_alive(requests).await?.into_inner();
            let mut all = Vec::new();
            while let Some(answer) = answers.message().await? {
                all.push(answer);
            }
            Ok(all)
        })
    }

    /// Opens a stream of keep-alives.
    pub fn keep_alive_stream(&self) -> KeepAlive<'_> {
        let (send, requests) = tokio::sync::mpsc::unbounded_channel();
        let requests = self.signed(tokio_stream::wrappers::UnboundedReceiverStream::new(requests));
        let opened = self.runtime.block_on(LeaseClient::new(self.channel.clone()).lease_keep_alive(requests));
        KeepAlive { client: self, responses: opened.expect("a stream").into_inner(), send }
    }

    /// Creates a watch, and returns its responses. The stream ends with an error.
    pub fn watch(&self, create: WatchCreateRequest) -> Watch<'_> {
        let request = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        let (send, requests) = tokio::sync::mpsc::unbounded_channel();
        send.send(request).expect("the receiver is there");
        let requests = self.signed(tokio_stream::wrappers::UnboundedReceiverStream::new(requests));
        let opened = self
            .runtime
            .block_on(WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX).watch(requests));
        Watch { client: self, responses: opened.expect("a stream").into_inner(), send }
    }

    /// Sends these bytes as the only message of a call, and returns the first `count` responses.
    pub fn call_raw(&self, path: &'static str, message: &[u8], count: usize) -> Result<Vec<Bytes>, Status> {
        self.runtime.block_on(async {
            let mut grpc = Grpc::new(self.channel.clone());
            grpc.ready().await.expect("a connection");
            let request = self.signed(Bytes::copy_from_slice(message));
            let mut stream = grpc.server_streaming(request, PathAndQuery::from_static(path), Raw).await?.into_inner();
            let mut answers = Vec::new();
            while answers.len() < count {
                answers.push(stream.message().await?.ok_or_else(|| Status::unknown("the stream has ended"))?);
            }
            Ok(answers)
        })
    }

    /// All responses of a `RangeStream` call.
    pub fn range_stream(&self, request: RangeRequest) -> Result<Vec<RangeResponse>, Status> {
        self.runtime.block_on(async {
            let mut client = KvClient::new(self.channel.clone());
            let mut stream = client.range_stream(request).await?.into_inner();
            let mut answers = Vec::new();
            while let Some(answer) = stream.message().await? {
                answers.push(answer.range_response.expect("each part is a range's answer"));
            }
            Ok(answers)
        })
    }

    /// All responses of a `Snapshot` call.
    pub fn snapshot(&self) -> Result<Vec<SnapshotResponse>, Status> {
        self.runtime.block_on(async {
            let mut client = MaintenanceClient::new(self.channel.clone());
            let mut stream = client.snapshot(self.signed(SnapshotRequest {})).await?.into_inner();
            let mut answers = Vec::new();
            while let Some(answer) = stream.message().await? {
                answers.push(answer);
            }
            Ok(answers)
        })
    }

    /// Sends a range request and returns when the headers of the response arrive. After that, the client reads
    /// nothing from the connection until its next request, or until [`Unread::finish`].
    pub fn range_unread(&self, request: RangeRequest) -> Unread<'_> {
        let asked = self.runtime.block_on(async {
            let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
            grpc.ready().await.expect("a connection");
            let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
            grpc.server_streaming(tonic::Request::new(request), path, ProstCodec::default()).await
        });
        Unread { client: self, answer: asked.expect("a range").into_inner() }
    }
}

pub struct KeepAlive<'a> {
    client: &'a Client,
    responses: Streaming<LeaseKeepAliveResponse>,
    send: tokio::sync::mpsc::UnboundedSender<LeaseKeepAliveRequest>,
}

impl KeepAlive<'_> {
    /// Renews a lease, and waits for the response.
    pub fn renew(&mut self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        self.send.send(LeaseKeepAliveRequest { id }).expect("the stream is open");
        let next = self.client.runtime.block_on(self.responses.message())?;
        Ok(next.expect("the server does not end the stream without an error"))
    }
}

pub struct Watch<'a> {
    client: &'a Client,
    responses: Streaming<WatchResponse>,
    send: tokio::sync::mpsc::UnboundedSender<WatchRequest>,
}

impl Watch<'_> {
    /// Creates another watch on the same stream.
    pub fn create(&mut self, create: WatchCreateRequest) {
        let request = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        self.send.send(request).expect("the stream is open");
    }

    /// Waits for the next response.
    pub fn next(&mut self) -> Result<WatchResponse, Status> {
        let next = self.client.runtime.block_on(self.responses.message())?;
        Ok(next.expect("the server does not end a watch stream without an error"))
    }
}

/// A response of which the client has read only the headers.
pub struct Unread<'a> {
    client: &'a Client,
    answer: Streaming<RangeResponse>,
}

impl Unread<'_> {
    pub fn finish(mut self) -> RangeResponse {
        let message = self.client.runtime.block_on(self.answer.message());
        message.expect("the rest of the answer").expect("one message")
    }
}
