//! What happened to a node. Clients receive an event as the answer to a request, or through a watch.

use bytes::Bytes;

use super::node::{Content, Node};

const SECOND_NS: i64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create = 1,
    Set = 2,
    Update = 3,
    Delete = 4,
    CompareAndSwap = 5,
    CompareAndDelete = 6,
    Expire = 7,
}

impl Action {
    pub const ALL: [Action; 7] = [
        Action::Create,
        Action::Set,
        Action::Update,
        Action::Delete,
        Action::CompareAndSwap,
        Action::CompareAndDelete,
        Action::Expire,
    ];

    /// The name in responses.
    pub fn name(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Set => "set",
            Action::Update => "update",
            Action::Delete => "delete",
            Action::CompareAndSwap => "compareAndSwap",
            Action::CompareAndDelete => "compareAndDelete",
            Action::Expire => "expire",
        }
    }

    pub fn removes(self) -> bool {
        matches!(self, Action::Delete | Action::CompareAndDelete | Action::Expire)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub action: Action,
    /// The path of the node.
    pub key: Bytes,
    /// The node after the change. After a removal, it has no value.
    pub node: Image,
    pub previous: Option<Image>,
    /// Whether the request has only refreshed the TTL. Watchers do not receive such an event.
    pub is_refresh: bool,
}

impl Event {
    /// The tree's index after the change.
    pub fn index(&self) -> u64 {
        self.node.modified
    }

    /// Whether the response to the request has the status `Created`.
    pub fn is_created(&self) -> bool {
        self.action == Action::Create || self.action == Action::Set && self.previous.is_none()
    }
}

/// The state of a node at the time of an event, without the nodes below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    pub value: Option<Bytes>,
    pub is_dir: bool,
    /// In nanoseconds of Unix time. 0 means never.
    pub expires: i64,
    pub ttl_s: i64,
    pub modified: u64,
    pub created: u64,
}

impl Image {
    /// Without a time, the image has no TTL.
    pub fn of(node: &Node, now: i64) -> Image {
        let value = match &node.content {
            Content::Value(value) => Some(value.clone()),
            Content::Nodes(_) => None,
        };
        Image {
            is_dir: value.is_none(),
            value,
            expires: node.expires,
            ttl_s: if now == 0 { 0 } else { ttl_s(node.expires, now) },
            modified: node.modified,
            created: node.created,
        }
    }
}

/// The time that a node has left, in seconds and rounded up. 0 if the node never expires.
pub fn ttl_s(expires: i64, now: i64) -> i64 {
    if expires == 0 {
        return 0;
    }
    let left = expires.saturating_sub(now);
    left / SECOND_NS + i64::from(left % SECOND_NS > 0)
}
