//! Checks that the same log produces the same state. At every applied index, all members must have the same
//! revision, the same compact revision and the same rows, after any number of restarts. In etcd #13766, members
//! skipped entries after a crash, and served different data for weeks. etcd's corruption alarm compares hashes too,
//! but not at every index.
//!
//! The checker sees each member's view at boot, every view that the member publishes, and its view at the end of
//! the run. Across all members, it compares:
//!
//! * the revision and the compact revision of every view,
//! * the rows of new revisions, in batches of a few revisions, with one digest for each revision,
//! * the HashKV of the whole store, for published views at indexes divisible by [`HASH_EVERY`].
//!
//! Only two members compute the HashKV at each of these indexes, and the pair changes from index to index. So all
//! members are compared transitively, at two fifths of the cost in a cluster of five members. The other buckets of
//! the store, such as members and conf state, are compared only at the end, by [`super::hash_kv`]. Data may be
//! unreadable only on a faulty disk. A compaction must leave its own revision, at which a watch can still begin.

use std::collections::BTreeMap;

use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, Read, Revision};

use super::contents::revisions;
use super::digest::Digest;
use super::{Checker, Objection, PerMember, Seen, object};
use crate::facts::{Fact, RepairFact};

/// The HashKV of the whole store is compared at indexes that are divisible by this number.
const HASH_EVERY: u64 = 64;
/// While the index doubles, at most so many of them are. Otherwise a long run would take quadratic time.
const HASHES_A_DOUBLING: u64 = 64;
/// A running member's rows are compared in batches: whenever the member has this many new revisions.
const ROWS_EVERY: i64 = 16;
/// The number of newest revisions that are compared again after a boot.
const ROWS_AT_BOOT: i64 = 128;

#[derive(Debug)]
pub(crate) struct AppliedHash {
    members: u64,
    /// The state at each applied index at which a member has published a view.
    states: BTreeMap<u64, State>,
    /// For each revision, the digest of its rows, and the first member that had these rows.
    rows: BTreeMap<i64, (u64, u64)>,
    /// For each member, the last revision whose rows were compared. Each boot sets it to [`ROWS_AT_BOOT`] revisions
    /// before the member's newest one, so that the rows after it are compared again.
    looked: PerMember<i64>,
    has_faulty_disk: PerMember<bool>,
    /// The compact revision with which the history has begun. That of a bump has no row.
    inherited: i64,
}

#[derive(Clone, Copy, Debug)]
struct State {
    member: u64,
    revision: i64,
    compacted: i64,
    hash: Option<(u32, u64)>,
}

impl AppliedHash {
    pub(crate) fn new(members: u64) -> AppliedHash {
        AppliedHash {
            members,
            states: BTreeMap::new(),
            rows: BTreeMap::new(),
            looked: PerMember::default(),
            has_faulty_disk: PerMember::default(),
            inherited: 0,
        }
    }

    fn state(&mut self, member: u64, view: &View, hash_due: bool) -> Result<(), Objection> {
        let (index, revision, compacted) = (view.applied_index(), view.rev(), view.compact_rev());
        let state = self.states.entry(index).or_insert(State { member, revision, compacted, hash: None });
        if (state.revision, state.compacted) != (revision, compacted) {
            let story = format!(
                "at index {index} member {member} is at revision {revision}, compacted {compacted}, but member {} was \
                 at revision {}, compacted {}",
                state.member, state.revision, state.compacted
            );
            return object("different revisions at an index", story);
        }
        if !hash_due || !self.hashes(member, index) {
            return Ok(());
        }
        let Some(found) = self.readable(member, view.hash_kv(0))? else { return Ok(()) };
        let state = self.states.get_mut(&index).expect("just set");
        let (hash, other) = *state.hash.get_or_insert((found.hash, member));
        if hash != found.hash {
            let story = format!(
                "at index {index}, revision {revision}, the HashKV of member {member} is {:08x}, but that of member \
                 {other} was {hash:08x}",
                found.hash
            );
            return object("different hashes at an index", story);
        }
        Ok(())
    }

    fn readable<T>(&mut self, member: u64, read: Result<T, Error>) -> Result<Option<T>, Objection> {
        match read {
            Err(Error::Storage(why)) if !*self.has_faulty_disk.of(member) => {
                Err(Objection::new("unreadable although the disk is sound", why).at(member))
            }
            read => Ok(read.ok()),
        }
    }

    fn oldest_row(&mut self, member: u64, view: &View) -> Result<(), Objection> {
        let main = view.compact_rev();
        if main <= self.inherited.max(1) {
            return Ok(());
        }
        let rows = self.readable(member, view.rows(Revision { main, sub: 0 }, 1))?;
        if rows.is_none_or(|rows| rows.iter().any(|row| row.revision.main == main)) {
            return Ok(());
        }
        object("compacted revision is gone", format!("member {member} is compacted at {main}, and has no row of it"))
    }

    fn hashes(&self, member: u64, index: u64) -> bool {
        let every = HASH_EVERY.max(index.next_power_of_two() / (2 * HASHES_A_DOUBLING));
        index > 0 && index.is_multiple_of(every) && member.wrapping_add(index / every) % self.members < 2
    }

    /// Compares the member's rows that were not compared yet, if they belong to at least `least` revisions.
    fn rows(&mut self, member: u64, view: &View, least: i64) -> Result<(), Objection> {
        let (from, upto) = ((*self.looked.of(member)).max(view.compact_rev()).max(1) + 1, view.rev());
        if upto + 1 - from < least.max(1) {
            return Ok(());
        }
        self.oldest_row(member, view)?;
        let Some(rows) = self.readable(member, view.rows(Revision { main: from, sub: 0 }, usize::MAX))? else {
            return Ok(());
        };
        *self.looked.of(member) = upto;
        let mut rows = rows.iter().peekable();
        for revision in revisions(view, from) {
            let mut digest = Digest::new();
            while let Some(row) = rows.next_if(|row| row.revision.main <= revision) {
                digest = digest.number(row.revision.sub as u64).bytes(&row.value);
            }
            self.row(member, revision, digest.finish())?;
        }
        Ok(())
    }

    fn row(&mut self, member: u64, revision: i64, digest: u64) -> Result<(), Objection> {
        let (known, other) = *self.rows.entry(revision).or_insert((digest, member));
        if known != digest {
            let story = format!("members {other} and {member} have different rows at revision {revision}");
            return object("different rows at a revision", story);
        }
        Ok(())
    }
}

impl Checker for AppliedHash {
    fn name(&self) -> &'static str {
        "applied-hash"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Begins { contents, .. } => {
                self.inherited = contents.compacted;
                Ok(())
            }
            Seen::Booted { member, view, .. } => {
                *self.looked.of(*member) = view.rev() - ROWS_AT_BOOT;
                self.state(*member, view, false)?;
                self.rows(*member, view, 1)
            }
            Seen::Within { member, fact: Fact::Repair(RepairFact::Sound) } => {
                *self.looked.of(*member) = 0;
                Ok(())
            }
            Seen::Published { member, view } => {
                if view.is_mended() {
                    lockstep_core::sometimes!("judged: all rows of a mended store");
                    *self.looked.of(*member) = 0;
                }
                self.state(*member, view, true)?;
                self.rows(*member, view, ROWS_EVERY)
            }
            Seen::AtRest { status, view } => {
                self.state(status.id, view, false)?;
                self.rows(status.id, view, 1)
            }
            Seen::Ended { member } | Seen::Within { member, fact: Fact::FaultyDisk } => {
                *self.has_faulty_disk.of(*member) = matches!(seen, Seen::Within { .. });
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
