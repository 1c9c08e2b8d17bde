//! A slow disk: `slow-disk`.
//!
//! Model: while the fault lasts, every fsync of the member takes longer by the given time, as on a disk that is
//! busy with other work or with its garbage collection. No call fails, and no data is lost.
//!
//! ```text
//! slow-disk 2 by 20ms for 3s
//! ```

use super::crash::{down_us, for_us, pick_up};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "slow-disk", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let by_us = *random.pick(&[5_000, 20_000, 100_000, 500_000, 2_000_000]);
    Some(fault(member, by_us, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    words.expect("by")?;
    let by_us = words.time_us("by how much")?;
    Ok(fault(member, by_us, for_us(words)?))
}

fn fault(member: u64, by_us: u64, for_us: u64) -> Box<dyn Fault> {
    let begin = move |world: &mut World| {
        let machine = world.machine(member);
        machine.extra_fsync_us = machine.extra_fsync_us.checked_add(by_us).ok_or("it is slow enough")?;
        Ok(())
    };
    let undo = move |world: &mut World| world.machine(member).extra_fsync_us -= by_us;
    Timed { kind: KIND.name, member, words: format!("by {}", print_time(by_us)), for_us }.boxed(begin, undo)
}
