//! All machines lose power at once, like in a data centre outage: `crash-all`.
//!
//! Model: every running member crashes as described in [`super::crash`], each with its own loss of unsynced data,
//! and all of them boot again after the same time. Members that were already down are not affected: they boot at
//! the time that was planned before. The cluster must lose no acknowledged entry, because a majority has synced it.
//!
//! The scenario line says what each member loses of its unsynced data, beginning with member 1.
//! [`super::crash_inside`] explains the words:
//!
//! ```text
//! crash-all everything,torn,prefix,nothing,torn for 1s
//! ```

use super::built_in::BuiltIn;
use super::crash::{down_us, for_us, parse_loss};
use super::{DrawContext, Fault, Kind, World};
use crate::disk::Loss;
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "crash-all", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let losses = (0..sight.knobs.machines()).map(|_| *random.pick(&Loss::ALL)).collect();
    Some(fault(losses, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let losses = words.word("what each member loses")?.split(',').map(parse_loss).collect::<Result<_, _>>()?;
    Ok(fault(losses, for_us(words)?))
}

fn fault(losses: Vec<Loss>, down_us: u64) -> Box<dyn Fault> {
    let names: Vec<&str> = losses.iter().map(|loss| loss.name()).collect();
    let members = (1..=losses.len() as u64).collect();
    let inject = move |world: &mut World| {
        let up: Vec<_> = world.ids().into_iter().zip(&losses).filter(|(id, _)| world.is_up(*id)).collect();
        if up.is_empty() {
            return Err("everyone is down".to_owned());
        }
        for (member, loss) in up {
            world.crash(member, *loss, down_us);
        }
        Ok(())
    };
    BuiltIn::new(KIND.name, members, format!("{} for {}", names.join(","), print_time(down_us)), inject).boxed()
}
