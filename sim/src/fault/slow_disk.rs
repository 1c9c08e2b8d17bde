//! A slow disk: `slow-disk`.
//!
//! Model: while the fault lasts, every fsync of the member takes longer by the given time, as on a disk that is
//! busy with other work or with its garbage collection. No call fails, and no data is lost.
//!
//! ```text
//! slow-disk 2 by 20ms for 3s
//! ```

use std::fmt;

use super::crash::{down_us, for_us, pick_up};
use super::timed::{Effect, Timed};
use super::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::{Words, print_time};

pub const KIND: Kind = Kind { name: "slow-disk", draw, parse };

#[derive(Clone, Debug)]
struct SlowDisk {
    by_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let by_us = *random.pick(&[5_000, 20_000, 100_000, 500_000, 2_000_000]);
    Some(Timed::boxed(member, SlowDisk { by_us }, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    words.expect("by")?;
    let by_us = words.time_us("by how much")?;
    Ok(Timed::boxed(member, SlowDisk { by_us }, for_us(words)?))
}

impl fmt::Display for SlowDisk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "by {}", print_time(self.by_us))
    }
}

impl Effect for SlowDisk {
    const DAMAGES_DISK: bool = false;

    fn kind(&self) -> &'static str {
        "slow-disk"
    }

    fn begin(&self, world: &mut dyn Target, member: u64) -> Result<(), String> {
        let machine = world.machine(member);
        let sum = machine.extra_fsync_us.checked_add(self.by_us);
        machine.extra_fsync_us = sum.ok_or("it is slow enough")?;
        Ok(())
    }

    fn undo(&self, world: &mut dyn Target, member: u64) {
        world.machine(member).extra_fsync_us -= self.by_us;
    }
}
