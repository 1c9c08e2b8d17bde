//! An event on its way into a response. Its rows from the history stay packed, until it is known where they go.

use lockstep_proto::mvccpb::{Event, KeyValue, event::EventType};
use prost::Message;
use prost::encoding::encoded_len_varint;

use crate::member::apply::outline::begin_field;
use crate::mvcc::read::{Error, Revision};
use crate::mvcc::{PackedRow, View, decode_row};

/// The numbers of the fields `events` of a `WatchResponse`, and `type`, `kv` and `prev_kv` of an `Event`.
pub(super) const EVENTS: u32 = 11;
pub(super) const TYPE: u32 = 1;
pub(super) const KV: u32 = 2;
pub(super) const PREV_KV: u32 = 3;
/// The size of the field `type` of a deletion. A put leaves it out.
pub(super) const TYPE_BYTES: usize = 2;

/// One version of a key. That of a deletion has the `version` 0.
#[derive(Clone, Debug)]
pub(super) struct KeyVersion {
    /// Lacks the value while the row is packed.
    pub kv: KeyValue,
    pub packed: Option<Box<PackedRow>>,
}

#[derive(Clone, Debug)]
pub(super) struct PendingEvent {
    pub current: KeyVersion,
    pub previous: Option<KeyVersion>,
}

impl From<KeyValue> for KeyVersion {
    fn from(kv: KeyValue) -> KeyVersion {
        KeyVersion { kv, packed: None }
    }
}

impl KeyVersion {
    /// Reads and verifies the row of a put.
    pub(super) fn read(view: &View, revision: Revision, keeps_packed: bool) -> Result<KeyVersion, Error> {
        let (row, packed) = if keeps_packed { view.packed_row(revision)? } else { (view.row(revision)?, None) };
        Ok(KeyVersion { kv: decode_row(revision, row)?, packed: packed.map(Box::new) })
    }

    /// The length of the marshalled `KeyValue`.
    pub(super) fn encoded_len(&self) -> usize {
        self.packed.as_ref().map_or_else(|| self.kv.encoded_len(), |packed| packed.row_len())
    }

    pub(super) fn unpack(&mut self) -> Result<(), Error> {
        if let Some(packed) = &self.packed {
            *self = decode_row(packed.revision(), packed.unpack()?)?.into();
        }
        Ok(())
    }

    fn encode(&self, field: u32, out: &mut Vec<u8>) -> Result<(), Error> {
        begin_field(field, self.encoded_len() as u64, out);
        match &self.packed {
            Some(packed) => packed.append(out)?,
            None => self.kv.encode_raw(out),
        }
        Ok(())
    }
}

impl PendingEvent {
    pub(super) fn revision(&self) -> i64 {
        self.current.kv.mod_revision
    }

    pub(super) fn is_packed(&self) -> bool {
        self.versions().any(|version| version.packed.is_some())
    }

    /// The size that the event adds to a response.
    pub(super) fn encoded_len(&self) -> usize {
        field_bytes(self.content_len())
    }

    /// Appends the event as a field of a response.
    pub(super) fn encode(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        begin_field(EVENTS, self.content_len() as u64, out);
        if self.kind() == EventType::Delete {
            prost::encoding::int32::encode(TYPE, &EventType::Delete.into(), out);
        }
        self.versions().zip([KV, PREV_KV]).try_for_each(|(version, field)| version.encode(field, out))
    }

    /// None of its rows may be packed.
    pub(super) fn into_event(self) -> Event {
        let r#type = self.kind().into();
        Event { r#type, kv: Some(self.current.kv), prev_kv: self.previous.map(|version| version.kv) }
    }

    fn kind(&self) -> EventType {
        if self.current.kv.version == 0 { EventType::Delete } else { EventType::Put }
    }

    fn versions(&self) -> impl Iterator<Item = &KeyVersion> {
        std::iter::once(&self.current).chain(&self.previous)
    }

    fn content_len(&self) -> usize {
        let type_bytes = if self.kind() == EventType::Delete { TYPE_BYTES } else { 0 };
        type_bytes + self.versions().map(|version| field_bytes(version.encoded_len())).sum::<usize>()
    }
}

/// The size of a field with so many bytes, and a number below 16.
pub(super) fn field_bytes(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}
