//! [`Watchers`]: the state machine itself. The other files of this folder are its parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use rand_chacha::ChaCha8Rng;
use rand_core::RngCore;
use slab::Slab;

use super::account::{self, Account, WATCHER_BYTES};
use super::catch_up::Long;
use super::cursors::Cursors;
use super::deliver::{Changed, Chunk, Round, Wants};
use super::groups::{Groups, Keys};
use super::intervals::Range;
use super::large::Holds;
use super::response::{Response, What};
use super::shield::{Bursts, Shielded};
use super::stalled::Stalled;
use crate::member::apply::Change;
use crate::member::error::EtcdError;
use crate::mvcc::View;
use crate::mvcc::read::{Error as StoreError, Read};
use crate::ports::clock::Instant;
use crate::tunable::Tunable;

/// The id of a stream. It is chosen by the caller, and never reused.
pub type StreamId = u64;

/// Inputs of the watch machine. An input for a stream that is not open is ignored.
#[derive(Clone, Debug)]
pub enum Input {
    Open {
        stream: StreamId,
    },
    Close {
        stream: StreamId,
    },
    /// A request from a client. `newest` is the revision of the newest view that this member has published. A
    /// watcher that starts "now" receives only later revisions, even if this machine has not received that view
    /// yet.
    Request {
        stream: StreamId,
        request: WatchRequest,
        newest: i64,
    },
    /// The caller refuses to create a watcher, because of the client's rights or tenant. The refusal is an
    /// input, so that the response is sent in order with the responses to other requests.
    Refuse {
        stream: StreamId,
        error: EtcdError,
        newest: i64,
    },
    /// A published view, and its changes since the previous one. Views come in the order in which they were
    /// published. The caller may omit a view or its changes: the watchers then read the missing changes from a
    /// later view.
    Published {
        view: Arc<View>,
        changes: Arc<[Change]>,
    },
    /// Responses on this stream no longer wait to be sent. `charge` is the sum of their charges.
    Taken {
        stream: StreamId,
        charge: usize,
    },
    /// Do one step of catching up from the newest view.
    CatchUp(Arc<View>),
    /// Time has passed, and progress notifications may be due. Ten such inputs per progress interval are
    /// sufficient.
    Tick,
}

/// What the caller must do for the watch machine, in the order given.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Send {
        stream: StreamId,
        response: Response,
    },
    /// Some watchers have to catch up. The caller must send [`Input::CatchUp`], but may do other work first. Until
    /// then, this effect is not emitted again.
    CatchUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Time between two progress notifications of an idle watcher. Each stream adds a random time, of up to a tenth
    /// of this interval.
    pub progress_interval_ms: u64,
    /// A response that is larger than this is split, if the watcher has asked for fragments.
    pub fragment_bytes: usize,
    /// Limit of the data that waits to be sent on one stream. Once this limit is reached, the stream's watchers
    /// fall behind. A few responses of 1 MiB or more do not count, if their watchers have kept up until then.
    pub stream_bytes: usize,
    /// The limits, in rows and in bytes, of what one step of catching up reads. A single revision may exceed them.
    pub catch_up_rows: usize,
    pub catch_up_bytes: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            progress_interval_ms: 600_000,
            fragment_bytes: 2 << 20,
            stream_bytes: 1 << 20,
            catch_up_rows: 512,
            catch_up_bytes: 512 << 10,
        }
    }
}

/// Totals of all streams, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub streams: usize,
    pub watchers: usize,
    /// Watchers that are catching up.
    pub behind: usize,
    /// Data that waits to be sent.
    pub queued_bytes: usize,
}

/// The [`Response::charge`] of a response without events, in bytes. The charge of other responses also includes
/// the memory of their events, unless these were just sent to another watcher of the same stream.
const RESPONSE_CHARGE: usize = 64;
/// Synced watchers that need more previous values at once fall behind, and read them in steps.
const PREVIOUS_BYTES: Tunable = Tunable::new(64 << 20, 8);
/// A stream gets early progress notifications for this long after its last progress request.
const EAGER_MS: u64 = 60_000;
/// How long a watcher waits for the repair of a row.
const REPAIR_MS: u64 = 3_000;
/// The watch id in a response that is for all watchers of a stream together, or for a watcher that was not created.
const NO_WATCHER: i64 = -1;

