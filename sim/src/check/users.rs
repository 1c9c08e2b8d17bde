//! The users and roles that the log has created, for the checkers that judge rights. This model is written without the
//! product's code, and has etcd's errors.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockstep_core::base64;
use lockstep_core::member::apply::txn::is_readonly;
use lockstep_core::member::auth::Auth;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::Error;
use lockstep_core::mvcc::{Bucket, View};
use lockstep_proto::authpb::permission::Type;
use lockstep_proto::authpb::{self, Permission};
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};

use super::contents::records;
use super::model::shape::{Part, contains, parts};

const ROOT: &str = "root";

type Decision = Result<(), EtcdError>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Users {
    pub(super) is_on: bool,
    /// The number of changes, which is one less than the auth revision.
    changes: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Permission>>,
}

#[derive(Clone, Debug, PartialEq)]
struct User {
    /// The hash. It is empty if the user has none.
    password: Vec<u8>,
    roles: BTreeSet<String>,
}

/// What a request does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

impl Users {
    /// Those that a store has.
    pub(super) fn of(view: &View) -> Result<Users, Error> {
        let name = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let user = |user: authpb::User| {
            (name(&user.name), User { password: user.password, roles: user.roles.into_iter().collect() })
        };
        let role = |role: authpb::Role| (name(&role.name), role.key_permission);
        let revision = view.bucket_get(Bucket::Auth, b"authRevision")?.and_then(|bytes| bytes.try_into().ok());
        Ok(Users {
            is_on: view.bucket_get(Bucket::Auth, b"authEnabled")?.is_some_and(|value| value == [1]),
            changes: revision.map_or(0, u64::from_be_bytes).saturating_sub(1),
            users: records(view, Bucket::AuthUsers)?.into_iter().map(user).collect(),
            roles: records(view, Bucket::AuthRoles)?.into_iter().map(role).collect(),
        })
    }

    /// Applies a change of users, if this request is one. Returns whether something has changed.
    pub(crate) fn apply(&mut self, request: &InternalRaftRequest) -> bool {
        let by = request.header.as_ref().map_or("", |header| &header.username);
        self.is_root(by) && self.change(request) == Ok(true)
    }

    /// Whether this user may do everything.
    pub(crate) fn is_root(&self, user: &str) -> bool {
        !self.is_on || self.users.get(user).is_some_and(|user| user.roles.contains(ROOT))
    }

    pub(crate) fn may(&self, user: &str, access: Access, key: &[u8]) -> bool {
        self.is_root(user) || self.granted(user, access).any(|given| contains(&given.key, &given.range_end, key))
    }

    /// Why members must refuse to apply this request, if its keys are reason enough.
    pub(crate) fn refusal(&self, request: &InternalRaftRequest) -> Option<String> {
        let by = request.header.as_ref()?;
        let (user, known) = (&by.username, by.auth_revision);
        let error = self.permit(by, request, &BTreeMap::new()).err()?;
        if known <= self.changes {
            return Some(format!("{user:?} was identified at auth revision {known}, and it is {}", self.changes + 1));
        }
        let lacks = |(access, key, end): &(Access, &[u8], &[u8])| self.require_range(by, *access, key, end).is_err();
        Some(match parts(request).into_iter().flat_map(needs).find(lacks) {
            Some((access, key, _)) => format!("{user:?} has no right to {access:?} {}", key.escape_ascii()),
            None => error.to_string(),
        })
    }

    pub(super) fn is_change(request: &InternalRaftRequest) -> bool {
        request.auth_disable.is_some() || Users::default().change(request) != Ok(false)
    }

