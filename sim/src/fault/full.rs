//! A full disk: `full`.
//!
//! Model: the files of the disk may grow by the given number of bytes in total. After that, a call that needs more
//! space fails with "no space left on device" and changes nothing. The member may stop because of this error, and
//! may fail to start while the disk is full. If it is down when the fault ends, it is started again. Everything
//! that it has acknowledged must still be there.
//!
//! ```text
//! full 2 after 4096 for 2s
//! ```

use std::fmt;

use super::crash::{down_us, for_us, pick_up};
use super::timed::{Effect, Timed};
use super::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::Words;

pub const KIND: Kind = Kind { name: "full", draw, parse };

#[derive(Clone, Debug)]
struct Full {
    bytes: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let bytes = *random.pick(&[0, 1_000, 20_000, 200_000]);
    Some(Timed::boxed(member, Full { bytes }, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    words.expect("after")?;
    let bytes = words.number("how many bytes")?;
    Ok(Timed::boxed(member, Full { bytes }, for_us(words)?))
}

impl fmt::Display for Full {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "after {}", self.bytes)
    }
}

impl Effect for Full {
    fn kind(&self) -> &'static str {
        "full"
    }

    fn begin(&self, world: &mut dyn Target, member: u64) -> Result<(), String> {
        let machine = world.machine(member);
        let disk = machine.member.disk();
        if disk.is_limited() {
            return Err(format!("the disk of member {} is full already", member));
        }
        disk.full_after(Some(self.bytes));
        Ok(())
    }

    fn undo(&self, world: &mut dyn Target, member: u64) {
        let machine = world.machine(member);
        machine.member.disk().full_after(None);
    }
}
