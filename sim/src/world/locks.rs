//! Calls of `Lock` and `Campaign`. The member that receives a call runs a [`Contender`], and this module makes its
//! requests at that member: txns through the log, linearizable reads, and watches on streams of their own.
//!
//! A call runs in the background, because it may wait for any time. It ends with its answer, when its client abandons
//! it, or with the member's process. The response to a txn or a read may reach the call late, so that the queue has
//! changed before its next request.

use std::collections::BTreeMap;

use lockstep_core::member::apply::{Response, range};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::leaderless::Leadership;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::ops::revision_of;
use lockstep_core::member::queue::{ATTEMPT_FOLLOWED_MS, Attempts, Contender, Input, Request, Won, step_in_cluster};
use lockstep_core::member::watch;
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, TxnResponse, WatchCreateRequest, WatchRequest};

use super::clients::Clients;
use super::events::What;
use super::site::{Failure, Site};
use super::watches::Watches;
use crate::check::Seen;
use crate::choices::Point;
use crate::facts::Fact;
use crate::history::{Operation, Outcome};
use crate::member;
use crate::ops::{LockOp, OpAnswer};

/// The numbers of requests begin here. A watch has a stream with its request's number, which no client's stream has.
const FIRST_REQUEST: u64 = 1 << 40;
/// How often a response is late, in runs with `call_late_most_ms`.
const LATE_PERMILLE: u64 = 400;

#[derive(Default)]
pub(super) struct LockCalls {
    /// The calls by the numbers of their requests in progress. So responses to former requests find no call.
    open: BTreeMap<u64, LockCall>,
    requests: u64,
    /// By member, and by the number of the call's operation. They outlast their calls, for the checker.
    attempts: BTreeMap<(u64, u64), Attempts>,
    /// The number of the call of each txn that enters, by member and request ID. The checker cannot trust `attempts`.
    entering: BTreeMap<(u64, u64), u64>,
}

struct LockCall {
    client: u64,
    /// The number of the client's operation.
    number: u64,
    ask: LockOp,
    member: u64,
    contender: Contender,
    request: Request,
    /// The member's id for the txn or read in progress.
    id: Option<u64>,
}

/// The events of a call at its member.
pub(super) enum Step {
    Response {
        request: u64,
        input: Box<Input>,
    },
    Failed {
        request: u64,
        message: String,
    },
    Heard {
        request: u64,
        response: watch::Response,
    },
    /// The pause before this request is over.
    Due {
        request: u64,
    },
    /// The client of this operation has disconnected.
    Canceled {
        number: u64,
    },
}

impl LockCalls {
    /// Executes `contend` and `abandon`.
    pub(super) fn ask_lock(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        watches: &mut Watches,
        (client, number): (u64, u64),
        member: u64,
        ask: &LockOp,
    ) -> Result<(), Failure> {
        clients.answered(site, client, Outcome::Answer { revision: 0, answer: OpAnswer::Sent })?;
        if let Some((place, goal)) = ask.call() {
            let (contender, request) = Contender::begin(place, goal);
            site.tell(member, Fact::CallBegins { number, ask });
            let call = LockCall { client, number, ask: ask.clone(), member, contender, request, id: None };
            self.send_for(site, clients, watches, call);
            return Ok(());
        }
        let own = self.open.values().filter(|call| call.client == client && call.ask.key() == ask.key());
        for (member, number) in own.map(|call| (call.member, call.number)).collect::<Vec<_>>() {
            at_lock_call(site, member, 1, Step::Canceled { number });
        }
        Ok(())
    }

