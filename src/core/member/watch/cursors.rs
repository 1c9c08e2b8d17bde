//! The watchers that can catch up, and whose turn it is.
//!
//! Callers take turns, however many watchers each has. Among those of one caller, the next step is for a watcher that
//! is further ahead than the last step, or else for the one that is furthest behind. So a watcher at the beginning of a
//! long history does not delay the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

/// The next revision of a watcher, and its index.
type Cursor = (i64, usize);

#[derive(Debug, Default)]
pub(super) struct Cursors {
    all: BTreeSet<Cursor>,
    /// For each caller, its watchers, and the revision that its last step has reached.
    callers: BTreeMap<u64, (BTreeSet<Cursor>, i64)>,
    /// The caller of the last step.
    pub turn: u64,
}

impl Cursors {
    pub(super) fn insert(&mut self, caller: u64, cursor: Cursor) {
        self.all.insert(cursor);
        self.callers.entry(caller).or_default().0.insert(cursor);
    }

    pub(super) fn remove(&mut self, caller: u64, cursor: Cursor) {
        self.all.remove(&cursor);
        if self.callers.get_mut(&caller).is_some_and(|(own, _)| own.remove(&cursor) && own.is_empty()) {
            self.callers.remove(&caller);
        }
    }

    pub(super) fn first(&self) -> Option<&Cursor> {
        self.all.first()
    }

    /// The watchers whose next revision is at least `from` and at most `last`.
    pub(super) fn within(&self, from: i64, last: i64) -> impl Iterator<Item = usize> {
        self.all.range((from, 0)..=(last, usize::MAX)).map(|(_, watcher)| *watcher)
    }

    /// The watchers whose next revision is `at`, beginning with those of the caller whose turn it is. Some come twice.
    pub(super) fn in_turn(&self, at: i64) -> impl Iterator<Item = usize> {
        let own =
            self.callers.get(&self.turn).into_iter().flat_map(move |(own, _)| own.range((at, 0)..=(at, usize::MAX)));
        own.map(|(_, watcher)| *watcher).chain(self.within(at, at))
    }

    /// The revision with which the next step begins, and a watcher that is there. The revision is at most `upto`.
    pub(super) fn begin_turn(&mut self, upto: i64) -> Option<Cursor> {
        let mut callers = self.callers.range((Excluded(self.turn), Unbounded)).chain(self.callers.range(..=self.turn));
        let (caller, cursor) = callers.find_map(|(caller, (own, reached))| {
            let mut choices = own.range((reached + 1, 0)..).take(1).chain(own.first());
            choices.find(|(from, _)| *from <= upto).map(|cursor| (*caller, *cursor))
        })?;
        self.turn = caller;
        Some(cursor)
    }

    pub(super) fn end_turn(&mut self, reached: i64) {
        self.callers.entry(self.turn).and_modify(|own| own.1 = reached);
    }
}
