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

use super::built_in::BuiltIn;
use super::links::{self, exists, time_after};
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "clock-jump", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::anyone(random, sight)?;
    Some(fault(member, *random.pick(&[100_000, 1_000_000, 10_000_000, 3_600_000_000])))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let (member, by_us) = (words.member("a member")?, time_after(words, "ahead")?);
    words.end()?;
    Ok(fault(member, by_us))
}

fn fault(member: u64, by_us: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        exists(world, member)?;
        let now_us = world.now_us();
        world.machine(member).clock.jump(now_us, by_us);
        Ok(())
    };
    BuiltIn::new(KIND.name, vec![member], format!("{member} ahead {}", print_time(by_us)), inject).boxed()
}
