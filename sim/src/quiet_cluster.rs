//! A quiet cluster: messages arrive at once and in order, disks respond at once, and all clocks agree.
//!
//! Tests use this cluster to inject a single failure while everything else is healthy. Most of these tests make the
//! disk of one member fail with [`MemDisk::crash_after`](crate::disk::MemDisk::crash_after). Nothing here is
//! random.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockstep_core::member::apply::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::raft::{Input, Role, Stamp};
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::mvccpb::KeyValue;
use lockstep_proto::raftpb::Message;

use crate::disk::Loss;
use crate::member::{Event, Setup, SimMember};

const TICK_MS: u64 = 100;
/// An election must succeed within this many ticks. They suffice for several elections, so a healthy cluster has a
/// leader by then.
const PATIENCE_TICKS: usize = 400;
/// A cluster that is still active after this many rounds is considered to be in an endless loop.
const SETTLE_ROUNDS: usize = 10_000;

/// A cluster without faults, delays or randomness.
pub struct QuietCluster {
    members: BTreeMap<u64, SimMember>,
    network: VecDeque<Box<Message>>,
    now: Instant,
    replies: BTreeMap<(u64, u64), Result<Response, EtcdError>>,
    /// Members that have stopped on their own since the last [`QuietCluster::take_died`], and why.
    died: Vec<(u64, String)>,
    stamps: BTreeSet<Stamp>,
}

impl QuietCluster {
    /// Creates a cluster of members that have never been started. Each has an empty disk.
    pub fn new(setup: &Setup) -> QuietCluster {
        QuietCluster::of((1..=setup.members).map(|id| (id, SimMember::new(id, setup.clone()))).collect())
    }

    /// Creates a cluster that consists of this one member, which keeps its disk.
    pub fn alone(member: SimMember) -> QuietCluster {
        QuietCluster::of(BTreeMap::from([(member.id(), member)]))
    }

    fn of(members: BTreeMap<u64, SimMember>) -> QuietCluster {
        QuietCluster {
            members,
            network: VecDeque::new(),
            now: Instant(0),
            replies: BTreeMap::new(),
            died: Vec::new(),
            stamps: BTreeSet::new(),
        }
    }

    pub fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    pub fn member(&self, id: u64) -> &SimMember {
        &self.members[&id]
    }

    pub fn boot(&mut self, id: u64) -> Result<(), String> {
        let events = self.members.get_mut(&id).expect("a member").boot()?;
        self.happened(id, events);
        Ok(())
    }

    pub fn crash(&mut self, id: u64, loss: Loss, choose: &mut dyn FnMut(usize) -> usize) {
        self.members.get_mut(&id).expect("a member").crash(loss, choose);
        self.network.retain(|message| message.to() != id);
        // If a member was sending a snapshot to the crashed member, it learns here that the transfer has failed.
        // All other members ignore this input.
        for member in self.members.values_mut().filter(|member| member.id() != id) {
            member.input(Input::SnapshotSent { to: id, ok: false });
        }
    }

    /// Delivers messages and runs the members until nothing is left to do, or until a member stops on its own. The
    /// stores do not commit.
    pub fn settle(&mut self) {
        for _ in 0..SETTLE_ROUNDS {
            let mut moved = false;
            for message in std::mem::take(&mut self.network) {
                if let Some(member) = self.members.get_mut(&message.to()) {
                    member.input(Input::Message(message));
                }
            }
            for id in self.ids() {
                moved |= self.work(id);
                if !self.died.is_empty() {
                    return;
                }
            }
            if !moved && self.network.is_empty() {
                return;
            }
        }
        panic!("the cluster does not become quiet");
    }

    pub fn tick(&mut self) {
        self.now.0 += TICK_MS;
        for member in self.members.values_mut() {
            member.input(Input::Tick);
        }
        self.settle();
    }

