//! Flipped bits on the disk: `rot-wal`, `rot-store`.
//!
//! Model: one or a few bits are flipped on the medium, in a file of the log or in the store. They stay wrong after
//! a crash, until their byte is overwritten. When the fault ends, the correct bits are restored, as if an operator
//! had restored a good copy of the file. But nobody helps a member that can repair the file itself.
//!
//! As long as the member does not read the wrong bits, it may run. When it reads them, it must stop, or refuse to
//! start, with an error that names the file. It must never serve, send or apply corrupt data, nor lose data that it
//! has synced.
//!
//! ```text
//! rot-wal 3 member/wal/0000000000000001.seg 4711 bit 3 for 4s
//! rot-store 3 member/snap/db 4711 bit 3 9000 bit 0 for 4s
//! ```

use super::crash::down_us;
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::disk::MemDisk;
use crate::random::Random;
use crate::words::Words;

pub(crate) const WAL: Kind = Kind {
    name: "rot-wal",
    draw: |random, sight| draw("rot-wal", random, sight),
    parse: |words| parse("rot-wal", words),
};
pub(crate) const STORE: Kind = Kind {
    name: "rot-store",
    draw: |random, sight| draw("rot-store", random, sight),
    parse: |words| parse("rot-store", words),
};

/// How long a member is down while the correct data is restored on its disk.
const REPAIR_US: u64 = 100_000;

/// The size of a page of the store, in bytes. Offsets are drawn only in pages that contain data. Log files have no
/// pages, but are treated as if they had.
const PAGE: usize = 4096;
/// The size of the store's header in bytes. The header points to all other data.
const STORE_HEADER: u64 = 320;
/// The key of a row is `main_sub`, with two numbers of 64 bits.
const ROW_KEY_LEN: usize = 17;
/// The last records of a log are in its last two sectors.
const END_BYTES: u64 = 1_024;

fn draw(kind: &'static str, random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let is_store = kind == "rot-store";
    let member = *random.pick(&sight.members);
    let disk = sight.disks.get(&member)?;
    let wanted = |path: &String| {
        if is_store { path == "member/snap/db" } else { path.starts_with("member/wal/") && path.ends_with(".seg") }
    };
    let files: Vec<String> = disk.files().into_iter().filter(wanted).collect();
    let last = files.last()?;
    // Only at the end of the log can corruption be mistaken for a torn write.
    let is_at_end = !is_store && random.permille(500);
    let path = if is_at_end { last } else { random.pick(&files) }.clone();
    let contents = disk.contents(&path).ok().filter(|contents| has_data(contents))?;
    let is_repaired = is_store && sight.knobs.auto_repair > 0;
    if is_repaired
        && random.permille(700)
        && let Some(bits) = bits_of_leaf(random, &contents)
    {
        return Some(fault(kind, member, path, bits, down_us(random, sight)));
    }
    let count = if random.permille(700) { 1 } else { random.between(2, 4) };
    let aims_at_values = is_repaired && random.permille(700);
    let values = if aims_at_values { places_of_values(&contents) } else { Vec::new() };
    // Most places of a store are unused.
    let count = if is_repaired { count * random.between(1, 6) } else { count };
    let bits = (0..count).map(|_| {
        let offset = if !values.is_empty() {
            *random.pick(&values)
        } else if is_store && random.permille(200) {
            random.below(STORE_HEADER.min(contents.len() as u64))
        } else if is_at_end {
            let last = contents.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            (last as u64).saturating_sub(random.below(END_BYTES))
        } else {
            used_place(random, &contents)?
        };
        Some((offset, random.below(8) as u8))
    });
    let bits = bits.collect::<Option<_>>()?;
    Some(fault(kind, member, path, bits, down_us(random, sight)))
}

/// Among zeros, corruption has no effect.
fn has_data(bytes: &[u8]) -> bool {
    bytes.iter().any(|byte| *byte != 0)
}

