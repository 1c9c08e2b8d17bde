//! A machine loses power, or a process is killed: `crash`, `kill`, `crash-prefix`, `crash-torn`.
//!
//! Model: the process dies between two of its steps, and its memory is lost. The kind of crash decides what happens
//! to data that the process has written but not synced:
//!
//! * `kill` keeps all of it, as after SIGKILL, because the page cache outlives the process. Only then do the peers
//!   notice that their connections have ended. With `go-clients`, some peers miss its last messages;
//! * `crash` loses all of it;
//! * `crash-prefix` keeps the first few unsynced changes of each file and of each directory, and loses the later
//!   ones, like a disk that writes in order;
//! * `crash-torn` keeps any subset of the changed sectors and file names. So a write may be torn anywhere, and a
//!   later write may survive while an earlier one is lost.
//!
//! Synced data always survives. The member boots again after the given time. With `after 17`, the next 17 disk
//! operations that change something still succeed, and power fails at the 18th: see [`super::crash_inside`].
//!
//! ```text
//! crash 2 for 500ms
//! kill 2 for 500ms
//! crash-prefix 2 for 500ms
//! crash-torn 2 after 17 for 500ms
//! ```

use super::built_in::BuiltIn;
use super::crash_inside::{self, Place};
use super::links::exists;
use super::{DrawContext, Fault, Kind, World};
use crate::disk::Loss;
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const CRASH: Kind =
    Kind { name: "crash", draw: |random, sight| draw("crash", random, sight), parse: |words| parse("crash", words) };
pub(crate) const KILL: Kind =
    Kind { name: "kill", draw: |random, sight| draw("kill", random, sight), parse: |words| parse("kill", words) };
pub(crate) const PREFIX: Kind = Kind {
    name: "crash-prefix",
    draw: |random, sight| draw("crash-prefix", random, sight),
    parse: |words| parse("crash-prefix", words),
};
pub(crate) const TORN: Kind = Kind {
    name: "crash-torn",
    draw: |random, sight| draw("crash-torn", random, sight),
    parse: |words| parse("crash-torn", words),
};

pub(super) fn loss(kind: &str) -> Loss {
    match kind {
        "kill" => Loss::Nothing,
        "crash-prefix" => Loss::Prefix,
        "crash-torn" => Loss::Sectors,
        _ => Loss::Everything,
    }
}

fn draw(kind: &'static str, random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    Some(fault(kind, member, down_us(random, sight)))
}

fn parse(kind: &'static str, words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let after = if words.take("after") { Some(words.number("how many operations")?) } else { None };
    let down_us = for_us(words)?;
    Ok(match after {
        Some(operations) => crash_inside::fault(kind, member, Place::Operation(operations), None, down_us),
        None => fault(kind, member, down_us),
    })
}

/// A crash that happens at once, and not inside of a disk operation.
fn fault(kind: &'static str, member: u64, down_us: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        running(world, member)?;
        world.crash(member, loss(kind), down_us);
        Ok(())
    };
    BuiltIn::new(kind, vec![member], format!("{member} for {}", print_time(down_us)), inject).boxed()
}

// Helpers for faults of members and disks.

pub(super) fn running(world: &World, member: u64) -> Result<(), String> {
    exists(world, member)?;
    if world.is_up(member) { Ok(()) } else { Err(format!("member {member} is down")) }
}

pub(super) fn pick_up(random: &mut Random, sight: &DrawContext) -> Option<u64> {
    random.try_pick(&sight.up).copied()
}

/// Draws how long a machine is down or a disk is faulty: usually up to 1 s, sometimes up to `knobs.fault_most_ms`.
pub(super) fn down_us(random: &mut Random, sight: &DrawContext) -> u64 {
    let most_ms = sight.knobs.fault_most_ms.max(1);
    let most_ms = if random.permille(700) { most_ms.min(1_000) } else { most_ms };
    random.between(1, most_ms) * 1_000
}

/// Parses the duration that ends a scenario line: `for 500ms`.
pub(super) fn for_us(words: &mut Words) -> Result<u64, String> {
    words.expect("for")?;
    let us = words.time_us("how long")?;
    words.end()?;
    Ok(us)
}

pub(super) fn parse_loss(word: &str) -> Result<Loss, String> {
    Loss::parse(word).ok_or_else(|| format!("{word:?} is not one of everything, nothing, prefix and torn"))
}
