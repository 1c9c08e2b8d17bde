//! Finds out who sends a request, and whether that user may do it. `src/member/auth/` has the rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, Ready, ready};
use http::{HeaderMap, HeaderName, header};
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use parking_lot::RwLock;
use prost::Message;

use super::caller::{Caller, Client, Source};
use super::connection::limits::Account;
use super::denied;
use super::logins::Logins;
use super::node::Node;
use super::tokens::Tokens;
use crate::member::apply::Response as Applied;
use crate::member::auth::{Auth, Identity};
use crate::member::error::EtcdError;
use crate::ports::clock::Instant;

/// The header of etcd's clients. A name that is parsed only once is found faster.
static TOKEN: HeaderName = HeaderName::from_static("token");

/// The header by which etcd recognises the calls of a gateway. The name in a certificate does not count in them.
pub static FROM_GATEWAY: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The users of this member's cluster, and their tokens.
pub struct Users {
    auth: RwLock<Arc<Auth>>,
    /// The auth revision, or 0 while authentication is disabled. Most requests need only this number of `auth`.
    revision: AtomicU64,
    /// Counts the changes of `auth`.
    changes: AtomicU64,
    pub tokens: Arc<Tokens>,
    pub logins: Arc<Logins>,
    /// `--bcrypt-cost`
    pub bcrypt_cost: u32,
}

/// Middleware for pages that only a user with the role `root` may open. The header `Authorization` has the token.
pub async fn root_only(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    let caller = node.identify(&Client(request.headers(), request.extensions().get())).await;
    let permitted = caller.and_then(|caller| {
        let (account, path) = (request.extensions().get(), request.uri().path());
        let report = |error: &EtcdError| denied::report(&caller, account, path, *error, String::new);
        node.require_root(&caller).inspect_err(report)
    });
    match permitted {
        Ok(()) => next.run(request).await,
        Err(error) => (StatusCode::FORBIDDEN, format!("{error}\n")).into_response(),
    }
}

/// The result of [`Node::identify`], which is nearly always known at once.
pub type Identifying<'a> = Either<Ready<Result<Caller, EtcdError>>, BoxFuture<'a, Result<Caller, EtcdError>>>;

/// How a client has said who it is. Kept by streams, which have several requests.
pub enum Proof {
    /// Not at all, or another service has said it in process.
    Nothing,
    Token(Box<str>),
    /// The name in the client's certificate.
    Certificate(Arc<str>),
}

impl Users {
    pub fn new(auth: Arc<Auth>, tokens: Tokens, bcrypt_cost: u32) -> Users {
        let revision = AtomicU64::new(revision_of(&auth));
        let (auth, tokens) = (RwLock::new(auth), Arc::new(tokens));
        Users { auth, revision, changes: AtomicU64::new(0), tokens, logins: Arc::default(), bcrypt_cost }
    }
}

impl Node {
    pub fn auth(&self) -> Arc<Auth> {
        self.users.auth.read().clone()
    }

    /// Called when users or roles have changed, before the next view is published.
    pub(super) fn set_auth(&self, auth: Arc<Auth>) {
        self.users.revision.store(revision_of(&auth), Ordering::Relaxed);
        *self.users.auth.write() = auth;
        self.users.changes.fetch_add(1, Ordering::Relaxed);
        // Each watch stream checks whether its user still has the right to watch.
        self.watching.iter().for_each(|watching| watching.wake_all());
    }

    /// Counts the changes of users and roles that this member knows.
    pub fn auth_changes(&self) -> u64 {
        self.users.changes.load(Ordering::Relaxed)
    }