    /// Carries out a request of an administrator. Returns whether something has changed.
    pub(super) fn change(&mut self, request: &InternalRaftRequest) -> Result<bool, EtcdError> {
        use InternalRaftRequest as Request;
        let is_on = self.is_on;
        let spare = |is_root: bool| require(!(is_on && is_root), EtcdError::InvalidAuthMgmt);
        match request {
            Request { auth_enable: Some(_), .. } => {
                let root = self.users.get(ROOT).ok_or(EtcdError::RootUserNotExist)?;
                require(root.roles.contains(ROOT), EtcdError::RootRoleNotExist)?;
                self.is_on = true;
                return Ok(!is_on);
            }
            Request { auth_disable: Some(_), .. } if is_on => self.is_on = false,
            Request { auth_user_add: Some(add), .. } => {
                require(!self.users.contains_key(&add.name), EtcdError::UserAlreadyExists)?;
                let password = base64::decode(add.hashed_password.as_bytes()).unwrap_or_default();
                self.users.insert(add.name.clone(), User { password, roles: BTreeSet::new() });
            }
            Request { auth_user_delete: Some(delete), .. } => {
                spare(delete.name == ROOT)?;
                self.users.remove(&delete.name).ok_or(EtcdError::UserNotFound)?;
            }
            Request { auth_user_change_password: Some(change), .. } => {
                let password = &mut self.users.get_mut(&change.name).ok_or(EtcdError::UserNotFound)?.password;
                if !password.is_empty() {
                    *password = base64::decode(change.hashed_password.as_bytes()).unwrap_or_default();
                }
            }
            Request { auth_user_grant_role: Some(grant), .. } => {
                let is_role = grant.role == ROOT || self.roles.contains_key(&grant.role);
                let roles = self.roles_of(&grant.user)?;
                require(is_role, EtcdError::RoleNotFound)?;
                if !roles.insert(grant.role.clone()) {
                    return Ok(false);
                }
            }
            Request { auth_user_revoke_role: Some(revoke), .. } => {
                spare(revoke.name == ROOT && revoke.role == ROOT)?;
                require(self.roles_of(&revoke.name)?.remove(&revoke.role), EtcdError::RoleNotGranted)?;
            }
            Request { auth_role_add: Some(add), .. } => {
                require(!self.roles.contains_key(&add.name), EtcdError::RoleAlreadyExists)?;
                self.roles.insert(add.name.clone(), Vec::new());
            }
            Request { auth_role_delete: Some(delete), .. } => {
                spare(delete.role == ROOT)?;
                self.roles.remove(&delete.role).ok_or(EtcdError::RoleNotFound)?;
                self.users.values_mut().for_each(|user| _ = user.roles.remove(&delete.role));
            }
            Request { auth_role_grant_permission: Some(grant), .. } => {
                let new = grant.perm.clone().ok_or(EtcdError::PermissionNotGiven)?;
                let list = self.roles.get_mut(&grant.name).ok_or(EtcdError::RoleNotFound)?;
                // As in etcd, only the first permission that begins with this key can be replaced.
                match list.iter_mut().find(|known| known.key == new.key) {
                    Some(known) if known.range_end == new.range_end => *known = new,
                    _ => list.push(new),
                }
            }
            Request { auth_role_revoke_permission: Some(revoke), .. } => {
                let list = self.roles.get_mut(&revoke.role).ok_or(EtcdError::RoleNotFound)?;
                let revoked =
                    list.extract_if(.., |known| known.key == revoke.key && known.range_end == revoke.range_end);
                require(revoked.count() > 0, EtcdError::PermissionNotGranted)?;
            }
            _ => return Ok(false),
        }
        self.changes += 1;
        Ok(true)
    }

    /// Returns the auth revision of the login.
    pub(super) fn log_in(&self, user: &str) -> Result<u64, EtcdError> {
        require(self.is_on, EtcdError::AuthNotEnabled)?;
        require(self.users.get(user).is_some_and(|user| !user.password.is_empty()), EtcdError::AuthFailed)?;
        Ok(self.changes + 1)
    }

    pub(super) fn has_password(&self, user: &str, password: &str) -> bool {
        let hash = self.users.get(user).and_then(|user| str::from_utf8(&user.password).ok());
        hash.is_some_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
    }

    /// What a member decides when a call arrives.
    pub(super) fn admit(&self, by: &RequestHeader, request: &InternalRaftRequest) -> Decision {
        if request.compaction.is_some() || request.alarm.is_some_and(|alarm| alarm.action() != AlarmAction::Get) {
            return self.require_root(&by.username);
        }
        // As in etcd, a read needs a user only for its keys.
        let needs_none = request.authenticate.is_some() || request.txn.as_ref().is_some_and(is_readonly);
        require(!self.is_on || needs_none || !by.username.is_empty(), EtcdError::UserEmpty)
    }