    /// Ticks until there is a leader, and returns its id. Returns `None` if a member stops on its own before that.
    pub fn elect(&mut self) -> Option<u64> {
        for _ in 0..PATIENCE_TICKS {
            if !self.died.is_empty() {
                return None;
            }
            if let Some(leader) = self.leader() {
                return Some(leader);
            }
            self.tick();
        }
        panic!("no leader is elected: {:?}", self.members.values().map(|m| m.status()).collect::<Vec<_>>());
    }

    /// The id of the leader that a majority follows. `None` if there is no such leader, or if the leader's log has
    /// entries that are not committed yet.
    pub fn leader(&self) -> Option<u64> {
        let statuses: Vec<_> = self.members.values().filter_map(|m| m.status()).collect();
        let leads = |id, term| statuses.iter().filter(|s| s.leader == id && s.term == term).count();
        let leader = statuses.iter().find(|s| {
            s.role == Role::Leader && s.commit == s.last_index && 2 * leads(s.id, s.term) > self.members.len()
        });
        leader.map(|s| s.id)
    }

    pub fn propose(&mut self, id: u64, request: InternalRaftRequest) -> Option<(u64, u64)> {
        let expires = Instant(self.now.0 + 60_000);
        let request = self.members.get_mut(&id)?.propose(request, expires)?;
        Some((id, request))
    }

    /// See [`SimMember::grant_any`].
    pub(crate) fn grant_any(&mut self, id: u64, ttl_s: i64) -> Option<(i64, u64)> {
        self.members.get_mut(&id)?.grant_any(ttl_s, Instant(self.now.0 + 60_000))
    }

    /// The stamps of the proposals that members have forwarded.
    pub(crate) fn stamps(&self) -> &BTreeSet<Stamp> {
        &self.stamps
    }

    /// Returns the response to this request, and forgets it: a second call returns `None`.
    pub fn reply(&mut self, request: (u64, u64)) -> Option<Result<Response, EtcdError>> {
        self.replies.remove(&request)
    }

    pub fn take_died(&mut self) -> Vec<(u64, String)> {
        std::mem::take(&mut self.died)
    }

    /// Does one step of a running compaction. Then closes the current batch of the store and commits it.
    pub fn commit_store(&mut self, id: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.compaction_due();
        member.commit_due();
        let events = member.apply(usize::MAX);
        self.happened(id, events);
        self.store_step(id);
    }

    /// Starts a defragmentation of the store; [`QuietCluster::store_step`] carries it out step by step.
    pub fn defragment(&mut self, id: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.defragment();
        let events = member.apply(usize::MAX);
        self.happened(id, events);
    }

    /// Lets the backend commit one batch or do one step of a defragmentation.
    pub fn store_step(&mut self, id: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let mut events = member.store_commit();
        events.extend(member.apply(usize::MAX));
        self.happened(id, events);
    }

    /// Reads a key from this member's newest view.
    pub fn get(&self, id: u64, key: &[u8]) -> Option<KeyValue> {
        let view = self.members[&id].view()?;
        let found = view.range(key, b"", RangeOptions::default()).expect("the newest view is readable");
        found.kvs.into_iter().next()
    }

    fn work(&mut self, id: u64) -> bool {
        let mut moved = false;
        loop {
            let member = self.members.get_mut(&id).expect("a member");
            let events =
                if member.queues().inputs > 0 { Some(member.step(self.now)) } else { member.work_without_commit() };
            let Some(events) = events else { return moved };
            moved = true;
            self.happened(id, events);
        }
    }

    fn happened(&mut self, id: u64, events: Vec<Event>) {
        for event in events {
            match event {
                Event::Send(message) => {
                    self.stamps.extend(Stamp::decode(message.context()));
                    self.network.push_back(message);
                }
                Event::Reply { request, result } => drop(self.replies.insert((id, request), result)),
                Event::SnapshotEnded { sender, ok } => {
                    if let Some(sender) = self.members.get_mut(&sender) {
                        sender.input(Input::SnapshotSent { to: id, ok });
                    }
                }
                Event::Died(reason) => self.died.push((id, reason)),
                _ => {}
            }
        }
    }
}
