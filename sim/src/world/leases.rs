//! Lease keep-alives and time-to-live requests. Clients send them to any member; a follower forwards them to the
//! leader over the network, as the server does over the peer port.
//!
//! Each request is a [`LeaseCall`]. A [`Route`] at the member that received the request decides whom to ask, and the
//! leader answers after a read index round. If a keep-alive was not answered, its client tries the next member.

use std::collections::BTreeMap;

use lockstep_core::member::leaderless::Leadership;
use lockstep_core::member::lease::route::{self, Input, Route};
use lockstep_core::member::lease::serve::{Renewals, Unable};
use lockstep_core::sometimes;

use super::clients::Clients;
use super::events::What;
use super::site::{Failure, Site};
use crate::check::Seen;
use crate::history::Outcome;
use crate::ops::{LeaseOp, OpAnswer};

/// The delay before a failed keep-alive is sent to another member.
const TURN_US: u64 = 20_000;

#[derive(Default)]
pub(super) struct LeaseCalls {
    opened: u64,
    open: BTreeMap<u64, LeaseCall>,
    /// The leases that clients keep alive, by lease ID.
    kept: BTreeMap<i64, Kept>,
    /// (member, id of a read index request at this member) -> the number of the call that waits for its result, and
    /// its attempt.
    reads: BTreeMap<(u64, u64), (u64, u64)>,
}

struct LeaseCall {
    lease: i64,
    /// The member that received the request, and the number of that member's boot at that time.
    member: u64,
    boot: u64,
    /// The client and the number of its operation, for a time-to-live request; `None` for a keep-alive.
    operation: Option<(u64, u64)>,
    sent_us: u64,
    /// `None` until the member begins to serve the request.
    route: Option<Route>,
    /// Counts the steps of the route. Events of earlier steps are dropped.
    attempt: u64,
    /// The presumed leader that the current attempt asks.
    at: Option<u64>,
    /// A keep-alive that this leader has confirmed, and its keeper has postponed.
    renewals: Option<Renewals>,
}

struct Kept {
    client: u64,
    /// The member to which the next keep-alive is sent.
    member: u64,
    every_us: u64,
    /// Counts the planned keep-alives. An event for an earlier keep-alive is dropped.
    turn: u64,
}

/// The events of a lease call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Begin,
    /// The forwarded request arrives at the presumed leader.
    Arrive {
        attempt: u64,
    },
    Answered {
        attempt: u64,
        answer: Answer,
    },
    /// The attempt has failed, or the route's timer has expired.
    Route {
        attempt: u64,
        input: Input,
    },
    /// The client's timeout.
    GiveUp,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Answer {
    /// The renewed TTL in seconds; 0 if the lease does not exist.
    Renewed(i64),
    /// The remaining TTL in seconds; -1 if the lease does not exist.
    Left(i64),
}

impl LeaseCalls {
    /// Executes the lease requests that do not go through the log.
    pub(super) fn ask_lease(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        client: u64,
        number: u64,
        member: u64,
        ask: &LeaseOp,
    ) -> Result<(), Failure> {
        match *ask {
            LeaseOp::Left { lease } => return self.new_call(site, lease, member, Some((client, number))),
            LeaseOp::Keep { lease, every_us } => {
                let turn = self.kept.get(&lease).map_or(0, |kept| kept.turn) + 1;
                self.kept.insert(lease, Kept { client, member, every_us, turn });
                site.after(1, 0, 0, What::Renew { lease, turn });
            }
            LeaseOp::Leave { lease } => drop(self.kept.remove(&lease)),
            LeaseOp::Grant { .. } | LeaseOp::Revoke { .. } | LeaseOp::Attach { .. } | LeaseOp::Keys { .. } => {
                unreachable!("{ask} does not concern the keeper")
            }
        }
        clients.answered(site, client, Outcome::Answer { revision: 0, answer: OpAnswer::Sent })
    }

