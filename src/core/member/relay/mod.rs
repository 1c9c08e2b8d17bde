//! Decides which way a message takes to a peer: the direct link, or one hop through a third member.
//!
//! A healthy cluster sends nothing for this. When a peer leaves a message unanswered, or a leader falls silent, the
//! member *checks* the link: it sends probes, first directly and then through each other peer. If only relayed probes
//! are echoed, that peer carries all messages from then on. The probes continue, and a direct echo ends the detour.
//!
//! An echo proves both directions, and that all members on its path relay. So members need no other knowledge of each
//! other, and a link that is cut in one direction counts as dead.
//!
//! Nothing here affects safety. To Raft, a detour is a network that delays and reorders. The relay sits below the guard
//! against wiped members, and below the transport's checks: both see a relayed message like any other.
//!
//! # Checking a link
//!
//! E is the election timeout.
//!
//! A member checks a link when a peer has not answered for two ticks, or when its leader has been silent for that long:
//!
//! 1. It sends a probe on the direct link at each tick. An echo ends the check.
//! 2. After two more ticks, it also sends probes through each other member.
//! 3. If for two ticks echoes return only through other members, one of those members becomes the *detour*, and carries
//!    all messages to the peer. The probes continue.
//! 4. A direct echo ends a detour that has lasted at least E. A detour that returns no echo for four ticks is replaced.

mod congestion;
mod envelope;
mod survey;
mod throttle;

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_proto::raftpb::Message;

use self::congestion::Congestion;
pub use self::envelope::{Content, Envelope};
use self::survey::Survey;
pub use self::throttle::Throttle;
use crate::ports::clock::Instant;
use crate::ports::network::Links;

/// A link is checked when an answer has been due for so many ticks, and other peers are tried so many ticks later.
const PATIENCE_TICKS: u64 = 2;
/// A detour may be replaced when it has echoed nothing for so many ticks.
const STALE_TICKS: u64 = 4;
/// The pause between the probes for a peer that has long been silent on all paths.
const IDLE_TICKS: u64 = 5;

/// The links of one member. All times are ticks since boot.
#[derive(Debug, Default)]
pub struct Relay {
    id: u64,
    election_ticks: u64,
    now: u64,
    links: BTreeMap<u64, Link>,
    /// When this member last carried an echo to the first peer, from the second.
    carried: BTreeMap<(u64, u64), u64>,
    leader: u64,
    replicas: Vec<u64>,
    survey: Survey,
    congestion: Congestion,
}

/// What the caller must do, in the order given.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// An envelope for the direct link to its receiver. Drop it unless that peer is known to relay.
    Send(Box<Message>),
    /// An encoded message for this member. Check it like one that has arrived directly.
    Deliver(Bytes),
    /// Messages to `peer` take another way from now on. The last ones may have been lost.
    Routed { peer: u64, via: Option<u64> },
}

#[derive(Debug, Default)]
struct Link {
    /// Since when this member expects a message on this link.
    awaited: Option<u64>,
    /// Since when the link is being checked.
    checked: Option<u64>,
    /// Until then, a relayed probe of this peer is no reason for a check. Otherwise checks would cause each other.
    trusted_until: u64,
    /// The first probe whose echo came through another member. The direct echo may be only a moment behind.
    first_relayed: Option<u64>,
    detour: Option<Detour>,
}

#[derive(Clone, Copy, Debug)]
struct Detour {
    via: u64,
    since: u64,
    echoed: u64,
    round_trip_ms: u64,
}

impl Relay {
    pub fn new(id: u64, election_ticks: u64) -> Relay {
        Relay { id, election_ticks, ..Relay::default() }
    }

    /// Replicas use only direct links, and carry nothing. This member may be among them.
    pub fn set_replicas(&mut self, replicas: Vec<u64>) {
        self.replicas = replicas;
    }

    /// The member that carries the messages to `peer`, if they do not take the direct link.
    pub fn via(&self, peer: u64) -> Option<u64> {
        self.links.get(&peer)?.detour.map(|detour| detour.via)
    }

