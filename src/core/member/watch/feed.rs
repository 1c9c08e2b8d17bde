//! [`Feed`]: decides which threads get a published view, so that a write costs nothing for the other threads.
//!
//! Each thread with watch streams is a *lane* of the feed, and tells the feed which keys it watches. A view is queued
//! only for the lanes that watch one of its changes. The other lanes sleep: they are not woken, and hold no view. When
//! such a lane needs the newest revision, it asks the feed up to which revision nothing has concerned it.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::groups::{Groups, Keys};
use crate::member::apply::Change;
use crate::mvcc::View;
use crate::mvcc::read::Read;
use crate::tunable::Tunable;

/// While more changes wait for a lane, it gets only the newest view. Its watchers read the changes from that view.
pub const BACKLOG_CHANGES: usize = 10_000;
/// The search for a view's lanes visits so many watched ranges beyond one for each event. Then all lanes get the view.
const MOST_MATCHES: Tunable = Tunable::new(256, 2);

/// The changes on their way from the apply stage to the threads with watch streams. All of them share one feed.
#[derive(Debug)]
pub struct Feed(Mutex<State>);

/// A set of lanes. It iterates over their numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lanes(u64);

/// A view for a lane. No change between the lane's previous view and the revision `after` concerns the lane.
#[derive(Debug)]
pub(super) struct News {
    after: i64,
    pub view: Arc<View>,
    pub changes: Arc<[Change]>,
}

#[derive(Debug)]
struct State {
    /// The revision of the newest view.
    revision: i64,
    /// The members of these groups are lanes.
    watched: Groups,
    lanes: Vec<Lane>,
    /// The lanes that watch any key, and those that have an alarm.
    watching: Lanes,
    alarmed: Lanes,
    backlog_changes: usize,
}

#[derive(Debug, Default)]
struct Lane {
    queue: VecDeque<News>,
    /// The number of changes in the queue.
    changes: usize,
    groups: usize,
    /// The lane is woken when this revision is published.
    alarm: i64,
}

impl Feed {
    pub(crate) const MOST_LANES: usize = u64::BITS as usize;

    /// `revision` is that of the newest view.
    pub fn new(lanes: usize, revision: i64) -> Feed {
        Feed::with_backlog(lanes, revision, BACKLOG_CHANGES)
    }

    pub fn with_backlog(lanes: usize, revision: i64, backlog_changes: usize) -> Feed {
        assert!(lanes <= Feed::MOST_LANES, "a lane is a bit of a word");
        Feed(Mutex::new(State {
            revision,
            watched: Groups::default(),
            lanes: (0..lanes).map(|_| Lane::default()).collect(),
            watching: Lanes::default(),
            alarmed: Lanes::default(),
            backlog_changes,
        }))
    }

    /// Takes each view that the member has published, in order, with its changes since the previous one. Never waits
    /// for a lane. The caller must wake the returned lanes, which then call [`Subscriber::work`](super::Subscriber).
    pub fn publish(&self, view: &Arc<View>, changes: &Arc<[Change]>) -> Lanes {
        let state = &mut *self.0.lock();
        let after = state.revision;
        if view.rev() <= after {
            return Lanes::default();
        }
        let mut woken = Lanes::default();
        for number in state.concerned(view, changes) {
            let lane = &mut state.lanes[number];
            if lane.queue.is_empty() {
                woken.insert(number);
            }
            lane.push(News { after, view: view.clone(), changes: changes.clone() }, state.backlog_changes);
        }
        state.revision = view.rev();
        for number in state.alarmed.filter(|number| state.lanes[*number].alarm <= view.rev()) {
            sometimes!(!woken.contains(number), "sleeping thread woken for a revision");
            state.alarmed.remove(number);
            woken.insert(number);
        }
        woken
    }

    /// The number of views that wait for a lane.
    pub fn waiting(&self, lane: usize) -> usize {
        self.0.lock().lanes[lane].queue.len()
    }