/// The streams of one thread, or of one simulated member, with their watchers.
#[derive(Debug)]
pub struct Watchers {
    pub(super) options: Options,
    rng: ChaCha8Rng,
    /// Synced watchers have been sent all their changes up to this revision.
    pub(super) revision: i64,
    by_id: BTreeMap<StreamId, usize>,
    pub(super) streams: Slab<Stream>,
    pub(super) watchers: Slab<Watcher>,
    pub(super) groups: Groups,
    /// The watchers that can catch up now, because their streams have capacity.
    pub(super) cursors: Cursors,
    /// What has been read of the revisions that are longer than a step of catching up.
    pub(super) long: BTreeMap<i64, Long>,
    /// Whether responses may have [`Unread`](super::Unread) events.
    pub(super) leaves_unread: bool,
    pub(super) holds: Holds,
    pub(super) shielded: Shielded,
    pub(super) stalled: Stalled,
    catch_up_asked: bool,
    /// See [`Watchers::wait_for_repairs`].
    patience_ms: u64,
    /// A watcher has met damage, so catching up pauses until the next tick.
    is_resting: bool,
    pub(super) now: Instant,
    /// (revision, watcher): the watcher must not receive progress notifications before this revision is published.
    early: BTreeSet<(i64, usize)>,
    /// Streams with a progress request that cannot be answered yet: this machine has not received the view that was
    /// the newest one when the client sent the request.
    awaited: BTreeSet<usize>,
    /// (time, stream): when progress notifications are due next, on the streams whose watchers want them.
    ticks: BTreeSet<(Instant, usize)>,
    /// The streams that have requested progress lately: when, and the revision of their last early notification.
    eager: BTreeMap<usize, (Instant, i64)>,
    pub(super) chunks_made: u64,
    behind: usize,
    queued: usize,
    effects: Vec<Effect>,
}

#[derive(Debug)]
pub(super) struct Stream {
    id: StreamId,
    /// See [`Watchers::set_caller`].
    caller: u64,
    opened: Instant,
    interval_ms: u64,
    next_tick: Option<Instant>,
    next_id: i64,
    /// The watchers by the ids that the client uses. A watcher that was canceled because of a compaction keeps its
    /// id until the client cancels it too, as in etcd.
    watchers: BTreeMap<i64, usize>,
    pub queued: usize,
    /// See [`Watchers::set_account`].
    pub account: Option<Arc<dyn Account>>,
    has_user: bool,
    bursts: Bursts,
    /// The numbers of the last consecutive chunks that were sent on this stream. If these chunks are sent to another
    /// watcher next, their events are not charged again.
    counted: std::ops::Range<u64>,
    /// Watchers that are behind, and wait until the stream has capacity.
    pub stalled: BTreeSet<usize>,
    pub next_resumed: usize,
    behind: usize,
    early: usize,
    /// Set while a progress request is unanswered: the newest published revision at the time of the request. The
    /// response must not have an older revision.
    progress_asked: Option<i64>,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub stream: usize,
    id: i64,
    pub group: usize,
    pub state: State,
    /// The watcher needs no changes before this revision. The field is not updated while the watcher is synced.
    pub next: i64,
    /// The first revision that it has asked for.
    pub start: i64,
    pub wants: Wants,
    pub caller: u64,
    /// The key index does not help this watcher to catch up.
    pub scans: bool,
    /// This watcher receives no progress notification with a lower revision than this one. A client that resumed
    /// from a lower revision would receive changes from before the start of its watcher.
    progress_from: i64,
    progress_notify: bool,
    /// Whether no events were sent to this watcher since the stream's last progress tick.
    is_idle: bool,
    /// The revision at which it has last met damage, and since when.
    stuck: Option<(i64, Instant)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The watcher is at this position in its group's list of synced watchers.
    Synced(usize),
    /// The watcher is behind, and listed in `Watchers::cursors`.
    Behind,
    /// The watcher is behind, and listed in `Stream::stalled`.
    Stalled,
    /// The watcher is in no list: it was canceled because of a compaction, or is just being created.
    Compacted,
}

