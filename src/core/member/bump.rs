//! `--force-new-cluster-bump-amount`: raises the revision of a member that is the only one of its cluster.
//!
//! The operator's amount is added, and all older revisions are compacted. The [skip](super::skip) follows.
//!
//! The term rises at least to the new revision, also after a restore with `--bump-revision`: Patroni refuses a member
//! whose term is lower than one that it has seen under the same cluster ID.
//!
//! No entry describes the change. So the log is cut off first: members that join get a snapshot, and an archive begins
//! a new timeline. A crash at any point leaves a member that is consistent, with or without the new revision.

use lockstep_proto::raftpb::HardState;

use super::apply::{Effect, Input};
use super::boot::{Booted, Error, restored_at};
use crate::mvcc::View;
use crate::mvcc::read::Read;
use crate::wal::SnapshotMark;

/// Leaves room for a thousand more bumps of this size.
pub const MOST_AMOUNT: u64 = 1 << 50;
const READ_BYTES: u64 = 8 << 20;

/// Takes a member that has booted with `force_new_cluster`, and must then boot again. Returns the new revision.
pub fn raise_revision(booted: Booted, amount: i64) -> Result<i64, Error> {
    let Booted { mut applier, mut wal, mut backend, consensus, .. } = booted;
    while applier.applied() < wal.last_index() {
        let entries = wal.read(applier.applied() + 1, wal.last_index() + 1, READ_BYTES)?;
        let mut inputs = vec![Input::Entries(entries), Input::Commit];
        while !inputs.is_empty() {
            for effect in applier.step(std::mem::take(&mut inputs)) {
                match effect {
                    Effect::Commit(batch) => inputs.extend([Input::Committed(backend.commit(&batch)?), Input::Commit]),
                    Effect::Stop(why) => return Err(Error::Raft(why)),
                    _ => {}
                }
            }
        }
    }
    let index = applier.applied();
    wal.append_snapshot(SnapshotMark { index, term: applier.view().term() })?;
    let revision = applier.view().rev().saturating_add(amount);
    let term = (consensus.status().term + 1).max(revision as u64);
    wal.append(Some(&HardState { term: Some(term), vote: Some(0), commit: Some(index) }), &[])?;
    wal.sync()?;
    let mut store = applier.into_store();
    store.raise_revision(revision)?;
    if let Some(batch) = store.seal() {
        backend.commit(&batch)?;
    }
    Ok(revision)
}

/// The term in which a restored store is first led, if its revision was raised; otherwise 0.
pub(super) fn first_term(view: &View) -> u64 {
    let is_raised = view.term() == restored_at(0).term && view.compact_rev() == view.rev();
    if is_raised { view.rev() as u64 } else { 0 }
}
