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

use std::fmt;

use crate::fault::links::{self, lasting, time_after};
use crate::fault::timed::{Effect, Timed};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::{Words, print_time};

pub const KIND: Kind = Kind { name: "clock-offset", draw, parse };

#[derive(Debug)]
struct ClockOffset {
    is_ahead: bool,
    by_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::anyone(random, sight)?;
    let by_us = *random.pick(&[1_000, 50_000, 1_000_000, 10_000_000]);
    let is_ahead = random.permille(500);
    Some(Timed::boxed(member, ClockOffset { is_ahead, by_us }, links::duration_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let is_ahead = words.take("ahead");
    let by_us = if is_ahead { links::time(words, "ahead")? } else { time_after(words, "behind")? };
    Ok(Timed::boxed(member, ClockOffset { is_ahead, by_us }, lasting(words)?))
}

impl ClockOffset {
    fn shift_us(&self) -> i64 {
        let by_us = self.by_us as i64;
        if self.is_ahead { by_us } else { -by_us }
    }
}

impl Effect for ClockOffset {
    const DAMAGES_DISK: bool = false;

    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn begin(&self, world: &mut dyn Target, member: u64) -> Result<(), String> {
        let now_us = world.now_us();
        world.machine(member).clock.shift(now_us, self.shift_us());
        Ok(())
    }

    fn undo(&self, world: &mut dyn Target, member: u64) {
        let now_us = world.now_us();
        world.machine(member).clock.shift(now_us, -self.shift_us());
    }
}

impl fmt::Display for ClockOffset {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = if self.is_ahead { "ahead" } else { "behind" };
        write!(out, "{side} {}", print_time(self.by_us))
    }
}