impl Watchers {
    /// `rng` is used by this machine alone, and only for the random part of the progress interval.
    pub fn new(options: Options, rng: ChaCha8Rng) -> Watchers {
        Watchers {
            options,
            rng,
            revision: 0,
            by_id: BTreeMap::new(),
            streams: Slab::new(),
            watchers: Slab::new(),
            groups: Groups::default(),
            cursors: Cursors::default(),
            long: BTreeMap::new(),
            leaves_unread: false,
            holds: Holds::default(),
            shielded: Shielded::default(),
            stalled: Stalled::default(),
            catch_up_asked: false,
            patience_ms: 0,
            is_resting: false,
            now: Instant(0),
            early: BTreeSet::new(),
            awaited: BTreeSet::new(),
            ticks: BTreeSet::new(),
            eager: BTreeMap::new(),
            chunks_made: 0,
            behind: 0,
            queued: 0,
            effects: Vec::new(),
        }
    }

    /// From now on, a watcher whose events cannot be read tries again for a few seconds, in which a peer may send them.
    pub(crate) fn wait_for_repairs(&mut self) {
        self.patience_ms = REPAIR_MS;
    }

    /// Whether catching up goes on at the next tick.
    pub fn is_resting(&self) -> bool {
        self.is_resting
    }

    /// Processes one input and returns the resulting effects, in order.
    pub fn step(&mut self, now: Instant, input: Input) -> Vec<Effect> {
        self.now = now;
        match input {
            Input::Open { stream } => self.open(now, stream),
            Input::Close { stream } => self.close(stream),
            Input::Request { stream, request, newest } => {
                if let Some(stream) = self.by_id.get(&stream) {
                    self.request(now, *stream, request, newest.max(self.revision));
                }
            }
            Input::Refuse { stream, error, newest } => {
                if let Some(stream) = self.by_id.get(&stream) {
                    self.send(*stream, NO_WATCHER, newest.max(self.revision), What::Refused(error));
                }
            }
            Input::Published { view, changes } => {
                self.published(&view, &changes);
            }
            Input::Taken { stream, charge } => self.taken(stream, charge),
            Input::CatchUp(view) => {
                self.catch_up_asked = false;
                self.catch_up(&view);
                self.resume_further();
                if !self.is_resting && self.cursors.first().is_some_and(|(next, _)| *next <= view.rev()) {
                    self.ask_for_catch_up();
                }
            }
            Input::Tick => self.tick(now),
        }
        self.shielded.expire(now);
        std::mem::take(&mut self.effects)
    }

    /// Like a published view whose changes, up to this revision, concern no watcher.
    pub(super) fn pass(&mut self, now: Instant, revision: i64) -> Vec<Effect> {
        self.now = now;
        if revision > self.revision {
            self.reach(revision);
        }
        std::mem::take(&mut self.effects)
    }

    /// The next revision at which a progress request may be answered, even if it has no event for any watcher.
    pub(super) fn awaited_revision(&self) -> Option<i64> {
        if self.awaited.is_empty() { self.early.first().map(|(from, _)| *from) } else { Some(self.revision + 1) }
    }

    pub(super) fn has_eager_streams(&self) -> bool {
        !self.eager.is_empty()
    }

    /// Whether an [`Input::Tick`] has anything to do at this time.
    pub fn needs_tick(&self, now: Instant) -> bool {
        let is_due = self.ticks.first().is_some_and(|(due, _)| *due <= now) || self.holds.is_due(now);
        is_due || self.is_resting || self.stalled.needs_tick() || !self.shielded.watchers.is_empty()
    }

    /// Notifies the streams that have requested progress lately of a new revision, before they ask again. Kubernetes
    /// asks at most every 100 ms, and its reads wait meanwhile. Only watchers with `progress_notify` are notified.
    pub fn notify_early(&mut self, now: Instant) -> Vec<Effect> {
        let mut eager = std::mem::take(&mut self.eager);
        eager.retain(|_, (asked, _)| now.saturating_since(*asked) < EAGER_MS);
        for (&stream, (_, told)) in &mut eager {
            if std::mem::replace(told, self.revision.max(*told)) < self.revision {
                self.notify(stream, |_| true);
            }
        }
        self.eager = eager;
        std::mem::take(&mut self.effects)
    }

