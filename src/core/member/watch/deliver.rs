//! A round: consecutive revisions that are sent to watchers together, and the responses that report them.
//!
//! A group is all watchers of the same key or range. Watchers of a group that also have the same options receive the
//! same responses, which are composed once for all of them. If a watcher wants the previous version of a key, this
//! version is read from the view, at the revision before the event.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::mvccpb::{Event, KeyValue};

use super::event::{KeyVersion, PendingEvent};
use super::groups::Groups;
use super::intervals::Range;
use super::response::Events;
use super::unread::Unread;
use crate::mvcc::View;
use crate::mvcc::read::{Error, Revision};
use crate::tunable::Tunable;

/// The options of a watcher that change its responses. They may differ between the watchers of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wants {
    pub no_put: bool,
    pub no_delete: bool,
    pub prev_kv: bool,
    pub fragment: bool,
    /// The watcher has begun in the past, and has not caught up yet. Only then may a response have several revisions.
    pub replays: bool,
}

/// The events of one response.
#[derive(Clone, Debug)]
pub(super) struct Chunk {
    /// The revision of the first event.
    pub first: i64,
    /// The revision of the last event.
    pub last: i64,
    pub events: Arc<Events>,
    /// Whether the response continues in another fragment.
    pub more: bool,
    /// Identifies this chunk: no other chunk has the same number.
    pub number: u64,
}

/// When the replayed events of a response have `RESPONSE_BYTES` bytes, or come from `RESPONSE_REVISIONS` revisions,
/// the next revision begins a new response.
const RESPONSE_BYTES: Tunable = Tunable::new(512 << 10, 200);
const RESPONSE_REVISIONS: Tunable = Tunable::new(1_000, 3);
/// The maximum size of a response without its events: a header of four numbers, the watch id and flags.
pub(super) const REST_BYTES: usize = 64;
/// A round has at most so many pairs of a change and a group, beyond the first few groups of each change. With more, it
/// is crowded, and serves only some of its groups.
const MOST_PAIRS: Tunable = Tunable::new(100_000, 8);
const FREE_GROUPS: Tunable = Tunable::new(4, 0);

pub(super) struct Round<'a> {
    view: &'a View,
    changes: Vec<Changed>,
    /// For each group, the positions in `changes` of the changes to its keys.
    touched: BTreeMap<usize, Vec<usize>>,
    /// If set, `touched` has only the groups that [`Round::admits`] has added.
    is_crowded: bool,
    /// So many more bytes of previous values may be read.
    pub previous_bytes: usize,
    /// Whether responses keep packed rows. Otherwise each row is unpacked here, once for all watchers.
    pub keeps_packed: bool,
    made: BTreeMap<(usize, Wants, usize), Arc<[Chunk]>>,
    fragment_bytes: usize,
    /// The number of chunks made so far, in all rounds.
    chunks_made: u64,
}

#[derive(Debug)]
pub(super) struct Changed {
    pub current: KeyVersion,
    /// `None` until the previous version of the key has been read; `Some(None)` if there is no previous version.
    prev: Option<Option<KeyVersion>>,
    /// The row of a put whose `current` is incomplete. Only a watcher that gets the event reads it, and so can fail.
    pub unread: Option<Revision>,
}

impl Wants {
    fn includes(self, kv: &KeyValue) -> bool {
        if kv.version == 0 { !self.no_delete } else { !self.no_put }
    }
}

