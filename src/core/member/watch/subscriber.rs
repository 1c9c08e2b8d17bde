//! [`Subscriber`]: the [`Watchers`] of one thread, on a lane of the [`Feed`].
//!
//! The machine of a sleeping lane has an old revision. That is harmless, because none of its watchers lacks an event.
//! The revision is renewed before it matters: before a watcher is created, and before a progress notification.

use std::sync::Arc;

use lockstep_proto::etcdserverpb::WatchRequest;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;

use super::account::Account;
use super::feed::Feed;
use super::groups::Keys;
use super::machine::{self, Effect, Input, StreamId, Watchers};
use crate::ports::clock::Instant;

#[derive(Debug)]
pub struct Subscriber {
    watchers: Watchers,
    feed: Arc<Feed>,
    lane: usize,
    /// The revision of the alarm that was last set.
    alarm: Option<i64>,
    /// The revision of the last early notifications. `None` if they are switched off.
    notified: Option<i64>,
}

/// What a [`Subscriber`] is about to give its machine.
pub enum Step<'a> {
    Input(&'a Input),
    /// No change up to this revision concerns the watchers.
    Quiet(i64),
    Early,
}

/// Performs the effects of a [`Subscriber`]. One call of a subscriber may take several steps.
pub trait Driver {
    /// For the simulator's checkers.
    fn begin(&mut self, _step: Step<'_>) {}
    fn perform(&mut self, watchers: &Watchers, effects: Vec<Effect>);
}

impl Subscriber {
    pub fn new(mut watchers: Watchers, feed: Arc<Feed>, lane: usize) -> Subscriber {
        watchers.groups.note_gone();
        Subscriber { watchers, feed, lane, alarm: None, notified: None }
    }

    pub fn watchers(&self) -> &Watchers {
        &self.watchers
    }

    /// See [`Watchers::set_caller`].
    pub fn set_caller(&mut self, stream: StreamId, caller: u64) {
        self.watchers.set_caller(stream, caller);
    }

    /// See [`Watchers::set_account`].
    pub fn set_account(&mut self, stream: StreamId, account: Arc<dyn Account>, has_user: bool) {
        self.watchers.set_account(stream, account, has_user);
    }

    /// See [`Watchers::wait_for_repairs`].
    pub fn wait_for_repairs(&mut self) {
        self.watchers.wait_for_repairs();
    }

    /// From now on, events may be [`Unread`](super::Unread): those of very large revisions, and those with
    /// compressed rows of a watcher that catches up alone.
    pub fn leave_events_unread(&mut self) {
        self.watchers.leaves_unread = true;
    }

    /// Whether the driver calls [`Subscriber::notify_early`].
    pub fn set_early_progress(&mut self, is_on: bool) {
        self.notified = is_on.then(|| self.notified.unwrap_or(0));
    }

    /// Processes any input but [`Input::Published`], which comes from the feed.
    pub fn step(&mut self, now: Instant, input: Input, driver: &mut impl Driver) {
        let group = keys_to_watch(&input).map(|keys| self.begin_watching(now, keys, driver));
        match &input {
            Input::Request { .. } if group.is_none() => _ = self.follow(now, false, driver),
            Input::Tick if self.watchers.needs_tick(now) => _ = self.follow(now, false, driver),
            _ => {}
        }
        self.give(now, input, driver);
        // This ends the group if the machine has refused its only watcher.
        group.into_iter().for_each(|group| self.watchers.groups.leave(group));
        self.settle(now, driver);
    }

    /// Processes up to `most` views of the lane. Returns whether more may be waiting: the feed does not wake the lane
    /// for these.
    pub fn work(&mut self, now: Instant, most: usize, driver: &mut impl Driver) -> bool {
        let has_more = (0..most).all(|_| self.follow(now, true, driver));
        self.settle(now, driver);
        has_more
    }

    /// Whether [`Subscriber::notify_early`] has anything to do. Until that call, the feed does not wake the lane for
    /// further notifications.
    pub fn owes_early_progress(&self) -> bool {
        self.watchers.has_eager_streams() && self.notified.is_some_and(|notified| notified < self.watchers.revision())
    }

    /// See [`Watchers::notify_early`].
    pub fn notify_early(&mut self, now: Instant, driver: &mut impl Driver) {
        self.follow(now, false, driver);
        self.notified = self.notified.map(|_| self.watchers.revision());
        driver.begin(Step::Early);
        let effects = self.watchers.notify_early(now);
        driver.perform(&self.watchers, effects);
        self.settle(now, driver);
    }

    /// The feed has chosen the lanes of the revisions so far without these keys. So the machine passes those revisions
    /// before it creates the watcher, which then reads them from a view if it needs them.
    ///
    /// Joins the watcher's group in advance, so that the group shares the bytes of its keys with the feed.
    fn begin_watching(&mut self, now: Instant, keys: Keys, driver: &mut impl Driver) -> usize {
        let (chosen, keys) = self.feed.watch(self.lane, keys);
        while self.watchers.revision() < chosen && !mutation!(WatcherJoinsSleeper) {
            self.follow(now, true, driver);
        }
        self.watchers.groups.join(keys)
    }

    /// Passes the revisions that do not concern the lane, and then takes a view if `takes` is set. Returns whether it
    /// has taken one.
    fn follow(&mut self, now: Instant, takes: bool, driver: &mut impl Driver) -> bool {
        let (quiet, news) = self.feed.next(self.lane, takes);
        if news.is_none() || !mutation!(SleepTakenForLag) {
            driver.begin(Step::Quiet(quiet));
            let effects = self.watchers.pass(now, quiet);
            driver.perform(&self.watchers, effects);
        }
        let Some(news) = news else { return false };
        self.give(now, Input::Published { view: news.view, changes: news.changes }, driver);
        true
    }

    fn give(&mut self, now: Instant, input: Input, driver: &mut impl Driver) {
        driver.begin(Step::Input(&input));
        let effects = self.watchers.step(now, input);
        driver.perform(&self.watchers, effects);
    }

    /// Tells the feed which revision the machine waits for, and which keys it no longer watches.
    fn settle(&mut self, now: Instant, driver: &mut impl Driver) {
        while let Some(awaited) = self.awaited_revision().filter(|awaited| self.alarm != Some(*awaited)) {
            if self.feed.set_alarm(self.lane, awaited) {
                self.alarm = Some(awaited);
            } else if self.feed.waiting(self.lane) > 0 {
                // The lane has been woken, and `work` gets here again.
                break;
            } else {
                self.follow(now, false, driver);
            }
        }
        for keys in self.watchers.groups.take_gone() {
            if self.watchers.groups.find(&keys).is_none() {
                self.feed.unwatch(self.lane, &keys);
            }
        }
    }

    fn awaited_revision(&self) -> Option<i64> {
        let listens = self.notified.is_some() && self.watchers.has_eager_streams() && !self.owes_early_progress();
        if listens { Some(self.watchers.revision() + 1) } else { self.watchers.awaited_revision() }
    }
}

fn keys_to_watch(input: &Input) -> Option<Keys> {
    match input {
        Input::Request {
            request: WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }, ..
        } => machine::keys(create).ok(),
        _ => None,
    }
}
