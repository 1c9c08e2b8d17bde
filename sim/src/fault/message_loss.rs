//! `loss 1->2 200 permille for 2s`: links lose some of their messages.
//!
//! # Model
//!
//! This is what a full queue does, or a stream that is closed and opened again. Each message is lost with the same
//! probability, independently of the others, and the sender does not notice. If several of these faults overlap on
//! a link, a message arrives only if none of them loses it.
//!
//! The lost messages are chosen at random. A recorded scenario has a line for each, like `message 1->2 #17 lost`, and
//! its replay loses only these. In a hand-written scenario they are drawn from the knob `replay_seed`.

use super::{DrawContext, Fault, Kind, links, timed_links};
use crate::network::{Effect, Window};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "loss", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    timed_links::draw(random, sight, |random| {
        Effect::Window(Window::Loss { permille: *random.pick(&[20, 100, 300, 900]) })
    })
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    timed_links::parse(words, |words| Ok(Effect::Window(Window::Loss { permille: links::permille(words)? })))
}