/// The offsets of a store that may belong to packed values. A page of redb's trees begins with 1 or 2.
pub(crate) fn places_of_values(contents: &[u8]) -> Vec<u64> {
    let may_be_value = |at: &usize| contents[*at] != 0 && !matches!(contents[*at / PAGE * PAGE], 1 | 2);
    (2 * PAGE..contents.len()).filter(may_be_value).map(|at| at as u64).collect()
}

/// A bit in each copy of the key of one row. Only one of these leaves is in use.
pub(crate) fn bits_of_leaf(random: &mut Random, contents: &[u8]) -> Option<Vec<(u64, u8)>> {
    let places = || contents.windows(ROW_KEY_LEN).enumerate().filter(|(at, _)| contents[at / PAGE * PAGE] == 1);
    let keys = Vec::from_iter(places().map(|(_, bytes)| bytes).filter(|it| it[8] == b'_' && it[..4] == [0; 4]));
    let (first, last) = (*keys.iter().min()?, *keys.iter().max()?);
    // Copies of rows can replace each leaf but the last.
    let choices = [first, *random.pick(&keys), last];
    let key = *random.pick(&choices);
    Some(places().filter(|(_, bytes)| *bytes == key).map(|(at, _)| (at as u64, 0)).collect())
}

/// A random offset in a page that contains data.
pub(super) fn used_place(random: &mut Random, contents: &[u8]) -> Option<u64> {
    let used = Vec::from_iter(contents.chunks(PAGE).enumerate().filter(|(_, page)| has_data(page)));
    let (number, page) = random.try_pick(&used)?;
    Some((number * PAGE) as u64 + random.below(page.len() as u64))
}

fn parse(kind: &'static str, words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let path = words.word("a path")?.to_owned();
    let mut bits = Vec::new();
    loop {
        let offset = words.number("an offset")?;
        words.expect("bit")?;
        let bit = words.number("a bit")?;
        if bit > 7 {
            return Err(format!("bit {bit} is not from 0 to 7"));
        }
        bits.push((offset, bit as u8));
        if words.take("for") {
            break;
        }
    }
    let for_us = words.time_us("how long")?;
    words.end()?;
    Ok(fault(kind, member, path, bits, for_us))
}

/// `bits` has the offset of each byte, and the number of the bit in the byte.
fn fault(kind: &'static str, member: u64, path: String, bits: Vec<(u64, u8)>, for_us: u64) -> Box<dyn Fault> {
    let words = bits.iter().fold(path.clone(), |words, (offset, bit)| format!("{words} {offset} bit {bit}"));
    let flips = bits.iter().map(|(offset, bit)| (*offset, 1 << bit)).collect();
    flipping(Timed { kind, member, words, for_us }, path, flips, bits.len() - 1)
}

/// A fault that XORs the byte at each offset with its mask. If no byte exists, the error names `flips[named]`.
pub(super) fn flipping(line: Timed, path: String, flips: Vec<(u64, u8)>, named: usize) -> Box<dyn Fault> {
    let (member, damage) = (line.member, (path.clone(), flips.clone()));
    let undo = move |world: &mut World| {
        let (path, flips) = &damage;
        if !world.leave_damage(member, path, flips) {
            let disk = stop_for_repair(world, member);
            flips.iter().for_each(|(offset, mask)| _ = disk.repair_bits(path, *offset, *mask));
        }
    };
    let file = path.clone();
    let begin = move |disk: &MemDisk| {
        // The file may have been truncated since the fault was drawn. One byte that still exists is enough.
        let hits = Vec::from_iter(flips.iter().map(|(offset, mask)| disk.flip_bits(&file, *offset, *mask)));
        match &hits[named] {
            Err(error) if hits.iter().all(Result::is_err) => Err(format!("{file}: {error}")),
            _ => Ok(()),
        }
    };
    line.damaging(Some(&path), begin, undo)
}

/// Stops the member and returns its disk: while a process runs, nobody else may change its files.
pub(super) fn stop_for_repair(world: &mut World, member: u64) -> &MemDisk {
    if world.is_up(member) {
        world.stop(member, REPAIR_US);
    }
    world.machine(member).member.disk()
}
