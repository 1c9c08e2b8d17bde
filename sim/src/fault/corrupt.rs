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

use super::bit_flip::{flipping, used_place};
use super::crash::{down_us, for_us};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "corrupt", draw, parse };

const MOST_BYTES: u64 = 8;

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = *random.pick(&sight.members);
    let disk = sight.disks.get(&member)?;
    let path = random.try_pick(&disk.files())?.clone();
    let contents = disk.contents(&path).ok()?;
    let offset = used_place(random, &contents)?;
    let count = random.between(1, MOST_BYTES).min(contents.len() as u64 - offset);
    let by = (0..count).map(|_| random.between(1, 255) as u8).collect();
    Some(fault(member, path, offset, by, down_us(random, sight)))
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
    Ok(fault(member, path, offset, by, for_us(words)?))
}

fn fault(member: u64, path: String, offset: u64, by: Vec<u8>, for_us: u64) -> Box<dyn Fault> {
    let masks: Vec<String> = by.iter().map(u8::to_string).collect();
    let words = format!("{path} {offset} by {}", masks.join(","));
    flipping(Timed { kind: KIND.name, member, words, for_us }, path, (offset..=u64::MAX).zip(by).collect(), 0)
}
