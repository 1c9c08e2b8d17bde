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

use std::fmt;

use super::crash::{down_us, for_us};
use super::{DrawContext, Fault, Kind, Target};
use crate::disk::Loss;
use crate::random::Random;
use crate::words::{Words, print_time};

pub const KIND: Kind = Kind { name: "crash-all", draw, parse };

#[derive(Clone, Debug)]
struct CrashAll {
    /// What each member loses of its unsynced data, beginning with member 1.
    losses: Vec<Loss>,
    down_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let losses = (0..sight.knobs.machines()).map(|_| *random.pick(&Loss::ALL)).collect();
    Some(Box::new(CrashAll { losses, down_us: down_us(random, sight) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let word = words.word("what each member loses")?;
    let losses = word.split(',').map(|name| {
        Loss::parse(name).ok_or_else(|| format!("{name:?} is not one of everything, nothing, prefix and torn"))
    });
    let losses = losses.collect::<Result<_, _>>()?;
    Ok(Box::new(CrashAll { losses, down_us: for_us(words)? }))
}

impl fmt::Display for CrashAll {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let losses: Vec<&str> = self.losses.iter().map(|loss| loss.name()).collect();
        write!(out, "crash-all {} for {}", losses.join(","), print_time(self.down_us))
    }
}

impl Fault for CrashAll {
    fn kind(&self) -> &'static str {
        "crash-all"
    }

    fn members(&self) -> Vec<u64> {
        (1..=self.losses.len() as u64).collect()
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        let up: Vec<(u64, Loss)> =
            world.ids().into_iter().zip(self.losses.iter().copied()).filter(|(id, _)| world.is_up(*id)).collect();
        if up.is_empty() {
            return Err("everyone is down".to_owned());
        }
        for (member, loss) in up {
            world.crash(member, loss, self.down_us);
        }
        Ok(())
    }
}