    /// Sends a keep-alive that is due, to [`Kept::member`]. If that member is down, is left out of the liveness phase,
    /// or tells a Go client that it has no leader, the next one takes its place.
    pub(super) fn renew_due(&mut self, site: &mut Site, go: &[u64], lease: i64, turn: u64) -> Result<(), Failure> {
        if site.clients_rest() {
            return Ok(());
        }
        let Some(kept) = self.kept.get_mut(&lease).filter(|kept| kept.turn == turn) else { return Ok(()) };
        let refuses = |id| go.contains(&kept.client) && site.machines[&id].member.leadership() == Leadership::Missing;
        let serves =
            |&id: &u64| site.machines[&id].client_cuts == 0 && site.is_up(id) && !site.is_out(id) && !refuses(id);
        let Some(member) = site.ids().into_iter().filter(serves).min_by_key(|id| (*id < kept.member, *id)) else {
            site.after(kept.every_us, 0, 0, What::Renew { lease, turn });
            return Ok(());
        };
        kept.member = member;
        self.new_call(site, lease, member, None)
    }

    pub(super) fn new_call(
        &mut self,
        site: &mut Site,
        lease: i64,
        member: u64,
        operation: Option<(u64, u64)>,
    ) -> Result<(), Failure> {
        self.opened += 1;
        let number = self.opened;
        let boot = site.boot_of(member);
        let (sent_us, attempt) = (site.now_us, 0);
        let call =
            LeaseCall { lease, member, boot, operation, sent_us, route: None, attempt, at: None, renewals: None };
        self.open.insert(number, call);
        if operation.is_none() {
            site.trace.line(site.now_us, format_args!("keep-alive {number} of lease {lease} at {member:x}"));
            site.show_clocks()?;
            site.show(&Seen::Renews { number, lease })?;
            site.show(&Seen::RenewsAt { number, lease, member })?;
        }
        let patience_us = site.knobs.request_timeout_ms * 1_000;
        site.after(patience_us, 0, 0, What::LeaseCall { call: number, step: Step::GiveUp });
        self.at_call(site, number, 1, Step::Begin);
        Ok(())
    }

    /// Schedules a step of a call at the member that received the request.
    fn at_call(&mut self, site: &mut Site, number: u64, wait_us: u64, step: Step) {
        if let Some(&LeaseCall { member, boot, .. }) = self.open.get(&number) {
            site.after(wait_us, member, boot, What::LeaseCall { call: number, step });
        }
    }

    pub(super) fn call_step(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        number: u64,
        step: Step,
    ) -> Result<(), Failure> {
        let Some(&LeaseCall { member, attempt: current, .. }) = self.open.get(&number) else {
            return Ok(());
        };
        match step {
            Step::Begin => {
                let leader = site.machines[&member].member.status().map_or(0, |status| status.leader);
                let (route, first) = Route::begin(site.clock_of(member), member, leader, site.knobs.request_timeout_ms);
                self.open.entry(number).and_modify(|call| call.route = Some(route));
                self.take_step(site, number, first);
            }
            Step::Arrive { attempt } if attempt == current => self.ask_leader(site, number),
            Step::Answered { attempt, answer } if attempt == current => {
                return self.call_answered(site, clients, number, answer);
            }
            Step::Route { attempt, input } if attempt == current => self.route(site, number, input),
            Step::Arrive { .. } | Step::Answered { .. } | Step::Route { .. } => {}
            Step::GiveUp => self.give_up(site, number),
        }
        Ok(())
    }

