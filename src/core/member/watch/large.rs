//! Catching up over a very large revision: makes its [`Outline`] in steps, and then serves the watchers from that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use super::catch_up::Long;
use super::deliver::{Chunk, Wants};
use super::machine::Watchers;
use super::outline::{Held, Hold, Outline, OutlinedEvents};
use super::response::Events;
use super::unread::Unread;
use crate::mvcc::View;
use crate::mvcc::read::Error;
use crate::ports::clock::Instant;
use crate::tunable::Tunable;

/// A step reads this many times as many bytes of previous values as of rows.
pub(super) const PREVIOUS_PER_ROW: usize = 4;
/// A step serves further groups of watchers until it has passed so many changes.
const MOST_WORK: Tunable = Tunable::new(100_000, 4);
/// A step serves at most so many watchers.
const MOST_WATCHERS: Tunable = Tunable::new(1_024, 2);
/// Unread events keep their view until no client has taken any for this long, and at most for `MOST_HOLDS` times as
/// long. The view keeps the pages of the store's file from being used again.
const HELD_MS: u64 = 30_000;
const MOST_HOLDS: u32 = 20;

/// The views of unread events, each with the time at which it is released, and how often it may still be renewed.
#[derive(Debug, Default)]
pub(super) struct Holds(VecDeque<(Instant, Weak<Held>, u32)>);

impl Holds {
    fn hold(&mut self, now: Instant, view: &Arc<View>) -> Arc<Held> {
        let held = Arc::new(Held::new(Hold { view: Some(view.clone()), was_read: false }));
        self.0.retain(|(_, held, _)| held.strong_count() > 0);
        self.0.push_back((Instant(now.0 + HELD_MS), Arc::downgrade(&held), MOST_HOLDS - 1));
        held
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.0.front().is_some_and(|(due, ..)| *due <= now)
    }

    pub(super) fn release(&mut self, now: Instant) {
        while let Some((_, weak, renewals)) = self.0.pop_front_if(|(due, ..)| *due <= now) {
            let Some(held) = weak.upgrade() else { continue };
            let mut hold = held.lock();
            match std::mem::take(&mut hold.was_read) && renewals > 0 {
                true => self.0.push_back((Instant(now.0 + HELD_MS), weak, renewals - 1)),
                false => hold.view = None,
            }
        }
    }
}

impl Watchers {
    /// An empty outline for the watchers whose next revision is `main`.
    pub(super) fn begin_outline(&self, view: &View, main: i64) -> Outline {
        sometimes!("large revision outlined");
        Outline::new(view, main, self.cursors.within(main, main).any(|watcher| self.watchers[watcher].wants.prev_kv))
    }

    /// Reads the next changes of a revision.
    pub(super) fn extend_outline(&mut self, view: &View, mut outline: Outline) -> Result<(), Error> {
        let (main, bytes) = (outline.main, self.options.catch_up_bytes);
        let chunk = view.rows_for(outline.next(), self.options.catch_up_rows, bytes, |_| true)?;
        let rows = &chunk.rows[..chunk.rows.partition_point(|row| row.revision.main == main)];
        let count = outline.extend(view, &chunk, |key| self.groups.is_behind(key), bytes * PREVIOUS_PER_ROW)?;
        for row in chunk.unreadable.iter().filter_map(|at| rows[..count].get(*at)) {
            // A row that can be read after all has another length than its head.
            let error = view.with_row(row.revision, |_| Error::Storage("a value was unreadable".to_owned()));
            outline.note_damage(row.revision.sub, error.unwrap_or_else(|error| error));
        }
        let goes_on = count < rows.len() || chunk.more && count == chunk.rows.len();
        self.long.insert(main, if goes_on { Long::Outlining(outline) } else { Long::Outlined(Arc::new(outline)) });
        Ok(())
    }

    /// Sends a complete outline to the watchers that wait for it. `newest` has its rows.
    pub(super) fn serve_outline(&mut self, newest: &Arc<View>, outline: Arc<Outline>) {
        let main = outline.main;
        let held = self.holds.hold(self.now, newest);
        let mut seen = BTreeSet::new();
        let waiting = self.cursors.in_turn(main).filter(|watcher| seen.insert(*watcher));
        let waiting = Vec::from_iter(waiting.take(MOST_WATCHERS.get()));
        let mut made = BTreeMap::<(usize, Wants), Result<Vec<Chunk>, Error>>::new();
        let mut work = 0;
        let mut is_of_use = false;
        for watcher in waiting {
            let w = &self.watchers[watcher];
            let (group, wants) = (w.group, w.wants);
            if !self.has_capacity(w.stream) {
                self.fall_behind(watcher, main);
                is_of_use |= outline.has_previous || !wants.prev_kv;
                continue;
            }
            // Such a watcher has come later, and gets an outline of its own.
            if wants.prev_kv && !outline.has_previous {
                continue;
            }
            is_of_use = true;
            if work > MOST_WORK.get() && !made.contains_key(&(group, wants)) {
                continue;
            }
            let chunks = made.entry((group, wants)).or_insert_with(|| {
                let watched = (self.groups.keys(group), wants);
                let responses = outline.responses(&held, watched, self.options.fragment_bytes, &mut work);
                responses.map(|responses| chunks(main, responses, &mut self.chunks_made))
            });
            match chunks {
                Ok(chunks) => {
                    // Only the first chunk could find the stream full, and it has capacity.
                    self.send_chunks(watcher, chunks, None);
                    self.advance(watcher, main + 1);
                }
                Err(error) => self.meet_damage(watcher, main, error),
            }
        }
        if is_of_use && (self.stalled.waits_at(main) || self.cursors.within(main, main).next().is_some()) {
            self.long.insert(main, Long::Outlined(outline));
        }
    }
}

fn chunks(main: i64, responses: Vec<OutlinedEvents>, made: &mut u64) -> Vec<Chunk> {
    let count = responses.len();
    let chunk = |(nth, outlined)| {
        *made += 1;
        let events = Arc::new(Events::of(Unread::in_store(outlined)));
        Chunk { first: main, last: main, events, more: nth + 1 < count, number: *made }
    };
    responses.into_iter().enumerate().map(chunk).collect()
}
