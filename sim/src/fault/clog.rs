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

use crate::fault::timed_links::{self, LinkEffect};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::network::Effect;
use crate::random::Random;
use crate::words::Words;

pub const KIND: Kind = Kind { name: "clog", draw, parse };

#[derive(Debug)]
struct Clog;

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    timed_links::draw(random, sight, |_| Clog)
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    timed_links::parse(words, |_| Ok(Clog))
}

impl LinkEffect for Clog {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn effect(&self) -> Effect {
        Effect::Clog
    }

    fn ended(&self, world: &mut dyn Target) {
        world.release_held();
    }
}
