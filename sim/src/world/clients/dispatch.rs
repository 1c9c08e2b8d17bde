//! Takes each operation of a client to the actor that serves it, and each answer of a member to whoever waits for it.

use std::sync::Arc;

use lockstep_core::member::apply::Response;
use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::leaderless::Leadership;
use lockstep_core::mvcc::View;

use super::{NO_CONNECTION, Pending, calls, refused};
use crate::check::Seen;
use crate::history::{Operation, Outcome};
use crate::ops::{LeaseOp, LockOp, UserOp, WatchOp};
use crate::world::events::What;
use crate::world::site::{Failure, Phase, Site};
use crate::world::{Simulation, drawing, v2};
use crate::{member, notation, scenario};

const SERVER_TIMEOUT_MS: u64 = 7_000;

impl Simulation {
    /// Draws the next operation of an idle client, or takes a failed one that is to be retried, and sends it.
    pub(in crate::world) fn ask(&mut self, client: u64) -> Result<(), Failure> {
        if self.site.clients_rest() {
            return Ok(());
        }
        let among: Vec<u64> = self.site.endpoints().into_iter().filter(|id| !self.site.is_out(*id)).collect();
        let among = if among.is_empty() { self.site.ids() } else { among };
        let Some(random) = &mut self.clients.random else { return Ok(()) };
        let mut member = *random.pick(&among);
        let (operation, work, retries) = match self.clients.again.remove(&client) {
            Some(failed) => {
                member = *among.iter().find(|id| **id > failed.member).unwrap_or(&among[0]);
                (failed.operation, failed.work, failed.retries - 1)
            }
            None => {
                let sum = self.clients.works.iter().map(|(_, weight, _)| weight).sum();
                let mut ticket = random.below(sum);
                let chosen = self.clients.works.iter().position(|(_, weight, _)| {
                    let found = ticket < *weight;
                    ticket = ticket.saturating_sub(*weight);
                    found
                });
                let work = chosen.expect("the ticket is below the sum");
                let values = self.clients.values.entry(client).or_default();
                let mut fresh = || {
                    *values += 1;
                    format!("{client}.{values}{}", padding(client + *values, self.site.knobs.padding_bytes))
                };
                let (name, _, drawing) = &mut self.clients.works[work];
                let operation = drawing.next(client, random, &mut fresh);
                *self.site.counted.work.entry((*name).to_owned()).or_default() += 1;
                (operation, Some(work), self.site.knobs.retries)
            }
        };
        self.request(client, member, operation, work, retries)
    }

    /// Executes a scripted operation now, or as soon as its client is idle.
    pub(in crate::world) fn play(&mut self, client: u64, member: u64, operation: Operation) -> Result<(), Failure> {
        if self.clients.pending.contains_key(&client) {
            self.clients.backlog.entry(client).or_default().push_back((member, operation));
            return Ok(());
        }
        self.request(client, member, operation, None, 0)
    }

    fn request(
        &mut self,
        client: u64,
        member: u64,
        operation: Operation,
        work: Option<usize>,
        retries: u64,
    ) -> Result<(), Failure> {
        let what = scenario::What::Client { client, member, operation: operation.clone() };
        self.record.push(scenario::Event { at_us: self.site.now_us, what });
        self.clients.operations += 1;
        let number = self.clients.operations;
        let text = format_args!("client {client} asks {member:x} #{number}: {operation}");
        let line = self.site.trace.line(self.site.now_us, text);
        let span = drawing::draw_request(&mut self.site, number, client, member, &operation, line);
        if let Operation::Lease(_) = operation {
            self.site.show_clocks()?;
        }
        self.site.show(&Seen::Asked { number, client, member, operation: &operation })?;
        let by = self.clients.identify(&self.site, client, member);
        let pending = Pending { number, member, operation: operation.clone(), by, work, retries, span, is_held: false };
        self.clients.pending.insert(client, pending);
        if !self.site.is_up(member) || self.site.machines[&member].is_guarded {
            return self.clients.answered(&mut self.site, client, Outcome::Refused { error: NO_CONNECTION.into() });
        }
        let timeout_ms = patience_ms(&self.site);
        let within_us = if let Operation::Api(ask) = &operation { ask.within_us } else { None };
        self.site.after(within_us.unwrap_or(u64::MAX).min(timeout_ms * 1_000), 0, 0, What::TimeOut { client, number });
        if self.site.machines[&member].client_cuts > 0 {
            return Ok(());
        }
        self.serve(client)
    }

