//! The events of a very large revision, such as the deletion of a prefix, without their memory.
//!
//! Such a revision is still one response, whose length must be known before its first byte. An [`Outline`] has the key
//! and the lengths of each change in a few bytes. [`OutlinedEvents`] read their rows only while the client takes them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use lockstep_proto::mvccpb::{KeyValue, event::EventType};
use parking_lot::Mutex;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::deliver::{REST_BYTES, Wants};
use super::event::{EVENTS, KV, KeyVersion, PREV_KV, TYPE, TYPE_BYTES, field_bytes};
use super::groups::Keys;
use crate::member::apply::outline::begin_field;
use crate::mvcc::read::{Error, Read, Revision};
use crate::mvcc::{Rows, View, damaged_row, fields_of, shared_len};

/// The watcher of a single key unpacks so many changes.
const PIECE_CHANGES: usize = 64;

/// The changes of one revision, as far as they have been read. A change is known by its sub revision.
#[derive(Clone, Debug)]
pub(super) struct Outline {
    pub main: i64,
    /// Whether it knows the previous versions of the keys.
    pub has_previous: bool,
    /// Whether a compaction had removed these versions when it began.
    is_compacted: bool,
    pieces: Vec<Piece>,
    /// Whether the keys of the pieces ascend, as those of one deletion do.
    is_sorted: bool,
    /// Why the row of a change, or that of its previous version, cannot be read.
    damage: BTreeMap<(i64, Part), Error>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Own,
    Previous,
}

/// Consecutive changes. Each key leaves out what it shares with the one before.
#[derive(Clone, Debug)]
struct Piece {
    subs: Range<i64>,
    least: Bytes,
    greatest: Bytes,
    packed: Bytes,
}

#[derive(Clone, Debug, Default)]
struct Change {
    sub: i64,
    key: Vec<u8>,
    /// `None` for a deletion.
    row_bytes: Option<usize>,
    previous: Option<(Revision, usize)>,
}

/// The view that has the rows of unread events, until it is released for a client that takes too long.
#[derive(Debug)]
pub(super) struct Hold {
    pub view: Option<Arc<View>>,
    /// Whether a client has taken events lately.
    pub was_read: bool,
}

pub(super) type Held = Mutex<Hold>;

