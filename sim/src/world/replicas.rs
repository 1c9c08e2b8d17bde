//! Members with `--replica`: where clients go, and what automation must leave alone.
//!
//! A replica serves all clients, so all checkers judge its answers. `healing` objects if a sponsor removes one that
//! has its files.
//!
//! Only members with the flag declare their role. The others publish as an earlier release does, which keeps the sizes
//! of entries, and so the traces of recorded runs.

use lockstep_core::member::membership::{DEFAULT_MAX_LEARNERS, replica};

use super::site::{Failure, Site};
use super::state::peering::Running;

impl Site {
    /// The members that serve clients: voters and replicas.
    pub(super) fn endpoints(&self) -> Vec<u64> {
        if self.is_operated() {
            let has_role = |it: Running| it.is_replica() || !replica::lacks_vote(it.membership(), it.local.member_id);
            let serves = |at: &u64| self.accepts_clients(*at) && self.running(*at).is_some_and(has_role);
            return self.ids().into_iter().filter(serves).collect();
        }
        self.members().into_iter().filter(|id| self.cluster.is_voter(*id) || self.has_replica_flag(*id)).collect()
    }

    /// The member that a client tries after this one.
    pub(super) fn next_endpoint(&self, after: u64) -> u64 {
        self.endpoints().into_iter().min_by_key(|id| (*id <= after, *id)).unwrap_or(after)
    }

    /// The limit in an addition that this member proposes; `None` stands for the default.
    pub(super) fn learner_limit(&self, by: u64) -> Option<u64> {
        let limit = replica::learner_limit(self.machines.get(&by)?.member.membership()?, DEFAULT_MAX_LEARNERS);
        (limit != DEFAULT_MAX_LEARNERS).then_some(limit)
    }

    /// The automation of this `flag` is about to give the member of this machine a vote.
    pub(super) fn judge_promotion(&mut self, id: u64, flag: &str) {
        if self.has_replica_flag(id) {
            let story = format!("member {id} runs with --replica, but {flag} would promote it");
            self.note_internal(Err(Failure {
                checker: "admission",
                place: "automation gives a replica a vote",
                story,
            }));
        }
    }
}
