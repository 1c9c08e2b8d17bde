//! `twin 3 at 1`: a second process is started with the flags of member 3 and an empty directory.
//!
//! # Model
//!
//! With `--auto-rejoin`, the process asks member 1 to have member 3 replaced, once. It does not own the peer URL of
//! member 3, and must replace nobody, even while that member is down or cut off.

use std::fmt;

use super::crash::running;
use super::links::{self, exists};
use super::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "twin", draw, parse };

#[derive(Debug)]
struct Twin {
    member: u64,
    sponsor: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let down = sight.members.iter().copied().find(|id| !sight.up.contains(id));
    let (member, sponsor) = (down.or_else(|| links::anyone(random, sight))?, links::someone_up(random, sight)?);
    Some(Box::new(Twin { member, sponsor }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    words.expect("at")?;
    let sponsor = words.member("the member that is asked")?;
    words.end()?;
    Ok(Box::new(Twin { member, sponsor }))
}

impl Fault for Twin {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.member)?;
        running(world, self.sponsor)?;
        if world.knobs().auto_rejoin == 0 {
            return Err("it needs `knob auto_rejoin 1`".to_owned());
        }
        world.start_twin(self.member, self.sponsor);
        Ok(())
    }
}

impl fmt::Display for Twin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} at {}", KIND.name, self.member, self.sponsor)
    }
}
