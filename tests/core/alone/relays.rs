//! The relays of a cluster on links that fail, with a leader's heartbeats as the only traffic. Each member finds the
//! way that the links allow, in the time that the manual gives, and tells the truth about it.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::Mutation;
use lockstep_core::member::relay::{Content, Effect, Envelope, Relay, Throttle};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::raftpb::{Message, MessageType};
use lockstep_sim::random::Random;
use prost::Message as _;

use crate::search::{self, Component, Operation, reached};

const TICK_MS: u64 = 100;
const ELECTION_MS: u64 = 10 * TICK_MS;
/// After this time, each detour is in place or gone, and all needless probes have ended.
const SETTLES_MS: u64 = 4 * ELECTION_MS;
/// A probe and its echo on a detour, and then a heartbeat and its answer.
const HOPS: u64 = 8;

struct Relays {
    /// The running members. `None` for one that does not relay.
    members: BTreeMap<u64, Option<Relay>>,
    ids: Vec<u64>,
    plain: u64,
    leader: u64,
    cut: BTreeSet<(u64, u64)>,
    delay_ms: u64,
    now_ms: u64,
    changed_ms: u64,
    /// By their arrival.
    flying: BTreeMap<u64, Vec<Message>>,
    probed_ms: u64,
    /// When the leader has last heard each follower.
    answered_ms: BTreeMap<u64, u64>,
    /// What the effects have told of each detour: its member in the middle, and its beginning.
    routed: BTreeMap<(u64, u64), (u64, u64)>,
}

impl Component for Relays {
    const NAME: &str = "relays";
    const FIXED_SEEDS: u64 = 100;
    const MOST_STEPS: u64 = 16;
    const OPERATIONS: &[Operation<Relays>] = &[
        ("cut a link of the leader", 4, Relays::cut_and_time),
        ("cut any link", 3, Relays::cut_any),
        ("restore a link", 3, Relays::restore),
        ("stop or start a member", 2, Relays::toggle),
        ("stop a member that relays", 2, Relays::stop_relay),
        ("elect", 1, Relays::elect),
        ("pass time", 3, |relays, random| relays.pass(random.below(2 * ELECTION_MS))),
        ("settle", 2, Relays::finish),
        ("send as a stranger", 1, Relays::intrude),
        ("throttle", 1, |_, random| throttle(random)),
        ("congest", 1, |_, random| congest(random)),
    ];
    const DEEP_STATES: &[&str] = &[
        "detour timed",
        "detour replaced by another",
        "detour given up because it echoed nothing",
        "direct link used again",
        "survey judged",
    ];
    const MUTANTS: &[Mutation] = &[Mutation::DetourNeverTried, Mutation::DetourKept];

    fn new(random: &mut Random) -> Relays {
        let ids = Vec::from_iter(1..=*random.pick(&[3, 3, 4, 5]));
        let (members, cut, flying, answered_ms, routed, [now_ms, changed_ms, probed_ms]) = Default::default();
        let (plain, leader, delay_ms) = (*random.pick(&[0, 0, 0, 2]), *random.pick(&ids), *random.pick(&[1, 5, 20]));
        note!("{ids:?}, leader {leader}, plain {plain}, {delay_ms} ms");
        let mut relays = Relays {
            members,
            ids,
            plain,
            leader,
            cut,
            delay_ms,
            now_ms,
            changed_ms,
            flying,
            probed_ms,
            answered_ms,
            routed,
        };
        relays.ids.clone().into_iter().for_each(|id| relays.start(id));
        relays
    }

    fn finish(&mut self, _: &mut Random) {
        self.settle();
        let is_whole = self.cut.is_empty() && self.members.len() == self.ids.len() && self.plain == 0;
        assert!(!is_whole || self.probed_ms + TICK_MS < self.now_ms, "a healthy cluster probes");
        for follower in self.followers() {
            let ways = self.ways(self.leader, follower);
            let is_served = self.connects(self.leader, follower) || !ways.is_empty();
            assert_eq!(self.answered_ms.get(&follower) > Some(&(self.now_ms - 2 * TICK_MS)), is_served, "{follower}");
            for (one, other) in [(self.leader, follower), (follower, self.leader)] {
                let Some(relay) = &self.members[&one] else { continue };
                let (via, is_needed) = (relay.via(other), is_served && !self.connects(one, other));
                assert!(via.map_or(!is_needed, |via| is_needed && ways.contains(&via)), "{one} to {other}: {via:?}");
                assert_eq!(relay.links().relayed.get(&other).copied(), via.map(|_| 4 * self.delay_ms));
                for (id, middle) in self.relays().filter(|(id, _)| ![one, other].contains(id)) {
                    assert!(middle.carries(one, other) == (via == Some(id)) || !is_served, "{id}: {one} to {other}");
                    let is_stranded = relay.stranded_without(id, &[one, other]).contains(&other);
                    let bridges = via == Some(id) && self.via(other, one) == via;
                    assert_eq!(is_stranded, via == Some(id));
                    assert!(!is_served || middle.stranded_without(id, &[one, other]).len() == usize::from(bridges));
                }
            }
        }
        self.check_survey();
    }
}

