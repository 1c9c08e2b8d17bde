//! Corrupted bytes on the disk: `corrupt`.
//!
//! Model: one to eight adjacent bytes of a file change. It may be any file of the member: a segment of the log, a
//! spare segment, the store, or a snapshot that is being received. The rest of the sector is intact. The bytes are
//! wrong on the medium: a crash does not restore them, but overwriting a byte repairs it. When the fault ends, the
//! member is stopped and the original bytes are restored, as if an operator had restored a good copy of the file.
//! But nobody helps a member that can repair the file itself.
//!
//! As long as the member does not read the wrong bytes, it may run. When it reads them, it must stop, or refuse to
//! start, with an error that names the file. It must never serve, send or apply corrupt data, nor lose data that it
//! has synced.
//!
//! The scenario line contains the offset of the first changed byte and, after `by`, one number for each changed
//! byte. Each byte is XORed with its number: 255 flips all bits.
//!
//! ```text
//! corrupt 3 member/wal/0000000000000001.seg 4711 by 255,16,1 for 4s
//! ```

use std::fmt;

use super::bit_flip::{REPAIR_US, used_place};
use super::crash::{down_us, for_us};
use super::timed::{Effect, Timed};
use super::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::Words;

pub const KIND: Kind = Kind { name: "corrupt", draw, parse };

const MOST_BYTES: u64 = 8;

#[derive(Clone, Debug)]
struct Corrupt {
    path: String,
    offset: u64,
    by: Vec<u8>,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = *random.pick(&sight.members);
    let disk = sight.disks.get(&member)?;
    let files = disk.files();
    if files.is_empty() {
        return None;
    }
    let path = random.pick(&files).clone();
    let contents = disk.contents(&path).ok()?;
    let offset = used_place(random, &contents)?;
    let count = random.between(1, MOST_BYTES).min(contents.len() as u64 - offset);
    let by = (0..count).map(|_| random.between(1, 255) as u8).collect();
    Some(Timed::boxed(member, Corrupt { path, offset, by }, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let path = words.word("a path")?.to_owned();
    let offset = words.number("an offset")?;
    words.expect("by")?;
    let by = words.word("the XOR masks")?;
    let bytes: Option<Vec<u8>> = by.split(',').map(|byte| byte.parse().ok().filter(|byte| *byte > 0)).collect();
    let by = bytes.filter(|by| by.len() as u64 <= MOST_BYTES);
    let by = by.ok_or_else(|| format!("up to {MOST_BYTES} numbers from 1 to 255, like 255,16"))?;
    Ok(Timed::boxed(member, Corrupt { path, offset, by }, for_us(words)?))
}

impl Corrupt {
    fn bytes(&self) -> impl Iterator<Item = (u64, u8)> {
        (self.offset..).zip(self.by.iter().copied())
    }
}

impl fmt::Display for Corrupt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by: Vec<String> = self.by.iter().map(u8::to_string).collect();
        write!(out, "{} {} by {}", self.path, self.offset, by.join(","))
    }
}

impl Effect for Corrupt {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn path(&self) -> Option<&str> {
        Some(&self.path)
    }

    fn begin(&self, world: &mut dyn Target, member: u64) -> Result<(), String> {
        let machine = world.machine(member);
        for (number, (offset, mask)) in self.bytes().enumerate() {
            // The file may have been truncated since the fault was drawn, so that some or all of the bytes no
            // longer exist. The fault has an effect if at least the first byte still exists.
            if let Err(error) = machine.member.disk().flip_bits(&self.path, offset, mask)
                && number == 0
            {
                return Err(format!("{}: {error}", self.path));
            }
        }
        Ok(())
    }

    fn undo(&self, world: &mut dyn Target, member: u64) {
        if world.leave_damage(member, &self.path, &Vec::from_iter(self.bytes())) {
            return;
        }
        // Stop the process before the repair: while a process runs, nobody else may change its files.
        if world.is_up(member) {
            world.stop(member, REPAIR_US);
        }
        let machine = world.machine(member);
        for (offset, mask) in self.bytes() {
            machine.member.disk().repair_bits(&self.path, offset, mask);
        }
    }
}