    /// The next watchers of this stream take turns with the others of this caller. At first, each stream is a caller.
    pub(crate) fn set_caller(&mut self, stream: StreamId, caller: u64) {
        if let Some(stream) = self.by_id.get(&stream) {
            self.streams[*stream].caller = caller;
        }
    }

    /// The watchers and responses of this stream count towards `account`. It must have none yet.
    pub fn set_account(&mut self, stream: StreamId, account: Arc<dyn Account>, has_user: bool) {
        if let Some(stream) = self.by_id.get(&stream) {
            self.streams[*stream].account = Some(account);
            self.streams[*stream].has_user = has_user;
        }
    }

    /// The revision up to which synced watchers have received everything.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether compactions wait for the watchers of a large deletion.
    pub fn keeps_history(&self) -> bool {
        self.shielded.history.is_some()
    }

    /// The same as [`Watchers::totals`] for one stream.
    pub fn totals_of(&self, id: StreamId) -> Totals {
        let Some(stream) = self.by_id.get(&id).map(|at| &self.streams[*at]) else { return Totals::default() };
        Totals { streams: 1, watchers: stream.watchers.len(), behind: stream.behind, queued_bytes: stream.queued }
    }

    pub fn totals(&self) -> Totals {
        Totals {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            behind: self.behind,
            queued_bytes: self.queued,
        }
    }

    fn open(&mut self, now: Instant, id: StreamId) {
        let interval_ms = self.options.progress_interval_ms.max(1);
        let jitter_ms = self.rng.next_u64() % (interval_ms / 10).max(1);
        let stream = self.streams.insert(Stream {
            id,
            caller: id,
            opened: now,
            interval_ms: interval_ms + jitter_ms,
            next_tick: None,
            next_id: 0,
            watchers: BTreeMap::new(),
            queued: 0,
            bursts: Bursts::default(),
            counted: 0..0,
            stalled: BTreeSet::new(),
            next_resumed: 0,
            account: None,
            has_user: false,
            behind: 0,
            early: 0,
            progress_asked: None,
        });
        let before = self.by_id.insert(id, stream);
        assert!(before.is_none(), "stream {id} is opened once");
    }

    fn close(&mut self, id: StreamId) {
        let Some(index) = self.by_id.remove(&id) else { return };
        while let Some((_, watcher)) = self.streams[index].watchers.pop_first() {
            self.remove(watcher);
        }
        self.forget_stream(index);
        let stream = self.streams.remove(index);
        stream.account.inspect(|account| account.release(stream.queued));
        self.awaited.remove(&index);
        self.eager.remove(&index);
        self.queued -= stream.queued;
        if let Some(due) = stream.next_tick {
            self.ticks.remove(&(due, index));
        }
    }

