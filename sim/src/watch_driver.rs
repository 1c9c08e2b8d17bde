//! A member's watch machines, one for each lane, driven as in `src/server/node/watching.rs`. In production, each runs
//! on a thread of its own. So published changes wait in the core's feed until a machine processes them, and a machine
//! does no work unless the feed has woken it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lockstep_core::member::apply::Change;
use lockstep_core::member::watch::{
    Account, Driver, Effect, Feed, Input, Response, Step, StreamId, Subscriber, Watchers,
};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;
use lockstep_core::tunable::Tunable;
use lockstep_proto::etcdserverpb::WatchRequest;

use crate::facts::{Fact, WatchInput, WatchStep};

/// A response for a watch stream.
#[derive(Debug)]
pub struct StreamResponse {
    pub stream: StreamId,
    pub response: Response,
}

pub(crate) struct Watching {
    feed: Arc<Feed>,
    /// The number of a stream determines its lane.
    lanes: Vec<Lane>,
    memory: Arc<Memory>,
}

/// A watch machine, and the published changes that it has not processed yet.
struct Lane {
    subscriber: Subscriber,
    streams: BTreeSet<StreamId>,
    thread: Thread,
}

/// Performs the effects of the machine, and records its steps for the checkers.
#[derive(Default)]
struct Thread {
    lane: usize,
    now: Instant,
    is_woken: bool,
    is_catch_up_due: bool,
    told: Vec<StreamResponse>,
    /// The compact revision of the newest view.
    compacted: i64,
    /// All that was published after the machine's revision. A checker sees what the machine has slept through.
    unseen: VecDeque<Unseen>,
    input: WatchInput,
    /// `None` until somebody takes them.
    steps: Option<Vec<WatchStep>>,
}

struct Unseen {
    revision: i64,
    compacted: i64,
    changes: Arc<[Change]>,
}

/// The responses that wait on all streams. A stream with an empty queue always has room.
#[derive(Debug, Default)]
struct Memory(AtomicUsize);

impl Account for Memory {
    fn number(&self) -> u64 {
        1
    }

    fn has_room(&self, times: usize) -> bool {
        times > 1 || self.0.load(Ordering::Relaxed) < Tunable::new(64 << 20, 4_096).get()
    }

    fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn watch(&self, _: usize) -> bool {
        true
    }

    fn unwatch(&self, _: usize) {}
}

impl Watching {
    pub(crate) fn new(feed: Arc<Feed>, subscribers: Vec<Subscriber>) -> Watching {
        let lane = |(lane, subscriber)| Lane {
            subscriber,
            streams: BTreeSet::new(),
            thread: Thread { lane, ..Thread::default() },
        };
        Watching { feed, lanes: subscribers.into_iter().enumerate().map(lane).collect(), memory: Arc::default() }
    }

    /// Queues the changes that the apply machine publishes. Never blocks: if too many changes wait, the new ones
    /// are dropped.
    pub(crate) fn publish(&mut self, view: &Arc<View>, changes: &Arc<[Change]>) {
        self.lanes.iter_mut().for_each(|lane| lane.note(view, changes));
        self.feed.publish(view, changes).for_each(|lane| self.lanes[lane].thread.is_woken = true);
    }

    /// The number of steps that [`Watching::work`] can do for published views, and whether other work is due.
    pub(crate) fn waiting(&self) -> (usize, bool) {
        let woken = self.lanes.iter().filter(|lane| lane.thread.is_woken);
        let views = woken.map(|lane| self.feed.waiting(lane.thread.lane) + 1).max().unwrap_or(0);
        (views, self.lanes.iter().any(|lane| lane.thread.is_catch_up_due || lane.subscriber.owes_early_progress()))
    }

    pub(crate) fn has_streams(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.streams.is_empty())
    }

    pub(crate) fn open(&mut self, now: Instant, stream: StreamId, newest: &Arc<View>) {
        let (memory, lane) = (self.memory.clone(), self.lane(stream));
        if lane.streams.is_empty() {
            // The first view of a process is not published.
            lane.note(newest, &Arc::default());
        }
        lane.streams.insert(stream);
        lane.step(now, Input::Open { stream });
        lane.subscriber.set_account(stream, memory, false);
    }

    pub(crate) fn close(&mut self, now: Instant, stream: StreamId) {
        self.lane(stream).streams.remove(&stream);
        self.lane(stream).step(now, Input::Close { stream });
    }

    pub(crate) fn close_all(&mut self, now: Instant) {
        let streams = Vec::from_iter(self.lanes.iter().flat_map(|lane| &lane.streams).copied());
        streams.into_iter().for_each(|stream| self.close(now, stream));
    }

    pub(crate) fn request(&mut self, now: Instant, stream: StreamId, request: WatchRequest, newest: i64) {
        self.lane(stream).step(now, Input::Request { stream, request, newest });
    }

    pub(crate) fn taken(&mut self, now: Instant, stream: StreamId, charge: usize) {
        self.lane(stream).step(now, Input::Taken { stream, charge });
    }

    pub(crate) fn work(&mut self, now: Instant, count: usize, newest: &Arc<View>) {
        self.lanes.iter_mut().for_each(|lane| lane.work(now, count, newest));
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        self.lanes.iter_mut().filter(|lane| !lane.streams.is_empty()).for_each(|lane| lane.step(now, Input::Tick));
    }

    /// The responses since the last call. Those of a stream are in order.
    pub(crate) fn take_told(&mut self) -> impl Iterator<Item = StreamResponse> {
        self.lanes.iter_mut().flat_map(|lane| lane.thread.told.drain(..))
    }

    pub(crate) fn take_facts(&mut self) -> impl Iterator<Item = Fact<'static>> {
        self.lanes.iter_mut().flat_map(|lane| lane.thread.steps.get_or_insert_default().drain(..)).map(Fact::Watch)
    }

    fn lane(&mut self, stream: StreamId) -> &mut Lane {
        let count = self.lanes.len() as u64;
        &mut self.lanes[(stream % count) as usize]
    }
}

