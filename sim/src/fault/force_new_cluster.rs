//! `force-new-cluster 3`: an operator rehearses the recovery of a cluster from a single member.
//!
//! # Model
//!
//! This is a drill, not a fault, and it does not affect the simulated cluster. The member's disk is copied as a
//! power failure at this moment would leave it, without any unsynced data. Then a second process is started on the
//! copy with `--force-new-cluster`. It must become leader of a cluster of its own, have every revision that was
//! readable and durable on the original member, and accept a write.

use std::fmt;

use super::links::exists;
use super::{DrawContext, Fault, Kind, Target};
use crate::fault::links;
use crate::random::Random;
use crate::words::Words;

pub const KIND: Kind = Kind { name: "force-new-cluster", draw, parse };

#[derive(Debug)]
struct ForceNewCluster {
    member: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    Some(Box::new(ForceNewCluster { member: links::someone_up(random, sight)? }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    words.end()?;
    Ok(Box::new(ForceNewCluster { member }))
}

impl Fault for ForceNewCluster {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.member)?;
        world.force_new_cluster(self.member)
    }
}

impl fmt::Display for ForceNewCluster {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", KIND.name, self.member)
    }
}
