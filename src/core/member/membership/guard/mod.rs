//! Keeps a member with an empty data directory out of raft until it is known that the member is new to the cluster.
//!
//! A member that lost its data directory has forgotten its votes and the entries that it acknowledged. If it voted or
//! acknowledged entries again, the cluster could lose acknowledged data. The member cannot tell on its own whether it
//! ran before, but its peers can, because each member publishes its client URLs through the log when it starts. So a
//! member without data asks its peers at boot ([`judge`]). Perhaps none of them runs at that time. The [`Guard`]
//! therefore stands between the network and consensus, and passes on a peer's messages only after this peer has
//! answered that it knows of no earlier start. An answer counts only for the peer that gave it: otherwise two wiped
//! members would vouch for each other.
//!
//! The guard opens for good in one of two ways:
//!
//! * It has passed on a message between a leader and a follower. From then on this process may publish its own client
//!   URLs, so a peer that knows the member as started proves nothing any more.
//! * This process has published its attributes. A single voter does that without any message.
//!
//! A peer whose store lacks the earlier start cannot tell. If such peers and the wiped member are a majority, they are
//! in the same state as the first members of a new cluster, and acknowledged writes can be lost.
//!
//! A member at term 1 always begins with a pre-vote. Otherwise it could raise its term alone, and look like a member
//! with data at its next start.

mod answer;

use std::collections::BTreeMap;

use lockstep_proto::raftpb::{Message, MessageType};

pub use self::answer::{Answer, Finding, ForeignCluster, Local, judge};
use super::{Member, Membership};
use crate::member::raft::Status;
use crate::ports::clock::Instant;

/// The time limit for a peer to return the members of its cluster. After it, the answer is [`Answer::Silent`].
pub const ASK_TIMEOUT_MS: u64 = 1_000;
/// The pause before a peer that has not answered is asked again.
const ASK_PAUSE_MS: u64 = 100;
/// The time between a refusal and the stop. The peer may know this member as started only because this process has
/// just published its attributes, and the peer has applied them first. [`Input::Published`] then comes in time.
const STOP_DELAY_MS: u64 = 1_000;
/// This many messages of a peer are held while the peer is asked. Raft repeats the others.
const HELD_MESSAGES: usize = 16;

#[derive(Debug)]
pub enum Input {
    /// A raft message has arrived.
    Message(Box<Message>),
    /// The result of an [`Effect::Ask`].
    Answer { peer: Member, answer: Answer },
    /// This process has applied the entry that publishes its attributes.
    Published,
    /// The time of an [`Effect::WakeAfter`] has passed.
    Wake,
}

#[derive(Debug, PartialEq)]
pub enum Effect {
    /// Pass this message to consensus. A `MsgSnap` is delivered in the step in which it arrives, or never.
    Deliver(Box<Message>),
    /// Ask this peer for the members of its cluster. Each request needs one [`Input::Answer`].
    Ask(Member),
    WakeAfter {
        delay_ms: u64,
    },
    /// The process must end, for this reason.
    Stop(String),
}

#[derive(Debug)]
pub struct Guard {
    local: Local,
    state: State,
    /// The end of the log at boot.
    last_index: u64,
    peers: BTreeMap<u64, Peer>,
    /// The members that peers have listed. They include those that were added while this member did not run.
    listed: BTreeMap<u64, Member>,
}

#[derive(Debug, PartialEq)]
enum State {
    Asking,
    /// A peer knows this member as started.
    Refused(String),
    Open,
}

#[derive(Debug)]
enum Peer {
    Asked { held: Vec<Message> },
    Silent { since: Instant },
    Admitted,
}

/// Whether the state in which a member boots shows that it has taken part in its cluster with this data directory. A
/// new cluster starts at term 1 without a vote. No member leaves that state alone: its first campaign begins with a
/// pre-vote, whatever `--pre-vote` says.
pub fn took_part(booted: &Status) -> bool {
    booted.term > 1 || booted.vote != 0
}

