//! `clock-offset 3 ahead 500ms for 2s`, `… behind …`: a member's clock is offset from the others for a while.
//!
//! # Model
//!
//! With `ahead`, the clock jumps forward when the fault begins, and is set back when the fault ends. With `behind`,
//! it is set back first, and jumps forward at the end. A monotonic clock must not go back. So a clock that is set
//! back stands still until its new time has caught up with its last reading. At all other times it runs at the
//! normal speed.
//!
//! A member compares its clock only with deadlines that it has set itself, such as those of its clients' requests
//! and, on the leader, of leases. No member sends a clock reading to another. So an offset can only make these
//! deadlines pass too early or too late. It does not affect elections: raft counts ticks, and these continue at the
//! normal rate even while the clock stands still.

use super::links::{self, lasting, time_after};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind};
use crate::clock::Clock;
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "clock-offset", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::anyone(random, sight)?;
    let by_us = *random.pick(&[1_000, 50_000, 1_000_000, 10_000_000]);
    let is_ahead = random.permille(500);
    Some(fault(member, is_ahead, by_us, links::duration_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let is_ahead = words.take("ahead");
    let by_us = if is_ahead { links::time(words, "ahead")? } else { time_after(words, "behind")? };
    Ok(fault(member, is_ahead, by_us, lasting(words)?))
}

fn fault(member: u64, is_ahead: bool, by_us: u64, for_us: u64) -> Box<dyn Fault> {
    let (side, sign) = if is_ahead { ("ahead", 1) } else { ("behind", -1) };
    let words = format!("{side} {}", print_time(by_us));
    Timed { kind: KIND.name, member, words, for_us }.of_clock(Clock::shift, sign * by_us as i64)
}
