//! Power fails in the middle of an operation: `crash-in-operation`, `crash-in-commit`, `crash-after-defragment`,
//! `crash-before-dir-sync`.
//!
//! Model: disk operations that change something (writes, length changes, syncs, name changes) succeed up to a
//! point, and every later call fails. So power may fail anywhere in the code: between writing a record and syncing
//! it, between any two of the many writes of one redb commit, or between renaming a segment and syncing its
//! directory. Then the machine is off for the given time.
//!
//! The word before `for` says how much unsynced data is lost, including new and changed file names. `everything`,
//! `nothing`, `prefix` and `torn` stand for the losses of `crash`, `kill`, `crash-prefix` and `crash-torn`
//! ([`super::crash`]).
//!
//! * `crash-in-operation 2 after 17 torn for 500ms`: 17 more disk operations of member 2 succeed, and power fails
//!   at the next one.
//! * `crash-in-commit 2 after 4 prefix for 500ms`: power fails at the 5th disk operation of the store's next
//!   commit. The fault waits until there is a commit.
//! * `crash-after-defragment 2 after 1 everything for 500ms`: the member is asked to defragment its store. Power
//!   fails at the 2nd disk operation after the defragmentation has ended.
//! * `crash-before-dir-sync 2 everything for 500ms`: power fails at the next sync of a directory in which names
//!   have changed.
//!
//! Power fails after 300 ms at the latest, even if the member has not reached the given operation by then. These
//! 300 ms are counted from the beginning of the commit for `crash-in-commit`, from the end of the defragmentation
//! for `crash-after-defragment`, and from the beginning of the fault for the others.

use super::built_in::BuiltIn;
use super::crash::{down_us, for_us, parse_loss, pick_up, running};
use super::{DrawContext, Fault, Kind, World};
use crate::disk::Loss;
use crate::machine::PowerCut;
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const OPERATION: Kind = Kind {
    name: "crash-in-operation",
    draw: |random, sight| {
        let most = *random.pick(&[3, 20, 100]);
        let place = Place::Operation(random.below(most));
        draw("crash-in-operation", place, random, sight)
    },
    parse: |words| parse_after("crash-in-operation", Place::Operation, words),
};

pub(crate) const COMMIT: Kind = Kind {
    name: "crash-in-commit",
    draw: |random, sight| {
        let place = Place::Commit(random.below(24));
        draw("crash-in-commit", place, random, sight)
    },
    parse: |words| parse_after("crash-in-commit", Place::Commit, words),
};

pub(crate) const DEFRAGMENT: Kind = Kind {
    name: "crash-after-defragment",
    draw: |random, sight| {
        let most = *random.pick(&[2, 8]);
        let place = Place::Defragment(random.below(most));
        draw("crash-after-defragment", place, random, sight)
    },
    parse: |words| parse_after("crash-after-defragment", Place::Defragment, words),
};

pub(crate) const DIR_SYNC: Kind = Kind {
    name: "crash-before-dir-sync",
    draw: |random, sight| draw("crash-before-dir-sync", Place::DirSync, random, sight),
    parse: |words| {
        let member = words.member("the member")?;
        finish("crash-before-dir-sync", member, Place::DirSync, words)
    },
};

/// The point at which power fails. Each number says how many disk operations still succeed: from now on, from the
/// beginning of the store's next commit, or from the end of the defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Operation(u64),
    Commit(u64),
    Defragment(u64),
    DirSync,
}

fn draw(kind: &'static str, place: Place, random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let loss = *random.pick(&Loss::ALL);
    Some(fault(kind, member, place, Some(loss), down_us(random, sight)))
}

fn parse_after(kind: &'static str, place: fn(u64) -> Place, words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    words.expect("after")?;
    finish(kind, member, place(words.number("how many operations")?), words)
}

fn finish(kind: &'static str, member: u64, place: Place, words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let loss = parse_loss(words.word("what is lost")?)?;
    Ok(fault(kind, member, place, Some(loss), for_us(words)?))
}

/// `loss` is `None` if the name of the kind implies it, as in `crash-torn 2 after 17 for 500ms`. The scenario line
/// then does not state the loss separately.
pub(super) fn fault(kind: &'static str, member: u64, place: Place, loss: Option<Loss>, down_us: u64) -> Box<dyn Fault> {
    let mut words = member.to_string();
    if let Place::Operation(operations) | Place::Commit(operations) | Place::Defragment(operations) = place {
        words += &format!(" after {operations}");
    }
    words.extend(loss.map(|loss| format!(" {}", loss.name())));
    let loss = loss.unwrap_or_else(|| super::crash::loss(kind));
    let inject = move |world: &mut World| {
        running(world, member)?;
        let machine = world.machine(member);
        let disk = machine.member.disk().clone();
        if disk.is_fused() || machine.crash_in_commit.is_some() || machine.crash_after_defragment.is_some() {
            return Err(format!("member {member} is about to crash already"));
        }
        match place {
            Place::Operation(operations) => world.crash_after(member, operations, loss, down_us),
            Place::Commit(after_operations) => {
                machine.crash_in_commit = Some(PowerCut { after_operations, loss, down_us });
            }
            Place::Defragment(after_operations) => {
                machine.crash_after_defragment = Some(PowerCut { after_operations, loss, down_us });
                machine.member.defragment();
            }
            Place::DirSync => {
                disk.crash_before_dir_sync();
                world.plan_power_cut(member, loss, down_us);
            }
        }
        Ok(())
    };
    BuiltIn::new(kind, vec![member], format!("{words} for {}", print_time(down_us)), inject).boxed()
}
