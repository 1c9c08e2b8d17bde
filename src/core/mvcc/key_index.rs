//! The revisions of one key: etcd's generations in a compact form.
//!
//! A [`Mark`] is a put or a tombstone. A generation starts with a put on a key that does not exist, and ends with a
//! tombstone. So a flat list of marks is enough: `put put tombstone put` is one finished generation and a live one.
//! Most keys have only one revision, so the newest mark is stored inline, and older marks are behind one pointer.
//! The next put needs the creation revision and the version of the newest mark, so these are stored here too. For
//! older marks, they are only in the stored `KeyValue`.

use super::read::Revision;

/// One change of a key: a put or a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub main: i64,
    sub: u32,
    /// The length of the value, or [`TOMBSTONE`].
    value_bytes: u32,
}

const TOMBSTONE: u32 = u32::MAX;

impl Mark {
    /// A deletion has no value.
    pub(super) fn new(revision: Revision, value_bytes: Option<usize>) -> Mark {
        let sub = u32::try_from(revision.sub).expect("a transaction has fewer than 2^32 operations");
        let value_bytes = value_bytes.map_or(TOMBSTONE, |bytes| bytes.min(TOMBSTONE as usize - 1) as u32);
        Mark { main: revision.main, sub, value_bytes }
    }

    pub(super) fn is_tombstone(self) -> bool {
        self.value_bytes == TOMBSTONE
    }

    pub(super) fn value_bytes(self) -> Option<u64> {
        (!self.is_tombstone()).then_some(self.value_bytes.into())
    }

    pub(super) fn revision(self) -> Revision {
        Revision { main: self.main, sub: i64::from(self.sub) }
    }
}

/// The index entry of one key. It is never empty: a key without marks is removed from the index.
#[derive(Clone, Debug)]
pub(super) struct KeyIndex {
    last: Mark,
    /// The main revision of the first put of the newest generation. 0 if only the tombstone of that generation was
    /// left when the store was opened.
    created: i64,
    /// The number of puts in the newest generation, including compacted ones.
    version: i64,
    older: Option<Box<Older>>,
}

/// The result of compacting one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compacted {
    Finished,
    /// The limit was reached before all obsolete marks were dropped.
    Unfinished,
    /// All marks were dropped, so the key leaves the index.
    Gone,
}

/// All marks before the newest one, oldest first.
#[derive(Clone, Debug)]
struct Older(Vec<Mark>);

impl KeyIndex {
    /// The entry of a key that is new in the index. `mark` is the first put of the key. While the store is opened,
    /// `mark` is instead that of the key's oldest stored row, which may be a tombstone.
    pub(super) fn new(mark: Mark, created: i64, version: i64) -> KeyIndex {
        KeyIndex { last: mark, created, version, older: None }
    }

    /// Adds a put. Returns the key's creation revision and version after the put.
    pub(super) fn put(&mut self, mark: Mark) -> (i64, i64) {
        if self.last.is_tombstone() {
            self.created = mark.main;
            self.version = 0;
        }
        self.push(mark);
        self.version += 1;
        (self.created, self.version)
    }

    /// Adds a tombstone, which ends the generation. Returns `false` if the key does not exist, or was created later.
    pub(super) fn tombstone(&mut self, revision: Revision) -> bool {
        if self.last.is_tombstone() || self.last.revision() >= revision {
            return false;
        }
        self.push(Mark::new(revision, None));
        true
    }

    /// Moves the tombstone at `provisional`, which a put has followed, to a later change of the same transaction.
    /// Returns `false` if there is none.
    pub(super) fn renumber(&mut self, provisional: Revision, revision: Revision) -> bool {
        let Some(older) = &mut self.older else { return false };
        let found = older.0.binary_search_by_key(&provisional, |mark| mark.revision());
        found.map(|at| older.0[at] = Mark::new(revision, None)).is_ok()
    }

    /// Adds the mark of the key's next stored row while the store is opened. `created` and `version` are from that
    /// row.
    pub(super) fn restore(&mut self, mark: Mark, created: i64, version: i64) {
        self.push(mark);
        if !mark.is_tombstone() {
            (self.created, self.version) = (created, version);
        }
    }

    /// The key's creation revision and version at `revision`. `None` unless the newest mark is a put at that
    /// revision, because the index has these numbers only for the newest mark.
    pub(super) fn origin(&self, revision: Revision) -> Option<(i64, i64)> {
        (self.is_live() && self.last.revision() == revision).then_some((self.created, self.version))
    }

    pub(super) fn is_live(&self) -> bool {
        !self.last.is_tombstone()
    }

    /// The length of the newest value; `None` if the key is deleted.
    pub(super) fn value_bytes(&self) -> Option<u64> {
        self.last.value_bytes()
    }

    pub(super) fn marks(&self) -> impl Iterator<Item = Mark> {
        self.older.iter().flat_map(|older| &older.0).copied().chain([self.last])
    }

    /// The revision of the value that the key has just before the change `next`; `None` if it does not exist then.
    pub(super) fn live_before(&self, next: Revision) -> Option<Revision> {
        self.mark_before(next).filter(|m| !m.is_tombstone()).map(Mark::revision)
    }

    pub(super) fn mark_before(&self, next: Revision) -> Option<Mark> {
        if self.last.revision() < next {
            return Some(self.last);
        }
        let older = &self.older.as_ref()?.0;
        older[..older.partition_point(|m| m.revision() < next)].last().copied()
    }

    /// Drops marks that a compaction at revision `at` makes obsolete, and adds their revisions to `dropped`. Of the
    /// marks up to `at`, only the newest stays. That one is dropped too if it is a tombstone below `at`. A
    /// tombstone exactly at `at` stays, so that a watch from `at` sees the deletion. Drops the oldest marks first,
    /// and at most `limit` marks.
    pub(super) fn compact(&mut self, at: i64, limit: usize, dropped: &mut Vec<Revision>) -> Compacted {
        let older = self.older.as_deref().map_or(&[][..], |older| &older.0);
        let upto = older.partition_point(|m| m.main <= at);
        let whole = self.last.main <= at;
        let newest = if whole { Some(self.last) } else { older[..upto].last().copied() };
        let loses_tombstone = mutation!(RevisionOfRowsAlone)
            || mutation!(TombstoneCompacted)
            || mutation!(LoneTombstoneCompacted) && upto + usize::from(whole) == 1;
        let stays = newest.is_some_and(|m| !m.is_tombstone() || m.main == at && !loses_tombstone);
        let droppable = upto + usize::from(whole) - usize::from(stays);

        let cut = droppable.min(upto).min(limit);
        if let Some(older) = &mut self.older {
            dropped.extend(older.0.drain(..cut).map(Mark::revision));
            match older.0.len() {
                0 => self.older = None,
                left if cut > left => older.0.shrink_to(left + 1),
                _ => {}
            }
        }
        if cut == droppable {
            return Compacted::Finished;
        }
        if cut == limit {
            return Compacted::Unfinished;
        }
        dropped.push(self.last.revision());
        Compacted::Gone
    }

    /// Whether the key has only one mark and that mark is a put. A compaction cannot drop anything from such a key.
    pub(super) fn is_single_put(&self) -> bool {
        self.older.is_none() && !self.last.is_tombstone()
    }

    fn push(&mut self, mark: Mark) {
        assert!(mark.revision() > self.last.revision(), "revisions of a key ascend: {mark:?} after {:?}", self.last);
        let previous = std::mem::replace(&mut self.last, mark);
        self.older.get_or_insert_with(|| Box::new(Older(Vec::new()))).0.push(previous);
    }
}
