//! Catching up: reads the history in bounded steps, for watchers that are behind.
//!
//! A step reads a range of revisions, and serves every watcher whose next revision is in this range. So many
//! watchers that are behind by about the same amount cost little more than one watcher. A revision that is longer than
//! a step is collected over several, together with the previous values that its watchers want. A very large one is
//! only outlined: see `large.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::deliver::{Changed, Round};
use super::large::PREVIOUS_PER_ROW;
use super::machine::Watchers;
use super::outline::Outline;
use crate::mvcc::read::{Error, Read, Revision};
use crate::mvcc::{Rows, View};
use crate::tunable::Tunable;

/// What has been read of a long revision.
#[derive(Debug)]
pub(super) enum Long {
    /// The next sub revision, and the changes before it.
    Changes(i64, Vec<Changed>),
    Outlining(Outline),
    Outlined(Arc<Outline>),
}

/// The changes of whole revisions, and the last of these revisions. `None` if the first one needs further steps.
type Step = Result<Option<(Vec<Changed>, i64)>, Error>;

/// A revision whose changes take more memory is outlined.
const LARGE_BYTES: Tunable = Tunable::new(4 << 20, 1);

impl Watchers {
    /// Does one step of catching up. It reads only revisions that the view contains, and that this machine has
    /// already received as published.
    pub(super) fn catch_up(&mut self, newest: &Arc<View>) {
        let view = &**newest;
        let longer = self.shielded.history.as_ref().and_then(|kept| view.with_history(kept));
        let mut overtaken: Vec<usize> = self.cursors.within(i64::MIN, view.compact_rev() - 1).collect();
        overtaken.retain(|watcher| longer.is_none() || !self.shielded.watchers.contains(watcher));
        for watcher in overtaken {
            if mutation!(CompactionLosesEvents) {
                self.fall_behind(watcher, view.compact_rev());
                continue;
            }
            sometimes!("watcher canceled because compaction overtook it");
            self.cancel_compacted(watcher, view.compact_rev());
        }
        self.cancel_skipped(view);
        let view = longer.as_ref().unwrap_or(view);
        self.long.retain(|revision, long| {
            let is_awaited = matches!(long, Long::Outlined(_)) && self.stalled.waits_at(*revision);
            is_awaited || self.cursors.within(*revision, *revision).next().is_some()
        });
        if self.cursors.first().is_none() || view.sweep_step() {
            return;
        }
        let upto = self.revision.min(view.rev());
        let Some((from, first)) = self.cursors.begin_turn(upto) else { return };
        if !self.long.contains_key(&from) && self.replay(view, first, upto) {
            return;
        }
        let read = match self.long.remove(&from) {
            Some(Long::Changes(sub, changes)) => self.read_long(view, Revision { main: from, sub }, changes),
            Some(Long::Outlining(outline)) if outline.fits(view) => self.extend_outline(view, outline).map(|()| None),
            Some(Long::Outlined(outline)) if outline.fits(view) => {
                self.cursors.end_turn(from + 1);
                return self.serve_outline(newest, outline);
            }
            _ => self.read(view, from, upto),
        };
        let (changes, last) = match read.or_else(|error| self.read_index(view, from, upto).or(Err(error))) {
            Ok(Some(read)) => read,
            Ok(None) => return self.cursors.end_turn(from),
            Err(error) => {
                // Only the watchers whose next revision is `from` are stuck. Watchers that are further ahead may
                // not need the unreadable revisions.
                let stuck: Vec<usize> = self.cursors.within(from, from).collect();
                stuck.into_iter().for_each(|watcher| self.meet_damage(watcher, from, &error));
                return self.cursors.end_turn(from);
            }
        };
        self.cursors.end_turn(last + 1);
        self.serve(view, changes, last, self.cursors.within(from, last).collect());
    }

    /// Sends these watchers their changes, of which none is missing up to the revision `last`.
    pub(super) fn serve(&mut self, view: &View, changes: Vec<Changed>, last: i64, mut served: Vec<usize>) {
        let mut round =
            Round::new(view, changes.into_iter(), &self.groups, self.options.fragment_bytes, self.chunks_made);
        round.keeps_packed = self.leaves_unread && served.len() == 1;
        sometimes!(served.len() > 1, "several watchers caught up together");
        if round.crowd().is_some() {
            served.sort_by_key(|watcher| self.watchers[*watcher].caller != self.cursors.turn);
        }
        for watcher in served {
            if !round.admits(self.watchers[watcher].group, &self.groups) {
                continue;
            }
            match self.send_round(&mut round, watcher, Some(last)) {
                Ok(Some(next)) => {
                    sometimes!("stream filled up while catching up");
                    self.fall_behind(watcher, next);
                }
                Ok(None) => self.advance(watcher, last + 1),
                Err(error) => self.meet_damage(watcher, self.watchers[watcher].next, &error),
            }
        }
        self.chunks_made = round.chunks_made();
    }

    /// Cancels the watchers whose clients have seen a skipped revision, and so a change that this history lacks. One
    /// that starts at the first skipped revision has seen only older ones, and passes.
    fn cancel_skipped(&mut self, view: &View) {
        for skipped in view.skipped() {
            let behind = self.cursors.within(skipped.start, skipped.end - 1);
            for watcher in Vec::from_iter(behind.filter(|watcher| self.watchers[*watcher].start > skipped.start)) {
                self.cancel_compacted(watcher, skipped.end);
            }
        }
    }