impl Relays {
    /// While the leader has a detour, the members that hear it know their direct links.
    fn check_survey(&self) {
        if self.followers().into_iter().all(|id| self.via(self.leader, id).is_none()) {
            return;
        }
        reached("survey judged");
        for (id, relay) in self.relays().filter(|(id, _)| self.connects(*id, self.leader)) {
            let direct = self.relays().filter(|(peer, _)| *peer != id && self.connects(id, *peer));
            let expected = BTreeMap::from_iter(direct.map(|(peer, _)| (peer, 2 * self.delay_ms)));
            assert_eq!(relay.links().round_trips_ms, expected, "member {id}");
        }
    }

    fn cut_and_time(&mut self, random: &mut Random) {
        self.settle();
        self.pass(random.below(TICK_MS));
        let (leader, follower) = (self.leader, self.follower(random));
        let was_direct = self.connects(leader, follower);
        let both = [(leader, follower), (follower, leader)];
        let links = *random.pick(&[&both[..1], &both[1..], &both]);
        self.change(format!("{links:?}")).cut.extend(links);
        if was_direct && !self.ways(leader, follower).is_empty() {
            self.demand_answer(follower, if links.len() == 2 { 6 } else { 8 });
        }
    }

    /// A detour that returns no echo for four ticks is replaced.
    fn stop_relay(&mut self, random: &mut Random) {
        self.settle();
        let follower = self.follower(random);
        let Some(via) = self.via(self.leader, follower) else { return };
        self.stop(via);
        if !self.ways(self.leader, follower).is_empty() {
            self.demand_answer(follower, 6);
        }
    }

    /// The leader's next heartbeat comes up to a tick after the detour.
    fn demand_answer(&mut self, follower: u64, ticks: u64) {
        reached("detour timed");
        let in_flight_ms = self.now_ms + 4 * self.delay_ms;
        self.pass((ticks + 1) * TICK_MS + HOPS * self.delay_ms);
        assert!(self.answered_ms[&follower] > in_flight_ms, "the detour to {follower} is late");
    }

    fn cut_any(&mut self, random: &mut Random) {
        let (one, other) = (*random.pick(&self.ids), *random.pick(&self.ids));
        let links = [(one, other), (other, one)].into_iter().take(random.between(1, 2) as usize);
        let links = Vec::from_iter(links.filter(|_| one != other));
        self.change(format!("{links:?}")).cut.extend(links);
    }

    /// A direct echo ends a detour that has lasted for an election timeout.
    fn restore(&mut self, random: &mut Random) {
        let Some(&(one, other)) = self.cut.iter().nth(random.below(self.cut.len() as u64 + 1) as usize) else { return };
        self.change(format!("{one}, {other}")).cut.retain(|link| ![(one, other), (other, one)].contains(link));
        if let Some(&(_, since_ms)) = self.routed.get(&(one, other)).filter(|_| random.permille(500)) {
            self.pass((since_ms + ELECTION_MS).saturating_sub(self.now_ms) + 3 * TICK_MS + 2 * self.delay_ms);
            let is_renewed = self.routed.get(&(one, other)).is_some_and(|(_, since)| *since > since_ms);
            assert!(self.via(one, other).is_none() || is_renewed || !self.connects(one, other), "a needless detour");
        }
    }

    fn toggle(&mut self, random: &mut Random) {
        match *random.pick(&self.ids) {
            id if id == self.leader => {}
            id if self.members.contains_key(&id) => self.stop(id),
            id => self.start(id),
        }
    }

