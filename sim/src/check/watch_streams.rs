//! What a member owes to its watch streams. [`super::watches`] checks the events themselves, as the clients see them.
//!
//! * **Waits end.** When the watch machine has nothing to do and a client has read everything, its watchers lack no
//!   event, and its progress request is answered. Idle watchers that want notifications get them, and no others.
//! * **A cancellation has a cause:** the client's request, a faulty disk, or a compaction that has overtaken a watcher
//!   which had not kept up. A watcher that is behind because of a large deletion has kept up.
//! * **Limits hold.** A full stream gets no more events, and only a watcher that asks for fragments gets them.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_core::member::apply::Change;
use lockstep_core::member::watch::{MaybeUnread, Response, What};
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::WatchCreateRequest;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;

use super::{Checker, Objection, PerMember, Seen, object};
use crate::facts::{Fact, WatchInput, WatchStep};
use crate::knobs::{Knobs, MOST_LANES};

/// Compactions wait at least so long for the watchers of a large deletion.
const SHIELD_MS: u64 = 5_000;
/// So many large responses may wait beyond the limit of a stream.
const BURSTS: usize = 4;
/// The time between two ticks. A longer one counts as this, because a late tick makes up for none.
const TICK_MS: u64 = 100;

/// For each revision: its keys, and whether each was deleted.
type History = BTreeMap<i64, Vec<(Bytes, bool)>>;

pub(super) struct WatchStreams {
    knobs: Knobs,
    history: History,
    machines: PerMember<[Machine; MOST_LANES as usize]>,
}

#[derive(Default)]
struct Machine {
    streams: BTreeMap<u64, Stream>,
    /// Those of the newest view that the machine has.
    revision: i64,
    compacted: i64,
    behind: usize,
    ticked_ms: u64,
    /// Until when watchers that have kept up are safe from compactions. `None`: without an end.
    safe_until_ms: Option<u64>,
    has_faulty_disk: bool,
}

#[derive(Default)]
struct Stream {
    watchers: BTreeMap<i64, Watcher>,
    queued: usize,
    /// The charge of the fragments so far, and that of the largest whole response.
    fragments: usize,
    largest: usize,
    wants_progress: bool,
}

struct Watcher {
    request: WatchCreateRequest,
    /// The first revision with an event that it has not been sent, or the one after that of the machine.
    next: i64,
    pace: Pace,
    silent_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    KeepsUp,
    /// It had kept up until a large deletion, and has lacked events ever since.
    Shielded,
    MayLag,
}

impl Machine {
    fn step(&mut self, step: &WatchStep, history: &History, knobs: &Knobs) -> Result<(), Objection> {
        let mut swept = Vec::new();
        match &step.input {
            WatchInput::Open(stream) => drop(self.streams.insert(*stream, Stream::default())),
            WatchInput::Close(stream) => drop(self.streams.remove(stream)),
            WatchInput::Request { stream, request, newest } => {
                request.request_union.iter().try_for_each(|request| self.request(*stream, request, *newest, step))?;
            }
            WatchInput::Published { revision, compacted, changes } if *revision > self.revision => {
                swept = self.published(*revision, changes, step, history);
                self.compacted = *compacted;
            }
            WatchInput::Published { compacted, .. } => self.compacted = self.compacted.max(*compacted),
            WatchInput::Taken { stream, charge } => {
                _ = self.streams.entry(*stream).and_modify(|it| it.queued -= charge)
            }
            WatchInput::Tick | WatchInput::Other => {}
        }
        for (stream, response) in &step.sent {
            if let Err(place) = self.sent(*stream, response, step, knobs) {
                return object(place, format!("stream {stream} is sent {:.400}", format!("{response:?}")));
            }
        }
        self.behind = step.totals.behind;
        if step.keeps_history && self.behind == 0 {
            return object("compactions wait for nobody", "all watchers are synced".to_owned());
        }
        let was_safe = self.is_safe(step);
        self.safe_until_ms.take_if(|_| !step.keeps_history && step.is_idle);
        for watcher in self.streams.values_mut().flat_map(|stream| stream.watchers.values_mut()) {
            watcher.skip_unwanted(history, self.revision);
            watcher.pace = match (watcher.pace, watcher.next <= self.revision) {
                (_, false) if self.behind == 0 => Pace::KeepsUp,
                _ if !was_safe => Pace::MayLag,
                (Pace::KeepsUp, true) if swept.contains(&watcher.next) => Pace::Shielded,
                (Pace::KeepsUp, true) | (Pace::Shielded, false) => Pace::MayLag,
                (pace, _) => pace,
            };
        }
        if matches!(step.input, WatchInput::Tick) { self.tick(step, knobs) } else { Ok(()) }
    }

