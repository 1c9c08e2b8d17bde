//! Membership changes: `add`, `learner`, `replica`, `promote`, `remove`, `update`, `replace`, `move-leader`.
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
//! replica 6 by 2              the same, and it runs with --replica: clients use it
//! promote 6 by 2              make learner 6 a voter
//! remove 3 by 2               remove member 3
//! update 3 to 2391 by 2       give the peer URL of member 3 the port 2391
//! replace 3 with 6 by 2       lose the machine of member 3, remove member 3, and add member 6
//! move-leader 4               ask the leader to transfer its leadership to member 4
//! ```

use lockstep_core::member::membership::{Member, reconfigure};
use lockstep_core::member::raft::Input;
use lockstep_proto::raftpb::ConfChange;

use super::built_in::BuiltIn;
use super::crash::running;
use super::links::{self, exists};
use super::{DrawContext, Fault, Kind, World};
use crate::machine::Place;
use crate::random::Random;
use crate::words::Words;

pub(crate) const ADD: Kind = Kind { name: "add", draw: draw_add, parse: |words| parse("add", words) };
pub(crate) const LEARNER: Kind = Kind { name: "learner", draw: draw_learner, parse: |words| parse("learner", words) };
pub(crate) const REPLICA: Kind = Kind { name: "replica", draw: draw_replica, parse: |words| parse("replica", words) };
pub(crate) const PROMOTE: Kind = Kind { name: "promote", draw: draw_promote, parse: |words| parse("promote", words) };
pub(crate) const REMOVE: Kind = Kind { name: "remove", draw: draw_remove, parse: |words| parse("remove", words) };
pub(crate) const UPDATE: Kind = Kind { name: "update", draw: draw_update, parse: |words| parse("update", words) };
pub(crate) const REPLACE: Kind = Kind { name: "replace", draw: draw_replace, parse: parse_replace };
pub(crate) const MOVE_LEADER: Kind = Kind { name: "move-leader", draw: draw_move_leader, parse: parse_move_leader };

/// Drawn changes never grow a cluster beyond this size.
pub(crate) const MOST_MEMBERS: usize = 7;
const PEER_PORT: u64 = 2380;

/// Whether a kind of fault is one of the changes in this file.
pub(crate) fn is_one(kind: &str) -> bool {
    [ADD, LEARNER, REPLICA, PROMOTE, REMOVE, UPDATE, REPLACE, MOVE_LEADER].iter().any(|change| change.name == kind)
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

fn asked(random: &mut Random, sight: &DrawContext, what: What, member: u64) -> Option<Box<dyn Fault>> {
    let by = links::someone_up(random, sight)?;
    Some(ask(Change { what, member }, by))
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

fn draw_replica(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    Some(replica(*sight.spares.first()?, links::someone_up(random, sight)?))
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
        "learner" | "replica" => What::Learner,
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
    Ok(if kind == REPLICA.name { replica(member, by) } else { ask(Change { what, member }, by) })
}

/// The request for a change, which is sent to the member `by`.
fn ask(change: Change, by: u64) -> Box<dyn Fault> {
    let (kind, to) = match change.what {
        What::Add => (ADD, String::new()),
        What::Learner => (LEARNER, String::new()),
        What::Promote => (PROMOTE, String::new()),
        What::Remove => (REMOVE, String::new()),
        What::Update(port) => (UPDATE, format!(" to {port}")),
    };
    let fault = BuiltIn::new(kind.name, vec![change.member], format!("{}{to} by {by}", change.member), move |world| {
        running(world, by)?;
        world.change_membership(by, change);
        Ok(())
    });
    BuiltIn { changes: vec![change], ..fault }.boxed()
}

/// The machine keeps the flag if the request fails, and if its member is promoted or rejoins.
fn replica(member: u64, by: u64) -> Box<dyn Fault> {
    let change = Change { what: What::Learner, member };
    let fault = BuiltIn::new(REPLICA.name, vec![member], format!("{member} by {by}"), move |world| {
        running(world, by)?;
        if !world.ids().contains(&member) || world.machine(member).place != Place::Spare {
            return Err(format!("{member} is no spare"));
        }
        world.machine(member).member.has_replica_flag = true;
        world.change_membership(by, change);
        Ok(())
    });
    BuiltIn { changes: vec![change], ..fault }.boxed()
}

/// The line of a scenario that requests this change.
pub(crate) fn line(change: Change, by: u64) -> String {
    ask(change, by).to_string()
}

fn draw_replace(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let with = *sight.spares.first()?;
    let voters: Vec<u64> = sight.voters.iter().copied().filter(|id| sight.members.contains(id)).collect();
    let lost = *random.try_pick(&voters)?;
    let others: Vec<u64> = sight.up.iter().copied().filter(|id| *id != lost).collect();
    Some(replace(lost, with, *random.try_pick(&others)?))
}

fn parse_replace(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let lost = words.member("the lost member")?;
    words.expect("with")?;
    let with = words.member("the new member")?;
    words.expect("by")?;
    let by = words.member("the member that is asked")?;
    words.end()?;
    Ok(replace(lost, with, by))
}

/// The machine of the member `lost` is lost permanently, and the new member `with` replaces this member. The
/// requests for both changes are sent to the member `by`.
fn replace(lost: u64, with: u64, by: u64) -> Box<dyn Fault> {
    let changes = [Change { what: What::Remove, member: lost }, Change { what: What::Add, member: with }];
    let fault = BuiltIn::new(REPLACE.name, vec![lost, with], format!("{lost} with {with} by {by}"), move |world| {
        exists(world, lost)?;
        running(world, by)?;
        if by == lost {
            return Err(format!("member {by} is to be lost itself"));
        }
        world.lose(lost);
        for change in changes {
            world.change_membership(by, change);
        }
        Ok(())
    });
    BuiltIn { changes: changes.into(), loses: Some(lost), ..fault }.boxed()
}

fn draw_move_leader(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let voters: Vec<u64> = sight.voters.iter().copied().filter(|id| !sight.leaders.contains(id)).collect();
    if voters.is_empty() || sight.leaders.is_empty() {
        return None;
    }
    Some(move_leader(*random.pick(&voters)))
}

fn parse_move_leader(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let to = words.member("the new leader")?;
    words.end()?;
    Ok(move_leader(to))
}

/// The leader is asked to transfer its leadership to the member `to`.
fn move_leader(to: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        let leader = *world.leaders().last().ok_or("nobody leads")?;
        world.machine(leader).member.input(Input::Transfer(to));
        world.wake(leader);
        Ok(())
    };
    BuiltIn::new(MOVE_LEADER.name, vec![to], to.to_string(), inject).boxed()
}