    /// What consensus needs to know.
    pub fn links(&self) -> Links {
        let relayed = self.links.iter().filter_map(|(peer, link)| Some((*peer, link.detour?.round_trip_ms))).collect();
        Links { relayed, round_trips_ms: self.survey.round_trips_ms() }
    }

    /// The voters that must not be counted on when the member `removed` goes: those that this member reaches only
    /// through it, or one end of each link that this member itself bridges.
    pub fn stranded_without(&self, removed: u64, voters: &[u64]) -> Vec<u64> {
        let bridges = |one, other| removed == self.id && self.carries(one, other) && self.carries(other, one);
        let is_stranded =
            |id| self.via(id) == Some(removed) || voters.iter().any(|other| *other < id && bridges(*other, id));
        voters.iter().copied().filter(|id| is_stranded(*id)).collect()
    }

    /// Whether `origin` has lately found its way to `destination` through this member. Only then may it ask this member
    /// to pass on a keep-alive or a snapshot.
    pub fn carries(&self, origin: u64, destination: u64) -> bool {
        self.carried.contains_key(&(origin, destination))
    }

    /// Returns what to send for this message: the message itself, or an envelope for another peer.
    pub fn address(&mut self, message: Message) -> Message {
        let Some(link) = self.links.get_mut(&message.to()) else { return message };
        link.awaited.get_or_insert(self.now);
        let Some(Detour { via, .. }) = link.detour else { return message };
        sometimes!("message took a detour");
        Envelope::around(self.id, &message).hop(self.id, via)
    }

    /// A message of Raft, or a part of one, has arrived on the direct link from this peer.
    pub fn heard(&mut self, peer: u64) {
        self.links.entry(peer).and_modify(|link| link.awaited = None);
    }

    /// Handles a tick of consensus. `members` may include this one, and `leader` is 0 if none is known.
    pub fn tick(&mut self, time: Instant, members: &[u64], leader: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        let takes_part = |id: &u64| !self.replicas.contains(id) && !self.replicas.contains(&self.id);
        let members = Vec::from_iter(members.iter().copied().filter(takes_part));
        self.now += 1;
        let (now, election) = (self.now, self.election_ticks);
        for (peer, link) in self.links.extract_if(.., |peer, _| !members.contains(peer)) {
            effects.extend(link.detour.map(|_| Effect::Routed { peer, via: None }));
        }
        self.carried.retain(|_, at| now - *at <= election);
        self.leader = leader;
        if self.links.values().any(|link| link.detour.is_some()) {
            self.survey.until = now + election;
        }
        let may_probe = self.congestion.tick(now, election);
        let surveys = self.survey.tick(now, time, election) && may_probe;
        for &peer in members.iter().filter(|peer| **peer != self.id) {
            let link = self.links.entry(peer).or_default();
            let was_heard = link.awaited.is_none();
            if peer == leader {
                link.awaited.get_or_insert(now);
            }
            if link.detour.take_if(|detour| now - detour.echoed > election).is_some() {
                sometimes!("detour given up because it echoed nothing");
                link.checked = Some(now);
                effects.push(Effect::Routed { peer, via: None });
            }
            if link.awaited.is_some_and(|since| now - since >= PATIENCE_TICKS) {
                link.checked.get_or_insert(now);
            }
            // A peer that sends messages and never an echo does not relay.
            link.checked.take_if(|since| was_heard && link.detour.is_none() && now - *since > election);
            let probe = Envelope { origin: self.id, destination: peer, content: Content::Probe { tick: now } };
            effects.extend(surveys.then(|| Effect::Send(probe.clone().hop(self.id, peer).into())));
            let Some(age) = link.checked.map(|since| now - since) else { continue };
            let fresh = link.detour.filter(|detour| now - detour.echoed < STALE_TICKS);
            let is_due = match link.detour {
                Some(_) => fresh.is_none() || age.is_multiple_of(PATIENCE_TICKS),
                None => age < election || age.is_multiple_of(IDLE_TICKS),
            };
            let is_tried = |hop: &&u64| match fresh {
                _ if **hop == peer => !surveys,
                Some(detour) => **hop == detour.via,
                None => **hop != self.id && age >= PATIENCE_TICKS && !mutation!(DetourNeverTried),
            };
            let hops = members.iter().filter(|_| is_due && may_probe).filter(is_tried);
            effects.extend(hops.map(|hop| Effect::Send(probe.clone().hop(self.id, *hop).into())));
        }
        effects
    }

