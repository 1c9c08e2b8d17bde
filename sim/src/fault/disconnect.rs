//! `disconnect 1->2 for 20ms`: the connection that carries the messages of one live member to another breaks.
//!
//! # Model
//!
//! The messages in flight are lost, and the receiver notices at once. The sender notices only at the end of the fault,
//! and connects again. What it has sent until then is lost, too. The receiver also takes the sender for gone, wrongly.

use lockstep_core::member::raft::Input;

use super::built_in::BuiltIn;
use super::crash::running;
use super::{DrawContext, Fault, Kind, World, links};
use crate::network::{Effect, Impairment};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(super) const KIND: Kind = Kind { name: "disconnect", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let one = links::someone_up(random, sight)?;
    let other = links::shuffled(random, &sight.up).into_iter().find(|id| *id != one)?;
    let (from, to) = *random.pick(&[(one, other), (other, one)]);
    Some(fault(from, to, links::duration_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let (from, to) = words.link()?;
    if from == to {
        return Err(format!("member {from} has no connection with itself"));
    }
    Ok(fault(from, to, links::lasting(words)?))
}

fn fault(from: u64, to: u64, lasts_us: u64) -> Box<dyn Fault> {
    // The cut loses what is in flight, and the half-open link hides the cut from the sender.
    let parts = move || [Effect::Cut, Effect::HalfOpen].map(|effect| Impairment::Link(from, to, effect));
    let inject = move |world: &mut World| {
        running(world, from)?;
        running(world, to)?;
        parts().iter().for_each(|part| world.network().impair(part));
        let receiver = &mut world.machine(to).member;
        receiver.input(Input::Disconnected(from));
        receiver.find_gone(from);
        Ok(())
    };
    let heal = move |world: &mut World| {
        parts().iter().for_each(|part| world.network().mend(part));
        let sender = &mut world.machine(from).member;
        sender.input(Input::Unreachable(to));
        sender.input(Input::Disconnected(to));
    };
    let words = format!("{from}->{to} for {}", print_time(lasts_us));
    BuiltIn::new(KIND.name, vec![from, to], words, inject).lasting(lasts_us, heal).boxed()
}
