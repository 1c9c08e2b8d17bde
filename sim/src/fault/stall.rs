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
//! `slow-disks` stands for shared storage that is overloaded. No other leader would be faster. A drawn fault adds 1 to
//! 10 s.

use super::built_in::BuiltIn;
use super::links::{self, exists, lasting, lasting_or_endless, print_lasting, time_after};
use super::{DrawContext, Fault, Kind};
use crate::machine::Files;
use crate::random::Random;
use crate::words::{Words, print_time};

pub(super) const KIND: Kind = Kind { name: "stall", draw, parse };
pub(super) const SLOW_DISKS: Kind = Kind { name: "slow-disks", draw: draw_slow, parse: parse_slow };

/// `slow-disks` stops nearly all work of a run, so only this many in a thousand draws of it yield a fault.
const SLOW_PERMILLE: u64 = 300;

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight)?;
    let files = *random.pick(&Files::ALL);
    Some(stall(member, files, links::stall_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let word = words.word("log, store or disk")?;
    let files = Files::ALL.into_iter().find(|files| files.name() == word);
    let files = files.ok_or_else(|| format!("{word:?} is not log, store or disk"))?;
    Ok(stall(member, files, lasting_or_endless(words)?))
}

fn draw_slow(random: &mut Random, _: &DrawContext) -> Option<Box<dyn Fault>> {
    let by_ms = random.between(1_000, 10_000);
    let lasts_ms = random.between(by_ms, 2 * by_ms);
    random.permille(SLOW_PERMILLE).then(|| slow_disks(by_ms * 1_000, lasts_ms * 1_000))
}

fn parse_slow(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(slow_disks(time_after(words, "by")?, lasting(words)?))
}

fn stall(member: u64, files: Files, lasts_us: u64) -> Box<dyn Fault> {
    let words = format!("{member} {}{}", files.name(), print_lasting(lasts_us));
    let fault = BuiltIn::new(KIND.name, vec![member], words, move |world| {
        exists(world, member)?;
        world.stall(member, files);
        Ok(())
    });
    fault.lasting(lasts_us, move |world| world.end_stall(member, files)).boxed()
}

fn slow_disks(by_us: u64, lasts_us: u64) -> Box<dyn Fault> {
    let words = format!("by {} for {}", print_time(by_us), print_time(lasts_us));
    let fault = BuiltIn::new(SLOW_DISKS.name, Vec::new(), words, move |world| {
        world.slow_disks(by_us);
        Ok(())
    });
    fault.lasting(lasts_us, move |world| world.end_slow_disks(by_us)).boxed()
}