    fn request(&mut self, now: Instant, stream: usize, request: WatchRequest, newest: i64) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => match self.create(now, stream, create, newest) {
                Ok(id) => {
                    self.send(stream, id, newest, What::Created);
                    self.ask_for_catch_up();
                }
                Err(error) => self.send(stream, NO_WATCHER, newest, What::Refused(error)),
            },
            Some(RequestUnion::CancelRequest(cancel)) => {
                if let Some(watcher) = self.streams[stream].watchers.remove(&cancel.watch_id) {
                    self.remove(watcher);
                    self.send(stream, cancel.watch_id, newest, What::Canceled);
                    self.answer_progress(stream);
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.streams[stream].progress_asked = Some(newest);
                self.eager.insert(stream, (now, newest));
                if newest > self.revision {
                    sometimes!("progress waited for what was published already");
                    self.awaited.insert(stream);
                }
                self.answer_progress(stream);
            }
            None => {}
        }
    }

    /// Adds a watcher without sending a response yet, and returns its id.
    fn create(
        &mut self,
        now: Instant,
        stream: usize,
        request: WatchCreateRequest,
        newest: i64,
    ) -> Result<i64, EtcdError> {
        if request.start_revision < 0 {
            return Err(EtcdError::Compacted);
        }
        let keys = keys(&request)?;
        let id = self.streams[stream].admit(request.watch_id, &keys)?;
        let begins_now =
            request.start_revision == 0 || mutation!(FutureWatchBeginsNow) && request.start_revision > newest;
        let next = if begins_now { newest + 1 } else { request.start_revision };
        let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
        let watcher = Watcher {
            stream,
            id,
            caller: self.streams[stream].caller,
            group: self.groups.join(keys),
            state: State::Compacted,
            scans: false,
            next,
            start: next,
            wants: Wants {
                no_put: filters(FilterType::Noput),
                no_delete: filters(FilterType::Nodelete),
                prev_kv: request.prev_kv,
                fragment: request.fragment,
                replays: next <= newest,
            },
            progress_from: request.start_revision.max(newest),
            progress_notify: request.progress_notify,
            is_idle: true,
            stuck: None,
        };
        let progress_from = watcher.progress_from;
        let watcher = self.watchers.insert(watcher);
        self.streams[stream].watchers.insert(id, watcher);
        if next > self.revision {
            self.sync(watcher);
        } else {
            self.fall_behind(watcher, next);
        }
        if progress_from > self.revision {
            self.early.insert((progress_from, watcher));
            self.streams[stream].early += 1;
        }
        if request.progress_notify && self.streams[stream].next_tick.is_none() {
            let due = self.streams[stream].tick_after(now);
            self.ticks.insert((due, stream));
        }
        Ok(id)
    }

    /// Removes a watcher. The caller has already removed it from the stream's `watchers`.
    fn remove(&mut self, index: usize) {
        self.unlist(index);
        let watcher = self.watchers.remove(index);
        if self.early.remove(&(watcher.progress_from, index)) {
            self.streams[watcher.stream].early -= 1;
        }
        self.streams[watcher.stream].unwatch(WATCHER_BYTES);
        if watcher.state != State::Compacted {
            self.leave_group(watcher.stream, watcher.group);
        }
    }

    fn leave_group(&mut self, stream: usize, group: usize) {
        let stream = &self.streams[stream];
        stream.unwatch(account::bytes_of(self.groups.keys(group), stream.has_user));
        self.groups.leave(group);
    }

    fn published(&mut self, view: &View, changes: &[Change]) {
        let newest = view.rev();
        if newest <= self.revision {
            return;
        }
        let known = changes.partition_point(|change| change.revision <= self.revision);
        let mut changes = &changes[known..];
        if changes.len() as i64 == newest - self.revision {
            // The events of a large deletion are read from the history, in steps.
            for deletion in view.sweeps_after(self.revision) {
                let revision = deletion.revision;
                let (before, rest) = changes.split_at(changes.partition_point(|change| change.revision < revision));
                self.deliver(view, before);
                self.shielded.keep(view.keep_history(&deletion));
                self.fall_behind_all(revision, revision, &deletion.keys);
                changes = rest;
            }
            self.deliver(view, changes);
        } else {
            self.fall_behind_all(self.revision + 1, newest, &Range::new(b"", b"\0"));
        }
        self.reach(newest);
    }

    /// The synced watchers have been sent all their changes up to this revision.
    fn reach(&mut self, newest: i64) {
        self.revision = newest;
        while let Some(&(_, watcher)) = self.early.first().filter(|(from, _)| *from <= newest) {
            self.early.pop_first();
            let stream = self.watchers[watcher].stream;
            self.streams[stream].early -= 1;
            self.answer_progress(stream);
        }
        for stream in std::mem::take(&mut self.awaited) {
            // Further views may be on their way.
            if self.streams[stream].progress_asked > Some(newest) {
                self.awaited.insert(stream);
            }
            self.answer_progress(stream);
        }
        self.ask_for_catch_up();
    }

    /// Sends the latest changes to the synced watchers.
    fn deliver(&mut self, view: &View, changes: &[Change]) {
        if self.watchers.is_empty() {
            return;
        }
        let events = changes.iter().flat_map(|change| change.events.iter().cloned().map(Changed::from));
        let mut round = Round::new(view, events, &self.groups, self.options.fragment_bytes, self.chunks_made);
        if let Some((first, last, keys)) = round.crowd() {
            return self.fall_behind_all(first, last, &keys);
        }
        round.previous_bytes = PREVIOUS_BYTES.get();
        let (mut slow, mut lost) = (Vec::new(), Vec::new());
        for group in round.groups() {
            for place in 0..self.groups.synced(group).len() {
                let watcher = self.groups.synced(group)[place];
                match self.send_round(&mut round, watcher, None) {
                    Ok(Some(next)) => slow.push((watcher, next)),
                    Ok(None) => {}
                    Err(error) => lost.push((watcher, error)),
                }
            }
        }
        self.chunks_made = round.chunks_made();
        for (watcher, next) in slow {
            if mutation!(SlowStreamLosesEvents) {
                continue;
            }
            sometimes!("watcher fell behind because its stream was full");
            self.fall_behind(watcher, next);
        }
        for (watcher, error) in lost {
            let next = self.watchers[watcher].next.max(changes[0].revision);
            self.meet_damage(watcher, next, &error);
        }
    }

    /// Makes the synced watchers of these keys fall behind, because changes from the revision `from` up to `newest`
    /// have not arrived. Watchers that start after `newest` stay synced.
    fn fall_behind_all(&mut self, from: i64, newest: i64, keys: &Range) {
        for watcher in self.groups.synced_within(keys) {
            let next = self.watchers[watcher].next.max(from);
            if next <= newest {
                self.fall_behind(watcher, next);
            }
        }
    }

    /// Sends a watcher its chunks of a round. If the stream fills up, returns the revision from which the watcher
    /// must continue. The header of each response has the revision of the last event in it. But if `upto` is set,
    /// the last response of a replay has this revision, because the round contains all changes up to it.
    pub(super) fn send_round(
        &mut self,
        round: &mut Round<'_>,
        watcher: usize,
        upto: Option<i64>,
    ) -> Result<Option<i64>, StoreError> {
        let w = &self.watchers[watcher];
        let upto = upto.filter(|_| w.wants.replays);
        let from = if mutation!(WatchGoesBack) { 0 } else { w.next };
        let chunks = if self.has_capacity(w.stream) { round.chunks(w.group, w.wants, from)? } else { None };
        let Some(chunks) = chunks else { return Ok(round.first(w.group, w.wants, from)) };
        Ok(self.send_chunks(watcher, &chunks, upto))
    }

    /// Returns the revision from which the watcher must continue, if its stream fills up.
    pub(super) fn send_chunks(&mut self, watcher: usize, chunks: &[Chunk], upto: Option<i64>) -> Option<i64> {
        let Watcher { stream, id, .. } = self.watchers[watcher];
        let (mut is_within, mut queued) = (false, self.queued);
        for (i, chunk) in chunks.iter().enumerate() {
            if !is_within && !self.has_capacity(stream) {
                return Some(chunk.first);
            }
            is_within = chunk.more;
            let is_last = i + 1 == chunks.len();
            let revision = upto.filter(|_| is_last).unwrap_or(chunk.last);
            self.send_events(stream, id, revision, chunk);
            self.watchers[watcher].is_idle = false;
            if !is_within {
                let bytes = self.queued - std::mem::replace(&mut queued, self.queued);
                if self.streams[stream].bursts.accepts(bytes) && self.has_kept_up(watcher) {
                    self.streams[stream].bursts.add(bytes);
                }
            }
        }
        None
    }

    fn has_kept_up(&self, watcher: usize) -> bool {
        matches!(self.watchers[watcher].state, State::Synced(_)) || self.shielded.watchers.contains(&watcher)
    }

    fn taken(&mut self, id: StreamId, charge: usize) {
        let Some(&index) = self.by_id.get(&id) else { return };
        let stream = &mut self.streams[index];
        assert!(charge <= stream.queued, "stream {id} returns no more than was sent on it");
        stream.queued -= charge;
        stream.bursts.taken(charge);
        self.queued -= charge;
        stream.account.as_ref().inspect(|account| account.release(charge));
        self.resume_after_taken(index);
    }

    fn tick(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_resting) {
            self.ask_for_catch_up();
        }
        self.holds.release(now);
        self.resume_starved();
        self.shielded.tick(now, |watcher| self.watchers[watcher].state == State::Stalled);
        while let Some(&(due, stream)) = self.ticks.first().filter(|(due, _)| *due <= now) {
            self.ticks.remove(&(due, stream));
            let next = self.streams[stream].tick_after(now);
            self.ticks.insert((next, stream));
            self.notify(stream, |watcher| std::mem::replace(&mut watcher.is_idle, true));
        }
    }

    /// Sends a progress notification to each watcher of a stream that is due, wants it, and has all its events.
    fn notify(&mut self, stream: usize, is_due: impl Fn(&mut Watcher) -> bool) {
        let watchers: Vec<usize> = self.streams[stream].watchers.values().copied().collect();
        for watcher in watchers {
            let w = &mut self.watchers[watcher];
            let is_synced = matches!(w.state, State::Synced(_)) && w.progress_from <= self.revision;
            let id = w.id;
            if is_due(w) && w.progress_notify && is_synced && self.has_capacity(stream) {
                self.send(stream, id, self.revision, What::Progress);
            }
        }
    }

    /// Answers the stream's progress request, if there is one and all watchers of the stream are synced.
    pub(super) fn answer_progress(&mut self, stream: usize) {
        let s = &mut self.streams[stream];
        let is_up_to_date = s.behind == 0 && s.early == 0 || mutation!(ProgressAhead);
        if is_up_to_date && s.progress_asked.is_some_and(|asked| asked <= self.revision) {
            s.progress_asked = None;
            self.send(stream, NO_WATCHER, self.revision, What::Progress);
        } else {
            sometimes!(s.progress_asked.is_some(), "progress waited for watchers that were behind");
        }
    }

    pub(super) fn ask_for_catch_up(&mut self) {
        if !self.catch_up_asked && self.cursors.first().is_some() {
            self.catch_up_asked = true;
            self.effects.push(Effect::CatchUp);
        }
    }

    /// Adds a watcher to the synced watchers of its group. The watcher must not be in any other list.
    pub(super) fn sync(&mut self, watcher: usize) {
        let w = &mut self.watchers[watcher];
        w.wants.replays = false;
        w.state = State::Synced(self.groups.add_synced(w.group, watcher));
    }

    /// Moves a watcher to those that are behind. The watcher will catch up from the revision `next` on.
    pub(super) fn fall_behind(&mut self, watcher: usize, next: i64) {
        let (stream, has_kept_up) = (self.watchers[watcher].stream, self.has_kept_up(watcher));
        self.unlist(watcher);
        if has_kept_up && (!mutation!(FullStreamLosesShield) || self.has_capacity(stream)) {
            self.shielded.add(watcher);
        }
        let has_capacity = self.has_capacity(stream);
        let w = &mut self.watchers[watcher];
        w.next = next;
        if has_capacity {
            w.state = State::Behind;
            self.cursors.insert(w.caller, (next, watcher));
        } else {
            self.stall(watcher);
        }
        self.streams[stream].behind += 1;
        self.behind += 1;
    }

    /// Removes a watcher from the list that its state names. The state itself does not change: the caller must put
    /// the watcher into another list, cancel it or remove it.
    pub(super) fn unlist(&mut self, watcher: usize) {
        let Watcher { stream, group, state, next, caller, .. } = self.watchers[watcher];
        match state {
            State::Synced(place) => {
                if let Some(moved) = self.groups.remove_synced(group, place) {
                    self.watchers[moved].state = State::Synced(place);
                }
                return;
            }
            State::Behind => self.cursors.remove(caller, (next, watcher)),
            State::Stalled => self.unstall(watcher),
            State::Compacted => return,
        }
        self.shielded.watchers.remove(&watcher);
        self.streams[stream].behind -= 1;
        self.behind -= 1;
    }

    /// Cancels a watcher that needs changes from before `compact_revision`. A compaction has removed them.
    pub(super) fn cancel_compacted(&mut self, watcher: usize, compact_revision: i64) {
        self.unlist(watcher);
        let w = &mut self.watchers[watcher];
        w.state = State::Compacted;
        let (stream, group, id) = (w.stream, w.group, w.id);
        if self.early.remove(&(w.progress_from, watcher)) {
            self.streams[stream].early -= 1;
        }
        self.leave_group(stream, group);
        // The header's revision is 0, as in etcd.
        self.send(stream, id, 0, What::Compacted(compact_revision));
        self.answer_progress(stream);
    }

    fn send(&mut self, stream: usize, watch_id: i64, revision: i64, what: What) {
        self.send_charged(stream, watch_id, revision, what, RESPONSE_CHARGE);
    }

    fn send_events(&mut self, stream: usize, watch_id: i64, revision: i64, chunk: &Chunk) {
        let counted = &mut self.streams[stream].counted;
        let is_counted = counted.contains(&chunk.number);
        if !is_counted {
            *counted = if counted.end == chunk.number { counted.start } else { chunk.number }..chunk.number + 1;
        }
        let charge = RESPONSE_CHARGE + if is_counted { 0 } else { chunk.events.memory_bytes() };
        let what = What::Events { events: chunk.events.clone(), more: chunk.more };
        self.send_charged(stream, watch_id, revision, what, charge);
    }

    fn send_charged(&mut self, stream: usize, watch_id: i64, revision: i64, what: What, charge: usize) {
        let s = &mut self.streams[stream];
        s.queued += charge;
        s.account.as_ref().inspect(|account| account.add(charge));
        self.queued += charge;
        let response = Response { watch_id, revision, what, charge };
        self.effects.push(Effect::Send { stream: s.id, response });
    }

    /// The events of a watcher from the revision `next` on cannot be read. If that lasts, the watcher is canceled,
    /// because it must never miss an event without notice. Watchers that do not need these events continue.
    pub(super) fn meet_damage(&mut self, watcher: usize, next: i64, error: &StoreError) {
        let stuck = &mut self.watchers[watcher].stuck;
        let (_, since) = *stuck.insert(stuck.filter(|(at, _)| *at == next).unwrap_or((next, self.now)));
        if self.now.saturating_since(since) < self.patience_ms {
            sometimes!("watcher waited for a repair");
            self.is_resting = true;
            return self.fall_behind(watcher, next);
        }
        sometimes!("watcher canceled because its events cannot be read");
        let (stream, id) = (self.watchers[watcher].stream, self.watchers[watcher].id);
        self.streams[stream].watchers.remove(&id);
        self.remove(watcher);
        self.send(stream, id, self.revision, What::Lost(error.to_string()));
        self.answer_progress(stream);
    }
}

