//! `bucket 2 fails for 3s`: the requests of one member to the archive's bucket go wrong.
//!
//! # Model
//!
//! * `fails`: a request has no effect, and returns an error;
//! * `loses`: it has its effect, and returns an error;
//! * `delays by 2s`: it has its effect after this time, and then succeeds;
//! * `lingers by 2s`: it returns an error, and has its effect after this time, even if the member has restarted.
//!
//! Of overlapping faults, the newest one counts. The fault is drawn only in runs with an archive.

use std::fmt;

use super::timed::{Effect, Timed};
use crate::fault::links::{self, lasting, time_after};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "bucket", draw, parse };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Fails,
    Loses,
    Delays(u64),
    Lingers(u64),
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight).filter(|_| sight.knobs.archive_ms > 0)?;
    let by_us = links::duration_us(random, sight);
    let trouble = *random.pick(&[Trouble::Fails, Trouble::Loses, Trouble::Delays(by_us), Trouble::Lingers(by_us)]);
    Some(Timed::boxed(member, trouble, links::duration_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let trouble = match words.word("fails, loses, delays or lingers")? {
        "fails" => Trouble::Fails,
        "loses" => Trouble::Loses,
        "delays" => Trouble::Delays(time_after(words, "by")?),
        "lingers" => Trouble::Lingers(time_after(words, "by")?),
        other => return Err(format!("a bucket fails, loses, delays or lingers, not {other:?}")),
    };
    Ok(Timed::boxed(member, trouble, lasting(words)?))
}

impl Effect for Trouble {
    const DAMAGES_DISK: bool = false;

    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn begin(&self, world: &mut dyn Target, member: u64) -> Result<(), String> {
        world.bucket_troubles().push((member, *self));
        Ok(())
    }

    fn undo(&self, world: &mut dyn Target, member: u64) {
        let troubles = world.bucket_troubles();
        if let Some(at) = troubles.iter().position(|trouble| *trouble == (member, *self)) {
            troubles.remove(at);
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trouble::Fails => out.write_str("fails"),
            Trouble::Loses => out.write_str("loses"),
            Trouble::Delays(by_us) => write!(out, "delays by {}", print_time(*by_us)),
            Trouble::Lingers(by_us) => write!(out, "lingers by {}", print_time(*by_us)),
        }
    }
}