    pub(super) fn lock_step(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        watches: &mut Watches,
        member: u64,
        step: Step,
    ) -> Result<(), Failure> {
        let (request, input) = match step {
            Step::Response { request, input } => (request, *input),
            Step::Failed { request, message } => {
                let has_leader = site.machines[&member].member.leadership() != Leadership::Missing;
                (request, Input::Failed { message, has_leader })
            }
            Step::Heard { request, mut response } if self.open.contains_key(&request) => {
                watches.at_member(site, member, |at| at.watch_taken(request, response.charge));
                match site.machines[&member].member.read_events(&mut response) {
                    Ok(()) => (request, Input::Watched(response.to_message(Default::default()))),
                    Err(error) => (request, Input::Failed { message: error.to_string(), has_leader: true }),
                }
            }
            Step::Heard { .. } => return Ok(()),
            Step::Due { request } => {
                self.open.remove(&request).into_iter().for_each(|call| self.send_for(site, clients, watches, call));
                return Ok(());
            }
            Step::Canceled { number } => match self.open.iter().find(|(_, call)| call.number == number) {
                Some((request, _)) => (*request, Input::Canceled),
                None => return Ok(()),
            },
        };
        let Some(mut call) = self.open.remove(&request) else { return Ok(()) };
        if let Some(attempts) = self.attempts.get(&(member, call.number)) {
            call.contender.learn(attempts);
        }
        // The members of a scenario may publish nothing.
        let do_all_claim = site.knobs.publish == 0
            || site.machines[&member].member.membership().is_some_and(|it| Generation::ClaimedKeys.is_known_to_all(it));
        // Any input ends a txn that enters, and withdraws it if it has no reply.
        if let Some(id) = call.id.filter(|_| call.contender.is_entering()) {
            site.machine(member).member.give_up(id);
            site.wake(member);
        }
        let effects = step_in_cluster(&mut call.contender, do_all_claim, input.clone());
        let (number, is_done) = (call.number, call.contender.is_done());
        site.tell(member, Fact::CallSteps { number, input: &input, effects: &effects, is_done, do_all_claim });
        if let Some(answer) = effects.answer {
            self.lock_answered(site, clients, &call, answer)?;
        }
        if let txn @ Some(_) = effects.fallback {
            let (deletion, expires) = (InternalRaftRequest { txn, ..Default::default() }, site.expires_at(member));
            site.machine(member).member.propose_as_member(deletion, expires);
            site.wake(member);
        }
        if effects.request.is_none() && !is_done {
            self.open.insert(request, call);
            return Ok(());
        }
        if let Request::Watch { .. } = call.request {
            watches.at_member(site, member, |at| at.close_watch(request));
        }
        let Some(call) = effects.request.map(|request| LockCall { request, id: None, ..call }) else { return Ok(()) };
        if effects.pause_ms == 0 {
            self.send_for(site, clients, watches, call);
        } else {
            self.requests += 1;
            let request = FIRST_REQUEST + self.requests;
            self.open.insert(request, call);
            at_lock_call(site, member, effects.pause_ms * 1_000, Step::Due { request });
        }
        Ok(())
    }

    /// Makes the request of a call.
    fn send_for(&mut self, site: &mut Site, clients: &mut Clients, watches: &mut Watches, mut call: LockCall) {
        self.requests += 1;
        let (request, member) = (FIRST_REQUEST + self.requests, call.member);
        let (by, expires) = (clients.identify(site, call.client, member), site.expires_at(member));
        let mut failure = (site.knobs.request_timeout_ms * 1_000, EtcdError::Timeout);
        let at = &mut site.machine(member).member;
        match &call.request {
            Request::Txn(txn) => {
                let header = Some(member::header(0, by));
                let proposal = InternalRaftRequest { header, txn: Some(txn.clone()), ..Default::default() };
                let followed_ms = if call.contender.is_entering() { ATTEMPT_FOLLOWED_MS } else { 0 };
                match at.auth().may_propose(by, &proposal) {
                    Ok(()) => call.id = at.propose(proposal, Instant(expires.0 + followed_ms)),
                    Err(error) => failure = (1, error),
                }
                if let Some(id) = call.id.filter(|_| call.contender.is_entering()) {
                    self.attempts.entry((member, call.number)).or_default().proposed(id);
                    self.entering.insert((member, id), call.number);
                }
            }
            Request::Range(_) => call.id = at.read(expires),
            Request::Outcomes => {}
            Request::Watch { key, start_revision } => {
                let create =
                    WatchCreateRequest { key: key.to_vec(), start_revision: *start_revision, ..Default::default() };
                let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                self.open.insert(request, call);
                watches.at_member(site, member, |at| at.open_watch(request));
                return watches.at_member(site, member, |at| at.watch_request(request, create));
            }
        }
        self.open.insert(request, call);
        at_lock_call(site, member, failure.0, Step::Failed { request, message: failure.1.message().to_owned() });
        self.report_outcomes(site, member);
        site.wake(member);
    }

    /// Answers the calls of this member that wait for outcomes, and have them.
    fn report_outcomes(&self, site: &mut Site, member: u64) {
        for (&request, call) in self.open.iter().filter(|(_, call)| call.member == member) {
            let are_over = self.attempts.get(&(member, call.number)).is_none_or(Attempts::are_over);
            if call.request == Request::Outcomes && are_over {
                at_lock_call(site, member, 1, Step::Response { request, input: Box::new(Input::Outcomes) });
            }
        }
    }

    /// Takes each reply to a proposal, also a second one.
    pub(super) fn attempt_ends(&mut self, site: &mut Site, member: u64, id: u64, result: &Result<Response, EtcdError>) {
        if let Some(&number) = self.entering.get(&(member, id)) {
            self.attempts.entry((member, number)).or_default().answered(id, result);
            if let Ok(Response::Txn(TxnResponse { succeeded: true, header, .. })) = result {
                site.tell(member, Fact::CallCreates { number, revision: revision_of(header) });
            }
            self.report_outcomes(site, member);
        }
    }

