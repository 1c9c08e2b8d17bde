//! Watchers whose stream is full, and when they go on.
//!
//! A stream is full when its own queue is, or its [`Account`](super::Account). A stream with an empty queue may go up
//! to twice the account's limit, so streams that nobody reads do not stop the others of their connection.

use std::collections::{BTreeMap, BTreeSet};

use super::machine::{State, Watchers};
use crate::tunable::Tunable;

/// So many watchers of a stream go on at a time. Most of a greater number would only find the stream full again.
const RESUMED: Tunable = Tunable::new(4_096, 1);

#[derive(Debug, Default)]
pub(super) struct Stalled {
    /// For each revision, how many watchers wait there.
    at: BTreeMap<i64, usize>,
    /// Streams with capacity, of whose watchers only some have gone on yet.
    resuming: BTreeSet<usize>,
    /// (account, stream): streams that are full although their queue is empty. Their client will take nothing more.
    starved: BTreeSet<(u64, usize)>,
}

impl Stalled {
    pub(super) fn waits_at(&self, revision: i64) -> bool {
        self.at.contains_key(&revision)
    }

    pub(super) fn needs_tick(&self) -> bool {
        !self.starved.is_empty()
    }
}

impl Watchers {
    pub(super) fn has_capacity(&self, stream: usize) -> bool {
        let stream = &self.streams[stream];
        let has_room = |times| stream.account.as_ref().is_none_or(|account| account.has_room(times));
        if stream.queued == 0 { has_room(2) } else { stream.load() < self.options.stream_bytes && has_room(1) }
    }

    /// The watcher must not be in any list.
    pub(super) fn stall(&mut self, watcher: usize) {
        let w = &mut self.watchers[watcher];
        w.state = State::Stalled;
        *self.stalled.at.entry(w.next).or_default() += 1;
        let stream = w.stream;
        self.streams[stream].stalled.insert(watcher);
        self.note_starved(stream);
    }

    /// Undoes [`Watchers::stall`], except for the state.
    pub(super) fn unstall(&mut self, watcher: usize) {
        let w = &self.watchers[watcher];
        self.streams[w.stream].stalled.remove(&watcher);
        let count = self.stalled.at.get_mut(&w.next).expect("the watcher was counted");
        *count -= 1;
        if *count == 0 {
            self.stalled.at.remove(&w.next);
        }
    }

    /// The client of this stream has taken responses. That also makes room for the other streams of its connection.
    pub(super) fn resume_after_taken(&mut self, stream: usize) {
        self.resume(stream);
        let account = self.streams[stream].account_number();
        while let Some(&starved) = self.stalled.starved.range((account, 0)..=(account, usize::MAX)).next()
            && self.has_capacity(starved.1)
        {
            self.stalled.starved.remove(&starved);
            self.resume(starved.1);
        }
    }

    /// Streams of other connections, or on other threads, may have made room.
    pub(super) fn resume_starved(&mut self) {
        std::mem::take(&mut self.stalled.starved).into_iter().for_each(|(_, stream)| self.resume(stream));
    }

    /// Must follow each step of catching up.
    pub(super) fn resume_further(&mut self) {
        std::mem::take(&mut self.stalled.resuming).into_iter().for_each(|stream| self.resume(stream));
    }

    pub(super) fn forget_stream(&mut self, stream: usize) {
        self.stalled.resuming.remove(&stream);
        self.stalled.starved.remove(&(self.streams[stream].account_number(), stream));
    }

    fn resume(&mut self, stream: usize) {
        let s = &self.streams[stream];
        if s.stalled.is_empty() {
            return;
        }
        if s.load() > self.options.stream_bytes / 2 || !self.has_capacity(stream) {
            return self.note_starved(stream);
        }
        // The watchers take turns.
        let in_turn = s.stalled.range(s.next_resumed..).chain(s.stalled.range(..s.next_resumed));
        for watcher in Vec::from_iter(in_turn.take(RESUMED.get()).copied()) {
            self.unstall(watcher);
            self.streams[stream].next_resumed = watcher + 1;
            let w = &mut self.watchers[watcher];
            w.state = State::Behind;
            self.cursors.insert(w.caller, (w.next, watcher));
            self.shielded.resumed(watcher);
        }
        if !self.streams[stream].stalled.is_empty() {
            self.stalled.resuming.insert(stream);
        }
        self.ask_for_catch_up();
    }

    fn note_starved(&mut self, stream: usize) {
        if self.streams[stream].queued == 0 {
            self.stalled.starved.insert((self.streams[stream].account_number(), stream));
        }
    }
}
