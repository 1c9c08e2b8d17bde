//! Calls to a member. None is repeated, so that each operation of the history takes effect at most once.

use std::error::Error;
use std::time::Duration;

use futures_util::Stream;
use lockstep_host::client::channel::connect_once;
use lockstep_proto::authpb::Permission;
use lockstep_proto::authpb::permission::Type;
use lockstep_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse,
};
use prost::Message;
use tonic::{Code, Request, Status, Streaming};

use crate::lab::Lab;
use crate::member::Connection;

pub(crate) const USER: &str = "client";
pub(crate) const PASSWORD: &str = "laboratory";
const ADMIN_LIMIT: Duration = Duration::from_secs(10);

impl Lab {
    pub(crate) async fn enable_users(&self) -> Result<(), String> {
        for name in ["root", USER] {
            let user = AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
            () = self.admin(1, "Auth/UserAdd", user).await?;
            () = self.admin(1, "Auth/RoleAdd", AuthRoleAddRequest { name: name.into() }).await?;
            () = self
                .admin(1, "Auth/UserGrantRole", AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
                .await?;
        }
        let perm = Some(Permission { perm_type: Type::Readwrite as i32, key: "\0".into(), range_end: "\0".into() });
        () = self
            .admin(1, "Auth/RoleGrantPermission", AuthRoleGrantPermissionRequest { name: USER.into(), perm })
            .await?;
        () = self.admin(1, "Auth/AuthEnable", AuthEnableRequest::default()).await?;
        self.has_users.set(true);
        Ok(())
    }

    /// A call of the operator. `()` stands for any answer.
    pub(crate) async fn admin<A: Message + Default + 'static>(
        &self,
        at: u64,
        method: &str,
        request: impl Message + 'static,
    ) -> Result<A, String> {
        let answer = tokio::time::timeout(ADMIN_LIMIT, self.call((at, "root"), method, request)).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
        answer.map_err(|status| format!("{method} at member {at}: {}", status.message()))
    }

    /// Sends one message, and returns the first one of the answer.
    pub(crate) async fn call<A: Message + Default + 'static>(
        &self,
        by: (u64, &'static str),
        method: &str,
        request: impl Message + 'static,
    ) -> Result<A, Status> {
        first(self.stream(by, method, tokio_stream::once(request)).await?).await
    }

    /// `FailedPrecondition` also says that nothing was sent.
    pub(crate) async fn stream<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        (at, user): (u64, &'static str),
        method: &str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<A>, Status> {
        let mut request = Request::new(requests);
        if self.has_users.get() {
            let token = self.token(at, user).await.map_err(|status| Status::failed_precondition(status.message()))?;
            request
                .metadata_mut()
                .insert("token", token.parse().map_err(|_| Status::unauthenticated("invalid token"))?);
        }
        self.send(at, method, request).await
    }

    async fn token(&self, at: u64, user: &'static str) -> Result<String, Status> {
        let tokens = &self.member(at).connection.tokens;
        if let Some(token) = tokens.borrow().get(user) {
            return Ok(token.clone());
        }
        let login = tokio_stream::once(AuthenticateRequest { name: user.into(), password: PASSWORD.into() });
        let AuthenticateResponse { token, .. } =
            first(self.send(at, "Auth/Authenticate", Request::new(login)).await?).await?;
        tokens.borrow_mut().insert(user, token.clone());
        Ok(token)
    }

    async fn send<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        at: u64,
        method: &str,
        request: Request<impl Stream<Item = Q> + Send + 'static>,
    ) -> Result<Streaming<A>, Status> {
        let (member, refused) = (self.member(at), || Status::failed_precondition("connection refused"));
        let Connection { channel: kept, tokens } = &member.connection;
        let channel = kept.borrow().clone();
        let channel = match channel {
            Some(channel) => channel,
            None => connect_once(&self.dialing, &member.client_url).await.map_err(|_| refused())?.0,
        };
        kept.replace(Some(channel.clone()));
        let mut grpc = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
        let path = format!("/etcdserverpb.{method}").parse().expect("the name of a method");
        grpc.ready().await.map_err(|_| refused()).inspect_err(|_| drop(kept.take()))?;
        let answer = grpc.streaming(request, path, tonic_prost::ProstCodec::default()).await;
        answer.map(tonic::Response::into_inner).inspect_err(|status| {
            // A member that has restarted has also forgotten its tokens.
            if status.source().is_some() || status.code() == Code::Unauthenticated {
                kept.take();
                tokens.take();
            }
        })
    }
}

async fn first<A>(mut answers: Streaming<A>) -> Result<A, Status> {
    let answer = answers.message().await?.ok_or_else(|| Status::unknown("no answer"))?;
    // A stream that is dropped before its end is reset, which servers limit.
    let _ = answers.message().await;
    Ok(answer)
}