    /// Tells the calls of a member which leader it knows after a step of consensus.
    pub(super) fn leader_known(&mut self, site: &mut Site, member: u64, leader: u64) {
        let here = self.open.iter().filter(|(_, call)| call.member == member);
        for number in here.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.route(site, number, Input::Leader(leader));
        }
    }

    /// A member has changed its way to a peer, and gives up the attempts that have taken the former one.
    pub(super) fn rerouted(&mut self, site: &mut Site, member: u64, peer: u64) {
        let there = self.open.iter().filter(|(_, call)| call.member == member && call.at == Some(peer));
        for number in there.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.route(site, number, Input::Unanswered);
        }
    }

    fn route(&mut self, site: &mut Site, number: u64, input: Input) {
        let now = site.clock_of(self.open[&number].member);
        let Some(LeaseCall { route: Some(route), at, .. }) = self.open.get_mut(&number) else { return };
        match route.step(now, input) {
            Some(step) => {
                sometimes!(at.is_some() && matches!(input, Input::Leader(_)), "lease request left a former leader");
                self.take_step(site, number, step);
            }
            // The member's clock is slow.
            None if input == Input::Timer => self.set_timer(site, number),
            None => {}
        }
    }

    fn take_step(&mut self, site: &mut Site, number: u64, step: route::Step) {
        let Some(call) = self.open.get_mut(&number) else { return };
        call.attempt += 1;
        let (member, attempt) = (call.member, call.attempt);
        call.renewals = None;
        call.at = match step {
            route::Step::Serve => Some(member),
            route::Step::Forward { leader } => Some(leader),
            route::Step::Pause => None,
            route::Step::Fail(_) => return self.give_up(site, number),
        };
        self.set_timer(site, number);
        match step {
            route::Step::Serve => self.ask_leader(site, number),
            route::Step::Forward { leader }
                if site.network.is_cut(member, site.via(member, leader).unwrap_or(leader)) || !site.is_up(leader) =>
            {
                self.at_call(site, number, 1, Step::Route { attempt, input: Input::Unanswered });
            }
            route::Step::Forward { leader } => {
                sometimes!("question about a lease passed on to the leader");
                if let Some(way_us) = site.way_through_us(member, site.via(member, leader), leader) {
                    let step = Step::Arrive { attempt };
                    site.after(way_us, leader, site.boot_of(leader), What::LeaseCall { call: number, step });
                }
            }
            route::Step::Pause | route::Step::Fail(_) => {}
        }
    }

    fn set_timer(&mut self, site: &mut Site, number: u64) {
        let Some(&LeaseCall { member, attempt, route: Some(route), .. }) = self.open.get(&number) else {
            return;
        };
        let wait_ms = route.wake_at().saturating_since(site.clock_of(member));
        self.at_call(site, number, wait_ms * 1_000, Step::Route { attempt, input: Input::Timer });
    }

    /// The request has arrived at the presumed leader. Before the leader answers, it confirms its leadership with a
    /// read index round, which begins here.
    fn ask_leader(&mut self, site: &mut Site, number: u64) {
        let Some(&LeaseCall { at: Some(leader), attempt, .. }) = self.open.get(&number) else { return };
        let expires = site.expires_at(leader);
        if let Some(read) = site.machine(leader).member.read(expires) {
            self.reads.insert((leader, read), (number, attempt));
        }
        site.wake(leader);
    }

    /// A read index round of this member is complete. Returns whether the round was for a lease call, which then
    /// continues.
    pub(super) fn confirmed_for(&mut self, site: &mut Site, member: u64, read: u64, led: Option<u64>) -> bool {
        let Some((number, attempt)) = self.reads.remove(&(member, read)) else { return false };
        let Some(call) = self.open.get(&number).filter(|call| call.attempt == attempt) else { return true };
        let (lease, is_renewal, now) = (call.lease, call.operation.is_none(), site.clock_of(member));
        if is_renewal {
            match Renewals::confirmed(led, 1, site.expires_at(member)) {
                Ok(renewals) => self.renew(site, number, member, renewals),
                Err(unable) => self.answer(site, number, member, Err(unable)),
            }
        } else {
            let found = site.machine(member).member.serve_time_to_live(now, led, lease);
            self.answer(site, number, member, found.map(|found| Answer::Left(found.map_or(-1, |found| found.ttl))));
        }
        true
    }

    /// The state of a member's lease keeper has changed. Calls that the lease keeper has postponed are tried again.
    pub(super) fn lease_news(&mut self, site: &mut Site, member: u64) {
        let here = self.open.iter_mut().filter(|(_, call)| call.at == Some(member));
        let waiting: Vec<_> = here.filter_map(|(number, call)| Some((*number, call.renewals.take()?))).collect();
        for (number, renewals) in waiting {
            self.renew(site, number, member, renewals);
        }
    }

    fn renew(&mut self, site: &mut Site, number: u64, member: u64, mut renewals: Renewals) {
        let (lease, now) = (self.open[&number].lease, site.clock_of(member));
        match site.machine(member).member.serve_renewals(now, &mut renewals, &[lease]).transpose() {
            Some(ttls) => self.answer(site, number, member, ttls.map(|ttls| Answer::Renewed(ttls[0]))),
            None => {
                self.open.entry(number).and_modify(|call| call.renewals = Some(renewals));
                site.wake(member);
            }
        }
    }

    fn answer(&mut self, site: &mut Site, number: u64, member: u64, answer: Result<Answer, Unable>) {
        let LeaseCall { member: asker, attempt, .. } = self.open[&number];
        let step = match answer {
            Ok(answer) => Step::Answered { attempt, answer },
            Err(unable) if asker == member => Step::Route { attempt, input: Input::Unable(unable) },
            Err(_) => Step::Route { attempt, input: Input::Unanswered },
        };
        let via = site.via(asker, member);
        if let Some(way_us) = if asker == member { Some(1) } else { site.way_through_us(member, via, asker) } {
            self.at_call(site, number, way_us, step);
        }
    }

    fn call_answered(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        number: u64,
        answer: Answer,
    ) -> Result<(), Failure> {
        let Some(call) = self.open.remove(&number) else { return Ok(()) };
        let lease = call.lease;
        match (answer, call.operation) {
            (Answer::Left(ttl_s), Some((client, operation))) => {
                if clients.waits_for(client, operation) {
                    clients.answered(
                        site,
                        client,
                        Outcome::Answer { revision: 0, answer: OpAnswer::Left { ttl_s } },
                    )?;
                }
            }
            (Answer::Renewed(ttl_s), None) => {
                site.trace.line(site.now_us, format_args!("keep-alive {number} of lease {lease}: {ttl_s} s"));
                site.show(&Seen::Renewed { number, lease, ttl_s })?;
                if ttl_s > 0 {
                    site.counted.acknowledged += 1;
                    self.next_turn(site, lease, call.sent_us, None);
                } else if let Some(kept) = self.kept.remove(&lease) {
                    clients.lease_lost(site, kept.client, lease);
                }
            }
            _ => unreachable!("the answer has the kind of its request"),
        }
        Ok(())
    }

    /// A client that has asked for the time to live waits for its own timeout.
    fn give_up(&mut self, site: &mut Site, number: u64) {
        if let Some(call) = self.open.remove(&number).filter(|call| call.operation.is_none()) {
            sometimes!("keep-alive not answered in time");
            self.next_turn(site, call.lease, site.now_us, Some(call.member));
        }
    }

    /// Schedules the next keep-alive of a lease. If the last keep-alive failed at the member `failed`, the next
    /// keep-alive goes to another member.
    fn next_turn(&mut self, site: &mut Site, lease: i64, sent_us: u64, failed: Option<u64>) {
        let other = failed.map(|member| site.next_endpoint(member));
        let Some(kept) = self.kept.get_mut(&lease) else { return };
        kept.turn += 1;
        let due_us = match other {
            Some(other) => {
                kept.member = other;
                site.now_us + TURN_US
            }
            None => (sent_us + kept.every_us).max(site.now_us + 1),
        };
        let turn = kept.turn;
        site.after(due_us - site.now_us, 0, 0, What::Renew { lease, turn });
    }

    /// The process of this member has ended. Keep-alives that the member had received are sent to another member,
    /// and calls that had been forwarded to this member are tried again.
    pub(super) fn drop_lease_calls(&mut self, site: &mut Site, member: u64) {
        self.reads.retain(|(at, _), _| *at != member);
        for (_, call) in self.open.extract_if(.., |_, call| call.member == member).collect::<Vec<_>>() {
            if call.operation.is_none() {
                self.next_turn(site, call.lease, site.now_us, Some(member));
            }
        }
        let passed_on = self.open.iter().filter(|(_, call)| call.at == Some(member));
        for (number, attempt) in passed_on.map(|(number, call)| (*number, call.attempt)).collect::<Vec<_>>() {
            self.open.entry(number).and_modify(|call| call.renewals = None);
            self.at_call(site, number, 1, Step::Route { attempt, input: Input::Unanswered });
        }
    }
}