    fn is_safe(&self, step: &WatchStep) -> bool {
        self.safe_until_ms.is_none_or(|until_ms| step.now.0 < until_ms)
    }

    fn request(&mut self, id: u64, request: &RequestUnion, newest: i64, step: &WatchStep) -> Result<(), Objection> {
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        match (request, step.sent.first().map(|(_, answer)| answer)) {
            (RequestUnion::ProgressRequest(_), _) => stream.wants_progress = true,
            (RequestUnion::CreateRequest(_), Some(Response { what: What::Refused(_), .. })) => {}
            (RequestUnion::CreateRequest(create), Some(Response { what: What::Created, watch_id, revision, .. }))
                if *revision == newest =>
            {
                let next = if create.start_revision == 0 { newest + 1 } else { create.start_revision };
                let pace = if next > self.revision { Pace::KeepsUp } else { Pace::MayLag };
                stream.watchers.insert(*watch_id, Watcher { request: create.clone(), next, pace, silent_ms: 0 });
            }
            (RequestUnion::CancelRequest(cancel), Some(Response { what: What::Canceled, watch_id, .. }))
                if *watch_id == cancel.watch_id =>
            {
                stream.watchers.remove(watch_id);
            }
            (RequestUnion::CancelRequest(cancel), None) if !stream.watchers.contains_key(&cancel.watch_id) => {}
            (_, answer) => {
                let story = format!("at revision {newest}, {request:?} on stream {id} gets {answer:?}");
                return object("wrong answer on a stream", story);
            }
        }
        Ok(())
    }

    /// Returns the revisions of large deletions: they are published without all of their events.
    fn published(&mut self, revision: i64, changes: &[Change], step: &WatchStep, history: &History) -> Vec<i64> {
        let first = std::mem::replace(&mut self.revision, revision) + 1;
        let new = || changes.iter().filter(|change| change.revision >= first);
        let lacks_events = |it: &&Change| history.get(&it.revision).is_none_or(|keys| keys.len() > it.events.len());
        let swept: Vec<i64> = new().filter(lacks_events).map(|change| change.revision).collect();
        if !swept.is_empty() {
            self.safe_until_ms.get_or_insert(step.now.0 + SHIELD_MS);
        }
        // The machine has missed changes, or a compaction was applied before it has heard of the deletion.
        if first + new().count() as i64 <= revision || !swept.is_empty() && step.compacted > self.compacted {
            self.safe_until_ms = Some(0);
        }
        // Too many overlapping watchers fall behind together, even those without an event.
        if step.totals.behind > self.behind && swept.first() != Some(&first) {
            let all = self.streams.values_mut().flat_map(|stream| stream.watchers.values_mut());
            all.filter(|watcher| watcher.pace == Pace::KeepsUp).for_each(|watcher| watcher.pace = Pace::MayLag);
        }
        swept
    }

