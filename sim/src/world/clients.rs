//! Clients. Each sends a request to a member, waits for the answer or a timeout, retries where that is safe, and
//! then sends the next request.
//!
//! Clients behave like real ones. A refused request was not executed, so a client may retry it at another member.
//! If a request timed out or its member stopped, nobody knows whether it was executed or still will be, so it is
//! not retried.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use lockstep_core::member::apply::Response;
use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Error;

use super::{Class, Failure, Phase, What, World};
use crate::check::Seen;
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::member;
use crate::ops::lock::Entries;
use crate::ops::{LeaseOp, LockOp, OpAnswer, user};
use crate::random::{Purpose, Random};
use crate::workload::{self, Work};
use crate::{notation, scenario, timeline};

/// In the rest phase, clients send requests only during the first `1 / REST_PARTS` of the phase. Then the cluster
/// becomes quiet.
const REST_PARTS: u64 = 3;
/// How often (permille) a reader waits between receiving its view and reading from it, and for how long at most.
const DAWDLE_PERMILLE: u64 = 50;
const DAWDLE_MOST_US: u64 = 200_000;
const RETRY_US: u64 = 50_000;

pub(super) struct Clients {
    /// For each client, the operation that has no answer yet. Clients are numbered from 1.
    pending: BTreeMap<u64, Pending>,
    /// For each client, the scripted operations that were due while the client was busy, each with the member that
    /// it is for.
    backlog: BTreeMap<u64, VecDeque<(u64, Operation)>>,
    /// For each client, a refused operation that the client will retry, the index of its workload in `works`, and
    /// the remaining retries.
    again: BTreeMap<u64, (Operation, usize, u64)>,
    /// (member, id of a request or read at this member) -> the client that waits for the answer.
    waiting: BTreeMap<(u64, u64), u64>,
    operations: u64,
    /// The create revisions of the clients' keys in rooms ([`crate::ops::lock`]), as the clients know them.
    entries: Entries,
    /// The number of values that each client has written.
    values: BTreeMap<u64, u64>,
    works: Vec<(&'static str, u64, Box<dyn Work>)>,
    random: Option<Random>,
}

struct Pending {
    number: u64,
    member: u64,
    operation: Operation,
    /// The user that sends the operation, as the member has identified it.
    by: Identity<'static>,
    /// The index of the workload that drew the operation; `None` for a scripted operation.
    work: Option<usize>,
    /// How often the operation may still be retried.
    retries: u64,
    /// The index of the operation in the timeline.
    span: usize,
}

impl Clients {
    pub(super) fn new(knobs: &Knobs, seed: Option<u64>, own: &[workload::Kind]) -> Clients {
        let users = (knobs.users > 0).then_some(&workload::users::KIND);
        let v2 = (knobs.v2 > 0).then_some(&workload::v2::KIND);
        let kinds = workload::KINDS.iter().filter(|kind| knobs.work.contains(kind.name)).chain(users).chain(v2);
        Clients {
            pending: BTreeMap::new(),
            backlog: BTreeMap::new(),
            again: BTreeMap::new(),
            waiting: BTreeMap::new(),
            operations: 0,
            entries: Entries::new(),
            values: BTreeMap::new(),
            works: kinds.chain(own).map(|kind| (kind.name, kind.weight, (kind.make)(knobs.clients))).collect(),
            random: seed.map(|seed| Random::new(seed, Purpose::Workload)),
        }
    }
}

impl World {
    /// Schedules the next operation of an idle client. If operations of a script wait in its backlog, the first of
    /// them comes next. Otherwise the client draws or retries an operation after a pause.
    pub(super) fn think(&mut self, client: u64) {
        if let Some((member, operation)) = self.clients.backlog.get_mut(&client).and_then(VecDeque::pop_front) {
            self.script(self.now_us + 1, What::Play { client, member, operation });
            return;
        }
        let Some(random) = &mut self.clients.random else { return };
        // Without any pause, a client that is refused at once would keep the virtual time from advancing.
        let mut pause_us = random.between(1, self.knobs.think_most_ms.max(1) * 1_000);
        if self.clients.again.contains_key(&client) {
            pause_us = RETRY_US;
        }
        self.script(self.now_us + pause_us, What::Ask { client });
    }

