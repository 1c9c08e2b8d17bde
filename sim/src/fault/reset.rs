//! `reset for 50ms`: all connections between members end, and new ones are refused, as when a proxy restarts.
//!
//! # Model
//!
//! The messages in flight are lost. Each member notices at once, and finds every peer gone. All processes go on.

use std::fmt;

use lockstep_core::member::raft::Input;

use super::{DrawContext, Fault, Kind, Target, links};
use crate::network::{Effect, Impairment};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "reset", draw, parse };

#[derive(Debug)]
struct Reset {
    lasts_us: u64,
}

fn draw(random: &mut Random, _: &DrawContext) -> Option<Box<dyn Fault>> {
    Some(Box::new(Reset { lasts_us: random.between(1_000, 400_000) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(Box::new(Reset { lasts_us: links::lasting(words)? }))
}

fn pairs(ids: &[u64]) -> Vec<(u64, u64)> {
    ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to))).filter(|(from, to)| from != to).collect()
}

impl Fault for Reset {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        Vec::new()
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        for (from, to) in pairs(&world.ids()) {
            world.network().impair(&Impairment::Link(from, to, Effect::Cut));
            let member = &mut world.machine(to).member;
            member.input(Input::Disconnected(from));
            // This sign justifies no election, so the checkers are not told of it.
            member.input(Input::Gone(from));
        }
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        for (from, to) in pairs(&world.ids()) {
            world.network().mend(&Impairment::Link(from, to, Effect::Cut));
        }
    }
}

impl fmt::Display for Reset {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} for {}", KIND.name, print_time(self.lasts_us))
    }
}
