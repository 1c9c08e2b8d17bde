//! How the store keeps the tree: one row for each node, one for each event of the history, and one for the rest.
//!
//! ```text
//! n + number of the node   NodeRow
//! e + index                EventRow
//! s                        StateRow
//! ```
//!
//! Numbers are big-endian. A node's row names its directory by number, and not by path, so that a deep tree does not
//! take the square of its depth.

use bytes::Bytes;
use prost::Message;

use super::event::{Action, Event, Image};
use super::node::{Content, Node};

/// The bucket of the store that has the rows.
pub trait Rows {
    fn put(&mut self, key: &[u8], value: &[u8]);
    fn delete(&mut self, key: &[u8]);

    /// Deletes the rows with these keys, which are sorted.
    fn delete_all(&mut self, keys: Vec<Bytes>) {
        keys.iter().for_each(|key| self.delete(key));
    }
}

pub(super) const STATE: &[u8] = b"s";
const NODE: u8 = b'n';
const EVENT: u8 = b'e';
/// The length of the key of a node or an event.
const KEY_BYTES: usize = 9;

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct StateRow {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub next_id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct NodeRow {
    #[prost(uint64, tag = "1")]
    pub directory: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
    #[prost(uint64, tag = "3")]
    pub created: u64,
    #[prost(uint64, tag = "4")]
    pub modified: u64,
    #[prost(int64, tag = "5")]
    pub expires: i64,
    /// `None` for a directory.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub value: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct EventRow {
    #[prost(uint32, tag = "1")]
    action: u32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(message, required, tag = "3")]
    node: ImageRow,
    #[prost(message, optional, tag = "4")]
    previous: Option<ImageRow>,
    #[prost(bool, tag = "5")]
    is_refresh: bool,
}

#[derive(Clone, PartialEq, Message)]
struct ImageRow {
    #[prost(bytes = "bytes", optional, tag = "1")]
    value: Option<Bytes>,
    #[prost(bool, tag = "2")]
    is_dir: bool,
    #[prost(int64, tag = "3")]
    expires: i64,
    #[prost(int64, tag = "4")]
    ttl_s: i64,
    #[prost(uint64, tag = "5")]
    modified: u64,
    #[prost(uint64, tag = "6")]
    created: u64,
}

fn node_key(id: u64) -> [u8; KEY_BYTES] {
    key(NODE, id)
}

pub(super) fn event_key(index: u64) -> [u8; KEY_BYTES] {
    key(EVENT, index)
}

fn key(kind: u8, number: u64) -> [u8; KEY_BYTES] {
    let mut key = [kind; KEY_BYTES];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Writes the row of a node. `directory` is the number of its directory.
pub(super) fn put_node(rows: &mut dyn Rows, directory: u64, name: &[u8], node: &Node) {
    let value = match &node.content {
        Content::Value(value) => Some(value.clone()),
        Content::Nodes(_) => None,
    };
    let (name, created, modified, expires) = (Bytes::copy_from_slice(name), node.created, node.modified, node.expires);
    let row = NodeRow { directory, name, created, modified, expires, value };
    rows.put(&node_key(node.id), &row.encode_to_vec());
}

/// Deletes the rows of the nodes with these numbers.
pub(super) fn delete_nodes(rows: &mut dyn Rows, mut ids: Vec<u64>) {
    if let [id] = ids[..] {
        return rows.delete(&node_key(id));
    }
    ids.sort_unstable();
    let keys = Bytes::from(Vec::from_iter(ids.into_iter().map(node_key)).into_flattened());
    rows.delete_all(keys.chunks(KEY_BYTES).map(|key| keys.slice_ref(key)).collect());
}

pub(super) fn put_event(rows: &mut dyn Rows, event: &Event) {
    let row = EventRow {
        action: event.action as u32,
        key: event.key.clone(),
        node: ImageRow::of(&event.node),
        previous: event.previous.as_ref().map(ImageRow::of),
        is_refresh: event.is_refresh,
    };
    rows.put(&event_key(event.index()), &row.encode_to_vec());
}

/// A row that was read.
pub(super) enum Row {
    Node(u64, NodeRow),
    Event(Event),
    State(StateRow),
}

impl Row {
    /// Returns `None` if the row is malformed.
    pub(super) fn read(key: &[u8], value: Bytes) -> Option<Row> {
        if key == STATE {
            return StateRow::decode(value).ok().map(Row::State);
        }
        let (kind, number) = key.split_first()?;
        let number = u64::from_be_bytes(number.try_into().ok()?);
        match *kind {
            NODE => Some(Row::Node(number, NodeRow::decode(value).ok()?)),
            EVENT => {
                let row = EventRow::decode(value).ok()?;
                let event = Event {
                    action: Action::ALL.into_iter().find(|action| *action as u32 == row.action)?,
                    key: row.key,
                    node: row.node.into(),
                    previous: row.previous.map(Into::into),
                    is_refresh: row.is_refresh,
                };
                (event.index() == number).then_some(Row::Event(event))
            }
            _ => None,
        }
    }
}

impl ImageRow {
    fn of(image: &Image) -> ImageRow {
        let Image { value, is_dir, expires, ttl_s, modified, created } = image.clone();
        ImageRow { value, is_dir, expires, ttl_s, modified, created }
    }
}

impl From<ImageRow> for Image {
    fn from(row: ImageRow) -> Image {
        let ImageRow { value, is_dir, expires, ttl_s, modified, created } = row;
        Image { value, is_dir, expires, ttl_s, modified, created }
    }
}
