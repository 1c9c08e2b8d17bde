//! `drop-large 1->* above 48 bytes for 8s`: links lose large messages, and deliver small ones.
//!
//! # Model
//!
//! This is a path whose MTU is smaller than its ends believe. A message is lost if its encoding is longer than the
//! given size, and the sender does not notice. A snapshot is always too large. Heartbeats and their responses have
//! at most 48 bytes; an append with a put has more. Without `for`, the fault lasts until the phase of the run ends.

use super::links::{self, lasting_or_endless};
use super::{DrawContext, Fault, Kind, rules};
use crate::links::Links;
use crate::network::{Act, Rule};
use crate::random::Random;
use crate::words::Words;

pub(super) const KIND: Kind = Kind { name: "drop-large", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let some = Links::draw(random, sight)?;
    // In half of the cases, the fault is at the sender's own interface.
    let all_from = Links::between(&[links::anyone(random, sight)?], &sight.members);
    let links = if random.permille(500) { all_from } else { some };
    let above_bytes = *random.pick(&[48, 64, 128, 1_400]);
    Some(rules::fault(Rule { links, kind: None, act: Act::DropLarge { above_bytes } }, links::stall_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let links = Links::parse(words)?;
    words.expect("above")?;
    let above_bytes = words.number("how many bytes")?;
    words.expect("bytes")?;
    Ok(rules::fault(Rule { links, kind: None, act: Act::DropLarge { above_bytes } }, lasting_or_endless(words)?))
}
