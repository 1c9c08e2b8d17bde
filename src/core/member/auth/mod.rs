//! Users, roles and permissions. After the same log entries, all members have the same ones, and take the same
//! decisions when they apply a request. The store's buckets `auth`, `authUsers` and `authRoles` have etcd's format.
//!
//! ```text
//! changes     applies etcd's requests that change users and roles
//! decide      whether a user may carry out a request
//! logins      which logins outlast a change
//! watches     what a watch stream's user may watch
//! rights      what the roles of one user allow
//! ```
//!
//! Tokens and connections belong to `server/`. A log entry names its user, and the auth revision at which that user was
//! identified.

mod backward;
mod changes;
mod decide;
mod go_sort;
mod logins;
mod rights;
mod watches;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use lockstep_proto::authpb;
use prost::Message;

pub use self::changes::{Change, check_grant};
pub use self::decide::Identity;
use self::rights::Rights;
pub use self::watches::{Denied, WatchedKeys};
use crate::member::membership::generation::Rules;
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{Bucket, Store};

/// The user that must exist before authentication can be enabled, and the role that may do everything.
pub const ROOT: &str = "root";
/// The keys of the bucket `auth`.
const ENABLED: &[u8] = b"authEnabled";
const REVISION: &[u8] = b"authRevision";

/// All users and roles. A clone is cheap, so that each change can publish a new value.
#[derive(Clone, Default)]
pub struct Auth {
    is_enabled: bool,
    revision: u64,
    users: BTreeMap<String, Arc<User>>,
    roles: BTreeMap<String, Arc<authpb::Role>>,
    /// For each user, the oldest revision whose logins are still valid.
    logins_since: BTreeMap<String, u64>,
    /// They decide what a permission of an unknown type allows.
    rules: Rules,
}

/// A user with everything that its roles allow.
struct User {
    record: authpb::User,
    rights: Rights,
}

/// Leaves out the users, since they have hashes of passwords.
impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Auth { is_enabled, revision, users, roles, .. } = self;
        let (users, roles) = (users.len(), roles.len());
        f.debug_struct("Auth")
            .field("is_enabled", is_enabled)
            .field("revision", revision)
            .field("users", &users)
            .field("roles", &roles)
            .finish()
    }
}

impl Auth {
    pub fn load(store: &Store) -> Result<Auth, StoreError> {
        let number = |value: Vec<u8>| value.try_into().ok().map(u64::from_be_bytes);
        let stored = store.bucket_get(Bucket::Auth, REVISION)?.and_then(number);
        let mut auth = Auth {
            is_enabled: store.bucket_get(Bucket::Auth, ENABLED)?.is_some_and(|value| value == [1]),
            // As in etcd, the revision is 1 in a store that has never had any users or roles.
            revision: stored.unwrap_or_default().max(1),
            ..Auth::default()
        };
        for (name, value) in store.bucket_scan(Bucket::AuthRoles)? {
            let role = authpb::Role::decode(&value[..]).map_err(|error| damaged("authRoles", &name, &error))?;
            auth.roles.insert(String::from_utf8_lossy(&name).into_owned(), Arc::new(role));
        }
        for (name, value) in store.bucket_scan(Bucket::AuthUsers)? {
            let record = authpb::User::decode(&value[..]).map_err(|error| damaged("authUsers", &name, &error))?;
            let rights = auth.rights(&record);
            auth.users.insert(String::from_utf8_lossy(&name).into_owned(), Arc::new(User { record, rights }));
        }
        auth.end_all_logins();
        Ok(auth)
    }

    /// Whether requests need a user.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Counts the changes of users and roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The names of all users, in order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// The names of all roles, in order.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    pub fn user(&self, name: &str) -> Option<&authpb::User> {
        self.users.get(name).map(|user| &user.record)
    }

    pub fn role(&self, name: &str) -> Option<&authpb::Role> {
        self.roles.get(name).map(|role| &**role)
    }

    /// Derives all rights by these rules. Returns whether they are new.
    pub(crate) fn follow(self: &mut Arc<Auth>, rules: Rules) -> bool {
        if self.rules == rules {
            return false;
        }
        let auth = Arc::make_mut(self);
        auth.rules = rules;
        for (name, user) in std::mem::take(&mut auth.users) {
            let rights = auth.rights(&user.record);
            auth.users.insert(name, Arc::new(User { record: user.record.clone(), rights }));
        }
        true
    }

    fn rights(&self, user: &authpb::User) -> Rights {
        Rights::of(user.roles.iter().filter_map(|role| self.role(role)), self.rules)
    }
}

fn damaged(bucket: &str, name: &[u8], error: &prost::DecodeError) -> StoreError {
    StoreError::Storage(format!("a row of the bucket {bucket} ({}): {error}", name.escape_ascii()))
}

fn has_root(user: &authpb::User) -> bool {
    user.roles.iter().any(|role| role == ROOT)
}