impl Stream {
    /// The bytes that count against [`Options::stream_bytes`].
    pub(super) fn load(&self) -> usize {
        self.queued - self.bursts.bytes
    }

    pub(super) fn account_number(&self) -> u64 {
        self.account.as_ref().map_or(0, |account| account.number())
    }

    fn unwatch(&self, bytes: usize) {
        self.account.iter().for_each(|account| account.unwatch(bytes));
    }

    /// Charges a new watcher, and returns its id: the one that the client has chosen, or the next free one for 0.
    fn admit(&mut self, chosen: i64, keys: &Keys) -> Result<i64, EtcdError> {
        if chosen != 0 && self.watchers.contains_key(&chosen) {
            return Err(EtcdError::DuplicateWatchId);
        }
        let bytes = WATCHER_BYTES + account::bytes_of(keys, self.has_user);
        if self.account.as_ref().is_some_and(|account| !account.watch(bytes)) {
            return Err(EtcdError::TooManyRequests);
        }
        if chosen != 0 {
            return Ok(chosen);
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    /// Sets the stream's next progress tick, and returns its time. Ticks come at whole multiples of the interval
    /// after the stream was opened.
    fn tick_after(&mut self, now: Instant) -> Instant {
        let passed = now.saturating_since(self.opened) / self.interval_ms;
        let due = Instant(self.opened.0 + (passed + 1) * self.interval_ms);
        self.next_tick = Some(due);
        due
    }
}

/// Returns the requested key or range. Its bytes are copied, because the request may be a slice of a much larger
/// buffer.
pub(super) fn keys(request: &WatchCreateRequest) -> Result<Keys, EtcdError> {
    let copy = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
    let begin = if request.key.is_empty() { Bytes::from_static(b"\0") } else { copy(&request.key) };
    match &*request.range_end {
        b"" => Ok(Keys::One(begin)),
        b"\0" => Ok(Keys::Range(Range { begin, end: None })),
        end if *begin >= *end => Err(EtcdError::EmptyWatcherRange),
        end => Ok(Keys::Range(Range { begin, end: Some(copy(end)) })),
    }
}
