//! `latency 1->* by 50ms for 3s`: added latency on links.
//!
//! # Model
//!
//! While the fault lasts, every message that is sent on the link is delayed by the same time, so the messages keep
//! their order. A message that is sent after the end of the fault may overtake delayed ones. If several of these
//! faults overlap, their latencies add up. Delayed messages are in flight, not stored in a buffer: they are lost if
//! the receiver's process ends before they arrive.

use super::{DrawContext, Fault, Kind, links, timed_links};
use crate::network::Effect;
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "latency", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    timed_links::draw(random, sight, |random| Effect::Latency { us: *random.pick(&[2_000, 20_000, 100_000, 800_000]) })
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    timed_links::parse(words, |words| Ok(Effect::Latency { us: links::time_after(words, "by")? }))
}