    fn sent(&mut self, id: u64, response: &Response, step: &WatchStep, knobs: &Knobs) -> Result<(), &'static str> {
        const UNASKED: &str = "response that nobody asked for";
        let is_safe = self.is_safe(step);
        let stream = self.streams.get_mut(&id).ok_or(UNASKED)?;
        let is_full = stream.queued >= knobs.watch_stream_bytes as usize + BURSTS * stream.largest;
        stream.queued += response.charge;
        match (&response.what, stream.watchers.get_mut(&response.watch_id)) {
            (What::Created | What::Refused(_), _) | (What::Canceled, None) => {}
            (What::Progress, None) if response.watch_id == -1 && stream.wants_progress => stream.wants_progress = false,
            (What::Progress, Some(watcher)) if watcher.request.progress_notify => watcher.silent_ms = 0,
            (What::Lost(_), _) if !self.has_faulty_disk => return Err("canceled although the disk is sound"),
            (What::Compacted(_), Some(watcher)) if watcher.pace != Pace::MayLag && is_safe => {
                return Err("canceled although it kept up");
            }
            (What::Lost(_) | What::Compacted(_), Some(_)) => drop(stream.watchers.remove(&response.watch_id)),
            (What::Events { .. }, _) if is_full && stream.fragments == 0 => return Err("full stream grows"),
            (What::Events { events, more }, Some(watcher)) => {
                let is_long = events.count() > 1 && events.encoded_len() as u64 > knobs.watch_fragment_bytes;
                if if watcher.request.fragment { is_long } else { *more } {
                    return Err("wrong fragments");
                }
                let is_saved = watcher.pace == Pace::Shielded && watcher.next < step.compacted;
                sometimes!(is_saved, "watcher of a large deletion outlived a compaction");
                stream.largest = stream.largest.max(stream.fragments + response.charge);
                stream.fragments = if *more { stream.fragments + response.charge } else { 0 };
                (watcher.next, watcher.silent_ms) = (watcher.next.max(response.revision + 1), 0);
                if response.revision == self.revision {
                    watcher.pace = Pace::KeepsUp;
                }
            }
            _ => return Err(UNASKED),
        }
        Ok(())
    }

    fn tick(&mut self, step: &WatchStep, knobs: &Knobs) -> Result<(), Objection> {
        let passed_ms = step.now.0.saturating_sub(std::mem::replace(&mut self.ticked_ms, step.now.0)).min(TICK_MS);
        let (revision, queued) = (self.revision, self.streams.values().map(|stream| stream.queued).sum::<usize>());
        if queued != step.totals.queued_bytes {
            return object("memory of streams is miscounted", format!("{queued} bytes wait, not {:?}", step.totals));
        }
        for (id, stream) in &mut self.streams {
            let rests = step.is_idle && stream.queued == 0;
            let has_begun = |watcher: &Watcher| watcher.request.start_revision <= revision;
            let story = |what| format!("nothing is to do for stream {id} at revision {revision}, but {what}");
            for (name, watcher) in &mut stream.watchers {
                watcher.silent_ms = if rests && has_begun(watcher) { watcher.silent_ms + passed_ms } else { 0 };
                if rests && watcher.next <= revision {
                    return object("watcher is left behind", story(format!("watcher {name} lacks {}", watcher.next)));
                }
                // The first interval may have had events, and each may be a tenth longer.
                if watcher.request.progress_notify && watcher.silent_ms > 3 * (knobs.watch_progress_ms + TICK_MS) {
                    return object("no progress notification", story(format!("watcher {name} hears nothing")));
                }
                if rests {
                    watcher.pace = Pace::KeepsUp;
                }
            }
            let is_synced = rests || step.is_idle && self.behind == 0;
            if is_synced && stream.wants_progress && stream.watchers.values().all(has_begun) {
                return object("progress request is not answered", story("its request is open".to_owned()));
            }
        }
        Ok(())
    }
}

impl Watcher {
    fn skip_unwanted(&mut self, history: &History, upto: i64) {
        if self.next <= upto {
            let wanted = history.range(self.next..=upto).find(|(_, keys)| keys.iter().any(|key| self.wants(key)));
            self.next = wanted.map_or(upto + 1, |(revision, _)| *revision);
        }
    }

    fn wants(&self, (key, is_deleted): &(Bytes, bool)) -> bool {
        let WatchCreateRequest { key: first, range_end: end, filters, .. } = &self.request;
        let is_within = key == first || key > first && (end == b"\0" || key < end);
        is_within && !filters.contains(&(if *is_deleted { FilterType::Nodelete } else { FilterType::Noput } as i32))
    }
}

impl WatchStreams {
    pub(super) fn new(knobs: &Knobs) -> WatchStreams {
        WatchStreams { knobs: knobs.clone(), history: History::new(), machines: PerMember::default() }
    }
}

impl Checker for WatchStreams {
    fn name(&self) -> &'static str {
        "watch-streams"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Made { revision, events } => {
                self.history.insert(*revision, events.iter().map(|kv| (kv.key.clone(), kv.version == 0)).collect());
            }
            Seen::Ended { member } => *self.machines.of(*member) = Default::default(),
            Seen::Within { member, fact: Fact::FaultyDisk } => {
                self.machines.of(*member).iter_mut().for_each(|machine| machine.has_faulty_disk = true);
            }
            Seen::Within { member, fact: Fact::Installed } => {
                self.machines.of(*member).iter_mut().for_each(|machine| machine.safe_until_ms = Some(0));
            }
            Seen::Within { member, fact: Fact::Watch(step) } => {
                let machine = &mut self.machines.of(*member)[step.lane];
                return machine.step(step, &self.history, &self.knobs).map_err(|it| it.at(*member));
            }
            _ => {}
        }
        Ok(())
    }
}
