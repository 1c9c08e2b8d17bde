//! Drawn faults of a disk, and drawn damage of its files.

use lockstep_core::ports::disk::{Disk, Open};
use lockstep_sim::disk::{FailedSync, Loss, MemDisk, Once, chance};
use lockstep_sim::random::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    Bit,
    Bytes,
    Truncation,
    Removal,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Power,
    PowerAtDirSync,
    Fsync(FailedSync),
    Once(Once),
    Full,
}

pub fn noise(random: &mut Random, bytes: u64) -> Vec<u8> {
    let mut noise = vec![0; bytes as usize];
    random.core().fill_bytes(&mut noise);
    noise
}

/// Makes a later write or sync fail. The power fails within so many operations.
pub fn arm(disk: &MemDisk, operations: u64, random: &mut Random) {
    let fault = *random.pick(&[
        Fault::Power,
        Fault::Power,
        Fault::Power,
        Fault::PowerAtDirSync,
        Fault::Fsync(FailedSync::Linger),
        Fault::Fsync(FailedSync::Revert),
        Fault::Once(Once::Write),
        Fault::Once(Once::WriteBack),
        Fault::Full,
    ]);
    note!("  armed: {fault:?}");
    match fault {
        Fault::Power => disk.crash_after(random.below(operations)),
        Fault::PowerAtDirSync => disk.crash_before_dir_sync(),
        Fault::Fsync(mode) => {
            disk.after_failed_sync(mode);
            disk.fail_sync_once();
        }
        Fault::Once(what) => disk.fail_once(what, ""),
        Fault::Full => disk.full_after(Some(random.below(4_096))),
    }
}

pub fn disarm(disk: &MemDisk) {
    disk.crash_after(u64::MAX);
    disk.fail_sync("", 0);
    disk.stop_failing_once();
    disk.full_after(None);
}

pub fn cut_power(disk: &MemDisk, random: &mut Random) {
    let loss = if random.permille(400) { Loss::Sectors } else { *random.pick(&Loss::ALL) };
    note!("  power cut, loss: {}", loss.name());
    disk.crash(loss, &mut chance(random.core()));
}

/// An offset in a sector that is not all zeros, as most of a file is.
pub fn used_offset(file: &[u8], random: &mut Random) -> Option<u64> {
    let sectors = file.as_chunks::<512>().0;
    let mut drawn = (0..8 * sectors.len()).map(|_| random.below(512 * sectors.len() as u64));
    drawn.find(|at| sectors[*at as usize / 512] != [0; 512])
}

/// One flipped bit, or up to four kinds of worse damage.
pub fn harms(random: &mut Random) -> Vec<Harm> {
    if random.permille(300) {
        return vec![Harm::Bit];
    }
    let kind = |random: &mut Random| match random.below(10) {
        0 => Harm::Truncation,
        1 => Harm::Removal,
        _ => Harm::Bytes,
    };
    (0..random.between(1, 4)).map(|_| kind(random)).collect()
}

pub fn harm(disk: &MemDisk, path: &str, harm: Harm, random: &mut Random) {
    let Some(at) = disk.contents(path).ok().and_then(|file| used_offset(&file, random)) else { return };
    note!("  {harm:?} at {at} of {path}");
    let done = match harm {
        Harm::Bit => disk.flip_bit(path, at, random.below(8) as u8),
        Harm::Bytes => (at / 8 * 8..=at).try_for_each(|at| disk.flip_bits(path, at, random.between(1, 255) as u8)),
        Harm::Truncation => disk.open(path, Open::Existing).and_then(|file| file.set_len(at)),
        Harm::Removal => disk.remove(path),
    };
    done.expect("the file exists");
}
