//! `disconnect 1->2 for 20ms`: the connection that carries the messages of one live member to another breaks.
//!
//! # Model
//!
//! The messages in flight are lost, and the receiver notices at once. The sender notices only at the end of the fault,
//! and connects again. What it has sent until then is lost, too. The receiver also takes the sender for gone, wrongly.

use std::fmt;

use lockstep_core::member::raft::Input;

use super::crash::running;
use super::{DrawContext, Fault, Kind, Target, links};
use crate::network::{Effect, Impairment};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(super) const KIND: Kind = Kind { name: "disconnect", draw, parse };

#[derive(Debug)]
struct Disconnect {
    from: u64,
    to: u64,
    lasts_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let one = links::someone_up(random, sight)?;
    let other = links::shuffled(random, &sight.up).into_iter().find(|id| *id != one)?;
    let (from, to) = *random.pick(&[(one, other), (other, one)]);
    Some(Box::new(Disconnect { from, to, lasts_us: links::duration_us(random, sight) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let (from, to) = words.link()?;
    if from == to {
        return Err(format!("member {from} has no connection with itself"));
    }
    Ok(Box::new(Disconnect { from, to, lasts_us: links::lasting(words)? }))
}

impl Disconnect {
    /// The cut loses what is in flight, and the half-open link hides the cut from the sender.
    fn parts(&self) -> [Impairment; 2] {
        [Effect::Cut, Effect::HalfOpen].map(|effect| Impairment::Link(self.from, self.to, effect))
    }
}

impl Fault for Disconnect {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.from, self.to]
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        running(world, self.from)?;
        running(world, self.to)?;
        self.parts().iter().for_each(|part| world.network().impair(part));
        let receiver = &mut world.machine(self.to).member;
        receiver.input(Input::Disconnected(self.from));
        receiver.find_gone(self.from);
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        self.parts().iter().for_each(|part| world.network().mend(part));
        let sender = &mut world.machine(self.from).member;
        sender.input(Input::Unreachable(self.to));
        sender.input(Input::Disconnected(self.to));
    }
}

impl fmt::Display for Disconnect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}->{} for {}", KIND.name, self.from, self.to, print_time(self.lasts_us))
    }
}
