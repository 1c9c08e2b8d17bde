//! The nine guarantees of a watch, checked against the history of revisions (etcd's robustness tests; etcd #15220,
//! #15271, #17247, #17529, #18089, #19179, #20221).
//!
//! ```text
//! guarantee     meaning                                        `place` of the objection
//! ordered       revisions never decrease                       events out of order
//! unique        no event is received twice                     duplicate event
//! atomic        all events of a revision are in one response   revision torn apart
//! reliable      no event is missing                            event lost, event never came
//! resumable     a resumed watcher receives all events from     event from before the start, event lost
//!               its start revision on, and no earlier events
//! bookmarkable  after a progress response, no event up to      progress ahead of events, event behind progress,
//!               its revision is missing; if it was requested,  progress older than the question
//!               its revision is at least the newest one that
//!               the member had at the time of the request
//! prevKV        the previous value is correct                  wrong previous value
//! isCreate      create revision and version are correct        wrong event
//! filter        only requested events are received             event that was not asked for
//! ```
//!
//! The history contains the rows of each revision, taken from the first view that shows this revision.
//! `super::applied_hash` checks that all members have the same rows. This checker also verifies the rows
//! themselves: the create revision and the version of a row must follow from the previous row of the same key.
//!
//! Each watcher is tracked across all its streams. The events that a watcher receives must be exactly the next
//! events of the history that match its request, without a gap. At the end of the run, the watcher must have
//! received all matching events, unless it or another watcher at its member is still catching up.
//!
//! A watcher that begins after the first of the revisions which a new history has skipped must be canceled.
//!
//! The checker does not check how fast events arrive. It ignores the events of revisions that were compacted before
//! any member showed them. An event may lack its previous value if a compaction may have removed that value. As in
//! etcd, a compaction keeps only the last change of a key in its own revision, so a watch from there lacks others.

use std::collections::BTreeMap;
use std::ops::Range;

use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::mvccpb::{Event, KeyValue};

use super::contents::skip_in;
use super::{Checker, Objection, Seen, WatchEvent, object};
use crate::ops::WatchSpec;
use crate::words::text;

const ENDINGS: [EtcdError; 3] = [EtcdError::NoLeader, EtcdError::TimeoutWaitAppliedIndex, EtcdError::Stopped];

#[derive(Debug, Default)]
pub struct Watches {
    /// Revision -> its rows, each with the previous row of the same key.
    made: BTreeMap<i64, Vec<Change>>,
    newest: BTreeMap<Vec<u8>, KeyValue>,
    /// The history is complete from this revision on.
    known_from: i64,
    last: i64,
    skipped: Vec<Range<i64>>,
    /// The compact revision of each member.
    compacted: BTreeMap<u64, i64>,
    watchers: BTreeMap<u64, Watcher>,
    at_rest: i64,
}

#[derive(Debug)]
struct Change {
    kv: KeyValue,
    prev: Option<KeyValue>,
}

/// If a watcher has received an event within this time before the end of the run, it counts as still catching up,
/// and may lack events. A step of a member sends as little as one row to a watcher that is behind, and the steps in
/// between serve other watchers. So some tenths of a second may pass between two events of a watcher (seed 4676).
const CATCHING_UP_US: u64 = 1_000_000;

#[derive(Debug, Default)]
struct Watcher {
    spec: WatchSpec,
    member: u64,
    /// The watcher has received all its events of earlier revisions than this one; 0 until its start revision is
    /// known.
    next: i64,
    /// The current stream may contain only events from this revision on.
    from: i64,
    /// The newest progress revision on the current stream: the member claims to have sent all events up to and
    /// including this revision.
    promised: i64,
    /// The newest revision of which the watcher has received an event.
    heard: i64,
    /// When the watcher last received an event.
    heard_us: Option<u64>,
    is_live: bool,
    is_created: bool,
    /// For each unanswered progress request, the member's newest revision at the time of the request.
    wants: Vec<i64>,
}

impl Change {
    fn describe(&self) -> String {
        format!("{} at {}", text(&self.kv.key), self.kv.mod_revision)
    }
}

impl Watcher {
    fn describe(&self, name: u64) -> String {
        format!("watcher {name} ({}) at member {}", self.spec, self.member)
    }
}

