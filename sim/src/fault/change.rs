//! Membership changes: `add`, `learner`, `promote`, `remove`, `update`, `replace`, `move-leader`.
//!
//! # Model
//!
//! These are not faults, but commands of an operator, who gives them at any time, even while faults are active. The
//! request for a change is sent to one member, and only once. Like any other request, it may be lost. With
//! the knob `strict_reconfig`, that member first runs the checks of a real one, and may refuse the change.
//!
//! The machine of an added member has an empty disk, and is started shortly after the first member has applied the
//! addition. A removed member is stopped one second after it has applied its own removal. If it never applies the
//! removal, it runs until the liveness phase is over.
//!
//! `replace` is what an operator does when a machine is lost permanently, with its disk: the member of this machine
//! is removed, and another member is added.
//!
//! ```text
//! add 6 by 2                  add member 6 as a voter; the request goes to member 2
//! learner 6 by 2              add member 6 as a learner
//! promote 6 by 2              make learner 6 a voter
//! remove 3 by 2               remove member 3
//! update 3 to 2391 by 2       give the peer URL of member 3 the port 2391
//! replace 3 with 6 by 2       lose the machine of member 3, remove member 3, and add member 6
//! move-leader 4               ask the leader to transfer its leadership to member 4
//! ```

use std::fmt;

use lockstep_core::member::membership::{Member, reconfigure};
use lockstep_core::member::raft::Input;
use lockstep_proto::raftpb::ConfChange;

use super::crash::running;
use super::links::{self, exists};
use super::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::Words;

pub const ADD: Kind = Kind { name: "add", draw: draw_add, parse: |words| parse("add", words) };
pub const LEARNER: Kind = Kind { name: "learner", draw: draw_learner, parse: |words| parse("learner", words) };
pub const PROMOTE: Kind = Kind { name: "promote", draw: draw_promote, parse: |words| parse("promote", words) };
pub const REMOVE: Kind = Kind { name: "remove", draw: draw_remove, parse: |words| parse("remove", words) };
pub const UPDATE: Kind = Kind { name: "update", draw: draw_update, parse: |words| parse("update", words) };
pub const REPLACE: Kind = Kind { name: "replace", draw: draw_replace, parse: parse_replace };
pub const MOVE_LEADER: Kind = Kind { name: "move-leader", draw: draw_move_leader, parse: parse_move_leader };

/// Drawn changes never grow a cluster beyond this size.
pub const MOST_MEMBERS: usize = 7;
const PEER_PORT: u64 = 2380;

/// Whether a kind of fault is one of the changes in this file.
pub fn is_one(kind: &str) -> bool {
    [ADD, LEARNER, PROMOTE, REMOVE, UPDATE, REPLACE, MOVE_LEADER].iter().any(|change| change.name == kind)
}

/// The peer URL with which a member is added.
pub(crate) fn peer_url(member: u64) -> String {
    format!("http://m{member}:{PEER_PORT}")
}

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub what: What,
    pub member: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    Add,
    Learner,
    Promote,
    Remove,
    /// Changes the port of the peer URL.
    Update(u64),
}

impl Change {
    /// The `ConfChange` that is proposed to make this change.
    pub fn to_conf_change(self) -> ConfChange {
        self.request().to_conf_change()
    }

    /// The change as a member receives it.
    pub(crate) fn request(self) -> reconfigure::Change {
        let Change { what, member: id } = self;
        let urls = |port| vec![format!("http://m{id}:{port}")];
        match what {
            What::Add | What::Learner => {
                let (peer_urls, is_learner) = (urls(PEER_PORT), what == What::Learner);
                let member = Member { id, peer_urls, is_learner, ..Member::default() };
                reconfigure::Change::Add { member, max_learners: None }
            }
            What::Promote => reconfigure::Change::Promote { id, is_ready: true },
            What::Remove => reconfigure::Change::Remove { id },
            What::Update(port) => reconfigure::Change::Update { id, peer_urls: urls(port) },
        }
    }
}

/// A change, and the member `by` to which the request for it is sent.
#[derive(Debug)]
struct Ask {
    change: Change,
    by: u64,
}

fn asked(random: &mut Random, sight: &DrawContext, what: What, member: u64) -> Option<Box<dyn Fault>> {
    let by = links::someone_up(random, sight)?;
    Some(Box::new(Ask { change: Change { what, member }, by }))
}

fn draw_add(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    asked(random, sight, What::Add, *sight.spares.first()?)
}

fn draw_learner(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    // A cluster accepts only one learner at a time. Sometimes a second learner is requested nevertheless, to test
    // the refusal.
    let spare = sight.spares.first().filter(|_| sight.learners.is_empty() || random.permille(200))?;
    asked(random, sight, What::Learner, *spare)
}

