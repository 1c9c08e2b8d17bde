//! Events whose rows are unpacked only while the client takes them, straight into the chunks of its stream.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::WatchResponse;
use prost::Message;

use super::event::PendingEvent;
use super::outline::OutlinedEvents;
use super::response::Events;
use crate::mvcc::View;
use crate::mvcc::read::Error;

/// The events of one response.
#[derive(Clone, Debug)]
pub struct Unread {
    rows: UnreadRows,
    pub(super) count: usize,
    /// Their length when they are marshalled.
    pub(super) bytes: usize,
}

#[derive(Clone, Debug)]
enum UnreadRows {
    /// Those of a very large revision, which are still in the store.
    InStore(OutlinedEvents),
    /// Those of a step of catching up, which are verified and need no view.
    Packed(Vec<PendingEvent>),
}

impl Unread {
    pub(super) fn in_store(events: OutlinedEvents) -> Unread {
        Unread { count: events.count, bytes: events.bytes, rows: UnreadRows::InStore(events) }
    }

    pub(super) fn packed(events: Vec<PendingEvent>) -> Unread {
        let bytes = events.iter().map(PendingEvent::encoded_len).sum();
        Unread { count: events.len(), bytes, rows: UnreadRows::Packed(events) }
    }

    /// The number of events that are in memory.
    pub(super) fn kept_count(&self) -> usize {
        if matches!(self.rows, UnreadRows::Packed(_)) { self.count } else { 0 }
    }

    /// A key of the events or of their revision, for statistics.
    pub fn some_key(&self) -> &[u8] {
        match &self.rows {
            UnreadRows::InStore(events) => events.some_key(),
            UnreadRows::Packed(events) => events.first().map_or(&[], |event| &event.current.kv.key),
        }
    }

    /// Appends the marshalled events after the position `from`, which is 0 at first, until `to` has `until_bytes`.
    /// Returns the next position, or `None` after the last event. `newest` is read if the client has taken very long,
    /// and a compaction may have removed the rows by then.
    pub fn encode(
        &self,
        from: i64,
        newest: impl FnOnce() -> Arc<View>,
        to: &mut Vec<u8>,
        until_bytes: usize,
    ) -> Result<Option<i64>, Error> {
        let events = match &self.rows {
            UnreadRows::InStore(events) => return events.encode(from, newest, to, until_bytes),
            UnreadRows::Packed(events) => events,
        };
        for (event, next) in events[from as usize..].iter().zip(from + 1..) {
            event.encode(to)?;
            if to.len() >= until_bytes && next < events.len() as i64 {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }

    /// Reads all events into memory.
    pub fn read(&self, newest: impl FnOnce() -> Arc<View>) -> Result<Events, Error> {
        let mut encoded = Vec::with_capacity(self.bytes);
        self.encode(0, newest, &mut encoded, usize::MAX)?;
        let message = WatchResponse::decode(Bytes::from(encoded));
        Ok(Events::new(message.map_err(|error| Error::Storage(error.to_string()))?.events))
    }
}
