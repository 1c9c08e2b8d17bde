//! Applies etcd's requests that change users and roles. Each change updates the store and the users in memory together,
//! and raises the auth revision.

use std::sync::Arc;

use lockstep_proto::authpb::{self, Permission};
use lockstep_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, InternalRaftRequest,
};
use prost::Message;

use super::{Auth, ENABLED, REVISION, ROOT, User, go_sort, has_root};
use crate::base64;
use crate::interop::bbolt::MAX_KEY;
use crate::member::error::EtcdError;
use crate::mvcc::{Bucket, Store};

/// A request that changes users or roles.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    Enable,
    Disable,
    AddUser(&'a AuthUserAddRequest),
    DeleteUser(&'a AuthUserDeleteRequest),
    ChangePassword(&'a AuthUserChangePasswordRequest),
    GrantRole(&'a AuthUserGrantRoleRequest),
    RevokeRole(&'a AuthUserRevokeRoleRequest),
    AddRole(&'a AuthRoleAddRequest),
    DeleteRole(&'a AuthRoleDeleteRequest),
    GrantPermission(&'a AuthRoleGrantPermissionRequest),
    RevokePermission(&'a AuthRoleRevokePermissionRequest),
}

type Done = Result<(), EtcdError>;

impl Change<'_> {
    pub fn of(r: &InternalRaftRequest) -> Option<Change<'_>> {
        None.or_else(|| r.auth_enable.as_ref().map(|_| Change::Enable))
            .or_else(|| r.auth_disable.as_ref().map(|_| Change::Disable))
            .or_else(|| r.auth_user_add.as_ref().map(Change::AddUser))
            .or_else(|| r.auth_user_delete.as_ref().map(Change::DeleteUser))
            .or_else(|| r.auth_user_change_password.as_ref().map(Change::ChangePassword))
            .or_else(|| r.auth_user_grant_role.as_ref().map(Change::GrantRole))
            .or_else(|| r.auth_user_revoke_role.as_ref().map(Change::RevokeRole))
            .or_else(|| r.auth_role_add.as_ref().map(Change::AddRole))
            .or_else(|| r.auth_role_delete.as_ref().map(Change::DeleteRole))
            .or_else(|| r.auth_role_grant_permission.as_ref().map(Change::GrantPermission))
            .or_else(|| r.auth_role_revoke_permission.as_ref().map(Change::RevokePermission))
    }

    /// Refuses a new name that cannot be a key of bbolt. No snapshot could be written with it, and an etcd stops when
    /// it applies such an entry. So this check comes before the proposal. An empty name is refused when it is applied.
    pub fn check_name(&self) -> Result<(), String> {
        let (kind, bytes) = match self {
            Change::AddUser(request) => ("user", request.name.len()),
            Change::AddRole(request) => ("role", request.name.len()),
            _ => return Ok(()),
        };
        if bytes > MAX_KEY {
            return Err(format!("lockstep: the {kind} name has {bytes} bytes; choose one of at most {MAX_KEY}"));
        }
        Ok(())
    }

    /// Whether the tokens of [`Change::user`] end with this change, or those of all users if there is none.
    pub(crate) fn ends_tokens(&self) -> bool {
        matches!(self, Change::Disable) || self.user().is_some()
    }

    /// The user who has to log in again after this change.
    pub(crate) fn user(&self) -> Option<&str> {
        match self {
            Change::DeleteUser(request) => Some(&request.name),
            Change::ChangePassword(request) => Some(&request.name),
            _ => None,
        }
    }
}

impl Auth {
    /// Carries out a change that an administrator requests.
    pub fn change(&mut self, store: &mut Store, change: Change<'_>) -> Result<(), EtcdError> {
        if self.carry_out(store, change)? {
            self.revision += 1;
            store.bucket_put(Bucket::Auth, REVISION, &self.revision.to_be_bytes());
            self.end_logins(change);
        }
        Ok(())
    }

    /// Returns whether the auth revision rises.
    fn carry_out(&mut self, store: &mut Store, change: Change<'_>) -> Result<bool, EtcdError> {
        match change {
            Change::Enable => {
                self.enable(store)?;
                return Ok(false);
            }
            Change::Disable => {
                if !self.is_enabled {
                    return Ok(false);
                }
                self.is_enabled = false;
                store.bucket_put(Bucket::Auth, ENABLED, &[0]);
            }
            Change::AddUser(request) => self.add_user(store, request)?,
            Change::DeleteUser(AuthUserDeleteRequest { name }) => {
                if self.is_enabled && name == ROOT {
                    return Err(EtcdError::InvalidAuthMgmt);
                }
                self.users.remove(name).ok_or(EtcdError::UserNotFound)?;
                store.bucket_delete(Bucket::AuthUsers, name.as_bytes());
            }
            Change::ChangePassword(request) => {
                let mut record = self.known_user(&request.name)?;
                record.password = match &record.options {
                    Some(options) if options.no_password => Vec::new(),
                    _ => password(&request.hashed_password)?,
                };
                self.put_user(store, &request.name, record);
            }
            Change::GrantRole(AuthUserGrantRoleRequest { user, role }) => {
                let mut record = self.known_user(user)?;
                if role != ROOT && !self.roles.contains_key(role) {
                    return Err(EtcdError::RoleNotFound);
                }
                let Err(at) = record.roles.binary_search(role) else { return Ok(false) };
                record.roles.insert(at, role.clone());
                self.put_user(store, user, record);
            }
            Change::RevokeRole(AuthUserRevokeRoleRequest { name, role }) => {
                if self.is_enabled && name == ROOT && role == ROOT {
                    return Err(EtcdError::InvalidAuthMgmt);
                }
                let mut record = self.known_user(name)?;
                if !record.roles.contains(role) {
                    return Err(EtcdError::RoleNotGranted);
                }
                record.roles.retain(|granted| granted != role);
                self.put_user(store, name, record);
            }
            Change::AddRole(AuthRoleAddRequest { name }) => {
                if name.is_empty() {
                    return Err(EtcdError::RoleEmpty);
                }
                if self.roles.contains_key(name) {
                    return Err(EtcdError::RoleAlreadyExists);
                }
                let role = authpb::Role { name: name.clone().into_bytes(), key_permission: Vec::new() };
                self.put_role(store, name, role);
            }
            Change::DeleteRole(AuthRoleDeleteRequest { role }) => self.delete_role(store, role)?,
            Change::GrantPermission(request) => self.grant_permission(store, request)?,
            Change::RevokePermission(AuthRoleRevokePermissionRequest { role: name, key, range_end }) => {
                let mut role = self.known_role(name)?;
                let before = role.key_permission.len();
                role.key_permission.retain(|given| given.key != *key || given.range_end != *range_end);
                if role.key_permission.len() == before {
                    return Err(EtcdError::PermissionNotGranted);
                }
                self.put_role(store, name, role);
            }
        }
        Ok(true)
    }

    fn enable(&mut self, store: &mut Store) -> Done {
        if self.is_enabled {
            return Ok(());
        }
        match self.user(ROOT) {
            None => return Err(EtcdError::RootUserNotExist),
            Some(root) if !has_root(root) => return Err(EtcdError::RootRoleNotExist),
            Some(_) => {}
        }
        self.is_enabled = true;
        store.bucket_put(Bucket::Auth, ENABLED, &[1]);
        Ok(())
    }

    fn add_user(&mut self, store: &mut Store, request: &AuthUserAddRequest) -> Done {
        let name = &request.name;
        if name.is_empty() {
            return Err(EtcdError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(EtcdError::UserAlreadyExists);
        }
        let options = request.options.unwrap_or_default();
        let password = if options.no_password { Vec::new() } else { password(&request.hashed_password)? };
        let name_bytes = name.clone().into_bytes();
        let record = authpb::User { name: name_bytes, password, roles: Vec::new(), options: Some(options) };
        self.put_user(store, name, record);
        Ok(())
    }

    fn delete_role(&mut self, store: &mut Store, name: &str) -> Done {
        if self.is_enabled && name == ROOT {
            return Err(EtcdError::InvalidAuthMgmt);
        }
        self.roles.remove(name).ok_or(EtcdError::RoleNotFound)?;
        store.bucket_delete(Bucket::AuthRoles, name.as_bytes());
        for (user, mut record) in self.users_with(name) {
            record.roles.retain(|role| role != name);
            self.put_user(store, &user, record);
        }
        Ok(())
    }

    fn grant_permission(&mut self, store: &mut Store, request: &AuthRoleGrantPermissionRequest) -> Done {
        let given = request.perm.as_ref().ok_or(EtcdError::PermissionNotGiven)?;
        if !is_range(given) {
            return Err(EtcdError::InvalidAuthMgmt);
        }
        let mut role = self.known_role(&request.name)?;
        let permissions = &mut role.key_permission;
        match replaced(permissions, given) {
            Some(at) => permissions[at].perm_type = given.perm_type,
            None => {
                permissions.push(given.clone());
                go_sort::sort(permissions, |a, b| a.key < b.key);
            }
        }
        self.put_role(store, &request.name, role);
        Ok(())
    }

    fn known_user(&self, name: &str) -> Result<authpb::User, EtcdError> {
        self.user(name).cloned().ok_or(EtcdError::UserNotFound)
    }

    fn known_role(&self, name: &str) -> Result<authpb::Role, EtcdError> {
        self.role(name).cloned().ok_or(EtcdError::RoleNotFound)
    }

    fn users_with(&self, role: &str) -> Vec<(String, authpb::User)> {
        let having = self.users.iter().filter(|(_, user)| user.record.roles.iter().any(|granted| granted == role));
        having.map(|(name, user)| (name.clone(), user.record.clone())).collect()
    }

    fn put_user(&mut self, store: &mut Store, name: &str, record: authpb::User) {
        store.bucket_put(Bucket::AuthUsers, name.as_bytes(), &record.encode_to_vec());
        let rights = self.rights(&record);
        self.users.insert(name.to_owned(), Arc::new(User { record, rights }));
    }

    /// Replaces a role, and updates what its users are allowed to do.
    fn put_role(&mut self, store: &mut Store, name: &str, role: authpb::Role) {
        store.bucket_put(Bucket::AuthRoles, name.as_bytes(), &role.encode_to_vec());
        self.roles.insert(name.to_owned(), Arc::new(role));
        for (user, record) in self.users_with(name) {
            let rights = self.rights(&record);
            self.users.insert(user, Arc::new(User { record, rights }));
        }
    }
}

/// Refuses a grant that would seem to take a right away, but leave it in place. Every release and etcd must apply an
/// entry in the same way, so this check comes before the proposal.
pub fn check_grant(auth: &Auth, request: &AuthRoleGrantPermissionRequest) -> Result<(), String> {
    let (Some(role), Some(given)) = (auth.role(&request.name), &request.perm) else { return Ok(()) };
    let replaced = replaced(&role.key_permission, given);
    let stays = |(at, known): (usize, &Permission)| {
        Some(at) != replaced && has_same_keys(known, given) && known.perm_type != given.perm_type
    };
    if given.perm_type() == authpb::permission::Type::Readwrite || !role.key_permission.iter().enumerate().any(stays) {
        return Ok(());
    }
    Err(format!(
        "lockstep: role {} has another permission for the same keys, which would stay in force; remove it with \
         `role revoke-permission`, then grant again",
        request.name
    ))
}

/// The position of the permission that a grant changes. As in etcd, that can only be the first one for its key.
fn replaced(permissions: &[Permission], given: &Permission) -> Option<usize> {
    let at = permissions.partition_point(|known| known.key < given.key);
    has_same_keys(permissions.get(at)?, given).then_some(at)
}

fn has_same_keys(one: &Permission, other: &Permission) -> bool {
    one.key == other.key && one.range_end == other.range_end
}

/// The hash in a request, which the proposing member has computed. etcd before 3.5 wrote the password itself, and let
/// each member hash it. An import replaces such a password by its hash.
fn password(hashed: &str) -> Result<Vec<u8>, EtcdError> {
    base64::decode(hashed.as_bytes()).ok_or(EtcdError::PasswordNotWanted)
}

fn is_range(given: &Permission) -> bool {
    let end = &given.range_end;
    !given.key.is_empty() && (end.is_empty() || *end == [0] || given.key < *end)
}
