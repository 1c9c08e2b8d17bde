//! A failing fsync: `fsync-error`.
//!
//! Model: the next fsync of a file of the log (`wal`), of the store (`store`) or of any file (`any`) fails with
//! EIO. The data that was unsynced in that file never becomes durable, even if later fsyncs succeed, as on Linux.
//! Until the next crash, reads return either the lost data, as from the page cache (`linger`), or the old bytes
//! (`revert`).
//!
//! The member must stop without having acknowledged any of the lost data. It is started again when the fault ends.
//! A restart of the process is no power failure, so with `linger` the new process still reads the lost data,
//! although that data is not durable.
//!
//! ```text
//! fsync-error 2 wal linger for 2s
//! ```

use super::crash::{down_us, for_us, pick_up};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::disk::{FailedSync, MemDisk};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "fsync-error", draw, parse };

/// The word for a group of files in scenario lines, and a string that the paths of these files contain.
pub(super) type Place = (&'static str, &'static str);

pub(super) const WHERE: [Place; 3] = [("any", ""), ("wal", "member/wal"), ("store", "member/snap")];
const AFTER: [(&str, FailedSync); 2] = [("linger", FailedSync::Linger), ("revert", FailedSync::Revert)];

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let (place, after) = (*random.pick(&WHERE), *random.pick(&AFTER));
    Some(fault(member, place, after, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let place = parse_place(words)?;
    let after = words.word("what reads return afterwards")?;
    let after =
        *AFTER.iter().find(|(name, _)| *name == after).ok_or("what reads return afterwards: linger or revert")?;
    Ok(fault(member, place, after, for_us(words)?))
}

pub(super) fn parse_place(words: &mut Words) -> Result<Place, String> {
    let place = words.word("which files")?;
    WHERE.iter().copied().find(|(name, _)| *name == place).ok_or("which files: any, wal or store".to_owned())
}

fn fault(member: u64, place: Place, after: (&str, FailedSync), for_us: u64) -> Box<dyn Fault> {
    let begin = move |disk: &MemDisk| {
        if disk.fails_sync() {
            return Err(format!("an fsync of member {member} is about to fail already"));
        }
        disk.after_failed_sync(after.1);
        disk.fail_sync(place.1, 1);
        Ok(())
    };
    let undo = move |world: &mut World| world.machine(member).member.disk().fail_sync("", 0);
    Timed { kind: KIND.name, member, words: format!("{} {}", place.0, after.0), for_us }.damaging(None, begin, undo)
}
