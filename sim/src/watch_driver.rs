//! A member's watch machine, driven as in `src/server/node/watching.rs`. In production, the watch machine and
//! the apply machine run on different threads. So published changes wait in a queue until the watch machine
//! processes them, and if too many wait, new ones are dropped.
//!
//! This driver follows production's rules: apply publishes only while there are watch streams, the queue is
//! bounded, and every step of catching up reads the newest view.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use lockstep_core::member::apply::Change;
use lockstep_core::member::watch::{Effect, Input, Options, Response, StreamId, Totals, Watchers};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::WatchRequest;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use crate::facts::{Fact, WatchInput, WatchStep};

/// While more changes than this wait, newly published changes are dropped. The watchers read the dropped changes
/// from a view later. Production allows 10,000 changes.
const BACKLOG: usize = 16;

/// A response for a watch stream.
#[derive(Debug)]
pub struct StreamResponse {
    pub stream: StreamId,
    pub response: Response,
}

/// A watch machine, and the queue of published changes that it has not processed yet.
pub struct Watching {
    watchers: Watchers,
    streams: BTreeSet<StreamId>,
    published: VecDeque<(Arc<View>, Arc<[Change]>)>,
    backlog: usize,
    has_missed: bool,
    is_catch_up_due: bool,
    told: Vec<StreamResponse>,
    /// Whether streams that have requested progress hear of new revisions before they ask again.
    pub(crate) notifies_early: bool,
    /// The compact revision of the newest view.
    compacted: i64,
    /// `None` until somebody takes them.
    steps: Option<Vec<WatchStep>>,
}

impl Watching {
    pub(crate) fn with_repairs(mut self, is_on: bool) -> Watching {
        if is_on {
            self.watchers.wait_for_repairs();
        }
        self
    }

    pub fn new(options: Options, member: u64) -> Watching {
        Watching {
            watchers: Watchers::new(options, ChaCha8Rng::seed_from_u64(member)),
            streams: BTreeSet::new(),
            published: VecDeque::new(),
            backlog: 0,
            has_missed: false,
            is_catch_up_due: false,
            told: Vec::new(),
            notifies_early: false,
            compacted: 0,
            steps: None,
        }
    }

    /// Queues the changes that the apply machine publishes. Never blocks: if too many changes wait, the new ones
    /// are dropped.
    pub fn publish(&mut self, view: &Arc<View>, changes: &Arc<[Change]>) {
        self.compacted = view.compact_rev();
        if self.streams.is_empty() {
            return;
        }
        if self.backlog > BACKLOG {
            sometimes!("publish left out because a watching thread was behind");
            self.has_missed = true;
            return;
        }
        self.backlog += changes.len();
        self.published.push_back((view.clone(), changes.clone()));
    }

    /// The length of the queue, and whether a step of catching up is due.
    pub fn waiting(&self) -> (usize, bool) {
        (self.published.len(), self.is_catch_up_due)
    }

    pub fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub fn totals(&self) -> Totals {
        self.watchers.totals()
    }

    pub fn open(&mut self, now: Instant, stream: StreamId, newest: &Arc<View>) {
        if self.streams.is_empty() {
            self.step(now, Input::Published { view: newest.clone(), changes: Arc::default() });
        }
        self.streams.insert(stream);
        self.step(now, Input::Open { stream });
    }

    pub fn close(&mut self, now: Instant, stream: StreamId) {
        self.streams.remove(&stream);
        self.step(now, Input::Close { stream });
    }

    pub fn request(&mut self, now: Instant, stream: StreamId, request: WatchRequest, newest: i64) {
        self.step(now, Input::Request { stream, request, newest });
    }

    pub fn taken(&mut self, now: Instant, stream: StreamId, charge: usize) {
        self.step(now, Input::Taken { stream, charge });
    }

    /// Processes the first `count` entries of the queue, and then does one step of catching up if that is due.
    pub fn work(&mut self, now: Instant, count: usize, newest: &Arc<View>) {
        for _ in 0..count {
            let Some((view, changes)) = self.published.pop_front() else { break };
            self.backlog -= changes.len();
            self.step(now, Input::Published { view, changes });
        }
        if self.notifies_early && count > 0 {
            let effects = self.watchers.notify_early(now);
            self.perform(now, WatchInput::Other, effects);
        }
        if std::mem::take(&mut self.is_catch_up_due) {
            self.step(now, Input::CatchUp(newest.clone()));
        }
    }

    pub fn tick(&mut self, now: Instant, newest: &Arc<View>) {
        if std::mem::take(&mut self.has_missed) {
            self.step(now, Input::Published { view: newest.clone(), changes: Arc::default() });
        }
        self.step(now, Input::Tick);
    }

    /// The responses since the last call, in order.
    pub fn take_told(&mut self) -> Vec<StreamResponse> {
        std::mem::take(&mut self.told)
    }

    pub(crate) fn take_facts(&mut self) -> impl Iterator<Item = Fact<'static>> {
        self.steps.get_or_insert_default().drain(..).map(Fact::Watch)
    }

    fn step(&mut self, now: Instant, input: Input) {
        let shown = match input.clone() {
            Input::Open { stream } => WatchInput::Open(stream),
            Input::Close { stream } => WatchInput::Close(stream),
            Input::Request { stream, request, newest } => WatchInput::Request { stream, request, newest },
            Input::Published { view, changes } => {
                WatchInput::Published { revision: view.rev(), compacted: view.compact_rev(), changes }
            }
            Input::Taken { stream, charge } => WatchInput::Taken { stream, charge },
            Input::Tick => WatchInput::Tick,
            Input::CatchUp(_) | Input::Refuse { .. } => WatchInput::Other,
        };
        let effects = self.watchers.step(now, input);
        self.perform(now, shown, effects);
    }

    fn perform(&mut self, now: Instant, input: WatchInput, effects: Vec<Effect>) {
        let before = self.told.len();
        for effect in effects {
            match effect {
                Effect::Send { stream, response } => self.told.push(StreamResponse { stream, response }),
                Effect::CatchUp => self.is_catch_up_due = true,
            }
        }
        let Some(steps) = &mut self.steps else { return };
        let sent = self.told[before..].iter().map(|told| (told.stream, told.response.clone())).collect();
        let is_idle =
            self.published.is_empty() && !self.has_missed && !self.is_catch_up_due && !self.watchers.is_resting();
        steps.push(WatchStep {
            now,
            input,
            sent,
            totals: self.watchers.totals(),
            compacted: self.compacted,
            is_idle,
            keeps_history: self.watchers.keeps_history(),
        });
    }
}