    /// What a member decides when it carries a request out. `leases` has the keys of each lease.
    pub(super) fn permit(
        &self,
        by: &RequestHeader,
        request: &InternalRaftRequest,
        leases: &BTreeMap<i64, BTreeSet<Bytes>>,
    ) -> Decision {
        if !self.is_on {
            return Ok(());
        }
        if Users::is_change(request) || request.tenant_change.is_some() {
            return self.require_root(&by.username);
        }
        let mut changed = Vec::from_iter(request.lease_revoke.map(|revoke| revoke.id));
        for part in parts(request) {
            needs(part).try_for_each(|(access, key, end)| self.require_range(by, access, key, end))?;
            if let Part::Put(put) = part {
                changed.push(put.lease);
            }
        }
        let changed = changed.iter().filter_map(|lease| leases.get(lease)).filter(|_| !self.is_root(&by.username));
        changed.flatten().try_for_each(|key| self.require_range(by, Access::Write, key, b""))
    }

    /// Whether a member has just these users and roles.
    pub(super) fn equals(&self, auth: &Auth) -> bool {
        let has_role = |(name, list): (&String, &Vec<Permission>)| {
            let Some(found) = auth.role(name).map(|role| &role.key_permission) else { return false };
            found.is_sorted_by_key(|given| &given.key)
                && found.len() == list.len()
                && list.iter().all(|given| found[found.partition_point(|it| it.key < given.key)..].contains(given))
        };
        let has_user = |(name, user): (&String, &User)| {
            let Some(found) = auth.user(name) else { return false };
            found.roles.iter().eq(&user.roles) && found.password == user.password
        };
        (auth.is_enabled(), auth.revision()) == (self.is_on, self.changes + 1)
            && (auth.users().count(), auth.roles().count()) == (self.users.len(), self.roles.len())
            && self.users.iter().all(has_user)
            && self.roles.iter().all(has_role)
    }

    fn require_root(&self, user: &str) -> Decision {
        if self.is_root(user) {
            return Ok(());
        }
        require(!user.is_empty(), EtcdError::UserEmpty)?;
        Err(if self.users.contains_key(user) { EtcdError::PermissionDenied } else { EtcdError::UserNotFound })
    }

    pub(super) fn require_range(&self, by: &RequestHeader, access: Access, key: &[u8], end: &[u8]) -> Decision {
        require(by.auth_revision > 0, EtcdError::UserEmpty)?;
        require(by.auth_revision > self.changes, EtcdError::AuthOldRevision)?;
        // A gap begins at the first key of the range, or where a permission ends.
        let ends = self.granted(&by.username, access).filter_map(|given| match &given.range_end[..] {
            [] => Some([&given.key[..], b"\0"].concat()),
            [0] => None,
            end => Some(end.to_vec()),
        });
        let mut doubtful = ends.filter(|other| contains(key, end, other)).chain([key.to_vec()]);
        require(doubtful.all(|key| self.may(&by.username, access, &key)), EtcdError::PermissionDenied)
    }

    fn granted(&self, user: &str, access: Access) -> impl Iterator<Item = &Permission> {
        let useless = if access == Access::Read { Type::Write } else { Type::Read };
        let roles = self.users.get(user).into_iter().flat_map(|user| &user.roles);
        roles.filter_map(|role| self.roles.get(role)).flatten().filter(move |given| given.perm_type() != useless)
    }

    fn roles_of(&mut self, user: &str) -> Result<&mut BTreeSet<String>, EtcdError> {
        self.users.get_mut(user).map(|user| &mut user.roles).ok_or(EtcdError::UserNotFound)
    }
}

/// The values that a request puts.
pub fn values(request: &InternalRaftRequest) -> Vec<Vec<u8>> {
    let value = |part| if let Part::Put(put) = part { Some(put.value.to_vec()) } else { None };
    parts(request).into_iter().filter_map(value).collect()
}

/// The rights that an operation needs, each with its key and its `range_end`.
fn needs(part: Part<'_>) -> impl Iterator<Item = (Access, &[u8], &[u8])> {
    let (key, end, writes, reads) = match part {
        Part::Compare(compare) => (&compare.key, &compare.range_end[..], false, true),
        Part::Range(range) => (&range.key, &range.range_end[..], false, true),
        Part::Put(put) => (&put.key, &[][..], true, put.prev_kv),
        Part::Delete(delete) => (&delete.key, &delete.range_end[..], true, delete.prev_kv),
    };
    let accesses = writes.then_some(Access::Write).into_iter().chain(reads.then_some(Access::Read));
    accesses.map(move |access| (access, &key[..], end))
}

fn require(holds: bool, error: EtcdError) -> Decision {
    if holds { Ok(()) } else { Err(error) }
}
