//! Copies of unreadable rows, which other members have sent.
//!
//! The row of a revision never changes, and is the same in every store of a cluster. So any member can give it, without
//! a quorum. A copy is verified against the row's stub or, if its whole page is unreadable, against the key index.
//! Copies are only in memory, and belong to one file. A defragmentation writes them into the next file.
//!
//! A scan can pass an unreadable page only if it is certain which rows the page had. The key index lists them, and a
//! [`Gap`] records that list.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use super::backend::{META_CONSISTENT_INDEX, META_FINISHED_COMPACT};
use super::findings::Place;
use super::lost::Lost;
use super::overlay::Bucket;
use super::read::Revision;
use super::reader::Reader;
use super::row::{Row, parse_row_key};
use super::values::Stored;
use super::view::{View, after};

/// With more damage than this, a member needs a whole store.
const MOST_BYTES: usize = 64 << 20;
const MOST_GAP_ROWS: usize = 50_000;
/// The search for a gap walks the whole key index.
const GAPS_AT_A_TIME: usize = 4;

/// The copies for one file.
#[derive(Debug, Default)]
pub(super) struct Mended {
    /// Spares the readers of a sound file the lock.
    is_used: AtomicBool,
    expects_gaps: AtomicBool,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    rows: BTreeMap<Revision, Bytes>,
    bytes: usize,
    gaps: Vec<Arc<Gap>>,
}

/// The rows from `from` up to, and without, `to`, of which redb can read none.
#[derive(Debug)]
pub(super) struct Gap {
    from: Revision,
    pub to: Revision,
    pub revisions: Vec<Revision>,
    /// A commit with a lower consistent index may have other rows here.
    since_index: u64,
}

/// The rows that a member needs from others.
#[derive(Debug)]
pub struct LostRows {
    file: Arc<Lost>,
    wanted: BTreeMap<Revision, Proof>,
    gaps: Vec<Gap>,
}

/// Why copies of rows do not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmendable {
    /// A compaction is under way.
    NotYet,
    /// The damage is too large, in a bucket, in a page that each commit needs, or in a row that peers have deleted.
    NeedsStore,
}

/// What a member still knows of an unreadable row.
#[derive(Debug)]
enum Proof {
    Stub { row_len: u32, row_hash: u32 },
    Index { key: Box<[u8]>, value_bytes: Option<u64> },
}

impl Mended {
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Whether a gap may list rows that a compaction deletes later.
    pub(super) fn expects_gaps(&self) -> bool {
        self.expects_gaps.load(Ordering::SeqCst)
    }

    pub(super) fn row(&self, revision: Revision) -> Option<Bytes> {
        if self.is_used() { self.state.read().rows.get(&revision).cloned() } else { None }
    }

    /// The gap in which a scan of `reader` has failed at this position.
    pub(super) fn gap_at(&self, at: Revision, reader: &Reader) -> Option<Arc<Gap>> {
        let index = reader.consistent_index()?;
        let fits = |gap: &&Arc<Gap>| (gap.from..gap.to).contains(&at) && gap.since_index <= index;
        self.state.read().gaps.iter().find(fits).cloned()
    }
}

impl View {
    /// Whether this view's file is damaged in places for which the member has copies.
    pub fn is_mended(&self) -> bool {
        self.base().reader.lost().mended.is_used()
    }

    /// The rows at the places that are known to be damaged. This must be the newest view.
    pub fn lost_rows(&self) -> Result<LostRows, Unmendable> {
        let reader = &self.base().reader;
        let mut lost = LostRows { file: reader.shared_lost(), wanted: BTreeMap::new(), gaps: Vec::new() };
        if lost.file.mended.state.read().bytes > MOST_BYTES {
            return Err(Unmendable::NeedsStore);
        }
        for place in reader.lost().findings.places() {
            let Place::Row(revision) = place else { return Err(Unmendable::NeedsStore) };
            if reader.first_from(revision).is_some() {
                let proof = reader.with_stored(revision, |stored| match stored {
                    Stored::Stub(stub) => Some(Proof::Stub { row_len: stub.row_len, row_hash: stub.row_hash }),
                    Stored::Row(_) => None,
                });
                let Ok(Some(Some(proof))) = proof else { continue };
                if self.is_left_by_compaction(revision) {
                    return Err(Unmendable::NeedsStore);
                }
                lost.wanted.insert(revision, proof);
            } else if lost.gaps.len() < GAPS_AT_A_TIME && lost.gaps.iter().all(|gap| gap.to <= revision) {
                self.add_gap(revision, &mut lost)?;
            }
        }
        Ok(lost)
    }

