//! Takes each operation of a client to the actor that serves it.

use super::{NO_CONNECTION, Pending};
use crate::check::Seen;
use crate::history::{Operation, Outcome};
use crate::ops::LeaseOp;
use crate::scenario;
use crate::world::events::What;
use crate::world::site::{Failure, Phase, Site};
use crate::world::{Simulation, drawing};

impl Simulation {
    /// Draws the next operation of an idle client, or takes a failed one that is to be retried, and sends it.
    pub(in crate::world) fn ask(&mut self, client: u64) -> Result<(), Failure> {
        if self.site.clients_rest() || self.clients.works.iter().all(|(_, weight, _)| *weight == 0) {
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
        // With an operator, a knob decides what clients do, and a replay draws the same.
        self.record.extend((!self.site.is_operated()).then_some(scenario::Event { at_us: self.site.now_us, what }));
        self.clients.operations += 1;
        let number = self.clients.operations;
        let text = format_args!("client {client} asks {member:x} #{number}: {operation}");
        let line = self.site.trace.line(self.site.now_us, text);
        let span = drawing::draw_request(&mut self.site, number, client, member, &operation, line);
        if let Operation::Lease(_) = operation {
            self.site.show_clocks()?;
        }
        self.site.show(&Seen::Asked { number, client, member, operation: &operation })?;

        let pending = Pending { number, member, operation: operation.clone(), work, retries, span };
        self.clients.pending.insert(client, pending);
        if !self.site.accepts_clients(member) {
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

    /// The request of this client has reached its member.
    fn serve(&mut self, client: u64) -> Result<(), Failure> {
        let Simulation { site, clients, .. } = self;
        let Pending { number, member, ref operation, .. } = clients.pending[&client];
        match &operation.clone() {
            Operation::Watch(ask) => self.watches.ask_watch(site, clients, client, member, ask),
            Operation::V2(ask) => self.v2_watches.ask_v2(site, clients, (client, number), member, ask),
            Operation::Lease(ask @ (LeaseOp::Keep { .. } | LeaseOp::Leave { .. })) => {
                self.keep_alives.ask(site, clients, client, member, ask)
            }
            Operation::Lock(ask) if ask.is_call() => {
                self.lock_calls.ask_lock(site, clients, (client, number), member, ask)
            }
            _ => clients.call(site, client),
        }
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