    /// Continues the requests that have waited for an election at this member, if it has ended.
    pub(in crate::world) fn serve_held(&mut self, member: u64) -> Result<(), Failure> {
        let held = self.clients.pending.iter().filter(|(_, pending)| pending.is_held && pending.member == member);
        Vec::from_iter(held.map(|(client, _)| *client)).into_iter().try_for_each(|client| self.serve(client))
    }

    /// The request of this client has reached its member.
    fn serve(&mut self, client: u64) -> Result<(), Failure> {
        let Simulation { site, clients, .. } = self;
        let pending = clients.pending.get_mut(&client).expect("the client waits");
        let Pending { number, member, by, .. } = *pending;
        let (operation, timeout_ms) = (pending.operation.clone(), patience_ms(site));
        if clients.go.contains(&client) && begins_rpc(&operation) {
            let leadership = site.machine(member).member.leadership();
            pending.is_held = leadership == Leadership::Electing && !matches!(operation, Operation::Watch(_));
            if pending.is_held {
                return Ok(());
            }
            if leadership == Leadership::Missing {
                return clients.answered(site, client, refused(EtcdError::NoLeader));
            }
        }
        let request = match &operation {
            Operation::Api(ask) => return clients.call(site, client, ask, timeout_ms),
            Operation::Watch(ask) => {
                return self.watches.ask_watch(site, clients, client, member, ask);
            }
            Operation::V2(ask) => {
                return self.v2_watches.ask_v2(site, clients, (client, number), member, ask, timeout_ms);
            }
            Operation::Lease(ask) if ask.is_kept() => {
                return self.lease_calls.ask_lease(site, clients, client, number, member, ask);
            }
            Operation::Lock(ask) if ask.is_call() => {
                return self.lock_calls.ask_lock(site, clients, &mut self.watches, (client, number), member, ask);
            }
            Operation::Lock(ask) if !ask.is_read() => match ask.request(&clients.entries) {
                Ok(request) => Some(request),
                Err(why) => {
                    return clients.answered(site, client, Outcome::Refused { error: why.to_owned() });
                }
            },
            _ => operation.request(),
        };
        let now_us = site.now_us;
        let machine = site.machine(member);
        let mut expires = machine.clock.now(now_us);
        // A member does not know in advance when a client will cancel.
        expires.0 += if clients.do_withdraw() { timeout_ms.max(SERVER_TIMEOUT_MS) } else { timeout_ms };
        let asked = match (request, &operation) {
            (Some(mut request), _) => {
                if let Err(error) = machine.member.auth().may_propose(by, &request) {
                    return clients.answered(site, client, refused(error));
                }
                // The checker of leases does not know who may revoke a lease, so everybody may.
                let by = if request.lease_revoke.is_some() { Identity::MEMBER } else { by };
                request.header = Some(member::header(0, by));
                // A nested put needs its envelope. The other operations leave a refusal for lack of space to the entry.
                if let Operation::User(UserOp::Swap { is_nested: true, .. }) = operation
                    && let Err(error) = machine.member.admit(&mut request)
                {
                    return clients.answered(site, client, refused(error));
                }
                machine.member.propose_in_turn(client, request, machine.clock.now(now_us), expires)
            }
            (None, Operation::Lease(LeaseOp::Keys { lease })) => machine.member.lease_keys(*lease),
            (None, operation) if operation.is_serializable() => {
                let view = machine.member.view().expect("it runs");
                return clients.look_later(site, client, view);
            }
            (None, _) => machine.member.read(expires),
        };
        clients.expect_answer(client, member, asked.expect("it runs"));
        site.wake(member);
        Ok(())
    }

