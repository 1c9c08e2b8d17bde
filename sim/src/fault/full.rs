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

use super::crash::{down_us, for_us, pick_up};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::disk::MemDisk;
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "full", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let bytes = *random.pick(&[0, 1_000, 20_000, 200_000]);
    Some(fault(member, bytes, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    words.expect("after")?;
    let bytes = words.number("how many bytes")?;
    Ok(fault(member, bytes, for_us(words)?))
}

fn fault(member: u64, bytes: u64, for_us: u64) -> Box<dyn Fault> {
    let begin = move |disk: &MemDisk| {
        if disk.is_limited() {
            return Err(format!("the disk of member {member} is full already"));
        }
        disk.full_after(Some(bytes));
        Ok(())
    };
    let undo = move |world: &mut World| world.machine(member).member.disk().full_after(None);
    Timed { kind: KIND.name, member, words: format!("after {bytes}"), for_us }.damaging(None, begin, undo)
}
