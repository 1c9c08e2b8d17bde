//! Delivers the member's published changes to watch streams. Each thread that serves clients has its own
//! [`Watching`].
//!
//! The core's `Feed` decides which of these threads get a published view. The apply thread wakes only those, and
//! never waits for them.
//!
//! The streams of a thread and its [`Watching::run`] task share a state machine ([`Subscriber`]) behind a lock. They
//! run on the same thread, and other threads take this lock only for metrics and at shutdown, so there is hardly
//! any contention.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::leaderless::StreamTimer;
use lockstep_core::member::watch::Step;
use lockstep_core::member::watch::{
    Driver, Effect, Input, MaybeUnread, Response, StreamId, Subscriber, Totals, Watchers, What,
};
use lockstep_core::ports::clock::{Clock, Instant};
use lockstep_proto::etcdserverpb::WatchRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::Clearance;
use super::registry::{MAX_REGISTRIES, Registry};
use super::threads::{Fatal, RealClock, spawn_task};
use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::environment::{Observation, observe};
use crate::node::Node;
use crate::pool::workers::Workers;
use crate::telemetry::Who;

/// After so many views, the thread's connections get a turn to send the events.
const VIEWS_IN_TURN: usize = 64;
/// A report holds up a thread for so many of its streams at a time.
const STREAMS_IN_TURN: usize = 256;

/// The watch streams of one thread.
pub(crate) struct Watching {
    /// The number of the thread's [`Registry`].
    number: usize,
    state: Mutex<State>,
    has_streams: AtomicBool,
    /// Wakes [`Watching::run`] when the feed has something for this thread.
    news: Notify,
    /// Wakes it when watchers must catch up.
    work: Notify,
    /// Wakes it for a tick.
    tick: Notify,
    /// Wakes it for early progress notifications.
    early: Notify,
    clock: RealClock,
    election_ms: u64,
    early_progress: Option<Duration>,
}

struct State {
    subscriber: Subscriber,
    streams: Streams,
    leaderless: StreamTimer,
    is_stopped: bool,
}

/// Takes the effects of the machine.
#[derive(Default)]
struct Streams {
    lane: usize,
    outboxes: HashMap<StreamId, Outbox>,
    opened: StreamId,
    is_catch_up_due: bool,
    sent_events: u64,
    pending_events: u64,
}

/// Counters for `/metrics`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Served {
    pub totals: Totals,
    /// The number of events that were passed to connections. An event counts once for each watcher that receives
    /// it.
    pub sent_events: u64,
    /// The number of events in responses that no connection has taken yet.
    pub pending_events: u64,
}

/// The responses of one stream that its connection has not taken yet.
#[derive(Default)]
struct Outbox {
    responses: VecDeque<Response>,
    /// The error with which the server ends the stream; `None` while the stream is open.
    end: Option<EtcdError>,
    waker: Option<Waker>,
    /// When the stream was opened, if it requires a leader.
    wants_leader: Option<Instant>,
    /// The number of events in `responses`.
    events: u64,
    /// `None` for a caller in this process.
    client: Option<(Caller, Account)>,
}

/// The result of [`Watching::take`].
pub(crate) enum Taken {
    Some,
    /// There are no responses yet. The waker is called when there are some.
    Nothing,
    End(EtcdError),
}

impl Watching {
    fn new(
        lane: usize,
        subscriber: Subscriber,
        clock: RealClock,
        election_ms: u64,
        early_progress: Option<Duration>,
    ) -> Arc<Watching> {
        let state = State {
            subscriber,
            streams: Streams { lane, ..Streams::default() },
            leaderless: StreamTimer::default(),
            is_stopped: false,
        };
        Arc::new(Watching {
            number: lane + 1,
            state: Mutex::new(state),
            has_streams: AtomicBool::new(false),
            news: Notify::new(),
            work: Notify::new(),
            tick: Notify::new(),
            early: Notify::new(),
            clock,
            election_ms,
            early_progress,
        })
    }

    /// Serves the watch streams of the calling thread until the runtime shuts down.
    pub(crate) async fn run(self: Arc<Watching>, node: Arc<Node>) {
        let news = async {
            loop {
                self.news.notified().await;
                while self.act(|subscriber, now, streams| subscriber.work(now, VIEWS_IN_TURN, streams)) {
                    tokio::task::yield_now().await;
                }
            }
        };
        let catching_up = async {
            loop {
                self.work.notified().await;
                self.catch_up(&node);
                // The next step is due at once, and must not come before the requests that have arrived.
                tokio::task::yield_now().await;
            }
        };
        let ticks = async {
            loop {
                self.tick.notified().await;
                self.tick(&node);
            }
        };
        let early = async {
            while let Some(pause) = self.early_progress {
                self.early.notified().await;
                self.act(|subscriber, now, streams| subscriber.notify_early(now, streams));
                tokio::time::sleep(pause).await;
            }
        };
        tokio::join!(news, catching_up, ticks, early);
    }

