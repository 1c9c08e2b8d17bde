//! `drop-large 1->* above 48 bytes for 8s`: links lose large messages, and deliver small ones.
//!
//! # Model
//!
//! This is a path whose MTU is smaller than its ends believe. A message is lost if its encoding is longer than the
//! given size, and the sender does not notice. A snapshot is always too large. Heartbeats and their responses have
//! at most 48 bytes; an append with a put has more. Without `for`, the fault lasts until the phase of the run ends.

use std::fmt;

use super::links::{self, lasting_or_endless, print_lasting};
use super::{DrawContext, Fault, Kind, Target};
use crate::links::Links;
use crate::network::{Act, Impairment, Rule};
use crate::random::Random;
use crate::words::Words;

pub(super) const KIND: Kind = Kind { name: "drop-large", draw, parse };

#[derive(Debug)]
struct DropLarge {
    links: Links,
    above_bytes: u64,
    lasts_us: u64,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let some = Links::draw(random, sight)?;
    // In half of the cases, the fault is at the sender's own interface.
    let all_from = Links::between(&[links::anyone(random, sight)?], &sight.members);
    let links = if random.permille(500) { all_from } else { some };
    let above_bytes = *random.pick(&[48, 64, 128, 1_400]);
    Some(Box::new(DropLarge { links, above_bytes, lasts_us: links::stall_us(random, sight) }))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let links = Links::parse(words)?;
    words.expect("above")?;
    let above_bytes = words.number("how many bytes")?;
    words.expect("bytes")?;
    Ok(Box::new(DropLarge { links, above_bytes, lasts_us: lasting_or_endless(words)? }))
}

impl DropLarge {
    fn rule(&self) -> Rule {
        Rule { links: self.links.clone(), kind: None, act: Act::DropLarge { above_bytes: self.above_bytes } }
    }
}

impl Fault for DropLarge {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        self.links.members()
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn impairments(&self, _: &[u64]) -> Option<Vec<Impairment>> {
        Some(vec![Impairment::Rule(self.rule())])
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        if self.links.pairs(&world.ids()).is_empty() {
            return Err(format!("no link of this cluster is one of {}", self.links));
        }
        world.network().add_rule(self.rule());
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        world.network().remove_rule(&self.rule());
    }
}

impl fmt::Display for DropLarge {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} above {} bytes{}", KIND.name, self.links, self.above_bytes, print_lasting(self.lasts_us))
    }
}
