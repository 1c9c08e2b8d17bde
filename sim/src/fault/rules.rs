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

use lockstep_proto::raftpb::MessageType;

use super::links::{self, lasting, print_lasting, time_after};
use super::{DrawContext, Fault, Kind, World, timed_links};
use crate::links::Links;
use crate::network::{Act, Impairment, Rule};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(crate) const DROP: Kind = Kind { name: "drop", draw: |_, _| None, parse: |words| parse(words, |_| Ok(Act::Drop)) };
pub(crate) const HOLD: Kind = Kind { name: "hold", draw: |_, _| None, parse: |words| parse(words, |_| Ok(Act::Hold)) };
pub(crate) const REPEAT: Kind = Kind { name: "repeat", draw: draw_repeat, parse: parse_repeat };

pub(super) fn fault(rule: Rule, lasts_us: u64) -> Box<dyn Fault> {
    let messages = rule.kind.map_or("*", |kind| kind.as_str_name());
    let (kind, which) = match rule.act {
        Act::Drop => (DROP, messages.to_owned()),
        Act::DropLarge { above_bytes } => (super::drop_large::KIND, format!("above {above_bytes} bytes")),
        Act::Hold => (HOLD, messages.to_owned()),
        Act::Repeat { after_us } => (REPEAT, format!("{messages} after {}", print_time(after_us))),
    };
    let (part, words) = (Impairment::Rule(rule.clone()), format!("{} {which}{}", rule.links, print_lasting(lasts_us)));
    let fault = timed_links::impairing(kind.name, rule.links.clone(), words, move |_, _| vec![part.clone()]);
    let heal = move |world: &mut World| {
        world.network().remove_rule(&rule);
        if !matches!(rule.act, Act::DropLarge { .. }) {
            world.release_held();
        }
    };
    fault.lasting(lasts_us, heal).boxed()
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
    Some(fault(Rule { links, kind: None, act }, links::duration_us(random, sight)))
}

fn parse_repeat(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    parse(words, |words| Ok(Act::Repeat { after_us: time_after(words, "after")? }))
}

fn parse(words: &mut Words, act: fn(&mut Words) -> Result<Act, String>) -> Result<Box<dyn Fault>, String> {
    let links = Links::parse(words)?;
    let kind = parse_kind(words.word("a kind of message like MsgApp")?)?;
    let act = act(words)?;
    Ok(fault(Rule { links, kind, act }, lasting(words)?))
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
