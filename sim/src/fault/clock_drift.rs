//! `clock-drift 3 fast 200 permille for 5s`, `… slow …`: a member's clock runs too fast or too slow.
//!
//! # Model
//!
//! A member's clock determines when the member ticks, and when its deadlines have passed. So elections, heartbeats,
//! the quorum check, and the expiry of requests and leases all come too early or too late. The speed of the
//! member's disk, CPU and network does not change. Several drifts of one clock add up, but its speed stays between
//! a tenth and ten times the normal speed.
//!
//! Real clocks drift by less than one permille. In a starved virtual machine the error is much larger. So random
//! runs also draw drifts with which the clock runs at half or at twice the normal speed.

use super::links::{self, lasting, permille};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind};
use crate::clock::Clock;
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "clock-drift", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::anyone(random, sight)?;
    let (is_fast, permille) =
        *random.pick(&[(true, 1), (false, 1), (true, 100), (false, 100), (true, 1_000), (false, 500)]);
    // The error of a drifting clock grows with time, so a short drift would have little effect. The drift lasts at
    // least a quarter of `fault_most_ms`, the longest duration of a fault.
    let most_ms = sight.knobs.fault_most_ms.max(1);
    let lasts_us = random.between(most_ms.div_ceil(4), most_ms) * 1_000;
    Some(fault(member, is_fast, permille, lasts_us))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let is_fast = words.take("fast");
    if !is_fast {
        words.expect("slow")?;
    }
    Ok(fault(member, is_fast, permille(words)?, lasting(words)?))
}

fn fault(member: u64, is_fast: bool, permille: u64, for_us: u64) -> Box<dyn Fault> {
    let (side, sign) = if is_fast { ("fast", 1) } else { ("slow", -1) };
    let words = format!("{side} {permille} permille");
    Timed { kind: KIND.name, member, words, for_us }.of_clock(Clock::drift, sign * permille as i64)
}