    /// Opens a stream, and returns the id that identifies it until [`Watching::close`].
    pub(crate) fn open(&self, wants_leader: bool) -> Result<StreamId, EtcdError> {
        let mut state = self.state.lock();
        if state.is_stopped {
            return Err(EtcdError::Stopped);
        }
        let now = self.clock.now();
        if state.streams.outboxes.is_empty() {
            self.has_streams.store(true, Ordering::Relaxed);
            state.leaderless = StreamTimer::default();
        }
        state.streams.opened += 1;
        let stream = state.streams.opened;
        state
            .streams
            .outboxes
            .insert(stream, Outbox { wants_leader: wants_leader.then_some(now), ..Outbox::default() });
        state.step(self, now, Input::Open { stream });
        Ok(stream)
    }

    pub(crate) fn close(&self, stream: StreamId) {
        let mut state = self.state.lock();
        let unsent = state.streams.outboxes.remove(&stream).map_or(0, |outbox| outbox.events);
        state.streams.pending_events -= unsent;
        state.step(self, self.clock.now(), Input::Close { stream });
        if state.streams.outboxes.is_empty() {
            self.has_streams.store(false, Ordering::Relaxed);
        }
    }

    pub(crate) fn request(&self, node: &Node, stream: StreamId, request: WatchRequest) {
        let mut state = self.state.lock();
        let newest = node.revision();
        state.step(self, self.clock.now(), Input::Request { stream, request, newest });
    }

    /// See [`Watchers::set_caller`].
    pub(crate) fn set_caller(&self, stream: StreamId, caller: u64) {
        self.state.lock().subscriber.set_caller(stream, caller);
    }

    /// See [`Watchers::set_account`].
    pub(crate) fn set_account(&self, stream: StreamId, caller: Caller, account: Account) {
        let has_user = !caller.identity().user.is_empty();
        let mut state = self.state.lock();
        state.streams.outboxes.entry(stream).and_modify(|outbox| outbox.client = Some((caller, account.clone())));
        state.subscriber.set_account(stream, Arc::new(account), has_user);
    }

    /// Refuses a client's request to create a watcher. The client receives `error` in the order of its requests,
    /// like a response.
    pub(crate) fn refuse(&self, node: &Node, stream: StreamId, error: EtcdError) {
        let mut state = self.state.lock();
        let newest = node.revision();
        state.step(self, self.clock.now(), Input::Refuse { stream, error, newest });
    }

    /// Moves all waiting responses of a stream to `into`. `charge` is the sum of [`Response::charge`] of the
    /// responses that were sent since the last call. They no longer count towards the memory limit of the stream.
    pub(crate) fn take(&self, stream: StreamId, charge: usize, into: &mut VecDeque<Response>, waker: &Waker) -> Taken {
        let mut state = self.state.lock();
        if charge > 0 {
            state.step(self, self.clock.now(), Input::Taken { stream, charge });
        }
        let Some(outbox) = state.streams.outboxes.get_mut(&stream) else { return Taken::End(EtcdError::Stopped) };
        if let Some(end) = &outbox.end {
            return Taken::End(*end);
        }
        if outbox.responses.is_empty() {
            if !outbox.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
                outbox.waker = Some(waker.clone());
            }
            return Taken::Nothing;
        }
        std::mem::swap(&mut outbox.responses, into);
        let events = std::mem::take(&mut outbox.events);
        state.streams.sent_events += events;
        state.streams.pending_events -= events;
        Taken::Some
    }

    pub(crate) fn served(&self) -> Served {
        let state = self.state.lock();
        let Streams { sent_events, pending_events, .. } = state.streams;
        Served { totals: state.subscriber.watchers().totals(), sent_events, pending_events }
    }

    pub(crate) fn inspect(&self, look: impl FnOnce(&Watchers)) {
        look(self.state.lock().subscriber.watchers());
    }

    /// Makes all streams check whether they may go on. Any thread may call this.
    pub(crate) fn wake_all(&self) {
        self.state.lock().streams.outboxes.values_mut().for_each(Outbox::wake);
    }

    /// Ends all streams, and refuses new ones. Any thread may call this.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        for outbox in state.streams.outboxes.values_mut() {
            outbox.end(EtcdError::Stopped);
        }
    }

    pub(super) fn registry(&self) -> usize {
        self.number
    }

    /// Makes [`Watching::run`] look at the feed. On the thread of that task, this needs no system call.
    pub(super) fn wake_for_news(&self) {
        self.news.notify_one();
    }

    fn act<T>(&self, act: impl FnOnce(&mut Subscriber, Instant, &mut Streams) -> T) -> T {
        self.state.lock().act(self, self.clock.now(), act)
    }

    /// Runs one step of catching up. Other tasks of this thread can run before the next step.
    fn catch_up(&self, node: &Node) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.streams.is_catch_up_due) {
            state.step(self, self.clock.now(), Input::CatchUp(node.newest(Clearance::MEMBER)));
        }
    }

    /// Lets [`Watching::run`] do a tick, unless that would change nothing. Never waits for that thread.
    pub(super) fn wake_for_tick(&self, node: &Node) {
        let is_at_rest =
            |state: &State| !state.leaderless.is_running() && !state.subscriber.watchers().needs_tick(self.clock.now());
        if self.has_streams.load(Ordering::Relaxed)
            && (node.status().leader == 0
                || node.cluster.standing().is_behind
                || !self.state.try_lock().is_some_and(|state| is_at_rest(&state)))
        {
            self.tick.notify_one();
        }
    }

    fn tick(&self, node: &Node) {
        let mut state = self.state.lock();
        let now = self.clock.now();
        state.step(self, now, Input::Tick);
        let (leadership, standing) = (node.cluster.leadership(), node.cluster.standing());
        let Some(ending) = state.leaderless.tick(now, leadership, &standing, self.election_ms) else { return };
        for outbox in state.streams.outboxes.values_mut() {
            if outbox.wants_leader.is_some_and(|opened| ending.includes(opened)) {
                outbox.end(ending.error);
            }
        }
    }
}

