//! Network partitions of the shapes that occur in practice.
//!
//! # Model
//!
//! ```text
//! one-way 1->2 for 2s            2 receives nothing from 1, but 1 still receives from 2
//! isolate 3 for 2s               3 receives nothing, and nobody receives anything from 3
//! split 1,2|3,4,5 for 2s         two groups without a link between them
//! bridge 1,2|3|4,5 for 2s        two groups that are connected only through the members in the middle
//! ring 1,2,3,4,5 for 2s          each is connected only to its two neighbours; 5 and 1 are neighbours
//! ```
//!
//! `one-way` may also cut several links: `3->*` are all links from member 3, and `*->3` all links to it. `split`,
//! `bridge` and `ring` do not cut the links of members that they do not name. Cuts are counted: if several
//! partitions cut the same link, it stays cut until the last of them has ended.
//!
//! Messages that are sent over a cut link are lost, and the sender's transport notices. Messages that are in flight
//! when the link is cut are lost as well, with few exceptions ([`crate::network`]).

use super::built_in::BuiltIn;
use super::links::{self, lasting, shuffled};
use super::{DrawContext, Fault, Kind, World};
use crate::links::Links;
use crate::network::{Effect, Impairment};
use crate::random::Random;
use crate::words::{Words, print_members, print_time};

pub(crate) const ONE_WAY: Kind = Kind { name: "one-way", draw: draw_one_way, parse: parse_one_way };
pub(crate) const ISOLATE: Kind = Kind { name: "isolate", draw: draw_isolate, parse: parse_isolate };
pub(crate) const SPLIT: Kind = Kind { name: "split", draw: draw_split, parse: parse_split };
pub(crate) const BRIDGE: Kind = Kind { name: "bridge", draw: draw_bridge, parse: parse_bridge };
pub(crate) const RING: Kind = Kind { name: "ring", draw: draw_ring, parse: parse_ring };

#[derive(Clone)]
enum Shape {
    OneWay(Links),
    Isolate(u64),
    Split { left: Vec<u64>, right: Vec<u64> },
    Bridge { left: Vec<u64>, middle: Vec<u64>, right: Vec<u64> },
    Ring(Vec<u64>),
}

impl Shape {
    /// The links that a partition of this shape cuts in a cluster of the members `ids`.
    fn cuts(&self, ids: &[u64]) -> Vec<(u64, u64)> {
        let is_cut = |from: u64, to: u64| match self {
            Shape::OneWay(links) => links.covers(from, to),
            Shape::Isolate(member) => from == *member || to == *member,
            Shape::Split { left, right } | Shape::Bridge { left, right, .. } => {
                (left.contains(&from) && right.contains(&to)) || (right.contains(&from) && left.contains(&to))
            }
            Shape::Ring(ring) => {
                let place = |id| ring.iter().position(|member| *member == id);
                let (Some(from), Some(to)) = (place(from), place(to)) else { return false };
                (from + 1) % ring.len() != to && (to + 1) % ring.len() != from
            }
        };
        Links::between(ids, ids).pairs(ids).into_iter().filter(|(from, to)| is_cut(*from, *to)).collect()
    }
}

fn fault(shape: Shape, lasts_us: u64) -> Box<dyn Fault> {
    let (kind, groups) = match shape.clone() {
        Shape::OneWay(links) => (ONE_WAY, vec![links.members()]),
        Shape::Isolate(member) => (ISOLATE, vec![vec![member]]),
        Shape::Split { left, right } => (SPLIT, vec![left, right]),
        Shape::Bridge { left, middle, right } => (BRIDGE, vec![left, middle, right]),
        Shape::Ring(ring) => (RING, vec![ring]),
    };
    let text = match &shape {
        Shape::OneWay(links) => links.to_string(),
        _ => Vec::from_iter(groups.iter().map(|group| print_members(group))).join("|"),
    };
    let words = format!("{text} for {}", print_time(lasts_us));
    let cut = |(from, to)| Impairment::Link(from, to, Effect::Cut);
    let parts = move |ids: &[u64]| Vec::from_iter(shape.cuts(ids).into_iter().map(cut));
    let (to_impair, to_mend) = (parts.clone(), parts.clone());
    let fault = BuiltIn::new(kind.name, sorted(&groups.concat()), words, move |world| {
        let parts = to_impair(&world.ids());
        if parts.is_empty() {
            return Err(format!("no link of this cluster is cut by {text}"));
        }
        parts.iter().for_each(|part| world.network().impair(part));
        Ok(())
    });
    let heal = move |world: &mut World| to_mend(&world.ids()).iter().for_each(|part| world.network().mend(part));
    BuiltIn { impairments: Some(Box::new(parts)), ..fault }.lasting(lasts_us, heal).boxed()
}

