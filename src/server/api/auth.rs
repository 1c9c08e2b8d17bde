//! `etcdserverpb.Auth`: users, roles, and logging in. Changes go through the log. The other calls read from this member
//! after a linearizable read, which gives them the consistency that the log gives them in etcd.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::auth::{Auth as Rules, Change, Identity, ROOT, check_grant};
use lockstep_core::member::error::EtcdError;
use lockstep_host::client::CANNOT_SERVE;
use lockstep_proto::authpb;
use lockstep_proto::etcdserverpb::{self as pb, InternalAuthenticateRequest, InternalRaftRequest, auth_server};
use lockstep_proto::method::Method;
use prost::Message;
use tonic::{Request, Response, Status};

use super::kv::unexpected;
use super::status;
use crate::auth::caller::{Caller, Source};
use crate::auth::login_limits::address_of;
use crate::auth::logins::Attempt;
use crate::connection::limits::Account;
use crate::node::Node;
use crate::node::releases::check_knows_users;
use crate::pool::blocking::run_blocking;

/// A member that diverts its clients may have stopped applying entries, and a login is one. Tools wait for 2 s.
const DIVERTED_LOGIN_LIMIT: Duration = Duration::from_secs(1);

pub struct Auth {
    pub node: Arc<Node>,
}

type Answer<T> = Result<Response<T>, Status>;

/// Proposes a change, and answers with an empty response.
macro_rules! change {
    ($self:ident, $request:ident, $field:ident, $response:ident) => {{
        let caller = $self.node.admit(&$request).await?;
        let $field = Some($request.get_ref().clone());
        let change = $self.change(&caller, InternalRaftRequest { $field, ..Default::default() });
        $self.node.telemetry.audit.check()?;
        // The right is decided when the entry is applied. This member may not know the newest roles yet.
        let has_right = $self.node.require_root(&caller).is_ok();
        let who = caller.who($request.account());
        let changed = $self.node.telemetry.audit.call(who, has_right, $request.get_ref(), change).await;
        if changed.is_err()
            && let Err(error) = $self.node.require_root(&caller)
        {
            $self.node.users.denials.deny_audited(&caller, &$request, error);
        }
        let header = changed?;
        Ok(Response::new(pb::$response { header }))
    }};
}

#[tonic::async_trait]
impl auth_server::Auth for Auth {
    async fn authenticate(&self, request: Request<pb::AuthenticateRequest>) -> Answer<pb::AuthenticateResponse> {
        // A client has no token yet, or one that has expired.
        if self.node.lacks_leader_for(&request) {
            self.node.await_leader().await?;
        }
        let login = Login::new(request);
        if self.node.auth().is_enabled() {
            let admitted = self.node.users.logins.admit(login.address, &login.name);
            admitted.map_err(|error| login.refuse(&self.node, error))?;
        }
        let Some(reason) = self.node.lifecycle.diverted() else { return self.log_in(login).await };
        tokio::time::timeout(DIVERTED_LOGIN_LIMIT, self.log_in(login)).await.unwrap_or_else(|_| {
            let advice = "it cannot complete a login, so use another endpoint or a certificate";
            Err(Status::unavailable(format!("{CANNOT_SERVE}, because {reason}; {advice}")))
        })
    }

    async fn auth_status(&self, request: Request<pb::AuthStatusRequest>) -> Answer<pb::AuthStatusResponse> {
        // As in etcd, a client needs no token, but an invalid one is refused.
        self.node.admit_at_learner(&request).await?;
        self.node.confirm().await?;
        let auth = self.node.auth();
        let (enabled, auth_revision) = (auth.is_enabled(), auth.revision());
        Ok(Response::new(pb::AuthStatusResponse { header: self.header(), enabled, auth_revision }))
    }

    async fn auth_enable(&self, request: Request<pb::AuthEnableRequest>) -> Answer<pb::AuthEnableResponse> {
        change!(self, request, auth_enable, AuthEnableResponse)
    }

    async fn auth_disable(&self, request: Request<pb::AuthDisableRequest>) -> Answer<pb::AuthDisableResponse> {
        change!(self, request, auth_disable, AuthDisableResponse)
    }

