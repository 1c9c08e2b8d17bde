//! `reorder 1->2 by 50ms for 2s`: links delay each message by a random time of up to 50ms.
//!
//! # Model
//!
//! This is what happens when messages take several paths or connections, or when packets are retransmitted. A
//! message overtakes an earlier one if its delay is shorter by more than the time between the two. A delayed
//! message may arrive at a receiver that was restarted after the message was sent.
//!
//! The delays are random. A recorded scenario has a line for each delayed message, like `message 1->2 #17 late 30ms`,
//! and its replay delays only these. In a hand-written scenario the delays are drawn from the knob `replay_seed`.

use super::{DrawContext, Fault, Kind, links, timed_links};
use crate::network::{Effect, Window};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "reorder", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    timed_links::draw(random, sight, |random| {
        Effect::Window(Window::Reorder { most_us: *random.pick(&[2_000, 10_000, 50_000, 300_000, 2_000_000]) })
    })
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    timed_links::parse(words, |words| Ok(Effect::Window(Window::Reorder { most_us: links::time_after(words, "by")? })))
}
