//! Clients. Each sends a request to a member, waits for the answer or a timeout, retries where that is safe, and
//! then sends the next request.
//!
//! The clients of a seed retry as programs with etcd's Go client do ([`is_repeated`]). Each attempt is an operation of
//! its own, and a line of the record. Some clients also require a leader ([`Knobs::go_clients`]).

mod calls;
mod dispatch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockstep_core::member::error::EtcdError;

use super::events::{Class, What};
use super::site::{Failure, Site};
use crate::check::Seen;
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::member::Origin;
use crate::ops::lock::Entries;
use crate::ops::user;
use crate::ops::{LeaseOp, LockOp, OpAnswer};
use crate::random::{Purpose, Random};
use crate::workload::{self, Work};

const NO_CONNECTION: &str = "connection refused";

#[derive(Default)]
pub(super) struct Clients {
    /// For each client, the operation that has no answer yet. Clients are numbered from 1.
    pending: BTreeMap<u64, Pending>,
    /// The state of those of these operations that are calls.
    calls: BTreeMap<u64, calls::Call>,
    /// For each client, the scripted operations that were due while the client was busy, each with the member that
    /// it is for.
    backlog: BTreeMap<u64, VecDeque<(u64, Operation)>>,
    /// For each client, the failed attempt that it will repeat.
    again: BTreeMap<u64, Pending>,
    /// See [`Knobs::go_clients`].
    pub go: Vec<u64>,
    /// The token of each login, by the name that the login has given it.
    tokens: BTreeMap<String, String>,
    /// The user of each token.
    owners: BTreeMap<String, String>,
    operations: u64,
    /// What the [local clients](user::LOCAL_CLIENTS) have been told since the last event, each with its machine.
    pub local_answers: Vec<(u64, Operation, Outcome)>,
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
        let api = workload::api::kind(knobs.api, knobs.users, knobs.tenant_keys);
        let calls = [(&api, api.weight), (&workload::api_server::KIND, knobs.api_server)];
        let kinds = kinds.chain(own).map(|kind| (kind, kind.weight)).chain(calls);
        Clients {
            go: knobs.go_clients.clone(),
            works: kinds.map(|(kind, weight)| (kind.name, weight, (kind.make)(knobs.clients))).collect(),
            random: seed.map(|seed| Random::new(seed, Purpose::Workload)),
            ..Clients::default()
        }
    }

    /// Schedules the next operation of an idle client. If operations of a script wait in its backlog, the first of
    /// them comes next. Otherwise the client draws or retries an operation after a pause.
    pub(super) fn think(&mut self, site: &mut Site, client: u64) {
        if let Some((member, operation)) = self.backlog.get_mut(&client).and_then(VecDeque::pop_front) {
            site.script(site.now_us + 1, What::Play { client, member, operation });
            return;
        }
        let Some(random) = self.random.as_mut().filter(|_| client <= site.knobs.clients) else { return };
        // Without any pause, a client that is refused at once would keep the virtual time from advancing.
        let mut pause_us = random.between(1, site.knobs.think_most_ms.max(1) * 1_000);
        if self.again.contains_key(&client) {
            pause_us = site.knobs.delay_us.max(1);
        }
        site.script(site.now_us + pause_us, What::Ask { client });
    }

    pub(super) fn time_out(&mut self, site: &mut Site, client: u64, number: u64) -> Result<(), Failure> {
        let Some(pending) = self.pending.get(&client).filter(|pending| pending.number == number) else { return Ok(()) };
        site.at_server(pending.member, |server| server.hang_up(Origin::Operation(number)));
        self.answered(site, client, Outcome::Unknown { why: "timed out".into() })
    }

    /// Called when a member's process has ended. Its clients lose their connections and do not learn the outcome.
    pub(super) fn drop_client_connections(&mut self, site: &mut Site, member: u64) {
        let here = self.pending.iter().filter(|(_, pending)| pending.member == member);
        for client in here.map(|(client, _)| *client).collect::<Vec<_>>() {
            let shown = self.answered(site, client, Outcome::Unknown { why: "connection lost".into() });
            site.note(shown);
        }
    }

    /// Ends the operations that have no answer at the end of the run. Their outcome is unknown.
    pub(super) fn open_to_the_end(&mut self, site: &mut Site) -> Result<(), Failure> {
        for client in self.pending.keys().copied().collect::<Vec<_>>() {
            self.answered(site, client, Outcome::Unknown { why: "the run ends".into() })?;
        }
        Ok(())
    }

    pub(super) fn is_idle(&self, client: u64) -> bool {
        !self.pending.contains_key(&client)
    }

    pub(super) fn wait_at(&self, member: u64) -> bool {
        self.pending.values().any(|pending| pending.member == member)
    }

    /// The client that still waits for this operation.
    pub(super) fn client_of(&self, number: u64) -> Option<u64> {
        self.pending.iter().find(|(_, pending)| pending.number == number).map(|(client, _)| *client)
    }

    /// What this client waits for, and at which member.
    pub(super) fn operation_of(&self, client: u64) -> (u64, &Operation) {
        (self.pending[&client].member, &self.pending[&client].operation)
    }

    fn tell_works(&mut self, site: &mut Site, tell: impl FnMut(&mut Box<dyn Work>)) {
        self.works.iter_mut().map(|(_, _, work)| work).chain(site.director.works()).for_each(tell);
    }

    /// Tells the workloads that a watcher has lost its stream, or was canceled by a compaction.
    pub(super) fn watcher_broke(&mut self, site: &mut Site, client: u64, watcher: u64) {
        self.tell_works(site, |work| work.broke(client, watcher));
    }

    /// Tells the workloads that the user of this client may not watch these keys.
    pub(super) fn watcher_denied(&mut self, site: &mut Site, client: u64, watcher: u64) {
        self.tell_works(site, |work| work.denied(client, watcher));
    }

    /// Tells the workloads that a lease no longer exists although a client keeps it alive.
    pub(super) fn lease_lost(&mut self, site: &mut Site, client: u64, lease: i64) {
        self.tell_works(site, |work| work.lost(client, lease));
    }

    /// Tells the workloads the outcome of a call that ran in the background.
    pub(super) fn call_ended(&mut self, site: &mut Site, client: u64, operation: &Operation, outcome: &Outcome) {
        self.tell_works(site, |work| work.ended(client, operation, outcome));
    }

    /// A client has learned the create revision of its key in a room.
    pub(super) fn entered(&mut self, ask: &LockOp, create_revision: i64) {
        self.entries.extend(ask.key().map(|key| (key, create_revision)));
    }

    pub(super) fn answered(&mut self, site: &mut Site, client: u64, outcome: Outcome) -> Result<(), Failure> {
        let Some(mut pending) = self.pending.remove(&client) else { return Ok(()) };
        let Pending { number, member, ref operation, work, retries, span, .. } = pending;
        self.calls.remove(&client);
        site.trace.line(site.now_us, format_args!("client {client} is told #{number}: {outcome}"));
        let is_acknowledged = match &outcome {
            Outcome::Done { .. } | Outcome::Read { .. } => true,
            Outcome::Answer { answer, .. } => *answer != OpAnswer::Sent,
            Outcome::Refused { .. } | Outcome::Unknown { .. } => false,
        };
        site.counted.acknowledged += u64::from(is_acknowledged);
        if let (Operation::Lock(ask), Outcome::Answer { answer: OpAnswer::Entered { create_revision }, .. }) =
            (operation, &outcome)
        {
            self.entered(ask, *create_revision);
        }
        if let Some(span) = site.timeline.as_mut().and_then(|timeline| timeline.operations.get_mut(span)) {
            span.to_us = (!matches!(outcome, Outcome::Unknown { .. })).then_some(site.now_us);
            span.outcome = Some(outcome.clone());
            span.told_us = Some(site.now_us);
        }
        let shown = site.show(&Seen::Answered { number, client, member, operation, outcome: &outcome });
        self.local_answers.extend((client > user::LOCAL_CLIENTS).then(|| (member, operation.clone(), outcome.clone())));
        let is_repeated = retries > 0 && is_repeated(operation, &outcome);
        let renews = matches!((operation, &outcome), (Operation::Put { .. }, Outcome::Unknown { .. }));
        if let Some(work) = work.filter(|_| renews || !is_repeated) {
            self.works[work].2.learn(client, operation, &outcome);
        }
        if let (true, Operation::Put { value, .. }) = (renews, &mut pending.operation) {
            value.push('+');
        }
        self.again.extend(is_repeated.then_some((client, pending)));
        self.think(site, client);
        shown
    }

    /// The clients that must make progress in the liveness phase. In a run from a seed these are all clients,
    /// because all of them send requests to members that take part in this phase.
    ///
    /// In a scripted run, these are the clients that keep asking members of this phase, with operations that show
    /// progress ([`Operation::shows_progress`]). A healthy cluster may lose a request while it elects a leader. So a
    /// client must ask in the first half of the phase, and again in the second, early enough for an answer. If it
    /// writes at all, it must write again then.
    pub(super) fn client_ids(&self, site: &Site) -> Vec<u64> {
        if self.random.is_some() {
            return (1..=site.knobs.clients).collect();
        }
        let after_tenths = |tenths: u64| site.now_us + site.knobs.core_ms * 100 * tenths;
        let (mut early, mut late, mut writers) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for ((at_us, ..), happening) in site.events.range(..(after_tenths(10), Class::Script, 0)) {
            let What::Play { client, member, operation } = &happening.what else { continue };
            if operation.shows_progress() && !operation.is_read() {
                writers.insert(*client);
            }
            if site.is_out(*member) || !operation.shows_progress() {
                continue;
            }
            if *at_us < after_tenths(5) {
                early.insert(*client);
            } else if *at_us < after_tenths(9) {
                late.insert((*client, operation.is_read()));
            }
        }
        let has_written = |client: &u64| {
            let pending = self.pending.get(client).map(|pending| &pending.operation);
            let backlog = self.backlog.get(client).into_iter().flatten().map(|(_, operation)| operation);
            writers.contains(client) || backlog.chain(pending).any(|asked| asked.shows_progress() && !asked.is_read())
        };
        let asks_again = |client: &u64| {
            late.contains(&(*client, false)) || (late.contains(&(*client, true)) && !has_written(client))
        };
        early.into_iter().filter(asks_again).collect()
    }
}

/// Whether a client sends this operation again, at once and to the next member.
///
/// The Go client repeats a write only if it had no connection, and a read also after `Unavailable`. All other errors
/// are final. After a timeout, programs repeat what is idempotent. A put then has a new value, so that a read
/// tells its attempts apart.
fn is_repeated(operation: &Operation, outcome: &Outcome) -> bool {
    let is_read = operation.is_read() || matches!(operation, Operation::Lock(ask) if ask.is_read());
    match (outcome, operation) {
        (Outcome::Refused { error }, _) => error == NO_CONNECTION || is_read && error == EtcdError::NoLeader.message(),
        (Outcome::Unknown { .. }, Operation::Lease(ask)) => matches!(ask, LeaseOp::Revoke { .. }),
        (
            Outcome::Unknown { .. },
            Operation::Put { .. } | Operation::Lock(LockOp::Enter { .. } | LockOp::Exit { .. }),
        ) => true,
        (Outcome::Unknown { .. }, _) => is_read,
        _ => false,
    }
}

pub(super) fn refused(error: EtcdError) -> Outcome {
    Outcome::Refused { error: error.message().to_owned() }
}
