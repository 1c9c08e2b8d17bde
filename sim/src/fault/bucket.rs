//! `bucket 2 fails for 3s`: the requests of one member to the archive's bucket go wrong.
//!
//! # Model
//!
//! * `fails`: a request has no effect, and returns an error;
//! * `loses`: it has its effect, and returns an error;
//! * `delays by 2s`: it has its effect after this time, and then succeeds;
//! * `lingers by 2s`: it returns an error, and has its effect after this time, even if the member has restarted.
//!
//! With `fails next snapshot` or `loses next snapshot`, only one request goes wrong: the next one of this kind.
//!
//! Of overlapping faults, the newest one counts. The fault is drawn only in runs with an archive.

use std::fmt;

use super::timed::{Effect, Timed};
use crate::fault::links::{self, lasting, time_after};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const KIND: Kind = Kind { name: "bucket", draw, parse };

/// Stands for a request of any kind.
pub(crate) const ANY: &str = "request";
/// A request that creates an object has the kind of that object.
const REQUESTS: &[&str] = &[ANY, "list", "get", "delete", "timeline", "log", "part", "snapshot"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Fails,
    Loses,
    Delays(u64),
    Lingers(u64),
    /// Only the next request of this kind fails, with or without its effect.
    Once {
        kind: &'static str,
        has_effect: bool,
    },
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = links::someone_up(random, sight).filter(|_| sight.knobs.archive_ms > 0)?;
    if random.permille(400) {
        let trouble = Trouble::Once { kind: random.pick::<&str>(REQUESTS), has_effect: random.permille(500) };
        let leader = sight.leaders.last().copied().unwrap_or(member);
        return Some(Timed::boxed(leader, trouble, sight.knobs.archive_snapshot_ms * 2_000));
    }
    let by_us = links::duration_us(random, sight);
    let trouble = *random.pick(&[Trouble::Fails, Trouble::Loses, Trouble::Delays(by_us), Trouble::Lingers(by_us)]);
    Some(Timed::boxed(member, trouble, links::duration_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    let trouble = match words.word("fails, loses, delays or lingers")? {
        verb @ ("fails" | "loses") if words.take("next") => {
            let word = words.word("a kind of request")?;
            let kind = REQUESTS.iter().find(|kind| **kind == word);
            let kind = kind.ok_or_else(|| format!("{word:?} is none of {}", REQUESTS.join(", ")))?;
            Trouble::Once { kind, has_effect: verb == "loses" }
        }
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
            Trouble::Once { kind, has_effect } => {
                write!(out, "{} next {kind}", if *has_effect { "loses" } else { "fails" })
            }
            Trouble::Fails => out.write_str("fails"),
            Trouble::Loses => out.write_str("loses"),
            Trouble::Delays(by_us) => write!(out, "delays by {}", print_time(*by_us)),
            Trouble::Lingers(by_us) => write!(out, "lingers by {}", print_time(*by_us)),
        }
    }
}
