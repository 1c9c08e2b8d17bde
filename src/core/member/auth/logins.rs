//! Which logins outlast a change of users. etcd's rule makes every identity too old with any change. But a login ends
//! only when its user gets a new password or is deleted, or when authentication is disabled.
//!
//! This knowledge is not in the store, and differs between members. So it decides nothing when an entry is applied: the
//! member that serves a client uses it to identify that client again.

use super::{Auth, Change, Identity};

impl Auth {
    /// Whether a login that was valid at the revision of `by` has not been ended by a change since.
    pub fn keeps_login(&self, by: Identity<'_>) -> bool {
        self.logins_since.get(by.user).is_some_and(|since| *since <= by.revision)
    }

    /// Whether `by` has logged in before such a change. A certificate's identity never has. Nor has a user of the v2
    /// API, whose revision is 0.
    pub fn has_ended_login(&self, by: Identity<'_>) -> bool {
        self.is_enabled && (1..self.revision).contains(&by.revision) && !self.keeps_login(by)
    }

    /// Continues the logins of `earlier`, which these users of a snapshot replace. Returns the users whose logins have
    /// ended in between.
    pub(crate) fn succeed(&mut self, earlier: &Auth) -> Vec<String> {
        let mut ended = Vec::new();
        for (name, since) in &earlier.logins_since {
            // Each hash has its own salt. So it differs even if the same password was set again.
            let [before, now] = [earlier, &*self].map(|auth| auth.user(name).map(|user| &user.password));
            if self.is_enabled && (before == now || mutation!(LoginOutlivesSnapshot)) {
                self.logins_since.insert(name.clone(), *since);
            } else {
                ended.push(name.clone());
            }
        }
        ended
    }

    /// Called after a change that has raised the revision.
    pub(super) fn end_logins(&mut self, change: Change<'_>) {
        let (name, exists) = match change {
            Change::AddUser(request) => (&request.name, true),
            Change::ChangePassword(request) => (&request.name, true),
            Change::DeleteUser(request) => (&request.name, false),
            Change::Disable => return self.end_all_logins(),
            _ => return,
        };
        if exists {
            self.logins_since.insert(name.clone(), self.revision);
        } else {
            self.logins_since.remove(name);
        }
    }

    pub(super) fn end_all_logins(&mut self) {
        self.logins_since = self.users.keys().map(|name| (name.clone(), self.revision)).collect();
    }
}
