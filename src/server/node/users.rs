//! Finds out who sends a request, and whether that user may do it. `src/core/member/auth/` has the rules.

use std::sync::Arc;

use futures_util::future::{BoxFuture, Either, Ready, ready};
use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::auth::{Auth, Identity};
use lockstep_core::member::error::EtcdError;
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use prost::Message;

use super::{Clearance, Encoded, Node};
use crate::auth::caller::{Caller, Source};
use crate::auth::tokens::Owner;
use crate::auth::users::{Proof, certified, name_in_certificate, token};

/// The result of [`Node::identify`], which is nearly always known at once.
pub(crate) type Identifying<'a> = Either<Ready<Result<Caller, EtcdError>>, BoxFuture<'a, Result<Caller, EtcdError>>>;

impl Node {
    pub fn auth(&self) -> Arc<Auth> {
        self.users.auth()
    }

    /// Called when users or roles have changed, before the next view is published.
    pub(crate) fn set_auth(&self, auth: Arc<Auth>) {
        self.users.set_auth(auth);
        // Each watch stream checks whether its user still has the right to watch.
        self.views.watching().iter().for_each(|watching| watching.wake_all());
    }

    /// Counts the changes of users and roles that this member knows.
    pub(crate) fn auth_changes(&self) -> u64 {
        self.users.changes()
    }

    /// Applies a rule of [`Auth`] to a caller.
    pub(crate) fn permit(
        &self,
        caller: &Caller,
        rule: impl FnOnce(&Auth, Identity<'_>) -> Result<(), EtcdError>,
    ) -> Result<(), EtcdError> {
        if self.users.revision() == 0 {
            return Ok(());
        }
        let (auth, mut by) = (self.auth(), caller.identity());
        if by.revision < auth.revision() && self.is_still_logged_in(&auth, by) {
            by.revision = auth.revision();
        }
        rule(&auth, by)?;
        // etcd's rule for `root` ignores the revision, and so accepts a JWT from before a new password.
        if auth.has_ended_login(by) { Err(EtcdError::AuthOldRevision) } else { Ok(()) }
    }

    /// Whether every caller passes for `root` only because this member is new, and has not served yet.
    pub(crate) fn cannot_tell_root(&self) -> bool {
        let membership = self.membership();
        // A restored store has the users. Any other one has them once it has this member's first publication.
        let is_new = membership.member(self.member_id).is_none_or(|own| own.client_urls.is_empty());
        (self.lifecycle.awaits_users() || is_new && !membership.history().is_pending()) && !self.auth().is_enabled()
    }

    /// Whether the caller has said who it is, if that is needed.
    pub(crate) fn require_user(&self, caller: &Caller) -> Result<(), EtcdError> {
        let is_nobody = self.users.revision() != 0 && caller.identity().is_nobody();
        if is_nobody { Err(EtcdError::UserEmpty) } else { Ok(()) }
    }

    pub(crate) fn require_root(&self, caller: &Caller) -> Result<(), EtcdError> {
        self.permit(caller, Auth::may_administrate)
    }

    /// Fails if a change of users has made the caller's identity too old.
    pub(crate) fn require_new_identity(&self, caller: &Caller) -> Result<(), EtcdError> {
        self.permit(caller, |auth, by| {
            let is_old = !by.user.is_empty() && by.revision < auth.revision();
            if is_old { Err(EtcdError::AuthOldRevision) } else { Ok(()) }
        })
    }

    /// The caller of a stream or a waiting request, which continues while users change. It must have passed a check of
    /// its first identity.
    pub(crate) fn renewed(&self, caller: &Caller) -> Caller {
        match caller {
            Caller::User(user, _) => Caller::User(user.clone(), Identity::LASTING),
            caller => caller.clone(),
        }
    }

    /// Identifies the caller of an open stream for another request, because users may have changed in between. `caller`
    /// is its identity from the beginning of the stream. A simple token may have expired since.
    pub(crate) fn identify_again(&self, caller: &Caller, proof: &Proof) -> Result<Caller, EtcdError> {
        let revision = self.users.revision();
        match proof {
            Proof::Certificate(name) => Ok(certified(name)),
            Proof::Token(token) if revision != 0 => {
                let owner = self.owner(token, revision).or_else(|| self.continued(caller.identity()));
                owner.ok_or(EtcdError::InvalidAuthToken)
            }
            _ if self.auth().has_ended_login(caller.identity()) => Err(EtcdError::InvalidAuthToken),
            Proof::Token(_) | Proof::Nothing => Ok(self.renewed(caller)),
        }
    }

    /// Proposes an entry again that was refused, without any effect, because users had changed since its user was
    /// identified. Returns that refusal unless the user is still logged in.
    pub(crate) async fn propose_anew(&self, encoded: &mut Encoded, expires: Instant) -> Result<Applied, EtcdError> {
        let request = InternalRaftRequest::decode(encoded.data.clone()).map_err(|_| EtcdError::AuthOldRevision)?;
        let header = request.header.clone().unwrap_or_default();
        let by = Identity { user: &header.username, revision: header.auth_revision };
        while self.now() < expires
            && let Some(caller) = self.continued(by)
        {
            sometimes!("write proposed again after a change of users");
            *encoded = self.encode(&caller, request.clone())?;
            match self.propose_once(encoded, expires).await {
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
    pub(crate) fn identify(&self, source: &impl Source) -> Identifying<'_> {
        self.identify_any(source)
    }

    /// Not generic, so that it is not compiled again for each type of request.
    fn identify_any(&self, source: &dyn Source) -> Identifying<'_> {
        let known = |caller| Either::Left(ready(Ok(caller)));
        // A service that calls another one in process adds its own caller to the request.
        if let Some(caller) = source.caller() {
            return known(caller.clone());
        }
        let revision = self.users.revision();
        if revision == 0 {
            return known(Caller::Client);
        }
        let Some(token) = token(source.headers()) else {
            return known(name_in_certificate(source).map_or(Caller::Client, certified));
        };
        if let Some(caller) = self.owner(token, revision) {
            sometimes!("token accepted");
            return known(caller);
        }
        let (account, path) = (source.account().cloned(), source.path().to_owned());
        let refuse = move || Err(self.users.denials.deny_token(account.as_ref(), &path));
        if self.users.tokens.index(token).is_none_or(|index| index < self.newest(Clearance::MEMBER).applied_index()) {
            return Either::Left(ready(refuse()));
        }
        // Another member has issued this token. This member learns about it from the log.
        let token = token.to_owned();
        Either::Right(Box::pin(async move {
            self.confirm().await?;
            self.owner(&token, self.users.revision()).map_or_else(refuse, Ok)
        }))
    }

    /// `revision` must be read before this call: if the token ends in between, it is too old.
    fn owner(&self, token: &str, revision: u64) -> Option<Caller> {
        // A restore takes the auth revision back, so a token of the former history could pass for a new one.
        let is_of_history = |owner: &Owner| owner.history.is_none_or(|it| !it.differs(self.membership().history()));
        let owner = self.users.tokens.owner(token).filter(is_of_history)?;
        Some(Caller::User(owner.user, owner.revision.unwrap_or(revision)))
    }
}