impl Watches {
    /// For members that show no views: this one may have compacted its history up to this revision.
    pub fn may_have_compacted(&mut self, member: u64, revision: i64) {
        let compacted = self.compacted.entry(member).or_default();
        *compacted = revision.max(*compacted);
    }

    fn made(&mut self, revision: i64, events: &[KeyValue]) -> Result<(), Objection> {
        let skip = skip_in(events);
        if revision > self.last + 1 && skip.is_none() {
            // The revisions in between were compacted before any member showed them.
            self.known_from = self.known_from.max(revision);
        }
        let is_known = self.known_from <= 2;
        self.last = revision;
        self.skipped.extend(skip.filter(|skipped| revision < skipped.end));
        let (mut changes, mut before) = (Vec::with_capacity(events.len()), BTreeMap::new());
        for kv in events {
            let prev = self.newest.remove(&*kv.key);
            if kv.version != 0 {
                let (created, version) = prev.as_ref().map_or((revision, 1), |p| (p.create_revision, p.version + 1));
                if is_known && (kv.create_revision, kv.version) != (created, version) {
                    let story = format!(
                        "{} at revision {revision} has version {} since {}, but is version {version} since {created}",
                        text(&kv.key),
                        kv.version,
                        kv.create_revision
                    );
                    return object("row that does not follow", story);
                }
                self.newest.insert(kv.key.to_vec(), kv.clone());
            }
            // A txn may change a key twice. As in etcd, an event has the value before its revision, or none if the key
            // was created in it.
            let prev = before.entry(&kv.key).or_insert(prev).clone().filter(|_| kv.create_revision != revision);
            changes.push(Change { kv: kv.clone(), prev });
        }
        self.made.insert(revision, changes);
        Ok(())
    }

    fn received(&mut self, now_us: u64, name: u64, member: u64, event: &WatchEvent) -> Result<(), Objection> {
        if let WatchEvent::Asked { spec, from } = event {
            let new = || Watcher { spec: (*spec).clone(), next: *from, ..Watcher::default() };
            let watcher = self.watchers.entry(name).or_insert_with(new);
            (watcher.member, watcher.from, watcher.is_live, watcher.is_created) = (member, *from, true, false);
            // The client resumes after the last event or progress revision that it has received. So the progress of
            // the former stream need not be remembered: events up to that revision are before `from`, and are not
            // allowed on the new stream anyway.
            watcher.promised = 0;
            watcher.wants.clear();
            return Ok(());
        }
        let Some(watcher) = self.watchers.get_mut(&name) else { return Ok(()) };
        // Its client has seen a change that this history lacks.
        let skip = self.skipped.iter().find(|skipped| (skipped.start + 1..skipped.end).contains(&watcher.from));
        match event {
            WatchEvent::Asked { .. } => {}
            WatchEvent::Created { revision } => {
                watcher.is_created = true;
                if watcher.from == 0 {
                    (watcher.next, watcher.from) = (revision + 1, revision + 1);
                }
            }
            WatchEvent::Events { .. } | WatchEvent::Progress { .. } if skip.is_some() => {
                let story =
                    format!("{} begins at {}, which this history has skipped", watcher.describe(name), watcher.from);
                return object("watch of a former history goes on", story);
            }
            WatchEvent::Events { revision, events } => {
                watcher.heard_us = Some(now_us);
                return self.events(name, *revision, events);
            }
            WatchEvent::Wants { newest } => watcher.wants.push(*newest),
            WatchEvent::Progress { revision, asked } => {
                if let Some(newest) = watcher.wants.first().filter(|newest| *asked && *newest > revision) {
                    let story = format!(
                        "watcher {name} ({}) requested progress from member {member} when {newest} was the newest \
                         revision there, but the answer is {revision}",
                        watcher.spec
                    );
                    return object("progress older than the question", story);
                }
                // Removes only the oldest request. The response may answer several requests at once, but their
                // number is unknown.
                if *asked && !watcher.wants.is_empty() {
                    watcher.wants.remove(0);
                }
                let watcher = &self.watchers[&name];
                if let Some(missing) = self.next_of(watcher).filter(|missing| missing.kv.mod_revision <= *revision) {
                    let story = format!(
                        "watcher {name} ({}) receives progress up to {revision} from member {member}, but has not \
                         received the event of {}",
                        watcher.spec,
                        missing.describe()
                    );
                    return object("progress ahead of events", story);
                }
                self.promise(name, *revision);
            }
            WatchEvent::Compacted { revision } => {
                watcher.is_live = false;
                let compacted = self.compacted.get(&member).copied().unwrap_or(0);
                sometimes!(skip.is_some(), "judged: fleet's watch after a recovery");
                if skip.is_none_or(|it| it.end != *revision) && (*revision > compacted || *revision <= watcher.next) {
                    let story = format!(
                        "watcher {name} from {} has received everything before {}, and is canceled because history \
                         before {revision} is gone; the compact revision of member {member} is {compacted}",
                        watcher.from, watcher.next
                    );
                    return object("canceled without need", story);
                }
                watcher.next = watcher.next.max(*revision);
            }
            WatchEvent::Canceled => drop(self.watchers.remove(&name)),
            // The checker `no-leader` judges the errors that end a whole stream.
            WatchEvent::Refused { error } if ENDINGS.iter().any(|it| it.message() == *error) => watcher.is_live = false,
            WatchEvent::Refused { error } => {
                let story = format!("watcher {name} ({}) at member {member}: {error}", watcher.spec);
                return object("watch refused", story);
            }
            WatchEvent::Broken => watcher.is_live = false,
        }
        Ok(())
    }

