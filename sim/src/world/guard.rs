//! Drives the core's [`Guard`] of each member: asks peers, waits, and publishes the member's attributes at each start.
//!
//! A peer answers if it runs, is not paused, and the links in both directions are open. At boot the answers take no
//! time. Nothing here is random.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::generation::publication;
use lockstep_core::member::membership::guard::{
    ASK_TIMEOUT_MS, Answer, Effect, ForeignCluster, Guard, Input, Local, judge, took_part,
};
use lockstep_core::member::raft::Input as RaftInput;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::Attributes;
use lockstep_proto::raftpb::Message;

use super::{Failure, What, World};

/// A publication that has not been applied after this time is proposed again.
const PUBLISH_AGAIN_US: u64 = 1_000_000;
/// A joining member that finds no peer is started again after this time.
const JOIN_AGAIN_US: u64 = 300_000;

pub(super) struct Guards {
    /// Whether members publish their attributes, and have a guard.
    is_on: bool,
    /// The state of each member's newest process.
    of: BTreeMap<u64, Guarded>,
}

struct Guarded {
    guard: Guard,
    /// The request ids of the publications that this process has proposed; `None` once it has applied one.
    publications: Option<BTreeSet<u64>>,
}

/// An event of a running member.
pub(super) enum Step {
    Publish,
    /// The answer of this peer is due.
    Answer(Member),
    /// The request to this peer has timed out.
    Silence(Member),
    Wake,
}

impl Guards {
    pub(super) fn new(is_on: bool) -> Guards {
        Guards { is_on, of: BTreeMap::new() }
    }
}

impl World {
    /// A process has booted. If it has no data, it asks its peers. Returns false if the process has ended because of
    /// their answers.
    pub(super) fn guard_boot(&mut self, id: u64) -> Result<bool, Failure> {
        let member = &self.machines[&id].member;
        let Some(status) = member.status().filter(|_| self.guards.is_on) else { return Ok(true) };
        let (local, joins) = (self.local(id), member.setup().joins);
        if !took_part(&status) && (joins || member.epoch() == Some(1)) {
            let peers = self.ids().into_iter().filter(|peer| *peer != id && (joins || *peer <= self.knobs.members));
            let answers: Vec<(u64, Answer)> = peers.map(|peer| (peer, self.answer_of(peer, id))).collect();
            let foreign = if joins { ForeignCluster::Refuse } else { ForeignCluster::Tolerate { token: "" } };
            for (peer, answer) in &answers {
                if let Err(reason) = judge(local, &Member { id: *peer, ..Member::default() }, answer, foreign) {
                    return self.guard_stops(id, format!("does not start: {reason}")).map(|()| false);
                }
            }
            // A joining member learns its id from a peer that its flags name.
            let tells_id = |(peer, answer): &(u64, Answer)| {
                let is_listed = matches!(answer, Answer::Cluster { members, .. } if members.iter().any(|m| m.id == id));
                is_listed && (!self.was_wiped(id) || self.is_in_flags(*peer, id))
            };
            if joins && !answers.iter().any(tells_id) {
                self.say(&format!("{id:x} does not start: no peer lists it"));
                self.machine(id).member.kill();
                self.start_after(id, JOIN_AGAIN_US);
                return Ok(false);
            }
        }
        let guarded = Guarded { guard: Guard::new(local, &status, joins), publications: Some(BTreeSet::new()) };
        self.guards.of.insert(id, guarded);
        self.after(0, id, self.boot_of(id) + 1, What::Guard(Step::Publish));
        Ok(true)
    }

    /// A message arrives at a running member.
    pub(super) fn receive(&mut self, id: u64, message: Box<Message>) -> Result<(), Failure> {
        if self.guards.of.get(&id).is_some_and(|guarded| !guarded.guard.is_open()) {
            return self.guard_input(id, Input::Message(message));
        }
        self.machine(id).member.input(RaftInput::Message(message));
        Ok(())
    }

