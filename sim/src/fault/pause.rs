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

use std::fmt;

use crate::fault::links::{self, exists, lasting};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::{Words, print_time};

pub const KIND: Kind = Kind { name: "pause", draw, parse };

#[derive(Debug)]
struct Pause {
    member: u64,
    lasts_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight)?;
    Some(Box::new(Pause { member, lasts_us: links::duration_us(random, sight) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(Box::new(Pause { member: words.member("a member")?, lasts_us: lasting(words)? }))
}

impl Fault for Pause {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.member)?;
        if !world.is_up(self.member) {
            return Err(format!("member {} is down", self.member));
        }
        let until_us = world.now_us().saturating_add(self.lasts_us);
        let machine = world.machine(self.member);
        machine.paused_until_us = machine.paused_until_us.max(until_us);
        Ok(())
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} for {}", KIND.name, self.member, print_time(self.lasts_us))
    }
}