    fn promise(&mut self, name: u64, revision: i64) {
        if let Some(watcher) = self.watchers.get_mut(&name) {
            watcher.promised = watcher.promised.max(revision);
            if watcher.next > 0 {
                watcher.next = watcher.next.max(revision + 1);
            }
        }
    }

    /// The next change that a watcher must receive.
    fn next_of(&self, watcher: &Watcher) -> Option<&Change> {
        if watcher.next == 0 {
            return None;
        }
        let changes = self.made.range(watcher.next.max(self.known_from)..).flat_map(|(_, changes)| changes);
        changes.into_iter().find(|change| wanted(&watcher.spec, &change.kv) && !self.is_compacted(watcher, change))
    }

    /// Whether the same transaction has changed the key again, and a compaction may have removed this change.
    fn is_compacted(&self, watcher: &Watcher, change: &Change) -> bool {
        let (revision, key) = (change.kv.mod_revision, &change.kv.key);
        let last = || self.made[&revision].iter().rfind(|other| other.kv.key == *key);
        self.compacted.get(&watcher.member) >= Some(&revision) && last().is_some_and(|last| last.kv != change.kv)
    }

    fn events(&mut self, name: u64, revision: i64, events: &[Event]) -> Result<(), Objection> {
        let watcher = &self.watchers[&name];
        let who = || watcher.describe(name);
        let compacted = self.compacted.get(&watcher.member).copied().unwrap_or(0);
        let mut last = 0;
        let first = events.first().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
        let begin = watcher.next.max(self.known_from);
        let mut expected = self
            .made
            .range(begin..)
            .flat_map(|(_, changes)| changes)
            .filter(|change| wanted(&watcher.spec, &change.kv))
            .filter(|change| {
                !self.is_compacted(watcher, change) || events.iter().any(|it| it.kv.as_ref() == Some(&change.kv))
            })
            .peekable();
        for event in events {
            let kv = event.kv.clone().unwrap_or_default();
            let at = kv.mod_revision;
            if at < self.known_from {
                continue;
            }
            let story = |why| format!("{} receives the event of {} at {at}; {why}", who(), text(&kv.key));
            let right = expected.next_if(|change| change.kv.mod_revision == at && change.kv.key == kv.key);
            let Some(right) = right else {
                let (place, why) = self.misfit(watcher, &kv, last, expected.peek().copied());
                return object(place, story(why));
            };
            last = at;
            let is_delete = event.r#type() == EventType::Delete;
            if right.kv != kv || is_delete != (kv.version == 0) {
                return object("wrong event", story(format!("it says {kv:?}, but the row is {:?}", right.kv)));
            }
            let right_prev = if watcher.spec.prev_kv { &right.prev } else { &None };
            let may_be_gone = at <= compacted || at <= self.known_from;
            if event.prev_kv != *right_prev && !(event.prev_kv.is_none() && may_be_gone) {
                let why = format!("before it was {right_prev:?}, but the event says {:?}", event.prev_kv);
                return object("wrong previous value", story(why));
            }
        }
        if let Some(rest) = expected.next_if(|change| change.kv.mod_revision == last) {
            let story = format!("{} receives revision {last} without {}", who(), text(&rest.kv.key));
            return object("revision torn apart", story);
        }
        if let Some(missing) = expected.next_if(|change| change.kv.mod_revision <= revision) {
            let (who, missing) = (who(), missing.describe());
            let story = format!(
                "{who} receives events of {first} to {last} as of revision {revision}, but not that of {missing}"
            );
            return object("progress ahead of events", story);
        }
        drop(expected);
        if let Some(watcher) = self.watchers.get_mut(&name) {
            watcher.next = watcher.next.max(last + 1);
            watcher.heard = watcher.heard.max(last);
        }
        self.promise(name, revision.min(last));
        Ok(())
    }