    pub(super) fn guard_step(&mut self, id: u64, step: Step) -> Result<(), Failure> {
        match step {
            Step::Publish => self.publish(id),
            Step::Answer(peer) => {
                let answer = self.answer_of(peer.id, id);
                self.guard_input(id, Input::Answer { peer, answer })?;
            }
            Step::Silence(peer) => self.guard_input(id, Input::Answer { peer, answer: Answer::Silent })?,
            Step::Wake => self.guard_input(id, Input::Wake)?,
        }
        self.wake(id);
        Ok(())
    }

    /// A member has applied its request with this id, without an error.
    pub(super) fn guard_applied(&mut self, id: u64, request: u64) -> Result<(), Failure> {
        let guarded = self.guards.of.get_mut(&id);
        if guarded.and_then(|guarded| guarded.publications.take_if(|ids| ids.contains(&request))).is_none() {
            return Ok(());
        }
        self.say(&format!("{id:x} has published its attributes"));
        self.guard_input(id, Input::Published)
    }

    fn publish(&mut self, id: u64) {
        if self.keepers_rest() {
            return;
        }
        let Some(publications) = self.guards.of.get_mut(&id).and_then(|of| of.publications.as_mut()) else { return };
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        let attributes = Attributes { name: format!("m{id}"), client_urls: vec![format!("http://m{id}:2379")] };
        let expires = Instant(machine.clock.now(self.now_us).0 + self.knobs.request_timeout_ms);
        publications.extend(machine.member.propose(publication(id, attributes, false), expires));
        self.after(PUBLISH_AGAIN_US, id, self.boot_of(id), What::Guard(Step::Publish));
    }

    fn guard_input(&mut self, id: u64, input: Input) -> Result<(), Failure> {
        let machine = &self.machines[&id];
        let (Some(guarded), Some(membership)) = (self.guards.of.get_mut(&id), machine.member.membership()) else {
            return Ok(());
        };
        let boot = machine.boot;
        for effect in guarded.guard.step(machine.clock.now(self.now_us), membership, input) {
            match effect {
                Effect::Deliver(message) => self.machine(id).member.input(RaftInput::Message(message)),
                Effect::Ask(peer) => {
                    self.say(&format!("{id:x} asks {:x} for its members", peer.id));
                    // A machine without a process refuses the connection at once.
                    let (wait_us, step) = match self.can_ask(id, peer.id) || !self.is_running(peer.id) {
                        true => (2 * self.knobs.delay_us, Step::Answer(peer)),
                        false => (ASK_TIMEOUT_MS * 1_000, Step::Silence(peer)),
                    };
                    self.after(wait_us, id, boot, What::Guard(step));
                }
                Effect::WakeAfter { delay_ms } => self.after(delay_ms * 1_000, id, boot, What::Guard(Step::Wake)),
                Effect::Stop(reason) => return self.guard_stops(id, format!("stops: {reason}")),
            }
        }
        Ok(())
    }

    fn guard_stops(&mut self, id: u64, reason: String) -> Result<(), Failure> {
        self.machine(id).member.kill();
        self.ends_itself(id, reason, "a member that has its data is refused")
    }

    /// Whether a request of the member `by` to `peer` gets a response now.
    pub(super) fn can_ask(&self, by: u64, peer: u64) -> bool {
        let is_awake = self.is_running(peer) && self.machines[&peer].paused_until_us <= self.now_us;
        is_awake && self.network.is_open(by, peer) && self.network.is_open(peer, by)
    }

    fn answer_of(&self, peer: u64, by: u64) -> Answer {
        let membership = self.machines.get(&peer).and_then(|machine| machine.member.membership());
        let Some(membership) = membership.filter(|_| self.can_ask(by, peer)) else { return Answer::Silent };
        let members: Vec<Member> = membership.members().cloned().collect();
        if members.is_empty() {
            return Answer::NoMembers;
        }
        Answer::Cluster { cluster_id: self.local(peer).cluster_id, members }
    }

    fn local(&self, id: u64) -> Local {
        Local { member_id: id, cluster_id: self.machines[&id].member.setup().boot_config(id).cluster_id }
    }
}