    /// Draws the next operation of an idle client, or takes a refused one that is to be retried, and sends it.
    pub(super) fn ask(&mut self, client: u64) -> Result<(), Failure> {
        if self.clients_rest() {
            return Ok(());
        }
        let among: Vec<u64> = self.voters().into_iter().filter(|id| !self.schedule.is_out(*id)).collect();
        let among = if among.is_empty() { self.ids() } else { among };
        let Some(random) = &mut self.clients.random else { return Ok(()) };
        let member = *random.pick(&among);
        let (operation, work, retries) = match self.clients.again.remove(&client) {
            Some((operation, work, retries)) => (operation, work, retries - 1),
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
                    format!("{client}.{values}{}", padding(client + *values, self.knobs.padding_bytes))
                };
                let (name, _, drawing) = &mut self.clients.works[work];
                let operation = drawing.next(client, random, &mut fresh);
                *self.counted.work.entry((*name).to_owned()).or_default() += 1;
                (operation, work, self.knobs.retries)
            }
        };
        let what = scenario::What::Client { client, member, operation: operation.clone() };
        self.record.push(scenario::Event { at_us: self.now_us, what });
        self.request(client, member, operation, Some(work), retries)
    }

    /// The timeout of client requests. It is shorter in the liveness phase: a request to a leader that is cut off
    /// at the start of that phase is lost, and the client must have time for another attempt.
    fn patience_ms(&self) -> u64 {
        let wanted = self.knobs.request_timeout_ms;
        if self.phase == Phase::Core { wanted.min(self.knobs.core_ms / 4) } else { wanted }
    }

    /// Whether clients have stopped sending requests, so that the cluster becomes quiet before the end.
    pub(super) fn clients_rest(&self) -> bool {
        let rest_us = self.knobs.rest_ms * 1_000;
        self.now_us > self.end_us - rest_us + rest_us / REST_PARTS
    }

    /// Whether the lease keepers of the members have stopped, which happens some time after the clients have
    /// stopped. Otherwise the keepers could propose lease checkpoints until the end of the run.
    pub(super) fn keepers_rest(&self) -> bool {
        self.now_us > self.end_us - self.knobs.rest_ms * 1_000 / (2 * REST_PARTS)
    }

    /// Executes a scripted operation now, or as soon as its client is idle.
    pub(super) fn play(&mut self, client: u64, member: u64, operation: Operation) -> Result<(), Failure> {
        if self.clients.pending.contains_key(&client) {
            self.clients.backlog.entry(client).or_default().push_back((member, operation));
            return Ok(());
        }
        let what = scenario::What::Client { client, member, operation: operation.clone() };
        self.record.push(scenario::Event { at_us: self.now_us, what });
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
        self.clients.operations += 1;
        let number = self.clients.operations;
        let text = format_args!("client {client} asks {member:x} #{number}: {operation}");
        let line = self.trace.line(self.now_us, text);
        let span = self.draw_request(number, client, member, &operation, line);
        if let Operation::Lease(_) = operation {
            self.show_clocks()?;
        }
        self.show(&Seen::Asked { number, client, member, operation: &operation })?;
        let by = self.identify(client, member);
        let pending = Pending { number, member, operation: operation.clone(), by, work, retries, span };
        self.clients.pending.insert(client, pending);
        if !self.machines.contains_key(&member) || !self.is_up(member) {
            return self.answered(client, Outcome::Refused { error: "connection refused".into() });
        }
        let timeout_ms = self.patience_ms();
        self.after(timeout_ms * 1_000, 0, 0, What::TimeOut { client, number });
        if self.machines[&member].client_cuts > 0 {
            return Ok(());
        }
        let request = match &operation {
            Operation::Watch(ask) => return self.ask_watch(client, member, ask),
            Operation::V2(ask) => return self.ask_v2(client, number, member, ask, timeout_ms),
            Operation::Lease(ask) if ask.is_kept() => return self.ask_lease(client, number, member, ask),
            Operation::Lock(ask) if ask.is_call() => return self.ask_lock(client, number, member, ask),
            Operation::Lock(ask) if !ask.is_read() => match ask.request(&self.clients.entries) {
                Ok(request) => Some(request),
                Err(why) => return self.answered(client, Outcome::Refused { error: why.to_owned() }),
            },
            _ => operation.request(),
        };
        let now_us = self.now_us;
        let machine = self.machine(member);
        let mut expires = machine.clock.now(now_us);
        expires.0 += timeout_ms;
        let asked = match (request, &operation) {
            (Some(mut request), _) => {
                if let Err(error) = machine.member.auth().may_propose(by, &request) {
                    return self.answered(client, refused(error));
                }
                // The checker of leases does not know who may revoke a lease, so everybody may.
                let by = if request.lease_revoke.is_some() { Identity::MEMBER } else { by };
                request.header = Some(member::header(0, by));
                machine.member.propose_in_turn(client, request, machine.clock.now(now_us), expires)
            }
            (None, Operation::Lease(LeaseOp::Keys { lease })) => machine.member.lease_keys(*lease),
            (None, operation) if operation.is_serializable() => {
                let view = machine.member.view().expect("it runs");
                return self.look_later(client, view);
            }
            (None, _) => machine.member.read(expires),
        };
        self.expect_answer(client, member, asked.expect("it runs"));
        self.wake(member);
        Ok(())
    }

    /// The client waits for the answer to a request or read with this id.
    pub(super) fn expect_answer(&mut self, client: u64, member: u64, asked: u64) {
        self.clients.waiting.insert((member, asked), client);
    }

    /// The user that a member takes a client for.
    pub(super) fn identify(&self, client: u64, member: u64) -> Identity<'static> {
        let auth = self.machines.get(&member).map(|machine| machine.member.auth()).unwrap_or_default();
        if auth.is_enabled() {
            Identity { user: user::user(client), revision: auth.revision() }
        } else {
            Identity::default()
        }
    }

    /// Called when a member has answered a proposed request.
    pub(super) fn reply(
        &mut self,
        member: u64,
        request: u64,
        result: &Result<Response, EtcdError>,
    ) -> Result<(), Failure> {
        let Some(client) = self.clients.waiting.remove(&(member, request)) else {
            self.lock_reply(member, request, result);
            self.job_answered(member, request, result.as_ref().map(drop).map_err(|error| *error));
            return Ok(());
        };
        let Some(pending) = self.clients.pending.get(&client) else { return Ok(()) };
        let listed = match result {
            Ok(Response::LeaseKeys(keys)) => self.machines[&member].member.auth().may_list(pending.by, keys),
            _ => Ok(()),
        };
        let outcome = match listed {
            Ok(()) => pending.operation.outcome(result),
            Err(error) => refused(error),
        };
        self.v2_watch_answered(member, request, &outcome);
        self.trace.line(self.now_us, format_args!("{member:x} replies {}", notation::reply(result)));
        self.answered(client, outcome)
    }

    /// Called when a member has a view for a linearizable read. The client reads from this view in a later event.
    pub(super) fn view_for(&mut self, member: u64, read: u64, view: Arc<View>) -> Result<(), Failure> {
        let Some(client) = self.clients.waiting.remove(&(member, read)) else {
            self.lock_view(member, read, &view);
            self.job_answered(member, read, Ok(()));
            return Ok(());
        };
        if let Some(Operation::V2(ask)) = self.clients.pending.get(&client).map(|pending| &pending.operation) {
            let ask = ask.clone();
            self.look_at_v2(client, member, &ask);
            return Ok(());
        }
        self.look_later(client, view)
    }

    fn look_later(&mut self, client: u64, view: Arc<View>) -> Result<(), Failure> {
        let Some(number) = self.clients.pending.get(&client).map(|pending| pending.number) else { return Ok(()) };
        if let Err(error) = self.may_look(client) {
            return self.answered(client, refused(error));
        }
        let late_us = self.choices.choose(crate::choices::Point::Look { number }, |random| {
            if random.permille(DAWDLE_PERMILLE) { random.below(DAWDLE_MOST_US) } else { 0 }
        });
        self.after(1 + late_us, 0, 0, What::Look { client, number, view });
        Ok(())
    }

    /// Whether a client may read the keys of its pending operation from the member's newest view, or an older one.
    fn may_look(&self, client: u64) -> Result<(), EtcdError> {
        let Some(pending) = self.clients.pending.get(&client) else { return Ok(()) };
        let auth = self.machines[&pending.member].member.auth();
        match &pending.operation {
            Operation::Get { key, .. } => auth.may_read(pending.by, key.as_bytes(), b""),
            Operation::Range { key, end, .. } => auth.may_read(pending.by, key.as_bytes(), end.as_bytes()),
            Operation::Lock(ask) => {
                let (first, end) = ask.contenders();
                auth.may_read(pending.by, first.as_bytes(), end.as_bytes())
            }
            _ => Ok(()),
        }
    }

    /// Lets a client read from its view. If a compaction has removed data that the view needs, the client continues
    /// with the member's newest view.
    pub(super) fn look(&mut self, client: u64, number: u64, view: &View) -> Result<(), Failure> {
        let Some(pending) = self.clients.pending.get(&client).filter(|pending| pending.number == number) else {
            return Ok(());
        };
        let member = pending.member;
        let read = match &pending.operation {
            Operation::Lock(ask) => ask.read(view, &self.clients.entries),
            operation => operation.read(view),
        };
        match read {
            Ok(outcome) => self.answered(client, outcome),
            Err(Error::Overtaken) => match self.machine(member).member.view() {
                // This second read has no random delay. Its delay would be recorded for the same point as that of
                // the first read, and a replay could not tell the two apart.
                Some(view) => {
                    // The view may be newer than the first check.
                    if let Err(error) = self.may_look(client) {
                        return self.answered(client, refused(error));
                    }
                    self.after(1, 0, 0, What::Look { client, number, view });
                    Ok(())
                }
                None => Ok(()),
            },
            // The member's disk is faulty, so this error is no bug. A real member would stop, and the client would
            // lose its connection.
            Err(error) if self.machine(member).may_fail() => {
                self.answered(client, Outcome::Unknown { why: format!("reading failed: {error}") })
            }
            Err(error) => {
                let story = format!("client {client} at member {member}: {error}");
                Err(Failure { checker: "process", place: "a read fails", story })
            }
        }
    }

    pub(super) fn time_out(&mut self, client: u64, number: u64) -> Result<(), Failure> {
        if self.clients.pending.get(&client).is_some_and(|pending| pending.number == number) {
            return self.answered(client, Outcome::Unknown { why: "timed out".into() });
        }
        Ok(())
    }

    /// Called when a member's process has ended. Its clients lose their connections and do not learn the outcome.
    pub(crate) fn drop_client_connections(&mut self, member: u64) {
        self.clients.waiting.retain(|(at, _), _| *at != member);
        let here = self.clients.pending.iter().filter(|(_, pending)| pending.member == member);
        for client in here.map(|(client, _)| *client).collect::<Vec<_>>() {
            let shown = self.answered(client, Outcome::Unknown { why: "connection lost".into() });
            self.note(shown);
        }
    }

    /// Ends the operations that have no answer at the end of the run. Their outcome is unknown.
    pub(super) fn open_to_the_end(&mut self) -> Result<(), Failure> {
        for client in self.clients.pending.keys().copied().collect::<Vec<_>>() {
            self.answered(client, Outcome::Unknown { why: "the run ends".into() })?;
        }
        Ok(())
    }

    /// Whether the client still waits for this operation.
    pub(super) fn waits_for(&self, client: u64, number: u64) -> bool {
        self.clients.pending.get(&client).is_some_and(|pending| pending.number == number)
    }

    fn works(&mut self) -> impl Iterator<Item = &mut Box<dyn Work>> {
        self.clients.works.iter_mut().map(|(_, _, work)| work).chain(self.director.works())
    }

    /// Tells the workloads that a watcher has lost its stream, or was canceled by a compaction.
    pub(super) fn watcher_broke(&mut self, client: u64, watcher: u64) {
        self.works().for_each(|work| work.broke(client, watcher));
    }

    /// Tells the workloads that the user of this client may not watch these keys.
    pub(super) fn watcher_denied(&mut self, client: u64, watcher: u64) {
        self.works().for_each(|work| work.denied(client, watcher));
    }

    /// Tells the workloads that a lease no longer exists although a client keeps it alive.
    pub(super) fn lease_lost(&mut self, client: u64, lease: i64) {
        self.works().for_each(|work| work.lost(client, lease));
    }

    /// Tells the workloads the outcome of a call that ran in the background.
    pub(super) fn call_ended(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        self.works().for_each(|work| work.ended(client, operation, outcome));
    }

    /// A client has learned the create revision of its key in a room.
    pub(super) fn entered(&mut self, ask: &LockOp, create_revision: i64) {
        self.clients.entries.extend(ask.key().map(|key| (key, create_revision)));
    }

    pub(super) fn answered(&mut self, client: u64, outcome: Outcome) -> Result<(), Failure> {
        let Some(pending) = self.clients.pending.remove(&client) else { return Ok(()) };
        let Pending { number, member, operation, work, retries, span, .. } = pending;
        self.clients.waiting.retain(|_, waiting| *waiting != client);
        self.trace.line(self.now_us, format_args!("client {client} is told #{number}: {outcome}"));
        let is_acknowledged = match &outcome {
            Outcome::Done { .. } | Outcome::Read { .. } => true,
            Outcome::Answer { answer, .. } => *answer != OpAnswer::Sent,
            Outcome::Refused { .. } | Outcome::Unknown { .. } => false,
        };
        self.counted.acknowledged += u64::from(is_acknowledged);
        if let (Operation::Lock(ask), Outcome::Answer { answer: OpAnswer::Entered { create_revision }, .. }) =
            (&operation, &outcome)
        {
            self.entered(ask, *create_revision);
        }
        if let Some(span) = self.timeline.as_mut().and_then(|timeline| timeline.operations.get_mut(span)) {
            span.to_us = (!matches!(outcome, Outcome::Unknown { .. })).then_some(self.now_us);
            span.outcome = Some(outcome.clone());
            span.told_us = Some(self.now_us);
        }
        if let Some(work) = work {
            let is_refused = matches!(outcome, Outcome::Refused { .. });
            if is_refused && retries > 0 {
                self.clients.again.insert(client, (operation.clone(), work, retries));
            } else {
                self.clients.works[work].2.learn(client, &operation, &outcome);
            }
        }
        let shown = self.show(&Seen::Answered { number, client, member, operation: &operation, outcome: &outcome });
        self.think(client);
        shown
    }

    /// The clients that must make progress in the liveness phase. In a run from a seed these are all clients,
    /// because all of them send requests to members that take part in this phase.
    ///
    /// In a scripted run, these are the clients that keep asking members of this phase, with operations that show
    /// progress ([`Operation::shows_progress`]). A healthy cluster may lose a request while it elects a leader. So a
    /// client must ask in the first half of the phase, and again in the second, early enough for an answer. If it
    /// writes at all, it must write again then.
    pub(super) fn client_ids(&self) -> Vec<u64> {
        if self.seed.is_some() {
            return (1..=self.knobs.clients).collect();
        }
        let after_tenths = |tenths: u64| self.now_us + self.knobs.core_ms * 100 * tenths;
        let (mut early, mut late, mut writers) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for ((at_us, ..), happening) in self.events.range(..(after_tenths(10), Class::Script, 0)) {
            let What::Play { client, member, operation } = &happening.what else { continue };
            if operation.shows_progress() && !operation.is_read() {
                writers.insert(*client);
            }
            if self.schedule.is_out(*member) || !operation.shows_progress() {
                continue;
            }
            if *at_us < after_tenths(5) {
                early.insert(*client);
            } else if *at_us < after_tenths(9) {
                late.insert((*client, operation.is_read()));
            }
        }
        let has_written = |client: &u64| {
            let pending = self.clients.pending.get(client).map(|pending| &pending.operation);
            let backlog = self.clients.backlog.get(client).into_iter().flatten().map(|(_, operation)| operation);
            writers.contains(client) || backlog.chain(pending).any(|asked| asked.shows_progress() && !asked.is_read())
        };
        let asks_again = |client: &u64| {
            late.contains(&(*client, false)) || (late.contains(&(*client, true)) && !has_written(client))
        };
        early.into_iter().filter(asks_again).collect()
    }

    fn draw_request(&mut self, number: u64, client: u64, member: u64, operation: &Operation, line: u64) -> usize {
        let Some(timeline) = &mut self.timeline else { return usize::MAX };
        timeline.operations.push(timeline::Span {
            number,
            client,
            member,
            from_us: self.now_us,
            to_us: None,
            operation: operation.clone(),
            outcome: None,
            told_us: None,
            line,
        });
        timeline.operations.len() - 1
    }
}

pub(super) fn refused(error: EtcdError) -> Outcome {
    Outcome::Refused { error: error.message().to_owned() }
}

/// Up to `most_bytes` letters. Parts of them repeat between values, so that a dictionary pays.
fn padding(seed: u64, most_bytes: u64) -> String {
    let mixed = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(3) >> 32;
    let letter = |at: u64| char::from(b'a' + (mixed(if at % 64 < 48 { at } else { at + (seed << 16) }) % 26) as u8);
    (0..mixed(seed) % (most_bytes + 1)).map(letter).collect()
}