    /// Called when a member has answered a proposed request.
    pub(in crate::world) fn reply(
        &mut self,
        member: u64,
        request: u64,
        result: &Result<Response, EtcdError>,
    ) -> Result<(), Failure> {
        let view = self.site.machine(member).member.take_view_of_answer(request);
        let client = self.clients.waiting.remove(&(member, request));
        if let Some(client) = client.filter(|client| self.clients.calls.contains_key(client)) {
            return self.clients.call_has_reply(&mut self.site, client, result, view);
        }
        // The client of this call has given up.
        if let Ok(Response::Deferred(deferred)) = result {
            return view.map_or(Ok(()), |_| calls::show_reply(&mut self.site, member, request, &deferred.read()));
        }
        self.pass_reply(client, member, request, result)?;
        calls::show_reply(&mut self.site, member, request, result)
    }

    fn pass_reply(
        &mut self,
        client: Option<u64>,
        member: u64,
        request: u64,
        result: &Result<Response, EtcdError>,
    ) -> Result<(), Failure> {
        let Some(client) = client else {
            self.lock_calls.lock_reply(&mut self.site, member, request, result);
            self.jobs.job_answered(&mut self.site, member, request, result.as_ref().map(drop).map_err(|error| *error));
            return Ok(());
        };
        let Some(pending) = self.clients.pending.get(&client) else { return Ok(()) };
        let listed = match result {
            Ok(Response::LeaseKeys(keys)) => self.site.machines[&member].member.auth().may_list(pending.by, keys),
            _ => Ok(()),
        };
        let outcome = match listed {
            Ok(()) => pending.operation.outcome(result),
            Err(error) => refused(error),
        };
        self.v2_watches.v2_watch_answered(member, request, &outcome);
        self.site.trace.line(self.site.now_us, format_args!("{member:x} replies {}", notation::reply(result)));
        self.clients.answered(&mut self.site, client, outcome)
    }

    /// Called when a member has a view for a linearizable read. The client reads from this view in a later event.
    pub(in crate::world) fn view_for(&mut self, member: u64, read: u64, view: Arc<View>) -> Result<(), Failure> {
        let Some(client) = self.clients.waiting.remove(&(member, read)) else {
            self.lock_calls.lock_view(&mut self.site, &mut self.clients, member, read, &view);
            self.jobs.job_answered(&mut self.site, member, read, Ok(()));
            self.repairs.request_ended(&mut self.site, member, read, true);
            return Ok(());
        };
        if self.clients.calls.contains_key(&client) {
            return self.clients.call_has_view(&mut self.site, client, view, true);
        }
        if let Some(Operation::V2(ask)) = self.clients.pending.get(&client).map(|pending| &pending.operation) {
            let ask = ask.clone();
            v2::look_at_v2(&mut self.site, &mut self.clients, client, member, &ask);
            return Ok(());
        }
        self.clients.look_later(&mut self.site, client, view)
    }
}

/// Whether the operation is a gRPC call of its own, which can require a leader.
fn begins_rpc(operation: &Operation) -> bool {
    match operation {
        Operation::Watch(ask) => matches!(ask, WatchOp::Create { beside: None, .. } | WatchOp::Resume { .. }),
        Operation::Lease(LeaseOp::Keep { .. } | LeaseOp::Leave { .. }) => false,
        Operation::Lock(LockOp::Abandon { .. }) | Operation::V2(_) => false,
        _ => true,
    }
}

/// The timeout of client requests. It is shorter in the liveness phase: a request to a leader that is cut off
/// at the start of that phase is lost, and the client must have time for another attempt.
fn patience_ms(site: &Site) -> u64 {
    let wanted = site.knobs.request_timeout_ms;
    if site.phase == Phase::Core { wanted.min(site.knobs.core_ms / 4) } else { wanted }
}

/// Up to `most_bytes` letters. Parts of them repeat between values, so that a dictionary pays.
fn padding(seed: u64, most_bytes: u64) -> String {
    let mixed = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(3) >> 32;
    let letter = |at: u64| char::from(b'a' + (mixed(if at % 64 < 48 { at } else { at + (seed << 16) }) % 26) as u8);
    (0..mixed(seed) % (most_bytes + 1)).map(letter).collect()
}
