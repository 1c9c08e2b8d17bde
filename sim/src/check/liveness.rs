//! Checks that all members reach the same state after all faults have ended. [`super::availability`] judges requests.

use std::collections::{BTreeMap, BTreeSet};

use super::voters::Newest;
use super::{Checker, Objection, Seen, is_majority, object};
use crate::history::Outcome;

#[derive(Debug)]
pub(crate) struct Progress {
    cluster: Newest,
    /// The commit index of each member at the end.
    at_rest: BTreeMap<u64, u64>,
    committed: u64,
    bound_us: u64,
    /// When the bound ends, and the clients that have had no answer yet.
    waiting: (u64, BTreeSet<u64>),
    writers: BTreeSet<u64>,
}

impl Progress {
    /// Unless `bound_ms` is 0, as for a seed, each client of the liveness phase must complete a write in that
    /// time, or a linearizable read if it does not write.
    pub(crate) fn new(members: u64, bound_ms: u64) -> Progress {
        let (at_rest, committed, waiting, writers) = Default::default();
        Progress { cluster: Newest::initial(members), at_rest, committed, bound_us: bound_ms * 1_000, waiting, writers }
    }
}

impl Checker for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        self.cluster.see(seen);
        let (due_us, waiting) = &mut self.waiting;
        if !waiting.is_empty() && (now_us > *due_us || matches!(seen, Seen::Healed)) {
            return object("no progress", format!("clients {waiting:?} have not completed a write"));
        }
        match seen {
            Seen::Core { clients, .. } if self.bound_us > 0 => {
                self.waiting = (now_us + self.bound_us, clients.iter().copied().collect());
            }
            Seen::Asked { client, operation, .. } if waiting.contains(client) && !operation.is_read() => {
                self.writers.extend(operation.shows_progress().then_some(client));
            }
            Seen::Answered { client, operation, outcome, .. } => match outcome {
                Outcome::Read { .. } if operation.is_serializable() || self.writers.contains(client) => {}
                Outcome::Read { .. } | Outcome::Done { .. } | Outcome::Answer { revision: 1.., .. } => {
                    waiting.remove(client);
                }
                _ => {}
            },
            Seen::Published { view, .. } => self.committed = self.committed.max(view.applied_index()),
            Seen::AtRest { status, view } => {
                let (id, commit, applied) = (status.id, status.commit, view.applied_index());
                // Without a majority, nobody may be left who knows of the last commit.
                let voters = Vec::from_iter(self.cluster.voters.clone());
                let lags = commit < self.committed && is_majority(&Vec::from_iter(self.cluster.present()), &voters);
                if lags || self.at_rest.values().chain([&applied, &status.applied]).any(|it| *it != commit) {
                    let story = format!(
                        "all faults have ended, but member {id} ends with commit {commit} of {} and view {applied}; \
                         the members before it have {:?}",
                        self.committed, self.at_rest
                    );
                    return object("members end differently", story);
                }
                self.at_rest.insert(id, commit);
            }
            Seen::Over if !self.at_rest.is_empty() => {
                if let Some(id) = self.cluster.present().find(|id| !self.at_rest.contains_key(id)) {
                    return object(
                        "member missing at the end",
                        format!("all faults have ended, but member {id} does not run"),
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }
}