impl Lane {
    fn note(&mut self, view: &View, changes: &Arc<[Change]>) {
        let thread = &mut self.thread;
        thread.compacted = view.compact_rev();
        if self.streams.is_empty() {
            thread.unseen.clear();
        }
        thread.unseen.push_back(Unseen { revision: view.rev(), compacted: thread.compacted, changes: changes.clone() });
    }

    /// Processes the first `count` entries of the queue, and then does one step of catching up if that is due.
    fn work(&mut self, now: Instant, count: usize, newest: &Arc<View>) {
        self.thread.now = now;
        if self.thread.is_woken {
            self.thread.is_woken = self.subscriber.work(now, count, &mut self.thread);
        }
        if self.subscriber.owes_early_progress() {
            self.subscriber.notify_early(now, &mut self.thread);
        }
        if std::mem::take(&mut self.thread.is_catch_up_due) {
            self.step(now, Input::CatchUp(newest.clone()));
        }
    }

    fn step(&mut self, now: Instant, input: Input) {
        self.thread.now = now;
        if matches!(input, Input::Tick) && !self.thread.is_woken {
            self.thread.show_sleep(self.subscriber.watchers());
        }
        self.subscriber.step(now, input, &mut self.thread);
    }
}

impl Thread {
    /// Takes what was published up to this revision, as one input.
    fn see(&mut self, revision: i64) -> WatchInput {
        let count = self.unseen.partition_point(|unseen| unseen.revision <= revision);
        let Some(last) = count.checked_sub(1).map(|last| &self.unseen[last]) else { return WatchInput::Other };
        let (revision, compacted) = (last.revision, last.compacted);
        let changes = self.unseen.drain(..count).flat_map(|unseen| unseen.changes.to_vec()).collect();
        WatchInput::Published { revision, compacted, changes }
    }

    /// Shows the checkers the views for which the machine was not woken. They demand that it owes nothing for these.
    fn show_sleep(&mut self, watchers: &Watchers) {
        if !self.unseen.is_empty() {
            self.input = self.see(i64::MAX);
            self.perform(watchers, Vec::new());
        }
    }
}

impl Driver for Thread {
    fn begin(&mut self, step: Step<'_>) {
        self.input = match step {
            Step::Quiet(revision) => self.see(revision),
            Step::Input(Input::Published { view, changes }) => {
                self.see(view.rev());
                WatchInput::Published { revision: view.rev(), compacted: view.compact_rev(), changes: changes.clone() }
            }
            Step::Input(&Input::Open { stream }) => WatchInput::Open(stream),
            Step::Input(&Input::Close { stream }) => WatchInput::Close(stream),
            Step::Input(Input::Request { stream, request, newest }) => {
                WatchInput::Request { stream: *stream, request: request.clone(), newest: *newest }
            }
            Step::Input(&Input::Taken { stream, charge }) => WatchInput::Taken { stream, charge },
            Step::Input(Input::Tick) => WatchInput::Tick,
            Step::Input(Input::CatchUp(_) | Input::Refuse { .. }) | Step::Early => WatchInput::Other,
        };
    }

    fn perform(&mut self, watchers: &Watchers, effects: Vec<Effect>) {
        let before = self.told.len();
        for effect in effects {
            match effect {
                Effect::Send { stream, response } => self.told.push(StreamResponse { stream, response }),
                Effect::CatchUp => self.is_catch_up_due = true,
            }
        }
        let Some(steps) = &mut self.steps else { return };
        steps.push(WatchStep {
            lane: self.lane,
            now: self.now,
            input: std::mem::replace(&mut self.input, WatchInput::Other),
            sent: self.told[before..].iter().map(|told| (told.stream, told.response.clone())).collect(),
            totals: watchers.totals(),
            compacted: self.compacted,
            is_idle: !self.is_woken && !self.is_catch_up_due && !watchers.is_resting(),
            keeps_history: watchers.keeps_history(),
        });
    }
}