    /// Returns the newest revision, and the feed's copy of the keys. The lane gets all later changes of these keys.
    pub(super) fn watch(&self, lane: usize, keys: Keys) -> (i64, Keys) {
        let state = &mut *self.0.lock();
        let group = state.place(lane, &keys).map(|(group, _)| group).unwrap_or_else(|| {
            let group = state.watched.join(keys);
            state.watched.add_synced(group, lane);
            state.lanes[lane].groups += 1;
            state.watching.insert(lane);
            group
        });
        (state.revision, state.watched.keys(group).clone())
    }

    pub(super) fn unwatch(&self, lane: usize, keys: &Keys) {
        let state = &mut *self.0.lock();
        let Some((group, place)) = state.place(lane, keys) else { return };
        state.watched.remove_synced(group, place);
        state.watched.leave(group);
        state.lanes[lane].groups -= 1;
        if state.lanes[lane].groups == 0 {
            state.watching.remove(lane);
        }
    }

    /// The revision up to which the lane lacks no change, and its next view, if it has one and `takes` is set.
    pub(super) fn next(&self, lane: usize, takes: bool) -> (i64, Option<News>) {
        let state = &mut *self.0.lock();
        let lane = &mut state.lanes[lane];
        let first = lane.queue.front().filter(|_| takes || !mutation!(QuietBeyondQueue));
        let quiet = first.map_or(state.revision, |news| news.after);
        let news = takes.then(|| lane.queue.pop_front()).flatten();
        lane.changes -= news.as_ref().map_or(0, |news| news.changes.len());
        (quiet, news)
    }

    /// Wakes the lane once, when this revision is published. Returns `false` if it has been published already.
    pub(super) fn set_alarm(&self, lane: usize, revision: i64) -> bool {
        let state = &mut *self.0.lock();
        if revision <= state.revision {
            return false;
        }
        if !mutation!(SleeperHasNoAlarm) {
            state.lanes[lane].alarm = revision;
            state.alarmed.insert(lane);
        }
        true
    }
}

impl State {
    /// The group of these keys, and the position of the lane in it.
    fn place(&self, lane: usize, keys: &Keys) -> Option<(usize, usize)> {
        let group = self.watched.find(keys)?;
        Some((group, self.watched.synced(group).iter().position(|member| *member == lane)?))
    }

    /// The lanes that may watch one of the changes since the previous view.
    fn concerned(&self, view: &View, changes: &[Change]) -> Lanes {
        if self.watching == Lanes::default() {
            return self.watching;
        }
        // An installed snapshot has no changes, and the change of a large deletion lacks most of its events.
        let has_all_events = changes.len() as i64 == view.rev() - self.revision
            && (view.sweeps_after(self.revision).is_empty() || mutation!(SleeperMissesDeletion));
        if !has_all_events {
            return self.watching;
        }
        let mut found = Lanes::default();
        let mut matches_left = MOST_MATCHES.get();
        let is_complete = changes.iter().flat_map(|change| &change.events).all(|event| {
            matches_left += 1;
            self.watched.of_key_while(&event.key, |group| {
                self.watched.synced(group).iter().for_each(|lane| found.insert(*lane));
                matches_left -= 1;
                matches_left > 0 && found != self.watching
            })
        });
        sometimes!(is_complete, "watching thread slept through a write");
        if is_complete { found } else { self.watching }
    }
}

impl Lane {
    fn push(&mut self, news: News, backlog_changes: usize) {
        if self.changes <= backlog_changes {
            self.changes += news.changes.len();
            return self.queue.push_back(news);
        }
        sometimes!("publish left out because a watching thread was behind");
        match self.queue.back_mut().filter(|last| last.changes.is_empty()) {
            Some(last) => last.view = news.view,
            None => self.queue.push_back(News { changes: Arc::default(), ..news }),
        }
    }
}

impl Lanes {
    pub fn contains(self, lane: usize) -> bool {
        self.0 & 1 << lane != 0
    }

    fn insert(&mut self, lane: usize) {
        self.0 |= 1 << lane;
    }

    fn remove(&mut self, lane: usize) {
        self.0 &= !(1 << lane);
    }
}

impl Iterator for Lanes {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let lane = (self.0 != 0).then(|| self.0.trailing_zeros() as usize)?;
        self.remove(lane);
        Some(lane)
    }
}