    fn elect(&mut self, random: &mut Random) {
        let leader = *random.pick(&Vec::from_iter(self.members.keys().copied()));
        self.change(format!("{leader}")).leader = leader;
    }

    /// An envelope takes one hop, and only between members.
    fn intrude(&mut self, random: &mut Random) {
        let (id, peer, now) = (self.leader, self.follower(random), Instant(self.now_ms));
        let Some(Some(relay)) = self.members.get_mut(&id) else { return };
        let content = Content::Probe { tick: 0 };
        let third = self.ids.iter().copied().find(|other| ![id, peer].contains(other)).expect("three members");
        for (from, origin, destination) in
            [(9, 9, peer), (9, peer, id), (peer, 9, id), (peer, peer, 9), (peer, peer, peer), (peer, third, peer)]
        {
            assert_eq!(relay.receive(now, from, Envelope { origin, destination, content: content.clone() }), None);
        }
    }

    fn start(&mut self, id: u64) {
        let relay = (id != self.plain).then(|| Relay::new(id, ELECTION_MS / TICK_MS));
        self.change(format!("{id} starts")).members.insert(id, relay);
    }

    fn stop(&mut self, id: u64) {
        self.change(format!("{id} stops")).members.remove(&id);
        self.routed.retain(|(from, _), _| *from != id);
    }

    fn change(&mut self, what: String) -> &mut Relays {
        note!("  {} ms: {what}", self.now_ms);
        self.changed_ms = self.now_ms;
        self
    }

    fn settle(&mut self) {
        self.pass((self.changed_ms + SETTLES_MS).saturating_sub(self.now_ms));
    }

    fn pass(&mut self, time_ms: u64) {
        for _ in 0..time_ms {
            self.now_ms += 1;
            self.flying.remove(&self.now_ms).into_iter().flatten().for_each(|hop| self.arrive(hop));
            // Each member ticks at another time.
            let id = self.now_ms % TICK_MS * 73 % TICK_MS / 17;
            if self.now_ms % TICK_MS * 73 % TICK_MS == 17 * id && self.members.contains_key(&id) {
                self.tick(id);
            }
        }
    }

    fn tick(&mut self, id: u64) {
        let relay = self.members.get_mut(&id).expect("it runs").as_mut();
        let effects = relay.map(|relay| relay.tick(Instant(self.now_ms), &self.ids, self.leader));
        effects.into_iter().flatten().for_each(|effect| self.carry_out(id, effect));
        for peer in self.ids.clone() {
            assert_eq!(self.via(id, peer), self.routed.get(&(id, peer)).map(|(via, _)| *via), "an untold route");
            if id == self.leader && peer != id {
                self.send(id, peer, MessageType::MsgHeartbeat);
            }
        }
    }

    fn send(&mut self, from: u64, to: u64, kind: MessageType) {
        let message = Message { r#type: Some(kind as i32), from: Some(from), to: Some(to), ..Message::default() };
        let hop = match self.members.get_mut(&from).expect("it runs") {
            Some(relay) => relay.address(message),
            None => message,
        };
        self.flying.entry(self.now_ms + self.delay_ms).or_default().push(hop);
    }

    fn arrive(&mut self, hop: Message) {
        let (from, to, now) = (hop.from(), hop.to(), Instant(self.now_ms));
        let Some(relay) = self.members.get_mut(&to).filter(|_| !self.cut.contains(&(from, to))) else { return };
        match (Envelope::read(&hop), relay) {
            (Some(envelope), Some(relay)) => {
                relay.receive(now, from, envelope).into_iter().for_each(|effect| self.carry_out(to, effect));
            }
            (Some(_), None) => {}
            (None, relay) => {
                relay.iter_mut().for_each(|relay| relay.heard(from));
                self.deliver(to, &hop);
            }
        }
    }

    fn deliver(&mut self, id: u64, message: &Message) {
        assert_eq!(message.to(), id);
        match message.r#type() {
            MessageType::MsgHeartbeat => self.send(id, message.from(), MessageType::MsgHeartbeatResp),
            _ => _ = self.answered_ms.insert(message.from(), self.now_ms),
        }
    }