    /// Returns the `place` and the reason of the objection to an event that is not the next expected one.
    fn misfit(&self, watcher: &Watcher, kv: &KeyValue, last: i64, expected: Option<&Change>) -> (&'static str, String) {
        let at = kv.mod_revision;
        let made = self.made.get(&at).and_then(|changes| changes.iter().find(|change| change.kv.key == kv.key));
        if !wanted(&watcher.spec, kv) {
            return ("event that was not asked for", "it is not what the watcher requested".into());
        }
        if made.is_none() {
            return ("event that never was", "no store contains such a change".into());
        }
        if at < watcher.from {
            return ("event from before the start", format!("it asked for events from {} on", watcher.from));
        }
        if at == last || (at < watcher.next && at == watcher.heard) {
            return ("duplicate event", "it has already heard of that".into());
        }
        if at < watcher.next || at < last {
            if at <= watcher.promised && at > watcher.heard {
                return (
                    "event behind progress",
                    format!("it has already received progress up to {}", watcher.promised),
                );
            }
            return ("events out of order", format!("it has already heard of {}", watcher.heard.max(last)));
        }
        let lost = expected.map_or("?".to_owned(), Change::describe);
        ("event lost", format!("it is notified of later changes, but never of {lost}"))
    }

    fn over(&self, now_us: u64) -> Result<(), Objection> {
        // A watcher that has just received an event is only slow, so its missing events do not count as lost.
        let is_busy = |watcher: &Watcher| watcher.heard_us.is_some_and(|heard| now_us - heard < CATCHING_UP_US);
        let watchers = self.watchers.iter().filter(|(_, watcher)| watcher.is_live && !is_busy(watcher));
        for (name, watcher) in watchers {
            if !watcher.is_created {
                return object("watch never answered", format!("{} was never created", watcher.describe(*name)));
            }
            // A watcher of rare events may also be only slow, while another one at its member is catching up.
            let catches_up = |it: &Watcher| it.is_live && is_busy(it) && self.next_of(it).is_some();
            if self.watchers.values().any(|it| it.member == watcher.member && catches_up(it)) {
                continue;
            }
            if let Some(missing) = self.next_of(watcher).filter(|missing| missing.kv.mod_revision <= self.at_rest) {
                let (who, missing, next) = (watcher.describe(*name), missing.describe(), watcher.next);
                let story =
                    format!("{who} never received the event of {missing}; it has received everything before {next}");
                return object("event never came", story);
            }
        }
        Ok(())
    }
}

impl Checker for Watches {
    fn name(&self) -> &'static str {
        "watches"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Made { revision, events } => self.made(*revision, events)?,
            Seen::Inherits(contents) => self.known_from = contents.compacted.max(0),
            Seen::Booted { member, view, .. } => drop(self.compacted.insert(*member, view.compact_rev())),
            Seen::Published { member, view } => drop(self.compacted.insert(*member, view.compact_rev())),
            Seen::Watch { watcher, member, event } => self.received(now_us, *watcher, *member, event)?,
            Seen::AtRest { view, .. } => self.at_rest = view.rev(),
            Seen::Over => self.over(now_us)?,
            _ => {}
        }
        Ok(())
    }
}

fn wanted(spec: &WatchSpec, kv: &KeyValue) -> bool {
    let is_filtered = if kv.version == 0 { spec.no_delete } else { spec.no_put };
    !is_filtered && spec.covers(&kv.key)
}
