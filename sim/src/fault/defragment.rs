//! `defragment 2`: an operator asks a member to defragment its store.
//!
//! # Model
//!
//! A defragmentation is not a fault. It is drawn like one because a crash, a full disk or a failing fsync has other
//! effects during a defragmentation than at other times. The store is copied in steps, and commits continue between
//! these steps. If a member is asked again during a defragmentation, both requests are answered when the
//! defragmentation ends.

use std::fmt;

use crate::fault::links::{self, exists};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::Words;

pub const KIND: Kind = Kind { name: "defragment", draw, parse };

#[derive(Debug)]
struct Defragment {
    member: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight)?;
    Some(Box::new(Defragment { member }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(Box::new(Defragment { member: words.member("a member")? }))
}

impl Fault for Defragment {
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
        world.machine(self.member).member.defragment();
        Ok(())
    }
}

impl fmt::Display for Defragment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", KIND.name, self.member)
    }
}