    /// Handles an envelope that has arrived on the direct link from `from`.
    pub fn receive(&mut self, time: Instant, from: u64, envelope: Envelope) -> Option<Effect> {
        let Envelope { origin, destination, .. } = envelope;
        if !self.links.contains_key(&from) || origin == destination {
            return None;
        }
        if destination != self.id {
            return self.carry(from, envelope);
        }
        let (now, link) = (self.now, self.links.get_mut(&origin)?);
        if let Content::Echo { tick } = envelope.content {
            self.congestion.echoed(from, tick, now, self.election_ticks);
        }
        match envelope.content {
            Content::Probe { .. } if origin == self.leader => self.survey.until = now + self.election_ticks,
            Content::Echo { tick } if from == origin => self.survey.echoed(origin, tick, now, time),
            _ => {}
        }
        match envelope.content {
            Content::Message { bytes, .. } => Some(Effect::Deliver(bytes)),
            Content::Probe { tick } => {
                // The peer doubts the link. If only one direction is cut, this member may not have noticed yet.
                if from != origin && now >= link.trusted_until {
                    link.checked.get_or_insert(now);
                }
                let echo = Envelope { origin: self.id, destination: origin, content: Content::Echo { tick } };
                Some(Effect::Send(echo.hop(self.id, from).into()))
            }
            Content::Echo { tick } if link.checked.is_none_or(|since| tick < since) => None,
            Content::Echo { .. } if from == origin => link.works(origin, now, self.election_ticks),
            Content::Echo { tick } if link.detour.is_none() && *link.first_relayed.get_or_insert(tick) >= tick => None,
            Content::Echo { tick } => {
                link.echoed_through(origin, from, now, self.survey.since_ms(tick, time).unwrap_or(u64::MAX))
            }
        }
    }

    /// An envelope is carried only from its origin to its destination, so it cannot circle.
    fn carry(&mut self, from: u64, envelope: Envelope) -> Option<Effect> {
        let to = envelope.destination;
        if from != envelope.origin || !self.links.contains_key(&to) {
            return None;
        }
        if let Content::Echo { .. } = envelope.content {
            self.carried.insert((to, from), self.now);
        }
        Some(Effect::Send(envelope.hop(self.id, to).into()))
    }
}

impl Link {
    /// A detour lasts for an election time-out at least, so a link that flaps does not reorder messages all the time.
    fn works(&mut self, peer: u64, now: u64, election_ticks: u64) -> Option<Effect> {
        let is_kept = |detour: Detour| now - detour.since < election_ticks && now - detour.echoed < STALE_TICKS;
        if self.detour.is_some_and(|detour| is_kept(detour) || mutation!(DetourKept)) {
            return None;
        }
        let former = std::mem::replace(self, Link { trusted_until: now + election_ticks, ..Link::default() });
        sometimes!(former.detour.is_some(), "direct link used again");
        former.detour.map(|_| Effect::Routed { peer, via: None })
    }

    fn echoed_through(&mut self, peer: u64, via: u64, now: u64, round_trip_ms: u64) -> Option<Effect> {
        match &mut self.detour {
            Some(detour) if detour.via == via => *detour = Detour { echoed: now, round_trip_ms, ..*detour },
            Some(detour) if now - detour.echoed < STALE_TICKS => {}
            _ => {
                sometimes!(self.detour.is_some(), "detour replaced by another");
                self.detour = Some(Detour { via, since: now, echoed: now, round_trip_ms });
                return Some(Effect::Routed { peer, via: Some(via) });
            }
        }
        None
    }
}
