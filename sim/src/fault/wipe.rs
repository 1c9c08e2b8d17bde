//! `wipe 3 for 2s`, `wipe 3 first for 2s`: a member loses its data directory, and is started with its original flags.
//!
//! # Model
//!
//! The member's process ends, and its disk is replaced by an empty one. The member starts again after the given time.
//! With `first`, all other members are stopped for this time instead, and the wiped member starts at once, so that it
//! finds no peer to ask. `twice` is like `first`, and the member is restarted shortly before the others are back.
//!
//! The member must refuse to take part. It serves no clients, and the checkers treat it as lost. When it has stopped,
//! the operator removes it from the cluster, and adds a spare machine if there is one. With the knob
//! `auto_rejoin`, the member has itself replaced instead. A member that has neither voted nor heard a leader has
//! nothing to forget: it is still new, and may take part.
//!
//! The fault budget counts the member as lost. It also refuses the fault until the stores of the member's peers record
//! that it has started: before that, no member can tell it from a new one.

use super::built_in::BuiltIn;
use super::links::{self, exists};
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "wipe", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::anyone(random, sight)?;
    let (starts_first, starts_twice) = *random.pick(&[(false, false), (true, false), (true, true), (true, true)]);
    // Before its second start, the member has the time to campaign.
    let down_us = if starts_twice { 2_500 * sight.knobs.election_ms } else { links::duration_us(random, sight) };
    // The end of the faults does not start a wiped member, and it needs time to rejoin.
    Some(fault(member, starts_first, starts_twice, down_us.min(6_000 * sight.knobs.election_ms)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let word = words.word("first, twice or for")?;
    let (starts_first, down_us) = match word {
        "first" | "twice" => (true, links::time_after(words, "for")?),
        "for" => (false, links::time(words, "for")?),
        other => return Err(format!("wipe: {other:?} is not first, twice or for")),
    };
    words.end()?;
    Ok(fault(member, starts_first, word == "twice", down_us))
}

fn fault(member: u64, starts_first: bool, starts_twice: bool, down_us: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        exists(world, member)?;
        if world.machine(member).damaged > 0 {
            return Err(format!("the disk of member {member} has another fault"));
        }
        world.wipe(member, if starts_first { 0 } else { down_us });
        for id in world.ids() {
            if starts_first && world.is_up(id) {
                world.stop(id, down_us);
            }
        }
        Ok(())
    };
    let heal = Box::new(move |world: &mut World| {
        if world.machine(member).member.is_up() {
            world.stop(member, 0);
        }
    });
    let how = match (starts_first, starts_twice) {
        (_, true) => " twice",
        (true, false) => " first",
        (false, false) => "",
    };
    let fault = BuiltIn::new(KIND.name, vec![member], format!("{member}{how} for {}", print_time(down_us)), inject);
    BuiltIn { loses: Some(member), lasts_us: starts_twice.then_some(down_us / 10 * 9), heal, ..fault }.boxed()
}