    /// Applies a rule of [`Auth`] to a caller.
    pub fn permit(
        &self,
        caller: &Caller,
        rule: impl FnOnce(&Auth, Identity<'_>) -> Result<(), EtcdError>,
    ) -> Result<(), EtcdError> {
        if self.auth_revision() == 0 {
            return Ok(());
        }
        let (auth, mut by) = (self.auth(), caller.identity());
        if by.revision < auth.revision() && self.is_still_logged_in(&auth, by) {
            by.revision = auth.revision();
        }
        rule(&auth, by)
    }

    /// Whether the caller has said who it is, if that is needed.
    pub fn require_user(&self, caller: &Caller) -> Result<(), EtcdError> {
        let is_nobody = self.auth_revision() != 0 && caller.identity().user.is_empty();
        if is_nobody { Err(EtcdError::UserEmpty) } else { Ok(()) }
    }

    pub fn require_root(&self, caller: &Caller) -> Result<(), EtcdError> {
        self.permit(caller, Auth::may_administrate)
    }

    /// Fails if a change of users has made the caller's identity too old.
    pub fn require_new_identity(&self, caller: &Caller) -> Result<(), EtcdError> {
        self.permit(caller, |auth, by| {
            let is_old = !by.user.is_empty() && by.revision < auth.revision();
            if is_old { Err(EtcdError::AuthOldRevision) } else { Ok(()) }
        })
    }

    /// The caller of a stream or a waiting request, which continues while users change. It must have passed a check of
    /// its first identity.
    pub fn renewed(&self, caller: &Caller) -> Caller {
        match caller {
            Caller::User(user, _) => Caller::User(user.clone(), Identity::LASTING),
            caller => caller.clone(),
        }
    }

    /// Identifies the caller of an open stream for another request, because users may have changed in between. `caller`
    /// is its identity from the beginning of the stream. A simple token may have expired since.
    pub fn identify_again(&self, caller: &Caller, proof: &Proof) -> Result<Caller, EtcdError> {
        let revision = self.auth_revision();
        match proof {
            Proof::Certificate(name) => Ok(certified(name)),
            Proof::Token(token) if revision != 0 => {
                let owner = self.owner(token, revision).or_else(|| self.continued(caller.identity()));
                owner.ok_or(EtcdError::InvalidAuthToken)
            }
            Proof::Token(_) | Proof::Nothing => Ok(self.renewed(caller)),
        }
    }

    /// Proposes an entry again that was refused, without any effect, because users had changed since its user was
    /// identified. Returns that refusal unless the user is still logged in.
    pub(super) async fn propose_anew(&self, entry: &Bytes, expires: Instant) -> Result<Applied, EtcdError> {
        let request = InternalRaftRequest::decode(entry.clone()).map_err(|_| EtcdError::AuthOldRevision)?;
        let header = request.header.clone().unwrap_or_default();
        let by = Identity { user: &header.username, revision: header.auth_revision };
        while self.now() < expires
            && let Some(caller) = self.continued(by)
        {
            let mut encoded = self.encode(&caller, request.clone())?;
            match self.propose_once(&mut encoded, expires).await {
                Err(EtcdError::AuthOldRevision) => {}
                answer => return answer,
            }
        }
        Err(EtcdError::AuthOldRevision)
    }

    /// The same user at the present revision, if it is still logged in.
    fn continued(&self, by: Identity<'_>) -> Option<Caller> {
        let auth = self.auth();
        self.is_still_logged_in(&auth, by).then(|| Caller::User(by.user.into(), auth.revision()))
    }

    /// Whether `by` is the owner of a simple token that no change of users has ended.
    fn is_still_logged_in(&self, auth: &Auth, by: Identity<'_>) -> bool {
        self.users.tokens.are_simple() && auth.keeps_login(by)
    }

    /// Finds the user of a request: by its token, or by the client's certificate.
    pub fn identify(&self, source: &impl Source) -> Identifying<'_> {
        let known = |caller| Either::Left(ready(Ok(caller)));
        // A service that calls another one in process adds its own caller to the request.
        if let Some(caller) = source.caller() {
            return known(caller.clone());
        }
        let revision = self.auth_revision();
        if revision == 0 {
            return known(Caller::Client);
        }
        let Some(token) = token(source.headers()) else {
            return known(name_in_certificate(source).map_or(Caller::Client, certified));
        };
        if let Some(caller) = self.owner(token, revision) {
            return known(caller);
        }
        let account = source.account().cloned();
        let refuse = move || {
            let error = EtcdError::InvalidAuthToken;
            denied::report(&Caller::Client, account.as_ref(), "", error, String::new);
            Err(error)
        };
        if self.users.tokens.index(token).is_none_or(|index| index < self.local_view().applied_index()) {
            return Either::Left(ready(refuse()));
        }
        // Another member has issued this token. This member learns about it from the log.
        let token = token.to_owned();
        Either::Right(Box::pin(async move {
            self.confirm().await?;
            self.owner(&token, self.auth_revision()).map_or_else(refuse, Ok)
        }))
    }

    /// `revision` must be read before this call: if the token ends in between, it is too old.
    fn owner(&self, token: &str, revision: u64) -> Option<Caller> {
        let owner = self.users.tokens.owner(token)?;
        Some(Caller::User(owner.user, owner.revision.unwrap_or(revision)))
    }

    /// The auth revision, or 0 while authentication is disabled.
    fn auth_revision(&self) -> u64 {
        self.users.revision.load(Ordering::Relaxed)
    }
}

impl Proof {
    pub fn of(source: &impl Source) -> Proof {
        match (token(source.headers()), name_in_certificate(source)) {
            (Some(token), _) => Proof::Token(token.into()),
            (None, Some(name)) => Proof::Certificate(name.clone()),
            (None, None) => Proof::Nothing,
        }
    }

    /// The caller of a stream or a waiting request. While authentication is disabled, callers have no names. The name
    /// in a certificate is kept nevertheless, in case authentication is enabled before the call ends.
    pub fn name(&self, caller: Caller) -> Caller {
        match self {
            Proof::Certificate(name) => certified(name),
            Proof::Token(_) | Proof::Nothing => caller,
        }
    }
}

/// A certificate proves its name whatever happens to users and passwords.
fn certified(name: &Arc<str>) -> Caller {
    Caller::User(name.clone(), Identity::LASTING)
}

fn token(headers: &HeaderMap) -> Option<&str> {
    let token = headers.get(&TOKEN).or_else(|| headers.get(header::AUTHORIZATION))?.to_str().unwrap_or_default();
    Some(token.strip_prefix("Bearer ").unwrap_or(token))
}

fn name_in_certificate(source: &impl Source) -> Option<&Arc<str>> {
    // The certificate of a gateway is not that of its clients.
    let is_gateway = || source.headers().contains_key(&FROM_GATEWAY);
    source.account().and_then(Account::user).filter(|_| !is_gateway())
}

fn revision_of(auth: &Auth) -> u64 {
    if auth.is_enabled() { auth.revision() } else { 0 }
}
