//! `out 4 dead`, `out 4 cut`, `out 4 deaf`, `out 4 mute`, `out 4 but 2`, `out 4 stalled`: a member that is left out
//! of the liveness phase.
//!
//! # Model
//!
//! The liveness phase checks that a healthy and connected majority makes progress without the other members. For
//! the whole phase, a member that is left out is in one of these states:
//! * `dead`: its process does not run;
//! * `cut`: it is cut off in both directions;
//! * `deaf`: it receives nothing;
//! * `mute`: nothing that it sends arrives;
//! * `but 2`: it is connected only to member 2, as in the partial partition of Cloudflare's outage of 2020;
//! * `stalled`: it runs and is connected, but its log and its store hang as under `stall 4 disk`.
//!
//! This fault is not drawn in the safety phase. The simulation draws it when the liveness phase begins.

use std::fmt;

use super::links::{ENDLESS_US, exists};
use super::{DrawContext, Fault, Kind, World};
use crate::machine::Files;
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind =
    Kind { name: "out", draw: |_, _| None, parse: |words| Ok(Box::new(LeftOut::parse(words)?)) };

/// The least number of voters for which `but` is drawn. With only three voters, the left-out member and the one
/// that it still reaches would be a majority. With four, a pending removal may leave three.
const LEAST_FOR_BUT: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeftOut {
    member: u64,
    how: How,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum How {
    Dead,
    Cut,
    Deaf,
    Mute,
    But(u64),
    Stalled,
}

impl LeftOut {
    /// Draws a minority of the members, possibly none, and for each of them how it is left out.
    pub(crate) fn draw(random: &mut Random, sight: &DrawContext) -> Vec<LeftOut> {
        let mut members = sight.members.clone();
        let most = (members.len() as u64 - 1) / 2;
        let count = random.between(0, most);
        let hows = if sight.knobs.faults.contains(super::stall::KIND.name) { 7 } else { 5 };
        let mut outs = Vec::new();
        for _ in 0..count {
            let member = members.remove(random.below(members.len() as u64) as usize);
            outs.push((member, random.below(hows)));
        }
        let how = |kind| match kind {
            0 => How::Dead,
            1 => How::Cut,
            // Without pre-vote, a member that is partly connected deposes every leader.
            _ if sight.knobs.pre_vote == 0 => How::Cut,
            2 => How::Deaf,
            3 => How::Mute,
            5.. => How::Stalled,
            _ if sight.voters.len() < LEAST_FOR_BUT => How::Cut,
            _ => How::But(*random.pick(&members)),
        };
        let hows: Vec<How> = outs.iter().map(|(_, kind)| *kind).map(how).collect();
        outs.into_iter().zip(hows).map(|((member, _), how)| LeftOut { member, how }).collect()
    }

    fn parse(words: &mut Words) -> Result<LeftOut, String> {
        let member = words.member("a member")?;
        let how = match words.word("dead, cut, deaf, mute, stalled or but")? {
            "dead" => How::Dead,
            "cut" => How::Cut,
            "deaf" => How::Deaf,
            "mute" => How::Mute,
            "stalled" => How::Stalled,
            "but" => How::But(words.member("the member that it still sees")?),
            other => return Err(format!("out: {other:?} is not dead, cut, deaf, mute, stalled or but")),
        };
        words.end()?;
        Ok(LeftOut { member, how })
    }

    /// The links that this fault cuts in a cluster of the members `ids`, as pairs of sender and receiver.
    fn links(&self, ids: &[u64]) -> Vec<(u64, u64)> {
        let others = ids.iter().copied().filter(|id| *id != self.member);
        let (to, from) = match self.how {
            How::Dead | How::Stalled => (false, false),
            How::Cut | How::But(_) => (true, true),
            How::Deaf => (true, false),
            How::Mute => (false, true),
        };
        let lost = others.filter(|id| self.how != How::But(*id));
        lost.flat_map(|id| [(to, (id, self.member)), (from, (self.member, id))])
            .filter_map(|(is_lost, link)| is_lost.then_some(link))
            .collect()
    }
}

impl Fault for LeftOut {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(ENDLESS_US)
    }

    fn strike(&self, world: &mut World) -> Result<(), String> {
        exists(world, self.member)?;
        for (from, to) in self.links(&world.ids()) {
            world.network().cut(from, to);
        }
        if self.how == How::Stalled {
            world.stall(self.member, Files::Both);
        }
        world.put_out(self.member, self.how == How::Dead);
        Ok(())
    }

    fn end(&self, world: &mut World) {
        for (from, to) in self.links(&world.ids()) {
            world.network().uncut(from, to);
        }
        if self.how == How::Stalled {
            world.end_stall(self.member, Files::Both);
        }
        world.put_in(self.member);
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let member = self.member;
        match self.how {
            How::Dead => write!(out, "out {member} dead"),
            How::Cut => write!(out, "out {member} cut"),
            How::Deaf => write!(out, "out {member} deaf"),
            How::Mute => write!(out, "out {member} mute"),
            How::Stalled => write!(out, "out {member} stalled"),
            How::But(one) => write!(out, "out {member} but {one}"),
        }
    }
}
