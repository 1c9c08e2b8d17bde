//! A row of the table `key`: one revision of one key, encoded as in etcd.
//!
//! As in etcd, a row key consists of 17 bytes (main, `_`, sub), and the value of a row is a marshalled `KeyValue`.
//! Only tombstones differ. etcd marks a tombstone with an eighteenth byte in the row key. Here, all row keys have
//! the same length, and a row is a tombstone if its `KeyValue` has only the field `key`. Values are parsed in
//! place, without copies.
//!
//! ```text
//!  0               8 9              17
//!  +---------------+-+---------------+
//!  |   main, BE    |_|    sub, BE    |      one revision of one key
//!  +---------------+-+---------------+
//!
//!  put        0a len key | 10 create | 18 mod | 20 version | 2a len value | 30 lease
//!  tombstone  0a len key
//! ```
//!
//! Zero and empty fields are left out. `main` is the revision of the transaction, and `sub` counts the changes within
//! it. An empty store has revision 1, so the first write gets revision 2. Hashes and snapshots add etcd's eighteenth
//! byte, `t`, to a tombstone.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint, int64};

use super::read::{Error, Revision};
use super::values::PackedRow;

pub(super) const ROW_KEY_LEN: usize = 17;

/// The key of a row: the main revision in big-endian order, `_`, and the sub revision in big-endian order.
pub(super) type RowKey = [u8; ROW_KEY_LEN];

/// One revision of one key, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub revision: Revision,
    /// The marshalled `KeyValue`.
    pub value: Bytes,
}

/// Rows in the order of their revisions. Their number and size are limited.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    pub rows: Vec<Row>,
    /// Whether a limit was reached, so that there may be more rows.
    pub more: bool,
    /// The positions in `rows` of those that lack a value because it is unreadable.
    pub(crate) unreadable: Vec<usize>,
    /// The rows that are still compressed, by their positions. `rows` has them without their values.
    pub(crate) packed: BTreeMap<usize, PackedRow>,
    left: usize,
    left_bytes: usize,
}

impl Rows {
    pub(super) fn at_most(limit: usize, limit_bytes: usize) -> Rows {
        Rows { more: limit == 0, left: limit, left_bytes: limit_bytes, ..Rows::default() }
    }

    /// The length of a row, as if it were unpacked.
    pub(crate) fn row_len(&self, at: usize) -> usize {
        self.packed.get(&at).map_or(self.rows[at].value.len(), PackedRow::row_len)
    }

    /// Adds a row unless a limit was reached. Returns whether another row fits.
    pub(super) fn push(&mut self, row: Row) -> bool {
        if self.more {
            return false;
        }
        self.left -= 1;
        self.rows.push(row);
        self.left_bytes = self.left_bytes.saturating_sub(self.row_len(self.rows.len() - 1));
        self.more = self.left == 0 || self.left_bytes == 0;
        !self.more
    }
}

/// The fields of a stored `KeyValue` except its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
    /// Whether the row records a deletion.
    pub tombstone: bool,
}

impl Header<'_> {
    /// Appends the marshalled `KeyValue` of a put, without its value.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if !self.key.is_empty() {
            out.push(0x0a);
            encode_varint(self.key.len() as u64, out);
            out.extend_from_slice(self.key);
        }
        let fields = [(2, self.create_revision), (3, self.mod_revision), (4, self.version), (6, self.lease)];
        for (tag, number) in fields.into_iter().filter(|(_, number)| *number != 0) {
            int64::encode(tag, &number, out);
        }
    }

    /// The length of the value, if the whole row has `row_bytes`. `None` for a tombstone.
    pub fn value_bytes(&self, row_bytes: usize) -> Option<usize> {
        let numbers = [self.key.len() as i64, self.create_revision, self.mod_revision, self.version, self.lease];
        let fields = numbers.iter().filter(|number| **number != 0).map(|number| 1 + encoded_len_varint(*number as u64));
        // What remains after the value's tag is its length, and the value.
        let rest = row_bytes.saturating_sub(fields.sum::<usize>() + self.key.len() + 1);
        let fits = |bytes: &usize| bytes + encoded_len_varint(*bytes as u64) <= rest;
        (!self.tombstone).then(|| (0..rest).rev().find(fits).unwrap_or(0))
    }
}

impl Row {
    /// Decodes the row's `KeyValue`. For a tombstone, the result has only the key and, as in etcd's events, the
    /// revision of the deletion.
    pub fn decode(&self) -> Result<KeyValue, Error> {
        let mut kv = decode_row(self.revision, self.value.clone())?;
        kv.mod_revision = self.revision.main;
        Ok(kv)
    }

