//! `twin 3 at 1`: a second process is started with the flags of member 3 and an empty directory.
//!
//! # Model
//!
//! With `--auto-rejoin`, the process asks member 1 to have member 3 replaced, once. It does not own the peer URL of
//! member 3, and must replace nobody, even while that member is down or cut off.

use super::built_in::BuiltIn;
use super::crash::running;
use super::links::{self, exists};
use super::{DrawContext, Fault, Kind, World};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "twin", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let down = sight.members.iter().copied().find(|id| !sight.up.contains(id));
    let (member, sponsor) = (down.or_else(|| links::anyone(random, sight))?, links::someone_up(random, sight)?);
    Some(fault(member, sponsor))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    words.expect("at")?;
    let sponsor = words.member("the member that is asked")?;
    words.end()?;
    Ok(fault(member, sponsor))
}

fn fault(member: u64, sponsor: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        exists(world, member)?;
        running(world, sponsor)?;
        if world.knobs().auto_rejoin == 0 {
            return Err("it needs `knob auto_rejoin 1`".to_owned());
        }
        world.start_twin(member, sponsor);
        Ok(())
    };
    BuiltIn::new(KIND.name, vec![member], format!("{member} at {sponsor}"), inject).boxed()
}