/// The events of one response, whose rows are still in the store.
#[derive(Clone, Debug)]
pub(super) struct OutlinedEvents {
    outline: Arc<Outline>,
    held: Arc<Held>,
    keys: Keys,
    wants: Wants,
    subs: Range<i64>,
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Outline {
    pub(super) fn new(view: &View, main: i64, has_previous: bool) -> Outline {
        let is_compacted = view.compact_rev() >= main;
        Outline { main, has_previous, is_compacted, pieces: Vec::new(), is_sorted: true, damage: BTreeMap::new() }
    }

    /// Whether this view has the previous versions that the outline has found so far.
    pub(super) fn fits(&self, view: &View) -> bool {
        self.is_compacted == (view.compact_rev() >= self.main)
    }

    /// The first change that it lacks.
    pub(super) fn next(&self) -> Revision {
        Revision { main: self.main, sub: self.pieces.last().map_or(0, |piece| piece.subs.end) }
    }

    /// Adds the next rows of its revision, until it has read `most_bytes` of previous values. It verifies those of the
    /// keys for which `is_watched` holds, so that damage cancels a watcher instead of breaking its response. Returns
    /// how many rows.
    pub(super) fn extend(
        &mut self,
        view: &View,
        chunk: &Rows,
        is_watched: impl Fn(&[u8]) -> bool,
        most_bytes: usize,
    ) -> Result<usize, Error> {
        let mut changes = Vec::new();
        let mut read_bytes = 0;
        let main = self.main;
        for (at, row) in chunk.rows.iter().enumerate().take_while(|(_, row)| row.revision.main == main) {
            let found = fields_of(row.revision, &row.value)?;
            let is_create = !found.tombstone && found.create_revision == self.main;
            let mut previous = None;
            if self.has_previous && !self.is_compacted && !is_create {
                let is_read = is_watched(found.key);
                previous = self.previous(view, found.key, is_read).unwrap_or_else(|error| {
                    self.damage.insert((row.revision.sub, Part::Previous), error);
                    None
                });
                read_bytes += previous.filter(|_| is_read).map_or(0, |(_, bytes)| bytes);
            }
            let row_bytes = (!found.tombstone).then_some(chunk.row_len(at));
            changes.push(Change { sub: row.revision.sub, key: found.key.to_vec(), row_bytes, previous });
            if read_bytes > most_bytes {
                break;
            }
        }
        for piece in changes.chunks(PIECE_CHANGES).filter_map(Piece::of) {
            self.is_sorted &= self.pieces.last().is_none_or(|before| before.greatest <= piece.least);
            self.pieces.push(piece);
        }
        Ok(changes.len())
    }

    pub(super) fn note_damage(&mut self, sub: i64, error: Error) {
        self.damage.insert((sub, Part::Own), error);
    }

    fn previous(&self, view: &View, key: &[u8], is_read: bool) -> Result<Option<(Revision, usize)>, Error> {
        let (located, _) = view.locate(key, b"", self.main - 1, 1)?;
        let Some(&revision) = located.first() else { return Ok(None) };
        let mut row_bytes = 0;
        match is_read {
            true => row_bytes = KeyVersion::read(view, revision, true)?.encoded_len(),
            false => view.with_heads(&located, |_, _, bytes| {
                row_bytes = bytes;
                Ok(true)
            })?,
        }
        Ok(Some((revision, row_bytes)))
    }

    /// The responses for a watcher: none, one, or its fragments. Adds the number of changes that it has passed to
    /// `work`.
    pub(super) fn responses(
        self: &Arc<Outline>,
        held: &Arc<Held>,
        (keys, wants): (&Keys, Wants),
        fragment_bytes: usize,
        work: &mut usize,
    ) -> Result<Vec<OutlinedEvents>, Error> {
        let subs = 0..self.next().sub;
        let outline = self.clone();
        let all = OutlinedEvents { outline, held: held.clone(), keys: keys.clone(), wants, subs, count: 0, bytes: 0 };
        let limit = if wants.fragment { fragment_bytes } else { usize::MAX };
        let mut parts: Vec<OutlinedEvents> = Vec::new();
        *work += all.each(0, |change| {
            let parts_read = [Part::Own, Part::Previous].into_iter().take(1 + usize::from(wants.prev_kv));
            parts_read.filter_map(|part| self.damage.get(&(change.sub, part))).try_for_each(|it| Err(it.clone()))?;
            let bytes = field_bytes(all.event_bytes(change));
            if parts.last().is_none_or(|last| REST_BYTES + last.bytes + bytes >= limit) {
                parts.push(OutlinedEvents { subs: change.sub..change.sub, ..all.clone() });
            }
            let last = parts.last_mut().expect("there is a part");
            last.subs.end = change.sub + 1;
            last.count += 1;
            last.bytes += bytes;
            Ok(true)
        })?;
        Ok(parts)
    }
}

impl Piece {
    fn of(changes: &[Change]) -> Option<Piece> {
        let mut packed = Vec::new();
        let mut before = changes.first()?;
        for (nth, change) in changes.iter().enumerate() {
            let Change { sub, key, row_bytes, previous } = change;
            let shared = if nth == 0 { 0 } else { shared_len(&before.key, key) };
            let (revision, previous_bytes) = previous.unwrap_or_default();
            let numbers = [shared, key.len() - shared, row_bytes.unwrap_or(0), previous_bytes].map(|n| n as u64);
            // A compaction at this revision leaves gaps, where a txn has changed a key twice.
            let place = [sub - before.sub, revision.main, revision.sub].map(|n| n as u64);
            numbers.into_iter().chain(place).for_each(|number| encode_varint(number, &mut packed));
            packed.extend_from_slice(&key[shared..]);
            before = change;
        }
        let keys = || changes.iter().map(|change| &change.key[..]);
        Some(Piece {
            subs: changes.first()?.sub..changes.last()?.sub + 1,
            least: Bytes::copy_from_slice(keys().min()?),
            greatest: Bytes::copy_from_slice(keys().max()?),
            packed: Bytes::copy_from_slice(&packed),
        })
    }

    /// Replaces `change` by the next one in `packed`. It is the one before, or has the piece's first sub revision.
    fn unpack(packed: &mut &[u8], change: &mut Change) {
        let [shared, own, row_bytes, previous_bytes, step, main, sub] =
            [(); 7].map(|()| decode_varint(packed).expect("`of` has written it"));
        change.sub += step as i64;
        change.key.truncate(shared as usize);
        change.key.extend_from_slice(&packed[..own as usize]);
        packed.advance(own as usize);
        change.row_bytes = (row_bytes > 0).then_some(row_bytes as usize);
        let revision = Revision { main: main as i64, sub: sub as i64 };
        change.previous = (previous_bytes > 0).then_some((revision, previous_bytes as usize));
    }
}

impl OutlinedEvents {
    pub(super) fn some_key(&self) -> &[u8] {
        self.outline.pieces.first().map_or(&[], |piece| &piece.least)
    }

