//! What a member does with a client's write before consensus gets it: the quotas of tenants, and the fair gates.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::apply::alarm::fits_quota;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::driver::{BATCH_WAIT_MS, ToConsensus, admission};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, Passed, Proposals, Ticket, cost, work};
use lockstep_core::member::jobs::quota::{self, Recheck};
use lockstep_core::member::membership::replica;
use lockstep_core::member::raft::{Input, Proposal, ReadRequest};
use lockstep_core::member::tenants::history::{self, Space, Writing};
use lockstep_core::member::tenants::{Reserved, Tenants};
use lockstep_core::mutation;
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use prost::Message;

use super::calls::Tokens;
use super::{Event, Process, SimMember};
use crate::history::{Charge, Turn, Weighed};
use crate::knobs::Knobs;

/// Zero means: as in the server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    pub gate_bytes: u64,
    pub sweep_keys: usize,
    pub commit_ms: u64,
}

pub(super) struct Turns {
    pub tenants: Arc<Tenants>,
    pub tokens: Arc<Tokens>,
    /// The requests whose answers stay deferred, each with the view that was published with its answer.
    pub deferred: BTreeMap<u64, Option<Arc<View>>>,
    gates: Proposals<(u64, Bytes)>,
    /// The writes without an answer, by their ids.
    open: BTreeMap<u64, Write>,
    /// The writes that have not fitted into the store's quota at first sight. Each has a read with its own id.
    pub short: BTreeMap<u64, Short>,
}

pub(super) struct Short {
    pub has_read: bool,
    client: u64,
    request: InternalRaftRequest,
    times: (Instant, Instant),
}

struct Write {
    cost: u64,
    expires: Instant,
    place: Result<Passed, Ticket>,
    waits_until: Instant,
    reserved: (Reserved, Writing),
}

impl Turns {
    pub(super) fn new(limits: Limits) -> Turns {
        let gates = if limits.gate_bytes == 0 { Proposals::default() } else { Proposals::new(limits.gate_bytes) };
        let (tenants, tokens, deferred, open, short) = Default::default();
        Turns { tenants, tokens, deferred, gates, open, short }
    }
}

impl SimMember {
    /// Only members with an odd id sweep small deletions, so that the checkers compare both ways.
    pub(crate) fn with_limits(mut self, knobs: &Knobs) -> SimMember {
        let sweep_keys = (knobs.sweep_keys * (self.id % 2)) as usize;
        self.limits = Limits { gate_bytes: knobs.gate_bytes, sweep_keys, commit_ms: knobs.store_commit_ms };
        self
    }

    pub(crate) fn commit_wait_ms(&self) -> u64 {
        if self.limits.commit_ms == 0 { BATCH_WAIT_MS } else { self.limits.commit_ms }
    }

    pub(crate) fn has_tenant(&self, name: &str) -> bool {
        self.process.as_ref().is_some_and(|process| process.turns.tenants.named(name).is_ok())
    }

    /// Like [`SimMember::propose`], for a request that takes turns with those of other clients.
    pub(crate) fn propose_in_turn(
        &mut self,
        client: u64,
        mut request: InternalRaftRequest,
        now: Instant,
        expires: Instant,
    ) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        request.header.get_or_insert_default().id = id;
        let write = Short { has_read: false, client, request, times: (now, expires) };
        let is_replica = self.has_replica_flag && replica::lacks_vote(process.apply.applier().membership(), self.id);
        if is_replica || write.fits(self.setup.quota_bytes, process.view.size_bytes()) {
            self.enter(now, id, &write);
        } else {
            process.requests.insert(id);
            process.turns.short.insert(id, write);
            process.input(Input::Read(ReadRequest { id, expires }));
        }
        Some(id)
    }

    fn enter(&mut self, now: Instant, id: u64, write: &Short) {
        let (Some(process), quota_bytes) = (&mut self.process, self.setup.quota_bytes.unwrap_or(u64::MAX)) else {
            return;
        };
        let entered =
            process.enter((now, write.times.1), (write.client, id), &write.request, quota_bytes, &mut self.events);
        self.events.extend(entered.err().map(|error| Event::Reply { request: id, result: Err(error) }));
    }

    fn recheck(&mut self, id: u64, write: Short) {
        let (Some(process), (sent, expires)) = (&mut self.process, write.times) else { return };
        // A server waits longer for a compaction, but the bounds of liveness know nothing of that.
        let is_overdue = self.now.saturating_since(sent) >= self.setup.raft.election_ticks as u64 * 50;
        let fits = |size_bytes| write.fits(self.setup.quota_bytes, size_bytes);
        match write.has_read.then(|| quota::recheck(self.id, &process.view, fits, is_overdue)) {
            Some(Recheck::Admit) => self.enter(self.now, id, &write),
            Some(Recheck::Refuse { alarm }) => {
                // A rough bound, which does not rely on the product's estimate.
                let most_bytes = process.view.size_bytes() + 2 * write.request.encoded_len() as u64 + 8_192;
                assert!(Some(most_bytes) >= self.setup.quota_bytes, "a write is refused although there is space");
                assert!(alarm.is_none() || !quota::is_shrinking(&process.view), "an alarm during a compaction");
                alarm.map(|alarm| process.propose_own(self.id, *alarm, expires, None));
                self.events.push(Event::Reply { request: id, result: Err(EtcdError::NoSpace) });
            }
            _ => process.turns.short.extend((self.now < expires).then_some((id, write))),
        }
    }

    /// The caller will read the rows of this request's answer itself.
    pub(crate) fn leave_deferred(&mut self, id: u64) {
        if let Some(process) = &mut self.process {
            process.turns.deferred.insert(id, None);
        }
    }

    pub(crate) fn take_view_of_answer(&mut self, id: u64) -> Option<Arc<View>> {
        self.process.as_mut()?.turns.deferred.remove(&id)?
    }

    /// The client of a write has left. A proposal that was sent keeps its turn and its space in the quota.
    pub(crate) fn give_up(&mut self, id: u64) {
        let Some(process) = &mut self.process else { return };
        if process.proposed.remove(&id).is_some() {
            process.to_consensus.push(ToConsensus::Withdraw(id));
        }
        process.turns.short.remove(&id);
        let Some(write) = process.turns.open.get_mut(&id) else { return };
        if write.place.is_err() {
            process.leave(self.now, id, false, &mut self.events);
        } else if mutation!(TimeoutFreesQuota) {
            drop(std::mem::take(&mut write.reserved));
        }
    }

    /// Ends the writes whose time is over, and lets the gates look for a stall.
    pub(crate) fn tick_turns(&mut self) {
        let (Some(process), now) = (&mut self.process, self.now) else { return };
        let is_over = |write: &Write| now >= if write.place.is_ok() { write.expires } else { write.waits_until };
        let expired = process.turns.open.iter().filter(|(_, write)| is_over(write));
        for (id, waits) in Vec::from_iter(expired.map(|(id, write)| (*id, write.place.is_err()))) {
            process.leave(now, id, false, &mut self.events);
            self.events.extend(waits.then_some(Event::Reply { request: id, result: Err(EtcdError::TooManyRequests) }));
        }
        process.turns.gates.tick(now);
        process.admit(now, &mut self.events);
        self.events.push(Event::Turn(Turn::Tick(now)));
        std::mem::take(&mut process.turns.short).into_iter().for_each(|(id, write)| self.recheck(id, write));
    }
}

