//! Clients. Each sends a request to a member, waits for the answer or a timeout, retries where that is safe, and
//! then sends the next request.
//!
//! The clients of a seed retry as programs with etcd's Go client do ([`is_repeated`]). Each attempt is an operation of
//! its own, and a line of the record. Some clients also require a leader ([`Knobs::go_clients`]).

mod calls;
mod dispatch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Error;

use super::events::{Class, What};
use super::site::{Failure, Site};
use crate::check::Seen;
use crate::history::{Operation, Outcome};
use crate::knobs::{DAWDLE_MOST_US, Knobs};
use crate::ops::lock::Entries;
use crate::ops::{LeaseOp, LockOp, OpAnswer, user};
use crate::random::{Purpose, Random};
use crate::workload::{self, Work};

/// How often (permille) a reader waits between receiving its view and reading from it.
const DAWDLE_PERMILLE: u64 = 50;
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
    /// The member holds the request back until an election has ended.
    is_held: bool,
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
        let Some(random) = &mut self.random else { return };
        // Without any pause, a client that is refused at once would keep the virtual time from advancing.
        let mut pause_us = random.between(1, site.knobs.think_most_ms.max(1) * 1_000);
        if self.again.contains_key(&client) {
            pause_us = site.knobs.delay_us.max(1);
        }
        site.script(site.now_us + pause_us, What::Ask { client });
    }

    /// The client waits for the answer to a request or read with this id.
    pub(super) fn expect_answer(&mut self, client: u64, member: u64, asked: u64) {
        self.waiting.insert((member, asked), client);
    }

    /// The user that a member takes a client for.
    pub(super) fn identify(&self, site: &Site, client: u64, member: u64) -> Identity<'static> {
        let auth = site.machines.get(&member).map(|machine| machine.member.auth()).unwrap_or_default();
        if auth.is_enabled() {
            Identity { user: user::user(client), revision: auth.revision() }
        } else {
            Identity::default()
        }
    }

    fn look_later(&mut self, site: &mut Site, client: u64, view: Arc<View>) -> Result<(), Failure> {
        let Some(number) = self.pending.get(&client).map(|pending| pending.number) else { return Ok(()) };
        if let Err(error) = self.may_look(site, client) {
            return self.answered(site, client, refused(error));
        }
        let late_us = site.choices.choose(crate::choices::Point::Look { number }, |random| {
            if random.permille(DAWDLE_PERMILLE) { random.below(DAWDLE_MOST_US) } else { 0 }
        });
        site.after(1 + late_us, 0, 0, What::Look { client, number, view });
        Ok(())
    }

    /// Whether a client may read the keys of its pending operation from the member's newest view, or an older one.
    fn may_look(&self, site: &Site, client: u64) -> Result<(), EtcdError> {
        let Some(pending) = self.pending.get(&client) else { return Ok(()) };
        let auth = site.machines[&pending.member].member.auth();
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
    pub(super) fn look(&mut self, site: &mut Site, client: u64, number: u64, view: &View) -> Result<(), Failure> {
        let Some(pending) = self.pending.get(&client).filter(|pending| pending.number == number) else {
            return Ok(());
        };
        let member = pending.member;
        let read = match &pending.operation {
            Operation::Api(_) => return self.read_call(site, client, view),
            Operation::Lock(ask) => ask.read(view, &self.entries),
            operation => operation.read(view),
        };
        match read {
            Ok(outcome) => self.answered(site, client, outcome),
            Err(Error::Overtaken) => match site.machine(member).member.view() {
                // This second read has no random delay. Its delay would be recorded for the same point as that of
                // the first read, and a replay could not tell the two apart.
                Some(view) => {
                    // The view may be newer than the first check.
                    if let Err(error) = self.may_look(site, client) {
                        return self.answered(site, client, refused(error));
                    }
                    site.after(1, 0, 0, What::Look { client, number, view });
                    Ok(())
                }
                None => Ok(()),
            },
            Err(error) => self.read_failed(site, client, member, &error.to_string()),
        }
    }

    /// A read may fail only if the disk of its member is faulty.
    fn read_failed(&mut self, site: &mut Site, client: u64, member: u64, error: &str) -> Result<(), Failure> {
        if site.machine(member).may_fail() || site.machine(member).member.disk().crashed() {
            return self.answered(site, client, Outcome::Unknown { why: format!("reading failed: {error}") });
        }
        let story = format!("client {client} at member {member}: {error}");
        Err(Failure { checker: "process", place: "a read fails", story })
    }

    /// In a scenario without `go-clients`, a write stays until its deadline.
    fn do_withdraw(&self) -> bool {
        !self.go.is_empty()
    }

    pub(super) fn time_out(&mut self, site: &mut Site, client: u64, number: u64) -> Result<(), Failure> {
        if self.waits_for(client, number) {
            self.give_up_call(site, client);
            if self.do_withdraw() && !self.calls.contains_key(&client) {
                for ((member, id), _) in self.waiting.iter().filter(|(_, waiting)| **waiting == client) {
                    site.machine(*member).member.give_up(*id);
                }
            }
            return self.answered(site, client, Outcome::Unknown { why: "timed out".into() });
        }
        Ok(())
    }

    /// Called when a member's process has ended. Its clients lose their connections and do not learn the outcome.
    pub(super) fn drop_client_connections(&mut self, site: &mut Site, member: u64) {
        self.waiting.retain(|(at, _), _| *at != member);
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

    /// Whether the client still waits for this operation.
    pub(super) fn waits_for(&self, client: u64, number: u64) -> bool {
        self.pending.get(&client).is_some_and(|pending| pending.number == number)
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
        self.waiting.retain(|_, waiting| *waiting != client);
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
