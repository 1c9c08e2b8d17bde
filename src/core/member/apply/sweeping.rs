//! The apply machine's part in large deletions; `src/core/mvcc/index/sweep.rs` explains them.

use super::{Effect, Reply};
use crate::member::lease::Table;
use crate::mvcc::{Store, header};

#[derive(Default)]
pub(super) struct Sweeping {
    /// The answers to the deletions. They wait, so that one deletion after the other does not pile up sweeps.
    pub replies: Vec<Reply>,
    /// Whether a step has been requested, and has not run yet.
    pub is_due: bool,
    /// Whether a commit of the store waits for the end.
    pub holds_commit: bool,
}

impl Sweeping {
    /// Does one step. Returns `false` when all is swept.
    pub(super) fn step(&mut self, store: &mut Store, leases: &mut Table, effects: &mut Vec<Effect>) -> bool {
        let Some(tombstones) = store.sweep() else {
            effects.extend(self.replies.drain(..).map(Effect::Reply));
            return false;
        };
        for key in tombstones.iter().filter_map(|row| Some(header(&row.value)?.key)) {
            if let Some(lease) = leases.lease_of(key).filter(|_| !store.has(key)) {
                leases.detach(key, lease);
            }
        }
        true
    }
}
