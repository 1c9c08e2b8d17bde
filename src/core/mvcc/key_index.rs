//! The revisions of one key: etcd's generations in a compact form.
//!
//! A [`Mark`] is a put or a tombstone. A generation starts with a put on a key that does not exist, and ends with a
//! tombstone. So a flat list of marks is enough: `put put tombstone put` is one finished generation and a live one.
//! Most keys have only one revision, so the newest mark is stored inline, and older marks are behind one pointer.
//! The next put needs the creation revision and the version of the newest mark, so these are stored here too. For
//! older marks, they are only in the stored `KeyValue`. A deleted key needs neither, and has the mark before its
//! tombstone in their place. So a deletion takes no memory.

use super::read::Revision;

/// One change of a key: a put or a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub main: i64,
    sub: u32,
    /// The length of the value with the bit [`LEASED`], or [`TOMBSTONE`].
    value_bytes: u32,
}

const TOMBSTONE: u32 = u32::MAX;
/// The put has a lease, which only its row names.
const LEASED: u32 = 1 << 31;

impl Mark {
    /// A deletion has no value.
    pub(super) fn new(revision: Revision, value_bytes: Option<usize>) -> Mark {
        let sub = u32::try_from(revision.sub).expect("a transaction has fewer than 2^32 operations");
        let value_bytes = value_bytes.map_or(TOMBSTONE, |bytes| bytes.min(LEASED as usize - 2) as u32);
        Mark { main: revision.main, sub, value_bytes }
    }

    pub(super) fn with_lease(self, lease: i64) -> Mark {
        Mark { value_bytes: self.value_bytes | if lease == 0 { 0 } else { LEASED }, ..self }
    }

    pub(super) fn is_tombstone(self) -> bool {
        self.value_bytes == TOMBSTONE
    }

    pub(super) fn value_bytes(self) -> Option<u64> {
        (!self.is_tombstone()).then_some((self.value_bytes & !LEASED).into())
    }

    pub(super) fn revision(self) -> Revision {
        Revision { main: self.main, sub: i64::from(self.sub) }
    }
}

/// The index entry of one key. It is never empty: a key without marks is removed from the index.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct KeyIndex {
    last: Mark,
    /// If `last` is a put: the main revision of the first put of its generation, and the number of its puts, including
    /// compacted ones. Otherwise see [`KeyIndex::deleted`].
    words: [i64; 2],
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

/// The marks that are not inline, oldest first.
#[derive(Clone, Debug, PartialEq)]
struct Older(Vec<Mark>);

impl KeyIndex {
    /// The entry of a key that is new in the index. `mark` is the first put of the key. While the store is opened,
    /// `mark` is instead that of the key's oldest stored row, which may be a tombstone.
    pub(super) fn new(mark: Mark, created: i64, version: i64) -> KeyIndex {
        KeyIndex { last: mark, words: if mark.is_tombstone() { [0; 2] } else { [created, version] }, older: None }
    }

    /// Adds a put. Returns the key's creation revision and version after the put.
    pub(super) fn put(&mut self, mark: Mark) -> (i64, i64) {
        let [created, version] = if self.is_live() { self.words } else { [mark.main, 0] };
        self.restore(mark, created, version + 1);
        (created, version + 1)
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
            self.words = [created, version];
        }
    }

    /// The key's creation revision and version at `revision`. `None` unless the newest mark is a put at that
    /// revision, because the index has these numbers only for the newest mark.
    fn origin(&self, revision: Revision) -> Option<(i64, i64)> {
        (self.is_live() && self.last.revision() == revision).then_some(self.words.into())
    }

    /// Like [`KeyIndex::origin`], but with `needs_lease` also `None` if the key has a lease.
    pub(super) fn head(&self, revision: Revision, needs_lease: bool) -> Option<(i64, i64)> {
        self.origin(revision).filter(|_| !needs_lease || self.last.value_bytes & LEASED == 0)
    }

    pub(super) fn is_live(&self) -> bool {
        !self.last.is_tombstone()
    }

    /// The length of the newest value; `None` if the key is deleted.
    pub(super) fn value_bytes(&self) -> Option<u64> {
        self.last.value_bytes()
    }

    pub(super) fn marks(&self) -> impl Iterator<Item = Mark> {
        self.older.iter().flat_map(|older| &older.0).copied().chain(self.deleted()).chain([self.last])
    }

    /// The marks from the main revision `first` on, oldest first.
    pub(super) fn marks_from(&self, first: i64) -> impl Iterator<Item = Mark> {
        let older = self.older.as_ref().filter(|_| self.last.main >= first).map_or(&[][..], |older| &older.0);
        let inline = self.deleted().into_iter().chain([self.last]).filter(move |mark| mark.main >= first);
        older[older.partition_point(|mark| mark.main < first)..].iter().copied().chain(inline)
    }

    /// The revision of the value that the key has just before the change `next`; `None` if it does not exist then.
    pub(super) fn live_before(&self, next: Revision) -> Option<Revision> {
        self.mark_before(next).filter(|m| !m.is_tombstone()).map(Mark::revision)
    }

    pub(super) fn mark_before(&self, next: Revision) -> Option<Mark> {
        if self.last.revision() < next {
            return Some(self.last);
        }
        if let Some(deleted) = self.deleted().filter(|deleted| deleted.revision() < next) {
            return Some(deleted);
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
        let deleted = self.deleted().filter(|deleted| deleted.main <= at);
        let listed = older.partition_point(|m| m.main <= at);
        let upto = listed + usize::from(deleted.is_some());
        let whole = self.last.main <= at;
        let newest = if whole { Some(self.last) } else { deleted.or(older[..listed].last().copied()) };
        let loses_tombstone = mutation!(RevisionOfRowsAlone)
            || mutation!(TombstoneCompacted)
            || mutation!(LoneTombstoneCompacted) && upto + usize::from(whole) == 1;
        let stays = newest.is_some_and(|m| !m.is_tombstone() || m.main == at && !loses_tombstone);
        let droppable = upto + usize::from(whole) - usize::from(stays);

        let cut = droppable.min(upto).min(limit);
        if let Some(older) = &mut self.older {
            dropped.extend(older.0.drain(..cut.min(listed)).map(Mark::revision));
            match older.0.len() {
                0 => self.older = None,
                left if cut > left => older.0.shrink_to(left + 1),
                _ => {}
            }
        }
        if let Some(deleted) = deleted.filter(|_| cut > listed) {
            dropped.push(deleted.revision());
            self.words = [0; 2];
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

    /// The mark before the newest one, if the newest is a tombstone. The first word is 0 if there is none.
    fn deleted(&self) -> Option<Mark> {
        let [after_main, rest] = self.words;
        let mark = || Mark { main: after_main - 1, sub: (rest >> 32) as u32, value_bytes: rest as u32 };
        (self.last.is_tombstone() && after_main != 0).then(mark)
    }

    /// After a put, the caller sets the words.
    fn push(&mut self, mark: Mark) {
        assert!(mark.revision() > self.last.revision(), "revisions of a key ascend: {mark:?} after {:?}", self.last);
        self.deleted().into_iter().for_each(|deleted| self.list(deleted));
        let previous = std::mem::replace(&mut self.last, mark);
        if mark.is_tombstone() {
            self.words = [previous.main + 1, i64::from(previous.sub) << 32 | i64::from(previous.value_bytes)];
        } else {
            self.list(previous);
        }
    }

    fn list(&mut self, mark: Mark) {
        // Most keys change once between two compactions, and a push would make space for four marks.
        self.older.get_or_insert_with(|| Box::new(Older(Vec::with_capacity(1)))).0.push(mark);
    }
}
