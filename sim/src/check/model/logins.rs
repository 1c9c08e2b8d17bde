//! Which logins a member must accept, and which it must not.
//!
//! A login ends when its user gets another password or is deleted, and when authentication is disabled. Tokens are in
//! no snapshot. So a member must know a login only if its process has applied that entry. Nor does a snapshot show that
//! authentication was disabled and enabled again, so a member that has skipped both entries may keep its logins.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::auth::Identity;
use lockstep_proto::etcdserverpb::{InternalAuthenticateRequest, InternalRaftRequest};

use crate::check::{Objection, object};
use crate::member::Memory;

/// All by the index of their entry.
#[derive(Default)]
pub(super) struct Logins {
    logins: BTreeMap<u64, Login>,
    disables: BTreeSet<u64>,
}

struct Login {
    user: String,
    token: String,
    revision: u64,
    /// The first later entry that has changed the user's password, or deleted the user.
    ended_at: Option<u64>,
}

impl Logins {
    pub(super) fn add(&mut self, index: u64, revision: u64, request: &InternalAuthenticateRequest) {
        let (user, token) = (request.name.clone(), request.simple_token.clone());
        self.logins.insert(index, Login { user, token, revision, ended_at: None });
    }

    /// The entry at `index` has changed the users.
    pub(super) fn changed(&mut self, index: u64, request: &InternalRaftRequest) {
        self.disables.extend(request.auth_disable.as_ref().map(|_| index));
        let deleted = request.auth_user_delete.as_ref().map(|delete| &delete.name);
        let user = deleted.or(request.auth_user_change_password.as_ref().map(|change| &change.name));
        for login in self.logins.values_mut().filter(|login| Some(&login.user) == user) {
            login.ended_at.get_or_insert(index);
        }
    }

    pub(super) fn depend_on(&self, index: u64) -> bool {
        self.logins.contains_key(&index) || self.disables.contains(&index)
    }

    /// `witnessed` has the entries that the member's process has taken from the log.
    pub(super) fn judge(&self, member: u64, memory: &Memory, witnessed: &BTreeSet<u64>) -> Result<(), Objection> {
        let applied = memory.index;
        for (index, Login { user, token, revision, ended_at }) in self.logins.range(..=applied) {
            let disables = || self.disables.range(*index..=applied);
            let has_ended = ended_at.is_some_and(|at| at <= applied)
                || disables().any(|at| witnessed.contains(at) || !memory.auth.is_enabled());
            let lasts = !has_ended && witnessed.contains(index) && disables().next().is_none();
            let has_token =
                memory.tokens.get(&(index - 1)).is_some_and(|(name, owner)| name == token && **owner == **user);
            let keeps_login = memory.auth.keeps_login(Identity { user, revision: *revision });
            let place = if has_ended && (has_token || keeps_login) {
                "ended login is accepted"
            } else if lasts && !(has_token && keeps_login) {
                "login ends without a cause"
            } else {
                continue;
            };
            let story = format!(
                "entry {index} has given token {token} to {user}; at index {applied}, member {member} has the token: \
                 {has_token}, and keeps the login: {keeps_login}"
            );
            return object(place, story);
        }
        Ok(())
    }
}
