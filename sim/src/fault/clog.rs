//! `clog 1->2 for 2s`: links hold the messages that are sent on them, and deliver them when the fault ends.
//!
//! # Model
//!
//! This is what a full buffer in a router does, or a proxy that hangs. No message is lost, the sender does not
//! notice, and the messages keep their order. Messages that were in flight when the clog began arrive as usual. If
//! two clogs overlap on a link, its messages are held until both have ended.
//!
//! Held messages are not tied to a connection: they are delivered even if the receiver was restarted while they
//! were held.

use super::{Kind, timed_links};
use crate::network::Effect;

pub(crate) const KIND: Kind = Kind {
    name: "clog",
    draw: |random, sight| timed_links::draw(random, sight, |_| Effect::Clog),
    parse: |words| timed_links::parse(words, |_| Ok(Effect::Clog)),
};
