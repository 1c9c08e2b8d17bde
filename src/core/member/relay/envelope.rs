//! What members send each other for the sake of relaying, and its form on the wire.
//!
//! An envelope travels as a message of Raft from one hop to the next, so it uses the same streams and queues. Its type
//! is `MsgUnreachable`, which Raft never sends, and which neither an etcd nor an earlier release would act on.

use bytes::Bytes;
use lockstep_proto::raftpb::{Message, MessageType};
use prost::Message as _;

const PROBE: u64 = 1;
const ECHO: u64 = 2;
const APPEND: u64 = 3;
const OTHER: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub origin: u64,
    pub destination: u64,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Asks for an echo along the same path. `tick` is the origin's time.
    Probe {
        tick: u64,
    },
    Echo {
        tick: u64,
    },
    /// An encoded message of Raft. Appends have a stream of their own, so that they delay no heartbeat.
    Message {
        bytes: Bytes,
        is_append: bool,
    },
}

impl Envelope {
    pub(super) fn around(origin: u64, message: &Message) -> Envelope {
        let (bytes, is_append) = (message.encode_to_vec().into(), message.r#type() == MessageType::MsgApp);
        Envelope { origin, destination: message.to(), content: Content::Message { bytes, is_append } }
    }

    /// Returns `None` for a message of Raft itself, and for an envelope of an unknown kind.
    pub fn read(hop: &Message) -> Option<Envelope> {
        if hop.r#type != Some(MessageType::MsgUnreachable as i32) {
            return None;
        }
        let content = match hop.reject_hint() {
            PROBE => Content::Probe { tick: hop.commit() },
            ECHO => Content::Echo { tick: hop.commit() },
            kind @ (APPEND | OTHER) => Content::Message { bytes: hop.context.clone()?, is_append: kind == APPEND },
            _ => return None,
        };
        Some(Envelope { origin: hop.index(), destination: hop.log_term(), content })
    }

    /// The message that takes this envelope over one link.
    pub fn hop(self, from: u64, to: u64) -> Message {
        let (kind, commit, context) = match self.content {
            Content::Probe { tick } => (PROBE, Some(tick), None),
            Content::Echo { tick } => (ECHO, Some(tick), None),
            Content::Message { bytes, is_append } => (if is_append { APPEND } else { OTHER }, None, Some(bytes)),
        };
        Message {
            r#type: Some(MessageType::MsgUnreachable as i32),
            from: Some(from),
            to: Some(to),
            index: Some(self.origin),
            log_term: Some(self.destination),
            reject_hint: Some(kind),
            commit,
            context,
            ..Message::default()
        }
    }
}
