//! Rules for the messages of one kind, or of every kind, on some links. They are mainly for scenarios that are
//! written by hand: runs from a seed draw only `repeat`, and only for every kind.
//!
//! # Model
//!
//! ```text
//! drop 1->* MsgApp for 3s                      lost, and the sender does not notice
//! hold 3->1 MsgHeartbeatResp for 5s            held, and delivered in order when the rule ends
//! repeat 2->1 MsgReadIndex after 2s for 1s     delivered, and 2s later delivered again
//! ```
//!
//! A rule applies to the messages that are sent while it lasts. The kinds of message have etcd's names, as in the
//! trace; `*` is every kind. With such rules a known bug can be reproduced in a few lines: the stale read of etcd
//! #20418 needs one `repeat` and one `hold`.
//!
//! A `repeat` of all messages simulates a proxy that sends the contents of its buffer a second time. Unlike the
//! copies of `duplicate`, these copies keep their order and the time between them. So a whole exchange of requests
//! and responses may be repeated, possibly in the term of another leader.

use std::fmt;

use lockstep_proto::raftpb::MessageType;

use crate::fault::links::{self, lasting, time_after};
use crate::fault::{DrawContext, Fault, Kind, Target};
use crate::links::Links;
use crate::network::{Act, Impairment, Rule};
use crate::random::Random;
use crate::words::{Words, print_time};

pub const DROP: Kind = Kind { name: "drop", draw: |_, _| None, parse: parse_drop };
pub const HOLD: Kind = Kind { name: "hold", draw: |_, _| None, parse: parse_hold };
pub const REPEAT: Kind = Kind { name: "repeat", draw: draw_repeat, parse: parse_repeat };

#[derive(Debug)]
struct Ruled {
    rule: Rule,
    lasts_us: u64,
}

impl Fault for Ruled {
    fn kind(&self) -> &'static str {
        match self.rule.act {
            Act::Drop | Act::DropLarge { .. } => DROP.name,
            Act::Hold => HOLD.name,
            Act::Repeat { .. } => REPEAT.name,
        }
    }

    fn members(&self) -> Vec<u64> {
        self.rule.links.members()
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn impairments(&self, _: &[u64]) -> Option<Vec<Impairment>> {
        Some(vec![Impairment::Rule(self.rule.clone())])
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        if self.rule.links.pairs(&world.ids()).is_empty() {
            return Err(format!("no link of this cluster is one of {}", self.rule.links));
        }
        world.network().add_rule(self.rule.clone());
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        world.network().remove_rule(&self.rule);
        world.release_held();
    }
}

impl fmt::Display for Ruled {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.rule.kind.map_or("*", |kind| kind.as_str_name());
        write!(out, "{} {} {kind} ", self.kind(), self.rule.links)?;
        if let Act::Repeat { after_us } = self.rule.act {
            write!(out, "after {} ", print_time(after_us))?;
        }
        write!(out, "for {}", print_time(self.lasts_us))
    }
}

fn draw_repeat(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let all_to = |one: u64| {
        let others: Vec<u64> = sight.members.iter().copied().filter(|id| *id != one).collect();
        (!others.is_empty()).then(|| Links::between(&others, &[one]))
    };
    // In half of the cases, all messages to one member are repeated, as by a proxy in front of that member.
    let links = if random.permille(500) { all_to(links::anyone(random, sight)?)? } else { Links::draw(random, sight)? };
    let (least_ms, most_ms) = *random.pick(&[(1, 50), (50, 1_000), (1_000, 3_000), (1_000, 3_000)]);
    let act = Act::Repeat { after_us: random.between(least_ms, most_ms) * 1_000 };
    Some(Box::new(Ruled { rule: Rule { links, kind: None, act }, lasts_us: links::duration_us(random, sight) }))
}

fn parse_drop(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    parse(words, |_| Ok(Act::Drop))
}

fn parse_hold(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    parse(words, |_| Ok(Act::Hold))
}

fn parse_repeat(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    parse(words, |words| Ok(Act::Repeat { after_us: time_after(words, "after")? }))
}

fn parse(words: &mut Words, act: fn(&mut Words) -> Result<Act, String>) -> Result<Box<dyn Fault>, String> {
    let links = Links::parse(words)?;
    let kind = parse_kind(words.word("a kind of message like MsgApp")?)?;
    let act = act(words)?;
    Ok(Box::new(Ruled { rule: Rule { links, kind, act }, lasts_us: lasting(words)? }))
}

/// Parses the name of a kind of message; `*` is every kind. A name may end in `Response`, as in raft-rs, instead of
/// `Resp`: `MsgHeartbeatResponse`.
pub(crate) fn parse_kind(word: &str) -> Result<Option<MessageType>, String> {
    if word == "*" {
        return Ok(None);
    }
    let short = word.strip_suffix("onse").filter(|short| short.ends_with("Resp")).unwrap_or(word);
    let kind = MessageType::from_str_name(short);
    kind.map(Some).ok_or_else(|| format!("{word:?} is not a kind of message like MsgApp or MsgHeartbeatResp"))
}