impl Short {
    fn fits(&self, quota_bytes: Option<u64>, size_bytes: u64) -> bool {
        Command::of(&self.request).is_none_or(|command| fits_quota(quota_bytes, size_bytes, command))
    }
}

impl Process {
    fn enter(
        &mut self,
        (now, expires): (Instant, Instant),
        (client, id): (u64, u64),
        request: &InternalRaftRequest,
        quota_bytes: u64,
        events: &mut Vec<Event>,
    ) -> Result<(), EtcdError> {
        admission::check(&self.status(), self.consensus.consensus().standing())?;
        let (command, data) = (Command::of(request).expect("a known request"), Bytes::from(request.encode_to_vec()));
        let space = Space { quota_bytes, size_bytes: self.view.size_bytes() };
        let flow = self.tenant_of(request).map_or(Flow::numbered(client), |tenant| tenant.flow);
        let (cost, size_of) = (cost::of_write(command, || &self.view), |key: &[u8]| self.view.estimate(key, b"", 1));
        let reserved = admission::reserve(&self.turns.tenants, command, space, &size_of);
        if !self.turns.tenants.is_empty() {
            let (index, fits, is_swept) = (self.view.applied_index(), reserved.is_ok(), self.is_swept());
            let history_bytes = self.turns.tenants.all().map(|tenant| history::bytes_of(tenant)).collect();
            let answer = work::of_answer(&self.view, command, work::Limits::DEFAULT).expect("the store is small");
            let rewritten_bytes = work::rewritten_bytes(command, &size_of);
            let charge = Charge { weight: flow.weight, cost, answer, rewritten_bytes };
            let write = Weighed { id, request: request.clone(), index, fits, is_swept, space, history_bytes, charge };
            events.push(Event::Turn(Turn::Weighed(Box::new(write))));
        }
        let reserved = reserved.map_err(|_| EtcdError::NoSpace)?;
        let key = request.put.as_ref().map(|put| &put.key).filter(|key| self.turns.tenants.of_key(key).is_some());
        let cost = cost + data.len() as u64;
        events.push(Event::Turn(Turn::Arrives { id, flow, cost, of_tenant: key.cloned() }));
        let place = self.turns.gates.enter(now, flow, cost, || (id, data.clone()));
        let waits_until = Instant(now.0 + admission::turn_wait_ms(expires.saturating_since(now)));
        self.turns.open.insert(id, Write { cost, expires, place, waits_until, reserved });
        self.requests.insert(id);
        if let Ok(passed) = place {
            self.pass(id, passed, data, events);
        }
        self.admit(now, events);
        Ok(())
    }

    pub(super) fn leave(&mut self, now: Instant, id: u64, is_applied: bool, events: &mut Vec<Event>) {
        let Some(write) = self.turns.open.remove(&id) else { return };
        match write.place {
            Ok(passed) => self.turns.gates.leave(now, passed, is_applied),
            Err(ticket) => drop(self.turns.gates.withdraw(write.cost, ticket)),
        }
        events.push(Event::Turn(Turn::Leaves { id, is_applied }));
    }

    pub(super) fn admit(&mut self, now: Instant, events: &mut Vec<Event>) {
        while let Some((passed, (id, data))) = self.turns.gates.admit(now) {
            self.pass(id, passed, data, events);
        }
    }

    fn pass(&mut self, id: u64, passed: Passed, data: Bytes, events: &mut Vec<Event>) {
        let write = self.turns.open.get_mut(&id).expect("a write that has ended was withdrawn");
        write.place = Ok(passed);
        let proposal = Proposal { data, expires: write.expires, term: None };
        self.propose_for_client(id, proposal);
        events.push(Event::Turn(Turn::Passes { id }));
    }
}
