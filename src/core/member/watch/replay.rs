//! Catching up from the key index, for a watcher of few keys that has begun in the past. That costs by its events, and
//! not by the changes of all keys.

use super::deliver::Changed;
use super::large::PREVIOUS_PER_ROW;
use super::machine::Watchers;
use crate::mvcc::{Changes, IndexedChange, View};
use crate::tunable::Tunable;

/// A search passes at most so many keys of the index.
const MOST_KEYS: Tunable = Tunable::new(16_384, 4);
/// A scan of the history reads so many rows in the time in which the index leads to one.
const ROWS_PER_EVENT: i64 = 6;
/// A step looks at so many watchers for others of the same keys.
const COMPANIONS: Tunable = Tunable::new(4_096, 2);

impl Watchers {
    /// Does a step for this watcher, and others of its group. Returns `false` if the history must be scanned instead.
    pub(super) fn replay(&mut self, view: &View, watcher: usize, upto: i64) -> bool {
        let w = &self.watchers[watcher];
        let (from, group) = (w.next, w.group);
        if !w.wants.replays || w.scans {
            return false;
        }
        let keys = self.groups.keys(group).bounds();
        let found = view.changes_of(keys, (from, upto), self.options.catch_up_rows, MOST_KEYS.get());
        let Some(Changes { list, last }) = found.map(|found| self.within_a_step(found)).filter(|it| it.last >= from)
        else {
            self.watchers[watcher].scans = true;
            return false;
        };
        let others =
            self.cursors.within(from, last).take(if self.groups.behind(group) > 1 { COMPANIONS.get() } else { 0 });
        let others = others.filter(|other| *other != watcher && self.watchers[*other].group == group);
        let served = Vec::from_iter(others.chain([watcher]));
        let revisions = list.chunk_by(|a, b| a.revision.main == b.revision.main);
        let rows = last - from + revisions.map(|same| same[same.len() - 1].revision.sub).sum::<i64>();
        if last < upto && rows < ROWS_PER_EVENT * list.len() as i64 {
            served.iter().for_each(|watcher| self.watchers[*watcher].scans = true);
        }
        let changed =
            |change: IndexedChange| Changed::indexed(change.revision, change.key, change.value_bytes.is_some());
        self.cursors.end_turn(last + 1);
        self.serve(view, list.into_iter().map(changed).collect(), last, served);
        true
    }

    /// Leaves out the revisions with which the values would be too many bytes. A single change always fits.
    fn within_a_step(&self, mut found: Changes) -> Changes {
        let mut bytes = 0;
        let excess = found.list.iter().enumerate().find(|(nth, change)| {
            bytes += change.key.len() + change.value_bytes.unwrap_or(0) + change.previous_bytes / PREVIOUS_PER_ROW;
            *nth > 0 && bytes > self.options.catch_up_bytes
        });
        if let Some((_, change)) = excess {
            found.last = change.revision.main - 1;
            found.list.retain(|change| change.revision.main <= found.last);
        }
        found
    }
}