    /// A member has answered a proposal, which may be that of a call.
    pub(super) fn lock_reply(&mut self, site: &mut Site, member: u64, id: u64, result: &Result<Response, EtcdError>) {
        self.attempt_ends(site, member, id, result);
        let Some((request, _)) = self.find(member, id) else { return };
        let step = match result {
            Ok(Response::Txn(txn)) => Step::Response { request, input: Box::new(Input::Txn(txn.clone())) },
            Ok(other) => unreachable!("a txn is answered with {other:?}"),
            Err(error) => Step::Failed { request, message: error.message().to_owned() },
        };
        respond(site, member, request, step);
    }

    /// A member has a view for a linearizable read, which may be that of a call.
    pub(super) fn lock_view(&mut self, site: &mut Site, clients: &mut Clients, member: u64, id: u64, view: &View) {
        let Some((request, call)) = self.find(member, id) else { return };
        let Request::Range(asked) = &call.request else { unreachable!("only a range reads") };
        let by = clients.identify(site, call.client, member);
        let allowed = site.machines[&member].member.auth().may_read(by, &asked.key, &asked.range_end);
        let allowed = if site.is_flaky(request) { Err(EtcdError::LeaderChanged) } else { allowed };
        let allowed = allowed.map_err(|error| error.message().to_owned());
        let step = match allowed.and_then(|()| range::range(view, asked).map_err(|error| error.to_string())) {
            Ok(found) => Step::Response { request, input: Box::new(Input::Range(found)) },
            Err(message) => Step::Failed { request, message },
        };
        respond(site, member, request, step);
    }

    /// This member has installed a snapshot.
    pub(super) fn skip_lock_entries(&mut self, site: &mut Site, member: u64) {
        self.attempts.range_mut((member, 0)..=(member, u64::MAX)).for_each(|(_, attempts)| attempts.skipped_entries());
        self.report_outcomes(site, member);
    }

    /// The process of this member has ended, and its calls with it.
    pub(super) fn drop_lock_calls(&mut self, site: &mut Site, clients: &mut Clients, member: u64) {
        self.attempts.retain(|(at, _), _| *at != member);
        self.entering.retain(|(at, _), _| *at != member);
        let ended: Vec<_> = self.open.extract_if(.., |_, call| call.member == member).collect();
        for (_, call) in ended {
            let told = self.lock_answered(site, clients, &call, Err("connection lost".to_owned()));
            site.note(told);
        }
    }

    fn lock_answered(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        call: &LockCall,
        answer: Result<Won, String>,
    ) -> Result<(), Failure> {
        let LockCall { client, number, ref ask, .. } = *call;
        let won = answer.map(|won| (won.header.unwrap_or_default().revision, won.revision));
        let outcome = match won.clone() {
            Ok((revision, _)) => Outcome::Answer { revision, answer: OpAnswer::Owns },
            Err(why) => Outcome::Unknown { why },
        };
        site.trace.line(site.now_us, format_args!("client {client} hears of #{number}: {outcome}"));
        clients.call_ended(site, client, &Operation::Lock(ask.clone()), &outcome);
        let Ok((revision, create_revision)) = won else { return Ok(()) };
        site.counted.acknowledged += 1;
        clients.entered(ask, create_revision);
        site.show(&Seen::Won { number, ask, revision, create_revision })
    }

    fn find(&self, member: u64, id: u64) -> Option<(u64, &LockCall)> {
        let found = self.open.iter().find(|(_, call)| call.member == member && call.id == Some(id));
        found.map(|(request, call)| (*request, call))
    }
}

/// A member sends a response on a watch stream that belongs to no client, but perhaps to a call.
pub(super) fn lock_heard(site: &mut Site, member: u64, stream: u64, response: watch::Response) {
    if stream >= FIRST_REQUEST {
        at_lock_call(site, member, 1, Step::Heard { request: stream, response });
    }
}

fn respond(site: &mut Site, member: u64, request: u64, step: Step) {
    let most_us = if site.clients_rest() { 0 } else { site.knobs.call_late_most_ms * 1_000 };
    let point = Point::Call { number: request - FIRST_REQUEST };
    let late_us =
        site.choices.choose(point, |random| if most_us > 0 { random.delay_us(LATE_PERMILLE, most_us) } else { 0 });
    at_lock_call(site, member, 1 + late_us, step);
}

fn at_lock_call(site: &mut Site, member: u64, wait_us: u64, step: Step) {
    site.after(wait_us, member, site.boot_of(member), What::LockCall(step));
}