    pub(super) fn advance(&mut self, watcher: usize, next: i64) {
        if next <= self.revision {
            return self.fall_behind(watcher, next);
        }
        self.unlist(watcher);
        let w = &mut self.watchers[watcher];
        w.next = next;
        let stream = w.stream;
        self.sync(watcher);
        if !mutation!(ProgressRequestForgotten) {
            self.answer_progress(stream);
        }
    }

    /// Reads changes from the revision `from` up to at most `upto`, until the limits of a step are reached.
    fn read(&mut self, view: &View, from: i64, upto: i64) -> Step {
        let (rows, bytes) = (self.options.catch_up_rows, self.options.catch_up_bytes);
        let chunk = view.rows_for(Revision { main: from, sub: 0 }, rows, bytes, |key| self.groups.is_behind(key))?;
        let last = chunk.rows.last().filter(|_| chunk.more).map_or(upto, |row| upto.min(row.revision.main - 1));
        let mut changes: Vec<Changed> = changes_of(&chunk, last).collect::<Result<_, _>>()?;
        let count = self.read_previous(view, from, &mut changes);
        let last = changes.get(count).map_or(last, |next| next.current.kv.mod_revision - 1);
        if last < from {
            sometimes!("one revision was longer than a step of catching up");
            return self.read_long(view, Revision { main: from, sub: 0 }, Vec::new());
        }
        changes.retain(|changed| changed.current.kv.mod_revision <= last);
        Ok(Some((changes, last)))
    }

    /// Reads the previous values that watchers want, up to the limit of a step. Returns for how many changes.
    fn read_previous(&self, view: &View, from: i64, changes: &mut [Changed]) -> usize {
        let last = changes.last().map_or(from, |changed| changed.current.kv.mod_revision);
        let watchers = self.cursors.within(from, last).map(|watcher| &self.watchers[watcher]);
        let want_previous: BTreeSet<usize> = watchers.filter(|w| w.wants.prev_kv).map(|w| w.group).collect();
        let mut bytes = 0;
        for (at, changed) in changes.iter_mut().enumerate().filter(|_| !want_previous.is_empty()) {
            if bytes / PREVIOUS_PER_ROW > self.options.catch_up_bytes {
                return at;
            }
            let mut is_wanted = false;
            self.groups.of_key(&changed.current.kv.key, |group| is_wanted |= want_previous.contains(&group));
            // The round reads it again after an error, and cancels only the watchers that need it.
            if is_wanted && let Ok(read_bytes) = changed.read_previous(view, true) {
                bytes += read_bytes;
            }
        }
        changes.len()
    }

    /// Like [`Watchers::read`], past a damaged page. The key index knows which keys have changed there.
    fn read_index(&self, view: &View, from: i64, upto: i64) -> Step {
        let last = upto.min(from.saturating_add_unsigned(self.options.catch_up_rows as u64));
        let (mut changes, mut bytes, mut reached) = (Vec::new(), 0, from);
        for (revision, key, value_bytes) in view.indexed_changes(from, last, |key| self.groups.is_behind(key))? {
            if revision.main > reached && bytes >= self.options.catch_up_bytes {
                return Ok(Some((changes, reached)));
            }
            (bytes, reached) = (bytes + key.len() + value_bytes.unwrap_or(0), revision.main);
            changes.push(Changed::indexed(revision, key, value_bytes.is_some()));
        }
        Ok(Some((changes, last)))
    }

    /// Reads on in a long revision. It has all values, because other watchers may fall behind before its end.
    fn read_long(&mut self, view: &View, next: Revision, mut changes: Vec<Changed>) -> Step {
        let main = next.main;
        let (rows, bytes) = (self.options.catch_up_rows, self.options.catch_up_bytes);
        let chunk = view.rows_for(next, rows, bytes, |_| true)?;
        let mut more: Vec<Changed> = changes_of(&chunk, main).collect::<Result<_, _>>()?;
        let count = self.read_previous(view, main, &mut more);
        let goes_on = count < more.len() || chunk.more && count == chunk.rows.len();
        changes.extend(more.into_iter().take(count));
        let Some(last) = chunk.rows[..count].last().filter(|_| goes_on) else {
            return Ok(Some((changes, main)));
        };
        let is_large =
            self.leaves_unread && changes.iter().map(Changed::memory_bytes).sum::<usize>() > LARGE_BYTES.get();
        let long = match is_large {
            true => Long::Outlining(self.begin_outline(view, main)),
            false => Long::Changes(last.revision.sub + 1, changes),
        };
        self.long.insert(main, long);
        Ok(None)
    }
}

/// The changes up to the revision `last`.
fn changes_of(chunk: &Rows, last: i64) -> impl Iterator<Item = Result<Changed, Error>> {
    chunk.rows.iter().take_while(move |row| row.revision.main <= last).enumerate().map(|(at, row)| {
        let mut changed = Changed::from(row.decode()?);
        changed.current.packed = chunk.packed.get(&at).cloned().map(Box::new);
        changed.unread = chunk.unreadable.contains(&at).then_some(row.revision);
        Ok(changed)
    })
}
