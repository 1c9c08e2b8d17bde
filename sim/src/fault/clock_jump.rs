//! `clock-jump 3 ahead 5s`: a member's clock jumps forward, once and permanently.
//!
//! # Model
//!
//! This is what happens to a virtual machine that was frozen together with its clock, and whose clock is then
//! corrected. Client requests and leases expire if their deadline is before the new time. The member gets no extra
//! ticks, because a real member also skips the ticks that it has missed. So a jump causes no election.
//!
//! There is no fault in which a clock jumps backwards. A wall clock may do that, but members are given only a
//! monotonic clock, which never does. For a clock that lags behind the others, see [`super::clock_offset`].

use std::fmt;

use crate::fault::links::{self, exists, time_after};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::{Words, print_time};

pub const KIND: Kind = Kind { name: "clock-jump", draw, parse };

#[derive(Debug)]
struct ClockJump {
    member: u64,
    by_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::anyone(random, sight)?;
    Some(Box::new(ClockJump { member, by_us: *random.pick(&[100_000, 1_000_000, 10_000_000, 3_600_000_000]) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let (member, by_us) = (words.member("a member")?, time_after(words, "ahead")?);
    words.end()?;
    Ok(Box::new(ClockJump { member, by_us }))
}

impl Fault for ClockJump {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.member)?;
        let now_us = world.now_us();
        world.machine(self.member).clock.jump(now_us, self.by_us);
        Ok(())
    }
}

impl fmt::Display for ClockJump {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} ahead {}", KIND.name, self.member, print_time(self.by_us))
    }
}