fn draw_promote(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = *sight.learners.first()?;
    asked(random, sight, What::Promote, member)
}

fn draw_remove(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = match sight.lost.first() {
        Some(lost) => *lost,
        None => links::anyone(random, sight)?,
    };
    asked(random, sight, What::Remove, member)
}

fn draw_update(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = match sight.learners.first().filter(|_| random.permille(500)) {
        Some(learner) => *learner,
        None => links::anyone(random, sight)?,
    };
    let port = PEER_PORT + random.between(1, 9);
    asked(random, sight, What::Update(port), member)
}

fn parse(kind: &'static str, words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let what = match kind {
        "add" => What::Add,
        "learner" => What::Learner,
        "promote" => What::Promote,
        "remove" => What::Remove,
        _ => {
            words.expect("to")?;
            What::Update(words.number("a port")?)
        }
    };
    words.expect("by")?;
    let by = words.member("the member that is asked")?;
    words.end()?;
    Ok(Box::new(Ask { change: Change { what, member }, by }))
}

impl Fault for Ask {
    fn kind(&self) -> &'static str {
        match self.change.what {
            What::Add => ADD.name,
            What::Learner => LEARNER.name,
            What::Promote => PROMOTE.name,
            What::Remove => REMOVE.name,
            What::Update(_) => UPDATE.name,
        }
    }

    fn members(&self) -> Vec<u64> {
        vec![self.change.member]
    }

    fn changes(&self) -> Vec<Change> {
        vec![self.change]
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        running(world, self.by)?;
        world.change_membership(self.by, self.change);
        Ok(())
    }
}

/// The line of a scenario that requests this change.
pub(crate) fn line(change: Change, by: u64) -> String {
    Ask { change, by }.to_string()
}

impl fmt::Display for Ask {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.kind(), self.change.member)?;
        if let What::Update(port) = self.change.what {
            write!(out, " to {port}")?;
        }
        write!(out, " by {}", self.by)
    }
}

/// The machine of the member `lost` is lost permanently, and the new member `with` replaces this member. The
/// requests for both changes are sent to the member `by`.
#[derive(Debug)]
struct Replace {
    lost: u64,
    with: u64,
    by: u64,
}

fn draw_replace(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let with = *sight.spares.first()?;
    let voters: Vec<u64> = sight.voters.iter().copied().filter(|id| sight.members.contains(id)).collect();
    let lost = if voters.is_empty() { return None } else { *random.pick(&voters) };
    let others: Vec<u64> = sight.up.iter().copied().filter(|id| *id != lost).collect();
    let by = if others.is_empty() { return None } else { *random.pick(&others) };
    Some(Box::new(Replace { lost, with, by }))
}

fn parse_replace(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let lost = words.member("the lost member")?;
    words.expect("with")?;
    let with = words.member("the new member")?;
    words.expect("by")?;
    let by = words.member("the member that is asked")?;
    words.end()?;
    Ok(Box::new(Replace { lost, with, by }))
}

impl Fault for Replace {
    fn kind(&self) -> &'static str {
        REPLACE.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.lost, self.with]
    }

    fn changes(&self) -> Vec<Change> {
        let remove = Change { what: What::Remove, member: self.lost };
        vec![remove, Change { what: What::Add, member: self.with }]
    }

    fn loses(&self) -> Option<u64> {
        Some(self.lost)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.lost)?;
        running(world, self.by)?;
        if self.by == self.lost {
            return Err(format!("member {} is to be lost itself", self.by));
        }
        world.lose(self.lost);
        for change in self.changes() {
            world.change_membership(self.by, change);
        }
        Ok(())
    }
}

impl fmt::Display for Replace {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} with {} by {}", REPLACE.name, self.lost, self.with, self.by)
    }
}

/// The leader is asked to transfer its leadership to the member `to`.
#[derive(Debug)]
struct MoveLeader {
    to: u64,
}

fn draw_move_leader(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let voters: Vec<u64> = sight.voters.iter().copied().filter(|id| !sight.leaders.contains(id)).collect();
    if voters.is_empty() || sight.leaders.is_empty() {
        return None;
    }
    Some(Box::new(MoveLeader { to: *random.pick(&voters) }))
}

fn parse_move_leader(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let to = words.member("the new leader")?;
    words.end()?;
    Ok(Box::new(MoveLeader { to }))
}

impl Fault for MoveLeader {
    fn kind(&self) -> &'static str {
        MOVE_LEADER.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.to]
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        let leader = *world.leaders().last().ok_or("nobody leads")?;
        world.machine(leader).member.input(Input::Transfer(self.to));
        world.wake(leader);
        Ok(())
    }
}

impl fmt::Display for MoveLeader {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", MOVE_LEADER.name, self.to)
    }
}