fn draw_one_way(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let one = links::anyone(random, sight)?;
    let others: Vec<u64> = shuffled(random, &sight.members).into_iter().filter(|id| *id != one).collect();
    let count = if random.permille(500) { others.len() } else { 1 };
    let (one, others) = ([one], sorted(others.get(..count)?));
    if others.is_empty() {
        return None;
    }
    let is_mute = random.permille(500);
    let links = if is_mute { Links::between(&one, &others) } else { Links::between(&others, &one) };
    drawn(random, sight, Shape::OneWay(links))
}

fn draw_isolate(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    if sight.members.len() < 2 {
        return None;
    }
    let member = links::anyone(random, sight)?;
    drawn(random, sight, Shape::Isolate(member))
}

fn draw_split(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let order = shuffled(random, &sight.members);
    let most = (order.len() as u64).checked_sub(1).filter(|most| *most > 0)?;
    let (left, right) = order.split_at(random.between(1, most) as usize);
    drawn(random, sight, Shape::Split { left: sorted(left), right: sorted(right) })
}

fn draw_bridge(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let order = shuffled(random, &sight.members);
    let [middle, left, rest @ ..] = &order[..] else { return None };
    if rest.is_empty() {
        return None;
    }
    let (more, right) = rest.split_at(random.below(rest.len() as u64) as usize);
    let left = sorted(&[&[*left], more].concat());
    drawn(random, sight, Shape::Bridge { left, middle: vec![*middle], right: sorted(right) })
}

fn draw_ring(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    // In a ring of three members each is a neighbour of both others, so no link would be cut.
    if sight.members.len() < 4 {
        return None;
    }
    let ring = shuffled(random, &sight.members);
    drawn(random, sight, Shape::Ring(ring))
}

fn parse_one_way(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let links = Links::parse(words)?;
    parsed(words, Shape::OneWay(links))
}

fn parse_isolate(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("a member")?;
    parsed(words, Shape::Isolate(member))
}

fn parse_split(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let [left, right] = groups(words, "two groups like 1,2|3,4,5")?;
    parsed(words, Shape::Split { left, right })
}

fn parse_bridge(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let [left, middle, right] = groups(words, "three groups like 1,2|3|4,5")?;
    parsed(words, Shape::Bridge { left, middle, right })
}

fn parse_ring(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let [ring] = groups(words, "a ring like 1,2,3,4")?;
    parsed(words, Shape::Ring(ring))
}

fn drawn(random: &mut Random, sight: &DrawContext, shape: Shape) -> Option<Box<dyn Fault>> {
    Some(fault(shape, links::duration_us(random, sight)))
}

fn parsed(words: &mut Words, shape: Shape) -> Result<Box<dyn Fault>, String> {
    Ok(fault(shape, lasting(words)?))
}

/// Parses groups of members that have no member in common.
fn groups<const COUNT: usize>(words: &mut Words, what: &str) -> Result<[Vec<u64>; COUNT], String> {
    let word = words.word(what)?;
    let group = |text: &str| text.split(',').map(|id| id.parse().ok()).collect::<Option<Vec<u64>>>();
    let groups = word.split('|').map(group).collect::<Option<Vec<Vec<u64>>>>();
    let groups: [Vec<u64>; COUNT] =
        groups.and_then(|groups| groups.try_into().ok()).ok_or_else(|| format!("{word:?} is not {what}"))?;
    let mut all = groups.concat();
    all.sort_unstable();
    if all.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(format!("{word:?} names a member twice"));
    }
    Ok(groups)
}

fn sorted(members: &[u64]) -> Vec<u64> {
    let mut members = members.to_vec();
    members.sort_unstable();
    members
}