    /// See [`Unread::encode`](super::Unread::encode). A position is a sub revision.
    pub(super) fn encode(
        &self,
        from: i64,
        newest: impl FnOnce() -> Arc<View>,
        to: &mut Vec<u8>,
        until_bytes: usize,
    ) -> Result<Option<i64>, Error> {
        let held = {
            let mut hold = self.held.lock();
            hold.was_read = true;
            hold.view.clone()
        };
        // A compaction at this very revision removes the previous values.
        let oldest = self.outline.main - i64::from(!self.outline.is_compacted);
        let has_rows = |view: &Arc<View>| view.compact_rev() <= oldest;
        let view = held.or_else(|| Some(newest()).filter(has_rows));
        let mut next = from;
        self.each(from, |change| {
            self.encode_event(view.as_deref(), change, to)?;
            next = change.sub + 1;
            Ok(to.len() < until_bytes)
        })?;
        Ok((next < self.subs.end).then_some(next))
    }

    /// Calls `f` with the watcher's changes from the sub revision `from` on, until `f` returns `false`. Returns how
    /// many pieces and changes it has passed.
    fn each(&self, from: i64, mut f: impl FnMut(&Change) -> Result<bool, Error>) -> Result<usize, Error> {
        let subs = from.max(self.subs.start)..self.subs.end;
        let pieces = &self.outline.pieces[self.outline.pieces.partition_point(|piece| piece.subs.end <= subs.start)..];
        let below = |piece: &Piece| self.outline.is_sorted && *piece.greatest < *self.keys.bounds().0;
        let pieces = &pieces[pieces.partition_point(below)..];
        let mut change = Change::default();
        let mut passed = 0;
        for piece in pieces.iter().take_while(|piece| piece.subs.start < subs.end) {
            passed += 1;
            if !self.keys.meets(&piece.least, &piece.greatest) {
                if self.outline.is_sorted {
                    break;
                }
                continue;
            }
            let mut packed = &piece.packed[..];
            change.sub = piece.subs.start;
            while !packed.is_empty() {
                Piece::unpack(&mut packed, &mut change);
                passed += 1;
                let is_filtered = if change.row_bytes.is_some() { self.wants.no_put } else { self.wants.no_delete };
                let is_wanted = subs.contains(&change.sub) && !is_filtered && self.keys.meets(&change.key, &change.key);
                if is_wanted && !f(&change)? {
                    return Ok(passed);
                }
            }
        }
        Ok(passed)
    }

    fn previous(&self, change: &Change) -> Option<(Revision, usize)> {
        change.previous.filter(|_| self.wants.prev_kv)
    }

    fn event_bytes(&self, change: &Change) -> usize {
        let revision_bytes = 1 + encoded_len_varint(self.outline.main as u64);
        let deletion = || TYPE_BYTES + field_bytes(field_bytes(change.key.len()) + revision_bytes);
        change.row_bytes.map_or_else(deletion, field_bytes) + self.previous(change).map_or(0, |it| field_bytes(it.1))
    }

    /// A deletion without its previous value needs no view.
    fn encode_event(&self, view: Option<&View>, change: &Change, to: &mut Vec<u8>) -> Result<(), Error> {
        let main = self.outline.main;
        begin_field(EVENTS, self.event_bytes(change) as u64, to);
        match change.row_bytes {
            Some(bytes) => encode_row(view, KV, (Revision { main, sub: change.sub }, bytes), to)?,
            None => {
                prost::encoding::int32::encode(TYPE, &EventType::Delete.into(), to);
                let kv = KeyValue { key: change.key.clone().into(), mod_revision: main, ..KeyValue::default() };
                prost::encoding::message::encode(KV, &kv, to);
            }
        }
        self.previous(change).map_or(Ok(()), |previous| encode_row(view, PREV_KV, previous, to))
    }
}

fn encode_row(
    view: Option<&View>,
    field: u32,
    (revision, bytes): (Revision, usize),
    to: &mut Vec<u8>,
) -> Result<(), Error> {
    begin_field(field, bytes as u64, to);
    let before = to.len();
    view.ok_or(Error::Compacted)?.append_row(revision, to)?;
    if to.len() == before + bytes { Ok(()) } else { Err(damaged_row(revision, "its length has changed")) }
}