    fn carry_out(&mut self, id: u64, effect: Effect) {
        match effect {
            Effect::Deliver(bytes) => self.deliver(id, &Message::decode(bytes).expect("a message")),
            Effect::Send(hop) => {
                assert!(hop.from() == id && hop.to() != id);
                self.probed_ms = self.now_ms;
                self.flying.entry(self.now_ms + self.delay_ms).or_default().push(*hop);
            }
            Effect::Routed { peer, via } => {
                note!("  {} ms: {id} sends to {peer} through {via:?}", self.now_ms);
                let former = self.routed.remove(&(id, peer));
                // A detour that works is not given up before an election timeout, and only for the direct link.
                if let Some((before, since_ms)) =
                    former.filter(|(_, since_ms)| self.changed_ms + ELECTION_MS < *since_ms)
                {
                    assert!(via.is_none() && since_ms + ELECTION_MS <= self.now_ms + TICK_MS, "{before} has worked");
                }
                let is_sound = self.connects(id, peer) && self.changed_ms + ELECTION_MS < self.now_ms;
                assert!(via.is_none() || !is_sound, "a detour beside a link that works");
                self.routed.extend(via.map(|via| ((id, peer), (via, self.now_ms))));
            }
        }
    }

    fn relays(&self) -> impl Iterator<Item = (u64, &Relay)> {
        self.members.iter().filter_map(|(id, relay)| Some((*id, relay.as_ref()?)))
    }

    fn via(&self, from: u64, to: u64) -> Option<u64> {
        self.members.get(&from)?.as_ref()?.via(to)
    }

    fn followers(&self) -> Vec<u64> {
        self.members.keys().copied().filter(|id| *id != self.leader).collect()
    }

    fn follower(&self, random: &mut Random) -> u64 {
        *random.pick(&Vec::from_iter(self.ids.iter().copied().filter(|id| *id != self.leader)))
    }

    fn connects(&self, one: u64, other: u64) -> bool {
        [(one, other), (other, one)].iter().all(|link| self.members.contains_key(&link.0) && !self.cut.contains(link))
    }

    /// The members through which these two can reach each other.
    fn ways(&self, one: u64, other: u64) -> Vec<u64> {
        let joins =
            |via: &u64| [one, other].iter().all(|end| ![*via, self.plain].contains(end) && self.connects(*end, *via));
        self.relays().map(|(id, _)| id).filter(joins).collect()
    }
}

/// Bursts grow while round trips stay short. Otherwise they are halved, and the sender rests.
fn throttle(random: &mut Random) {
    let (mut throttle, base_ms, mut quickest_ms) = (Throttle::default(), random.below(200), u64::MAX);
    let (smallest, slow_permille) = (throttle.burst_bytes(), *random.pick(&[0, 100, 500]));
    for _ in 0..80 {
        let most_ms = if random.permille(slow_permille) { *random.pick(&[80, 2_000]) } else { 20 };
        let (took_ms, before) = (base_ms + random.below(most_ms), throttle.burst_bytes());
        quickest_ms = quickest_ms.min(took_ms);
        let expected = match took_ms - quickest_ms {
            delay_ms if delay_ms < 20 + quickest_ms / 4 => (0, (before + before / 4).min(4 << 20)),
            delay_ms => ((3 * delay_ms).min(3_000), (before / 2).max(smallest)),
        };
        assert_eq!((throttle.rest_ms(took_ms), throttle.burst_bytes()), expected, "{took_ms} after {quickest_ms} ms");
    }
}

/// A follower probes a silent leader, unless several links return only late echoes. It then leaves them to an election.
fn congest(random: &mut Random) {
    let (mut relay, late_links, has_timely_echo) = (Relay::new(1, 10), random.between(1, 3), random.permille(300));
    let mut probing_ticks = Vec::new();
    for tick in 1..=70 {
        let now = Instant(tick * TICK_MS);
        if !relay.tick(now, &[1, 2, 3, 4, 5], 2).is_empty() {
            probing_ticks.push(tick);
        }
        let echoes = (3..3 + late_links).map(|origin| (origin, 1)).chain(has_timely_echo.then_some((3, tick)));
        for (origin, probed) in echoes.filter(|_| tick == 20) {
            relay.receive(now, origin, Envelope { origin, destination: 1, content: Content::Echo { tick: probed } });
        }
    }
    let probes = |ticks: std::ops::Range<u64>| probing_ticks.iter().any(|tick| ticks.contains(tick));
    assert_eq!((probes(21..41), probes(50..71)), (late_links == 1 || has_timely_echo, true), "{probing_ticks:?}");
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Relays>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Relays>();
}