impl Guard {
    /// The guard of a member that has booted in this state. It is open from the start if the member [`took_part`], or
    /// if it `joins` a cluster: such a member does not boot before a peer has answered.
    pub fn new(local: Local, booted: &Status, joins: bool) -> Guard {
        let is_open = took_part(booted) || joins || mutation!(WipedMemberUnguarded);
        let state = if is_open { State::Open } else { State::Asking };
        Guard { local, state, last_index: booted.last_index, peers: BTreeMap::new(), listed: BTreeMap::new() }
    }

    /// Whether all messages are delivered from now on, so that they may bypass the guard.
    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// Whether the member cannot have published itself with this data: it has neither heard a leader nor led. Votes do
    /// not count, until a restart forgets that no leader has followed them.
    pub(super) fn is_unused(&self, status: &Status) -> bool {
        !took_part(status) || !self.is_open() && status.last_index == self.last_index
    }

    /// `membership` is what this member has applied so far.
    pub fn step(&mut self, now: Instant, membership: &Membership, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        match (&self.state, input) {
            (State::Open, Input::Message(message)) => effects.push(Effect::Deliver(message)),
            (State::Asking, Input::Message(message)) => self.receive(now, membership, *message, &mut effects),
            (State::Asking, Input::Answer { peer, answer }) => self.answered(now, &peer, answer, &mut effects),
            (State::Refused(reason), Input::Wake) => effects.push(Effect::Stop(reason.clone())),
            (_, Input::Published) => self.state = State::Open,
            (_, Input::Message(_) | Input::Answer { .. } | Input::Wake) => {}
        }
        if self.is_open() {
            for peer in std::mem::take(&mut self.peers).into_values() {
                if let Peer::Asked { held } = peer {
                    effects.extend(held.into_iter().map(Box::new).map(Effect::Deliver));
                }
            }
        }
        effects
    }

    fn receive(&mut self, now: Instant, membership: &Membership, message: Message, effects: &mut Vec<Effect>) {
        if matches!(self.peers.get(&message.from()), Some(Peer::Admitted)) {
            return self.deliver(message, effects);
        }
        // All peers are asked, not only the sender: its URLs may be unknown, and an election needs several peers.
        for member in membership.members().chain(self.listed.values()).filter(|m| m.id != self.local.member_id) {
            let is_due = match self.peers.get(&member.id) {
                None => true,
                Some(Peer::Silent { since }) => now.saturating_since(*since) >= ASK_PAUSE_MS,
                Some(Peer::Asked { .. } | Peer::Admitted) => false,
            };
            if is_due {
                self.peers.insert(member.id, Peer::Asked { held: Vec::new() });
                effects.push(Effect::Ask(member.clone()));
            }
        }
        if let Some(Peer::Asked { held }) = self.peers.get_mut(&message.from())
            && held.len() < HELD_MESSAGES
            && message.r#type() != MessageType::MsgSnap
        {
            held.push(message);
        }
    }

    fn answered(&mut self, now: Instant, peer: &Member, answer: Answer, effects: &mut Vec<Effect>) {
        match judge(self.local, peer, &answer, ForeignCluster::Ignore) {
            Err(reason) => {
                sometimes!("guard found that the member ran before");
                self.state = State::Refused(reason);
                self.peers.clear();
                effects.push(Effect::WakeAfter { delay_ms: STOP_DELAY_MS });
            }
            Ok(Finding::Silent | Finding::Foreign { .. }) => {
                self.peers.insert(peer.id, Peer::Silent { since: now });
            }
            Ok(Finding::Confirms | Finding::Newcomer) => {
                if let Answer::Cluster { members, .. } = answer {
                    self.listed.extend(members.into_iter().map(|member| (member.id, member)));
                }
                if let Some(Peer::Asked { held }) = self.peers.insert(peer.id, Peer::Admitted) {
                    held.into_iter().for_each(|message| self.deliver(message, effects));
                }
            }
        }
    }

    fn deliver(&mut self, message: Message, effects: &mut Vec<Effect>) {
        use MessageType::{MsgApp, MsgAppResp, MsgHeartbeat, MsgHeartbeatResp, MsgSnap};
        if matches!(message.r#type(), MsgApp | MsgAppResp | MsgHeartbeat | MsgHeartbeatResp | MsgSnap) {
            self.state = State::Open;
        }
        effects.push(Effect::Deliver(Box::new(message)));
    }
}
