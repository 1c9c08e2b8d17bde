//! Disks that hang: `stall` and `slow-disks`.
//!
//! # Model
//!
//! ```text
//! stall 2 log for 8s          the fsyncs of member 2's log do not return
//! stall 2 store for 8s        the commits of its store do not, nor the installation of a snapshot
//! stall 2 disk                both; without `for`, until the phase of the run ends
//! slow-disks by 3s for 10s    every fsync of a log and every commit of a store takes 3 s longer, on all members
//! ```
//!
//! No call fails, and no data is lost. The other stages of the member continue, so it still sends and answers
//! heartbeats. When the fault ends, the waiting operations complete. A process that starts during the fault boots as
//! usual, and then hangs like the one before it.
//!
//! `slow-disks` stands for shared storage that is overloaded. No other leader would be faster.

use std::fmt;

use super::links::{self, exists, lasting, lasting_or_endless, print_lasting, time_after};
use super::{DrawContext, Fault, Kind, Target};
use crate::machine::Files;
use crate::random::Random;
use crate::words::{Words, print_time};

pub(super) const KIND: Kind = Kind { name: "stall", draw, parse };
pub(super) const SLOW_DISKS: Kind = Kind { name: "slow-disks", draw: draw_slow, parse: parse_slow };

/// `slow-disks` stops nearly all work of a run, so only this many in a thousand draws of it yield a fault.
const SLOW_PERMILLE: u64 = 300;

#[derive(Debug)]
struct Stall {
    member: u64,
    files: Files,
    lasts_us: u64,
}

#[derive(Debug)]
struct SlowDisks {
    by_us: u64,
    lasts_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight)?;
    let files = *random.pick(&Files::ALL);
    Some(Box::new(Stall { member, files, lasts_us: links::stall_us(random, sight) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let word = words.word("log, store or disk")?;
    let files = Files::ALL.into_iter().find(|files| files.name() == word);
    let files = files.ok_or_else(|| format!("{word:?} is not log, store or disk"))?;
    Ok(Box::new(Stall { member, files, lasts_us: lasting_or_endless(words)? }))
}

fn draw_slow(random: &mut Random, _: &DrawContext) -> Option<Box<dyn Fault>> {
    let by_ms = random.between(1_000, 10_000);
    let lasts_ms = random.between(by_ms, 2 * by_ms);
    let fault = SlowDisks { by_us: by_ms * 1_000, lasts_us: lasts_ms * 1_000 };
    random.permille(SLOW_PERMILLE).then(|| Box::new(fault) as Box<dyn Fault>)
}

fn parse_slow(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(Box::new(SlowDisks { by_us: time_after(words, "by")?, lasts_us: lasting(words)? }))
}

impl Fault for Stall {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.member)?;
        world.stall(self.member, self.files);
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        world.end_stall(self.member, self.files);
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} {}{}", KIND.name, self.member, self.files.name(), print_lasting(self.lasts_us))
    }
}

impl Fault for SlowDisks {
    fn kind(&self) -> &'static str {
        SLOW_DISKS.name
    }

    fn members(&self) -> Vec<u64> {
        Vec::new()
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        world.slow_disks(self.by_us);
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        world.end_slow_disks(self.by_us);
    }
}

impl fmt::Display for SlowDisks {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} by {} for {}", SLOW_DISKS.name, print_time(self.by_us), print_time(self.lasts_us))
    }
}