    pub fn is_tombstone(&self) -> bool {
        is_tombstone(&self.value)
    }
}

pub fn row_key(revision: Revision) -> RowKey {
    let mut key = [b'_'; ROW_KEY_LEN];
    key[..8].copy_from_slice(&revision.main.to_be_bytes());
    key[9..].copy_from_slice(&revision.sub.to_be_bytes());
    key
}

/// The revision in a row key, or `None` if the bytes are not a row key.
pub(crate) fn parse_row_key(key: &[u8]) -> Option<Revision> {
    let key: &RowKey = key.try_into().ok()?;
    let main = i64::from_be_bytes(key[..8].try_into().ok()?);
    let sub = i64::from_be_bytes(key[9..].try_into().ok()?);
    (key[8] == b'_' && main >= 0 && (0..=i64::from(u32::MAX)).contains(&sub)).then_some(Revision { main, sub })
}

pub(super) fn encode(kv: &KeyValue) -> Bytes {
    kv.encode_to_vec().into()
}

/// Returns `kv` with a key and a value that are slices of `row`, its encoding. Those of a request may be slices of a
/// buffer with many log entries, which they would keep in memory.
pub(super) fn sharing(row: &Bytes, kv: KeyValue) -> KeyValue {
    let key_at = 1 + encoded_len_varint(kv.key.len() as u64);
    let value_end = row.len() - if kv.lease == 0 { 0 } else { 1 + encoded_len_varint(kv.lease as u64) };
    let key = if kv.key.is_empty() { Bytes::new() } else { row.slice(key_at..key_at + kv.key.len()) };
    let value = row.slice(value_end - kv.value.len()..value_end);
    if crate::EXTRA_CHECKS {
        assert!(key == kv.key && value == kv.value, "fields are encoded in the order of their numbers");
    }
    KeyValue { key, value, ..kv }
}

/// Decodes the row of a revision. The result shares the memory of `Bytes`, and copies from a slice.
pub fn decode_row(revision: Revision, value: impl Buf) -> Result<KeyValue, Error> {
    KeyValue::decode(value).map_err(|error| damaged_row(revision, error))
}

/// Decodes all fields of a row, or of its head, except the value.
pub(crate) fn without_value(row: &[u8], revision: Revision) -> Result<KeyValue, Error> {
    let Header { key, create_revision, mod_revision, version, lease, .. } = fields_of(revision, row)?;
    let key = Bytes::copy_from_slice(key);
    Ok(KeyValue { key, create_revision, mod_revision, version, lease, value: Bytes::new() })
}

pub(crate) fn fields_of(revision: Revision, row: &[u8]) -> Result<Header<'_>, Error> {
    header(row).ok_or_else(|| damaged_row(revision, "it is not a KeyValue"))
}

pub(crate) fn damaged_row(revision: Revision, why: impl std::fmt::Display) -> Error {
    Error::Storage(format!("the row of revision {}.{} is damaged: {why}", revision.main, revision.sub))
}

/// Whether a stored `KeyValue` is a tombstone, which has no field after the key.
pub fn is_tombstone(value: &[u8]) -> bool {
    let Some((&0x0a, mut rest)) = value.split_first() else {
        return value.is_empty();
    };
    varint(&mut rest).is_some_and(|len| rest.len() as u64 == len)
}

/// Parses the fields of a stored `KeyValue` except its value. Returns `None` if the bytes are not a `KeyValue`.
pub fn header(value: &[u8]) -> Option<Header<'_>> {
    let mut header = Header { tombstone: is_tombstone(value), ..Header::default() };
    let mut rest = value;
    while let Some((&tag, after)) = rest.split_first() {
        rest = after;
        let number = varint(&mut rest)?;
        match tag {
            0x0a => header.key = take(&mut rest, number)?,
            0x10 => header.create_revision = number as i64,
            0x18 => header.mod_revision = number as i64,
            0x20 => header.version = number as i64,
            0x2a => drop(take(&mut rest, number)?),
            0x30 => header.lease = number as i64,
            _ => return None,
        }
    }
    Some(header)
}

fn take<'a>(rest: &mut &'a [u8], len: u64) -> Option<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(usize::try_from(len).ok()?)?;
    *rest = after;
    Some(taken)
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0u64;
    for shift in (0..64).step_by(7) {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
