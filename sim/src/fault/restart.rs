//! `restart 3 for 200ms`: a member's process ends on SIGTERM, and is started again after the given time.
//!
//! # Model
//!
//! The process ends between two of its steps. Everything that it has written survives, synced or not, because the
//! machine stays up. Everything that it had only in memory is lost: entries that were not yet appended to the log,
//! batches that the store had not yet committed, and requests in progress. Messages in flight to the process are
//! lost, because its connections end. A paused process cannot handle SIGTERM, so this fault has no effect on it.

use std::fmt;

use crate::fault::links::{self, exists, lasting};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::{Words, print_time};

pub const KIND: Kind = Kind { name: "restart", draw, parse };

#[derive(Debug)]
struct Restart {
    member: u64,
    down_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight)?;
    Some(Box::new(Restart { member, down_us: links::duration_us(random, sight) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(Box::new(Restart { member: words.member("a member")?, down_us: lasting(words)? }))
}

impl Fault for Restart {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.member)?;
        if !world.is_up(self.member) {
            return Err(format!("member {} is down", self.member));
        }
        if world.machine(self.member).paused_until_us > world.now_us() {
            return Err(format!("member {} is paused", self.member));
        }
        world.stop(self.member, self.down_us);
        Ok(())
    }
}

impl fmt::Display for Restart {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} for {}", KIND.name, self.member, print_time(self.down_us))
    }
}
