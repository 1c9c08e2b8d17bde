//! `duplicate 1->2 200 permille by 2s for 5s`: links deliver some messages twice. The second copy arrives up to 2s
//! after the first.
//!
//! # Model
//!
//! A transport sends a message again when it does not know whether the message has arrived, and a proxy may delay
//! one of the copies for any time. This fault adds at most one copy to each message. That copy may be so late that
//! it arrives in another term, under another leader, or at a restarted receiver.
//!
//! It is random which messages are duplicated, and how late the copies are. A recorded scenario has a line for each
//! copy, like `message 1->2 #17 again 30ms`, and its replay duplicates only these. In a hand-written scenario they are
//! drawn from the knob `replay_seed`.

use super::links::{permille, time_after};
use super::{DrawContext, Fault, Kind, timed_links};
use crate::network::{Effect, Window};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "duplicate", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    timed_links::draw(random, sight, |random| {
        let permille = *random.pick(&[20, 100, 500]);
        Effect::Window(Window::Duplicate { permille, most_us: *random.pick(&[1_000, 50_000, 1_000_000, 5_000_000]) })
    })
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    timed_links::parse(words, |words| {
        Ok(Effect::Window(Window::Duplicate { permille: permille(words)?, most_us: time_after(words, "by")? }))
    })
}
