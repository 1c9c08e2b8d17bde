//! A member's watch machine, driven as in `src/server/node/watching.rs`. In production, the watch machine and
//! the apply machine run on different threads. So published changes wait in the core's feed until the watch machine
//! processes them, and the machine does no work unless the feed has woken it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lockstep_core::member::apply::Change;
use lockstep_core::member::watch::{
    Account, Driver, Effect, Feed, Input, Options, Response, Step, StreamId, Subscriber, Watchers,
};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;
use lockstep_core::tunable::Tunable;
use lockstep_proto::etcdserverpb::WatchRequest;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use crate::facts::{Fact, WatchInput, WatchStep};

/// While more changes than this wait, newly published changes are dropped. The watchers read the dropped changes
/// from a view later. Production allows 10,000 changes.
const BACKLOG: usize = 16;
const LANE: usize = 0;

/// A response for a watch stream.
#[derive(Debug)]
pub struct StreamResponse {
    pub stream: StreamId,
    pub response: Response,
}

/// A watch machine, and the published changes that it has not processed yet.
pub(crate) struct Watching {
    subscriber: Subscriber,
    streams: BTreeSet<StreamId>,
    memory: Arc<Memory>,
    thread: Thread,
}

/// Performs the effects of the machine, and records its steps for the checkers.
struct Thread {
    feed: Arc<Feed>,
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
}

impl Watching {
    pub(crate) fn with_repairs(mut self, is_on: bool) -> Watching {
        if is_on {
            self.subscriber.wait_for_repairs();
        }
        self
    }

    pub(crate) fn new(options: Options, member: u64) -> Watching {
        let feed = Arc::new(Feed::with_backlog(1, 0, BACKLOG));
        let watchers = Watchers::new(options, ChaCha8Rng::seed_from_u64(member));
        let thread = Thread {
            feed: feed.clone(),
            now: Instant(0),
            is_woken: false,
            is_catch_up_due: false,
            told: Vec::new(),
            compacted: 0,
            unseen: VecDeque::new(),
            input: WatchInput::Other,
            steps: None,
        };
        Watching {
            subscriber: Subscriber::new(watchers, feed, LANE),
            streams: BTreeSet::new(),
            memory: Arc::default(),
            thread,
        }
    }

    /// Whether streams that have requested progress hear of new revisions before they ask again.
    pub(crate) fn set_early_progress(&mut self, is_on: bool) {
        self.subscriber.set_early_progress(is_on);
    }

    /// Queues the changes that the apply machine publishes. Never blocks: if too many changes wait, the new ones
    /// are dropped.
    pub(crate) fn publish(&mut self, view: &Arc<View>, changes: &Arc<[Change]>) {
        let thread = &mut self.thread;
        thread.compacted = view.compact_rev();
        if self.streams.is_empty() {
            thread.unseen.clear();
        }
        thread.unseen.push_back(Unseen { revision: view.rev(), compacted: thread.compacted, changes: changes.clone() });
        thread.is_woken |= thread.feed.publish(view, changes).contains(LANE);
    }

    /// The number of steps that [`Watching::work`] can do for published views, and whether other work is due.
    pub(crate) fn waiting(&self) -> (usize, bool) {
        let views = if self.thread.is_woken { self.thread.feed.waiting(LANE) + 1 } else { 0 };
        (views, self.thread.is_catch_up_due || self.subscriber.owes_early_progress())
    }

    pub(crate) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(crate) fn open(&mut self, now: Instant, stream: StreamId, newest: &Arc<View>) {
        if self.streams.is_empty() {
            // The first view of a process is not published.
            self.publish(newest, &Arc::default());
        }
        self.streams.insert(stream);
        self.step(now, Input::Open { stream });
        self.subscriber.set_account(stream, self.memory.clone());
    }

    pub(crate) fn close(&mut self, now: Instant, stream: StreamId) {
        self.streams.remove(&stream);
        self.step(now, Input::Close { stream });
    }

    pub(crate) fn request(&mut self, now: Instant, stream: StreamId, request: WatchRequest, newest: i64) {
        self.step(now, Input::Request { stream, request, newest });
    }

    pub(crate) fn taken(&mut self, now: Instant, stream: StreamId, charge: usize) {
        self.step(now, Input::Taken { stream, charge });
    }

    /// Processes the first `count` entries of the queue, and then does one step of catching up if that is due.
    pub(crate) fn work(&mut self, now: Instant, count: usize, newest: &Arc<View>) {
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

    pub(crate) fn tick(&mut self, now: Instant, _newest: &Arc<View>) {
        self.step(now, Input::Tick);
    }

    /// The responses since the last call, in order.
    pub(crate) fn take_told(&mut self) -> Vec<StreamResponse> {
        std::mem::take(&mut self.thread.told)
    }

    pub(crate) fn take_facts(&mut self) -> impl Iterator<Item = Fact<'static>> {
        self.thread.steps.get_or_insert_default().drain(..).map(Fact::Watch)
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