impl State {
    fn step(&mut self, watching: &Watching, now: Instant, input: Input) {
        self.act(watching, now, |subscriber, now, streams| subscriber.step(now, input, streams));
    }

    /// Calls the machine, and wakes [`Watching::run`] for what that has made due.
    fn act<T>(
        &mut self,
        watching: &Watching,
        now: Instant,
        act: impl FnOnce(&mut Subscriber, Instant, &mut Streams) -> T,
    ) -> T {
        let was_due = self.streams.is_catch_up_due;
        let result = act(&mut self.subscriber, now, &mut self.streams);
        if self.streams.is_catch_up_due && !was_due {
            watching.work.notify_one();
        }
        if self.subscriber.owes_early_progress() {
            watching.early.notify_one();
        }
        result
    }
}

impl Driver for Streams {
    fn begin(&mut self, step: Step<'_>) {
        observe(|| Observation::WatchBegins { lane: self.lane, step });
    }

    fn perform(&mut self, watchers: &Watchers, effects: Vec<Effect>) {
        observe(|| Observation::WatchPerforms { lane: self.lane, watchers, effects: &effects });
        for effect in effects {
            match effect {
                Effect::Send { stream, response } => {
                    if let Some(outbox) = self.outboxes.get_mut(&stream) {
                        if let What::Events { events, .. } = &response.what {
                            let count = events.count() as u64;
                            outbox.events += count;
                            self.pending_events += count;
                        }
                        outbox.responses.push_back(response);
                        outbox.wake();
                    }
                }
                Effect::CatchUp => self.is_catch_up_due = true,
            }
        }
    }
}

impl Outbox {
    fn end(&mut self, end: EtcdError) {
        self.end.get_or_insert(end);
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Node {
    /// The [`Watching`] for a stream that is opened on the calling thread.
    pub(crate) fn watching(&self) -> &Arc<Watching> {
        let here = Registry::here().map_or(0, |registry| registry.number());
        self.views.watching().get(here.saturating_sub(1)).unwrap_or(&self.views.watching()[0])
    }

    /// Calls `f` with each watch stream of a client: its identity, its client and its counters. `f` must be quick.
    pub(crate) fn for_each_watch_stream(&self, mut f: impl FnMut((usize, StreamId), Who<'_>, Totals)) {
        for watching in self.views.watching() {
            let streams = Vec::from_iter(watching.state.lock().streams.outboxes.keys().copied());
            for some in streams.chunks(STREAMS_IN_TURN) {
                let state = watching.state.lock();
                for (id, (caller, account)) in
                    some.iter().filter_map(|id| Some((*id, state.streams.outboxes.get(id)?.client.as_ref()?)))
                {
                    f((watching.number, id), caller.who(Some(account)), state.subscriber.watchers().totals_of(id));
                }
                MutexGuard::unlock_fair(state);
            }
        }
    }

    /// The sum of the counters of all threads.
    pub(crate) fn watch_totals(&self) -> Served {
        self.views.watching().iter().map(|watching| watching.served()).fold(Served::default(), |a, b| Served {
            totals: Totals {
                streams: a.totals.streams + b.totals.streams,
                watchers: a.totals.watchers + b.totals.watchers,
                behind: a.totals.behind + b.totals.behind,
                queued_bytes: a.totals.queued_bytes + b.totals.queued_bytes,
            },
            sent_events: a.sent_events + b.sent_events,
            pending_events: a.pending_events + b.pending_events,
        })
    }
}

/// The number of threads that have a registry of their own.
pub(crate) fn lanes(workers: &Workers) -> usize {
    workers.handles().len().min(MAX_REGISTRIES - 1)
}

/// Creates a [`Watching`] for each of them, in the order of these registries.
pub(crate) fn open_watching(
    lanes: Vec<Subscriber>,
    clock: RealClock,
    election_ms: u64,
    early_progress: Option<Duration>,
) -> Vec<Arc<Watching>> {
    (0..).zip(lanes).map(|(lane, it)| Watching::new(lane, it, clock, election_ms, early_progress)).collect()
}

/// Starts the tasks that serve the watch streams, one for each [`Watching`].
pub(crate) fn serve_watching(workers: &Workers, node: &Arc<Node>, fatal: &Fatal) {
    for (handle, watching) in workers.handles().iter().zip(node.views.watching()) {
        spawn_task(handle, "watches", fatal, watching.clone().run(node.clone()));
    }
}