impl<'a> Round<'a> {
    /// `changes` are in the order of their revisions; a deletion has version 0.
    pub(super) fn new(
        view: &'a View,
        changes: impl Iterator<Item = Changed>,
        groups: &Groups,
        fragment_bytes: usize,
        chunks_made: u64,
    ) -> Round<'a> {
        let mut touched: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        let (mut kept, mut pairs) = (Vec::new(), 0);
        for changed in changes {
            let mut count = 0_usize;
            if pairs <= MOST_PAIRS.get() {
                groups.of_key(&changed.current.kv.key, |group| {
                    touched.entry(group).or_default().push(kept.len());
                    count += 1;
                });
            }
            pairs += count.saturating_sub(FREE_GROUPS.get());
            if count > 0 || pairs > MOST_PAIRS.get() {
                kept.push(changed);
            }
        }
        let (is_crowded, made) = (pairs > MOST_PAIRS.get(), BTreeMap::new());
        if is_crowded {
            touched.clear();
        }
        Round {
            view,
            changes: kept,
            touched,
            is_crowded,
            previous_bytes: usize::MAX,
            keeps_packed: false,
            made,
            fragment_bytes,
            chunks_made,
        }
    }

    /// If the round is crowded: its first and last revision, and a range with all of its keys.
    pub(super) fn crowd(&self) -> Option<(i64, i64, Range)> {
        let (first, last) = (self.changes.first().filter(|_| self.is_crowded)?, self.changes.last()?);
        let keys = || self.changes.iter().map(|changed| &changed.current.kv.key);
        let range = Range { begin: keys().min()?.clone(), ..Range::new(keys().max()?, b"") };
        Some((first.current.kv.mod_revision, last.current.kv.mod_revision, range))
    }

    /// Whether this round serves a group. The first one is always served.
    pub(super) fn admits(&mut self, group: usize, groups: &Groups) -> bool {
        if !self.is_crowded || self.touched.contains_key(&group) {
            return true;
        }
        if self.touched.len() * self.changes.len() > MOST_PAIRS.get() {
            return false;
        }
        let watched = (0..self.changes.len()).filter(|at| groups.watches(group, &self.changes[*at].current.kv.key));
        self.touched.insert(group, watched.collect());
        true
    }

    /// The groups whose keys have changed.
    pub(super) fn groups(&self) -> Vec<usize> {
        self.touched.keys().copied().collect()
    }

    /// The number of chunks made in all rounds, including this one.
    pub(super) fn chunks_made(&self) -> u64 {
        self.chunks_made
    }

    /// The revision with which [`Round::chunks`] would begin. This reads and composes nothing.
    pub(super) fn first(&self, group: usize, wants: Wants, from: i64) -> Option<i64> {
        let mut changed = self.touched.get(&group)?.iter().map(|i| &self.changes[*i].current.kv);
        changed.find(|kv| kv.mod_revision >= from && wants.includes(kv)).map(|kv| kv.mod_revision)
    }

    /// Returns the responses for a watcher of this group that has received everything before the revision `from`.
    /// `None` if they need more than `previous_bytes`.
    pub(super) fn chunks(&mut self, group: usize, wants: Wants, from: i64) -> Result<Option<Arc<[Chunk]>>, Error> {
        let Some(touched) = self.touched.get(&group) else { return Ok(Some(Arc::default())) };
        let start = touched.partition_point(|i| self.changes[*i].current.kv.mod_revision < from);
        if let Some(made) = self.made.get(&(group, wants, start)) {
            return Ok(Some(made.clone()));
        }
        let mut chunks = ChunkBuilder {
            fragment_bytes: wants.fragment.then_some(self.fragment_bytes),
            most_revisions: if wants.replays { RESPONSE_REVISIONS.get() } else { 1 },
            ..ChunkBuilder::default()
        };
        for i in &touched[start..] {
            let changed = &mut self.changes[*i];
            if !wants.includes(&changed.current.kv) {
                continue;
            }
            if let Some(revision) = changed.unread {
                changed.current = KeyVersion::read(self.view, revision, self.keeps_packed)?;
                changed.unread = None;
            }
            if wants.prev_kv && changed.prev.is_none() {
                if self.previous_bytes == 0 {
                    return Ok(None);
                }
                let read_bytes = changed.read_previous(self.view, self.keeps_packed)?;
                self.previous_bytes = self.previous_bytes.saturating_sub(read_bytes);
            }
            let mut previous = changed.prev.as_mut().filter(|_| wants.prev_kv).and_then(Option::as_mut);
            if !self.keeps_packed {
                previous.as_deref_mut().into_iter().chain([&mut changed.current]).try_for_each(KeyVersion::unpack)?;
            }
            chunks.add(PendingEvent { current: changed.current.clone(), previous: previous.cloned() });
        }
        chunks.cut();
        for chunk in &mut chunks.done {
            self.chunks_made += 1;
            chunk.number = self.chunks_made;
        }
        let made: Arc<[Chunk]> = chunks.done.into();
        self.made.insert((group, wants, start), made.clone());
        Ok(Some(made))
    }
}

