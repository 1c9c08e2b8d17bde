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

use lockstep_core::member::raft::Input;

use crate::fault::timed_links::{self, LinkEffect};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::network::Effect;
use crate::random::Random;
use crate::words::Words;

pub const KIND: Kind = Kind { name: "half-open", draw, parse };

#[derive(Debug)]
struct HalfOpen;

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    timed_links::draw(random, sight, |_| HalfOpen)
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    timed_links::parse(words, |_| Ok(HalfOpen))
}

impl LinkEffect for HalfOpen {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn effect(&self) -> Effect {
        Effect::HalfOpen
    }

    fn undo(&self, world: &mut dyn Target, from: u64, to: u64) {
        if world.network().half_closed(from, to) && world.is_up(from) {
            world.machine(from).member.input(Input::Unreachable(to));
        }
    }
}
