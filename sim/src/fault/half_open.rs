//! `half-open 1->2 for 2s`: a half-open connection, of which one end is gone without the other noticing.
//!
//! # Model
//!
//! This is what happens when a firewall drops its state of a connection, or when a cable is pulled. Everything that
//! the sender writes is lost, but its transport reports no error, so raft continues as if the messages had arrived.
//! Messages that were in flight when the fault began still arrive.
//!
//! When the fault ends, the sender's transport times out and reports that the peer is unreachable. Messages that
//! are sent later arrive. If the link is also cut ([`super::partition`]), the sender does not notice the cut while
//! the connection is half-open.

use super::{Kind, timed_links};
use crate::network::Effect;

pub(crate) const KIND: Kind = Kind {
    name: "half-open",
    draw: |random, sight| timed_links::draw(random, sight, |_| Effect::HalfOpen),
    parse: |words| timed_links::parse(words, |_| Ok(Effect::HalfOpen)),
};
