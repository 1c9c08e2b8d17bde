//! `pause 3 for 2s`: a process does not run for a while (SIGSTOP, a virtual machine being migrated, a page fault
//! that waits for swap).
//!
//! # Model
//!
//! While the process is paused, everything that should happen to it waits: messages that arrive, completed disk
//! operations, and the next tick. When the pause ends, these events are processed in their order. Only one tick
//! waits; the others are skipped, as in a real member. The member's clock keeps running, so requests may have
//! expired when the pause ends. A paused leader does not know that another leader was elected. If pauses overlap,
//! the process continues when the last of them ends. A crash ends a pause.

use super::built_in::BuiltIn;
use super::crash::running;
use super::links::{self, lasting};
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "pause", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight)?;
    Some(fault(member, links::duration_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(fault(words.member("a member")?, lasting(words)?))
}

fn fault(member: u64, lasts_us: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        running(world, member)?;
        let until_us = world.now_us().saturating_add(lasts_us);
        let machine = world.machine(member);
        machine.paused_until_us = machine.paused_until_us.max(until_us);
        Ok(())
    };
    let words = format!("{member} for {}", print_time(lasts_us));
    BuiltIn::new(KIND.name, vec![member], words, inject).lasting(lasts_us, |_| {}).boxed()
}