    async fn user_add(&self, mut request: Request<pb::AuthUserAddRequest>) -> Answer<pb::AuthUserAddResponse> {
        self.admit_to_hash(&request).await?;
        let add = request.get_mut();
        if !add.options.is_some_and(|options| options.no_password) {
            add.hashed_password =
                self.node.users.logins.hash(std::mem::take(&mut add.password), self.node.users.bcrypt_cost).await?;
        }
        change!(self, request, auth_user_add, AuthUserAddResponse)
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Answer<pb::AuthUserGetResponse> {
        let name = &request.get_ref().name;
        // Everybody may look up the own roles.
        let rule = |auth: &Rules, by: Identity<'_>| {
            let allowed = auth.may_administrate(by);
            if by.user == name { Ok(()) } else { allowed }
        };
        let auth = self.read(&request, rule).await?;
        let roles = auth.user(name).ok_or(EtcdError::UserNotFound)?.roles.clone();
        Ok(Response::new(pb::AuthUserGetResponse { header: self.header(), roles }))
    }

    async fn user_list(&self, request: Request<pb::AuthUserListRequest>) -> Answer<pb::AuthUserListResponse> {
        let auth = self.read(&request, Rules::may_administrate).await?;
        let users = auth.users().map(str::to_owned).collect();
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(), users }))
    }

    async fn user_delete(&self, request: Request<pb::AuthUserDeleteRequest>) -> Answer<pb::AuthUserDeleteResponse> {
        change!(self, request, auth_user_delete, AuthUserDeleteResponse)
    }

    async fn user_change_password(
        &self,
        mut request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Answer<pb::AuthUserChangePasswordResponse> {
        self.admit_to_hash(&request).await?;
        let change = request.get_mut();
        if !change.password.is_empty() {
            change.hashed_password =
                self.node.users.logins.hash(std::mem::take(&mut change.password), self.node.users.bcrypt_cost).await?;
        }
        change!(self, request, auth_user_change_password, AuthUserChangePasswordResponse)
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Answer<pb::AuthUserGrantRoleResponse> {
        change!(self, request, auth_user_grant_role, AuthUserGrantRoleResponse)
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Answer<pb::AuthUserRevokeRoleResponse> {
        change!(self, request, auth_user_revoke_role, AuthUserRevokeRoleResponse)
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> Answer<pb::AuthRoleAddResponse> {
        change!(self, request, auth_role_add, AuthRoleAddResponse)
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Answer<pb::AuthRoleGetResponse> {
        let name = &request.get_ref().role;
        let rule = |auth: &Rules, by: Identity<'_>| {
            let allowed = auth.may_administrate(by);
            let has_role = auth.user(by.user).is_some_and(|user| user.roles.contains(name));
            if has_role { Ok(()) } else { allowed }
        };
        let auth = self.read(&request, rule).await?;
        let role = auth.role(name).ok_or(EtcdError::RoleNotFound)?;
        // `root` may do everything, whatever it was granted.
        let everything = authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite.into(),
            key: Vec::new(),
            range_end: vec![0],
        };
        let perm = if name == ROOT { vec![everything] } else { role.key_permission.clone() };
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(), perm }))
    }

    async fn role_list(&self, request: Request<pb::AuthRoleListRequest>) -> Answer<pb::AuthRoleListResponse> {
        let auth = self.read(&request, Rules::may_administrate).await?;
        let roles = auth.roles().map(str::to_owned).collect();
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(), roles }))
    }

    async fn role_delete(&self, request: Request<pb::AuthRoleDeleteRequest>) -> Answer<pb::AuthRoleDeleteResponse> {
        change!(self, request, auth_role_delete, AuthRoleDeleteResponse)
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Answer<pb::AuthRoleGrantPermissionResponse> {
        change!(self, request, auth_role_grant_permission, AuthRoleGrantPermissionResponse)
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Answer<pb::AuthRoleRevokePermissionResponse> {
        change!(self, request, auth_role_revoke_permission, AuthRoleRevokePermissionResponse)
    }
}

impl Auth {
    /// Proposes a change of users or roles, if all members can apply and store it.
    async fn change(
        &self,
        caller: &Caller,
        request: InternalRaftRequest,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        if let Some(change) = Change::of(&request) {
            change.check_name().map_err(Status::invalid_argument)?;
        }
        check_knows_users(&self.node).await.map_err(Status::failed_precondition)?;
        if let Some(grant) = &request.auth_role_grant_permission {
            self.node.confirm().await?;
            // Other callers are denied below, and must not learn what a role may do.
            if self.node.require_root(caller).is_ok() {
                check_grant(&self.node.auth(), grant).map_err(Status::failed_precondition)?;
            }
        }
        match self.node.propose(caller, request).await? {
            Applied::Empty => Ok(self.header()),
            other => Err(unexpected(other)),
        }
    }

    /// Hashing a password takes long, so only `root` may ask for it.
    async fn admit_to_hash<T: Method + Message>(&self, request: &Request<T>) -> Result<(), EtcdError> {
        let caller = self.node.admit(request).await?;
        self.node.require_root(&caller).map_err(|error| self.node.users.denials.deny(&caller, request, error))
    }

    /// The users and roles after a linearizable read, if `rule` allows it.
    async fn read<T: Method + Message>(
        &self,
        request: &Request<T>,
        rule: impl FnOnce(&Rules, Identity<'_>) -> Result<(), EtcdError>,
    ) -> Result<Arc<Rules>, EtcdError> {
        let caller = self.node.admit(request).await?;
        self.node.confirm().await?;
        self.node.permit(&caller, rule).map_err(|error| self.node.users.denials.deny(&caller, request, error))?;
        Ok(self.node.auth())
    }

    async fn log_in(&self, login: Login) -> Answer<pb::AuthenticateResponse> {
        self.node.confirm().await?;
        loop {
            let revision = self.check_password(&login).await?;
            let (name, simple_token) = (login.name.clone(), self.node.users.tokens.new_prefix());
            let authenticate = InternalAuthenticateRequest { name, simple_token, ..Default::default() };
            let prefix = authenticate.simple_token.clone();
            let request = InternalRaftRequest { authenticate: Some(authenticate), ..Default::default() };
            let (index, now) = match self.node.propose(&Caller::Client, request).await? {
                Applied::LoggedIn { index, revision } => (index, revision),
                other => return Err(unexpected(other)),
            };
            // If the user has got another password since this one was checked, it is checked again.
            if self.node.auth().keeps_login(Identity { user: &login.name, revision }) {
                let token = self.token(&login.name, prefix, index, now).await?;
                return Ok(Response::new(pb::AuthenticateResponse { header: self.header(), token }));
            }
        }
    }

    /// Returns the auth revision at which the password is correct.
    async fn check_password(&self, login: &Login) -> Result<u64, Status> {
        let auth = self.node.auth();
        if !auth.is_enabled() {
            return Err(status(EtcdError::AuthNotEnabled));
        }
        let user = auth.user(&login.name).ok_or_else(|| login.refuse(&self.node, EtcdError::AuthFailed))?;
        if user.options.is_some_and(|options| options.no_password) {
            return Err(login.refuse(&self.node, EtcdError::PasswordNotWanted));
        }
        let Login { address, name, password, .. } = login;
        let attempt = Attempt { address: *address, user: name, hash: &user.password, password };
        self.node.users.logins.check(attempt).await.map_err(|error| login.refuse(&self.node, error))?;
        Ok(auth.revision())
    }

    /// The token of a user who has logged in. Only a signed one has to be made: all members know a simple one already.
    async fn token(&self, user: &str, prefix: String, index: u64, revision: u64) -> Result<String, Status> {
        if !prefix.is_empty() {
            return Ok(format!("{prefix}.{index}"));
        }
        let (tokens, user) = (self.node.users.tokens.clone(), user.to_owned());
        let history = Some(self.node.membership().history()).filter(|history| history.is_named());
        let signed = run_blocking(move || tokens.assign(&user, "", index, revision, history)).await;
        let signed = signed.map_err(|error| Status::internal(format!("signing did not complete: {error}")))?;
        signed.map_err(|error| Status::unknown(error.to_string()))
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        self.node.header(self.node.revision())
    }
}

/// A user who wants to log in.
struct Login {
    name: String,
    password: String,
    /// The account of the client's connection, if there is one.
    account: Option<Account>,
    address: IpAddr,
}

impl Login {
    fn new(request: Request<pb::AuthenticateRequest>) -> Login {
        let account = request.extensions().get::<Account>().cloned();
        let address = address_of(account.as_ref().map_or("", Account::remote));
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        Login { name, password, account, address }
    }

    /// Reports a failed login.
    fn refuse(&self, node: &Node, error: EtcdError) -> Status {
        let request = pb::AuthenticateRequest { name: self.name.clone(), ..Default::default() };
        status(node.users.denials.deny_message(&Caller::Client, self.account.as_ref(), &request, error))
    }
}