impl From<KeyValue> for Changed {
    fn from(kv: KeyValue) -> Changed {
        Changed { current: kv.into(), prev: None, unread: None }
    }
}

impl Changed {
    /// A change as the key index knows it.
    pub(super) fn indexed(revision: Revision, key: Bytes, is_put: bool) -> Changed {
        let kv = KeyValue { key, mod_revision: revision.main, version: is_put.into(), ..KeyValue::default() };
        Changed { unread: is_put.then_some(revision), ..kv.into() }
    }

    /// About how much memory it takes, also as an event.
    pub(super) fn memory_bytes(&self) -> usize {
        let versions = self.prev.iter().flatten().chain([&self.current]);
        size_of::<Changed>() + size_of::<Event>() + versions.map(KeyVersion::encoded_len).sum::<usize>()
    }

    /// Reads the previous version of the key, and returns its size. There is none if this change created the key, or if
    /// a compaction removed that version.
    pub(super) fn read_previous(&mut self, view: &View, keeps_packed: bool) -> Result<usize, Error> {
        let kv = &self.current.kv;
        let is_create = kv.version != 0 && kv.create_revision == kv.mod_revision;
        let located = match (!is_create).then(|| view.locate(&kv.key, b"", kv.mod_revision - 1, 1)) {
            Some(Ok((revisions, _))) => revisions.first().copied(),
            Some(Err(error @ Error::Storage(_))) => return Err(error),
            None | Some(Err(Error::Compacted | Error::FutureRev | Error::Overtaken)) => None,
        };
        let previous = located.map(|revision| KeyVersion::read(view, revision, keeps_packed)).transpose()?;
        Ok(self.prev.insert(previous).as_ref().map_or(0, KeyVersion::encoded_len))
    }
}

/// Distributes events over responses. A revision is split only for watchers that accept fragments.
#[derive(Default)]
struct ChunkBuilder {
    done: Vec<Chunk>,
    events: Vec<PendingEvent>,
    bytes: usize,
    revisions: usize,
    most_revisions: usize,
    fragment_bytes: Option<usize>,
}

impl ChunkBuilder {
    fn add(&mut self, event: PendingEvent) {
        if self.events.last().is_none_or(|last| last.revision() != event.revision()) {
            if self.bytes >= RESPONSE_BYTES.get() || self.revisions >= self.most_revisions {
                self.cut();
            }
            self.revisions += 1;
        }
        self.bytes += event.encoded_len();
        if self.events.is_empty() {
            // Most responses have one event, and a push would make space for four.
            self.events.reserve_exact(1);
        }
        self.events.push(event);
    }

    /// Makes a response from the collected events. A large response is split into fragments, if the watcher accepts
    /// them.
    fn cut(&mut self) {
        let events = std::mem::take(&mut self.events);
        let bytes = std::mem::take(&mut self.bytes);
        self.revisions = 0;
        match self.fragment_bytes {
            Some(limit) if REST_BYTES + bytes >= limit => self.cut_fragments(events, limit),
            _ if events.is_empty() => {}
            _ => self.push(events, false),
        }
    }

    /// Puts as many events into each fragment as stay below the limit, but at least one.
    fn cut_fragments(&mut self, events: Vec<PendingEvent>, limit: usize) {
        let mut part: Vec<PendingEvent> = Vec::new();
        let mut bytes = REST_BYTES;
        for event in events {
            let len = event.encoded_len();
            if !part.is_empty() && bytes + len >= limit {
                self.push(std::mem::take(&mut part), true);
                bytes = REST_BYTES;
            }
            bytes += len;
            part.push(event);
        }
        self.push(part, false);
    }

    fn push(&mut self, events: Vec<PendingEvent>, more: bool) {
        let first = events.first().map_or(0, PendingEvent::revision);
        let last = events.last().map_or(0, PendingEvent::revision);
        let events = match events.iter().any(PendingEvent::is_packed) {
            true => Events::of(Unread::packed(events)),
            false => Events::new(events.into_iter().map(PendingEvent::into_event).collect()),
        };
        self.done.push(Chunk { first, last, events: Arc::new(events), more, number: 0 });
    }
}
