//! `slow-start 3 by 2s for 10s`: if the process of member 3 ends in these 10s, its next start takes 2s longer.
//!
//! # Model
//!
//! A start takes longer when caches are cold, when the disk is checked first, or when an image has to be
//! downloaded. Until the process runs, the member looks to its peers as if it were down. If several of these faults
//! overlap, their times add up.
//!
//! The simulation plans the next start as soon as a process ends or, if another fault keeps the member down, when
//! that fault is over. Starts that were planned before this fault began are not affected.

use super::links::{self, lasting, time_after};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "slow-start", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::anyone(random, sight)?;
    let longer_us = links::duration_us(random, sight);
    // The fault affects only starts that are planned while it lasts. So it lasts long: at least half of
    // `fault_most_ms`, the longest duration of a fault.
    let most_ms = sight.knobs.fault_most_ms.max(1);
    Some(fault(member, longer_us, random.between(most_ms.div_ceil(2), most_ms) * 1_000))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let longer_us = time_after(words, "by")?;
    Ok(fault(member, longer_us, lasting(words)?))
}

fn fault(member: u64, longer_us: u64, for_us: u64) -> Box<dyn Fault> {
    let begin = move |world: &mut World| {
        world.machine(member).slow_start_us += longer_us;
        Ok(())
    };
    let undo = move |world: &mut World| world.machine(member).slow_start_us -= longer_us;
    Timed { kind: KIND.name, member, words: format!("by {}", print_time(longer_us)), for_us }.boxed(begin, undo)
}
