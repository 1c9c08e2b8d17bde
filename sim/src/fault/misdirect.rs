//! A misdirected write: `misdirect`.
//!
//! Model: the next write to a file of the log (`wal`), of the store (`store`) or to any file (`any`) lands at
//! another offset, in the same file or in another one. The place where the data should be keeps its old contents.
//! So both places are wrong on the medium: a crash does not restore them, but overwriting them repairs them.
//!
//! At first, reads still return the correct data. They return the wrong data only once the file that the member
//! wrote to has been synced twice after the write (`sim/src/disk/misdirected.rs` says why). When the fault ends,
//! the member is stopped and the correct data is restored, as if an operator had restored good copies of the files.
//!
//! As long as the member does not read the wrong data, it may run. When it reads that data, it must stop, or refuse
//! to start. It must never serve, send or apply wrong data, nor lose data that it has synced.
//!
//! In this example, the next write to the log lands at offset 40960 of the store:
//!
//! ```text
//! misdirect 2 wal to member/snap/db 40960 for 4s
//! ```

use super::bit_flip::stop_for_repair;
use super::crash::{down_us, for_us, pick_up};
use super::fsync_error::{self, Place, parse_place};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind};
use crate::disk::{MemDisk, SECTOR_BYTES};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "misdirect", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let place = *random.pick(&fsync_error::WHERE);
    let disk = sight.disks.get(&member)?;
    let files: Vec<(String, u64)> = disk
        .files()
        .into_iter()
        .filter_map(|path| Some((path.clone(), disk.contents(&path).ok()?.len() as u64)))
        .collect();
    let files: Vec<_> = files.into_iter().filter(|(_, len)| *len >= SECTOR_BYTES).collect();
    let (path, len) = random.try_pick(&files)?.clone();
    let offset = random.below(len / SECTOR_BYTES) * SECTOR_BYTES;
    Some(fault(member, place, path, offset, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let place = parse_place(words)?;
    words.expect("to")?;
    let path = words.word("a path")?.to_owned();
    let offset = words.number("an offset")?;
    Ok(fault(member, place, path, offset, for_us(words)?))
}

/// The write lands in the file `path`, at `offset`.
fn fault(member: u64, place: Place, path: String, offset: u64, for_us: u64) -> Box<dyn Fault> {
    let words = format!("{} to {path} {offset}", place.0);
    let begin = move |disk: &MemDisk| {
        if disk.misdirects() {
            return Err(format!("a write of member {member} is misdirected already"));
        }
        disk.misdirect(place.1, &path, offset);
        Ok(())
    };
    Timed { kind: KIND.name, member, words, for_us }.damaging(None, begin, move |world| {
        stop_for_repair(world, member).repair_misdirected();
    })
}
