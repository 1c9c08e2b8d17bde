//! `force-new-cluster 3`: an operator rehearses the recovery of a cluster from a single member.
//!
//! # Model
//!
//! This is a drill, not a fault, and it does not affect the simulated cluster. The member's disk is copied as a
//! power failure at this moment would leave it, without any unsynced data. Then a second process is started on the
//! copy with `--force-new-cluster`. It must become leader of a cluster of its own, have every revision that was
//! readable and durable on the original member, and accept a write.

use super::built_in::BuiltIn;
use super::links::{self, exists};
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "force-new-cluster", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    links::someone_up(random, sight).map(fault)
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    words.end()?;
    Ok(fault(member))
}

fn fault(member: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        exists(world, member)?;
        world.force_new_cluster(member)
    };
    BuiltIn::new(KIND.name, vec![member], member.to_string(), inject).boxed()
}