    /// Those of these rows that this view can read, until they have about `most_bytes`.
    pub fn rows_at(&self, revisions: impl IntoIterator<Item = Revision>, most_bytes: usize) -> Vec<Row> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for revision in revisions.into_iter().filter(|revision| (1..=self.stamp().rev).contains(&revision.main)) {
            let Ok(value) = self.with_row(revision, Bytes::copy_from_slice) else { continue };
            bytes += value.len();
            rows.push(Row { revision, value });
            if bytes >= most_bytes {
                break;
            }
        }
        rows
    }

    fn is_compacting(&self) -> Result<bool, Unmendable> {
        let (reader, compact_rev) = (&self.base().reader, self.stamp().compact_rev);
        let finished = reader.entry(Bucket::Meta, META_FINISHED_COMPACT).map_err(|_| Unmendable::NeedsStore)?;
        Ok(finished.and_then(|key| parse_row_key(&key)).is_none_or(|at| at.main < compact_rev) && compact_rev > 0)
    }

    /// A compaction leaves the rows around an unreadable page in the file. No peer has them any more.
    fn is_left_by_compaction(&self, revision: Revision) -> bool {
        let compact_rev = self.stamp().compact_rev;
        let is_dead = |stored: Stored<'_>| {
            let found = stored.header(revision).map(|header| self.index().get(header.key, compact_rev));
            matches!(found, Ok(Ok(live)) if live != Some(revision))
        };
        revision.main <= compact_rev
            && self.is_compacting() == Ok(false)
            && matches!(self.base().reader.with_stored(revision, is_dead), Ok(Some(true)))
    }

    fn add_gap(&self, place: Revision, lost: &mut LostRows) -> Result<(), Unmendable> {
        let (reader, compact_rev) = (&self.base().reader, self.stamp().compact_rev);
        let since_index = reader.consistent_index().ok_or(Unmendable::NeedsStore)?;
        // During a compaction, the index lacks rows that later commits will delete, and must find in a rewritten file.
        if self.is_compacting()? {
            return Err(Unmendable::NotYet);
        }
        lost.file.mended.expects_gaps.store(true, Ordering::SeqCst);
        let (mut earlier, mut later) = (BTreeMap::new(), BTreeMap::new());
        let walked = self.index().for_each_kept_change(compact_rev.max(1), 0, self.stamp().rev, |key, mark| {
            let side = if mark.revision() < place { &mut earlier } else { &mut later };
            side.insert(mark.revision(), Proof::Index { key: key.into(), value_bytes: mark.value_bytes() });
            if side.len() > MOST_GAP_ROWS {
                drop(if mark.revision() < place { side.pop_first() } else { side.pop_last() });
            }
        });
        walked.map_err(|_| Unmendable::NotYet)?;
        let to = later.keys().copied().find(|at| reader.has_in_file(*at)).ok_or(Unmendable::NeedsStore)?;
        let from = match earlier.keys().copied().rfind(|at| reader.has_in_file(*at)) {
            Some(readable) => after(readable),
            None if earlier.len() < MOST_GAP_ROWS => Revision::default(),
            None => return Err(Unmendable::NeedsStore),
        };
        let rows = earlier.into_iter().chain(later).filter(|(at, _)| (from..to).contains(at));
        let mut revisions = Vec::new();
        for (revision, proof) in rows {
            revisions.push(revision);
            if lost.file.mended.row(revision).is_none() {
                lost.wanted.insert(revision, proof);
            }
        }
        lost.gaps.push(Gap { from, to, revisions, since_index });
        Ok(())
    }
}

impl Reader {
    fn consistent_index(&self) -> Option<u64> {
        let stored = self.entry(Bucket::Meta, META_CONSISTENT_INDEX).ok()?;
        Some(stored.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes))
    }
}

impl LostRows {
    /// The rows that are still missing, in order.
    pub fn wanted(&self) -> impl Iterator<Item = Revision> + '_ {
        self.wanted.keys().copied()
    }

    /// Keeps those of these rows that are wanted, and fit what is known of them. Returns by how many rows and pages
    /// more can be read now.
    pub fn accept(&mut self, rows: Vec<Row>) -> usize {
        let mut state = self.file.mended.state.write();
        let before = state.rows.len() + state.gaps.len();
        for Row { revision, value } in rows {
            if self.wanted.get(&revision).is_some_and(|proof| proof.fits(revision, &value)) {
                self.wanted.remove(&revision);
                state.bytes += value.len();
                // The row may be a small part of a large buffer.
                state.rows.insert(revision, Bytes::copy_from_slice(&value));
            }
        }
        let is_complete = |gap: &mut Gap| self.wanted.range(gap.from..gap.to).next().is_none();
        state.gaps.extend(self.gaps.extract_if(.., is_complete).map(Arc::new));
        let added = state.rows.len() + state.gaps.len() - before;
        self.file.mended.is_used.fetch_or(added > 0, Ordering::Release);
        added
    }
}

impl Proof {
    fn fits(&self, revision: Revision, row: &[u8]) -> bool {
        let Ok(header) = Stored::Row(row).header(revision) else { return false };
        match self {
            Proof::Stub { row_len, row_hash } => (row.len(), crc32c::crc32c(row)) == (*row_len as usize, *row_hash),
            Proof::Index { key, value_bytes } => {
                *header.key == **key && header.value_bytes(row.len()).map(|bytes| bytes as u64) == *value_bytes
            }
        }
    }
}
