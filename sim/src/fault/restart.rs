//! `restart 3 for 200ms`: a member's process ends on SIGTERM, and is started again after the given time.
//!
//! # Model
//!
//! The process ends between two of its steps. Everything that it has written survives, synced or not, because the
//! machine stays up. Everything that it had only in memory is lost: entries that were not yet appended to the log,
//! batches that the store had not yet committed, and requests in progress. Messages in flight to the process are
//! lost, because its connections end. A paused process cannot handle SIGTERM, so this fault has no effect on it.
//!
//! `rolling-restart` adds the word `in-turn`. On real members, such a restart begins only when the member of the one
//! before it serves again.

use super::built_in::BuiltIn;
use super::crash::running;
use super::links::{self, time_after};
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "restart", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight)?;
    Some(fault(member, links::duration_us(random, sight), ""))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let down_us = time_after(words, "for")?;
    let suffix = if words.take("in-turn") { " in-turn" } else { "" };
    words.end()?;
    Ok(fault(member, down_us, suffix))
}

fn fault(member: u64, down_us: u64, suffix: &str) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        running(world, member)?;
        if world.machine(member).paused_until_us > world.now_us() {
            return Err(format!("member {member} is paused"));
        }
        world.stop(member, down_us);
        Ok(())
    };
    BuiltIn::new(KIND.name, vec![member], format!("{member} for {}{suffix}", print_time(down_us)), inject).boxed()
}
