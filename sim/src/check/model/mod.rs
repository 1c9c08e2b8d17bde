//! Checks members against a plain model of etcd, which applies the committed log. So it finds what all members do wrong
//! alike. The model predicts refusals as well as responses, which makes each rule hold in both directions.
//!
//! * **Rows.** Each revision has the model's rows, and each index its revision. Views never go back. A store has the
//!   model's keys after a boot, after a snapshot, and at the end.
//! * **Writes.** The answer to an entry is the model's, field by field. A member that applies the entry of its client
//!   answers it. A physical compaction is answered after it has finished.
//! * **Reads.** The answer is the model's at an index of its member. For a linearizable read, that has all that any
//!   member had published when the read was sent. Only a compaction that has overtaken the read excuses it.
//! * **Admission.** A call is refused without an entry if, and only if, the request or the member's state says so.
//! * **Users.** A login needs the password that its user has at its entry, and a keep-alive the right to write all keys
//!   of its lease.
//! * **Memory.** Whenever a call arrives, the member's users, logins, tenants and meters are the model's.
//! * **Damage.** Only a member whose disk was damaged may lose an answer.

mod admission;
mod keys;
mod limits;
mod log;
mod logins;
pub(super) mod shape;
mod tenants;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use lockstep_core::member::apply::Response;
use lockstep_core::member::apply::txn::is_readonly;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::tenants::Tenants;
use lockstep_core::member::tenants::history::{self, Space};
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_core::mvcc::{Bucket, View};
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::Entry;

use self::admission::Admission;
use self::keys::Moment;
use self::log::Log;
use self::log::{Expected, State};
use super::users::Access;
use super::{Checker, Objection, PerMember, Seen, object};
use crate::facts::Fact;
use crate::facts::GateFact;
use crate::grpc;
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::member::{Memory, Paced, Weighed};
use crate::ops::api::ApiAnswer;
use crate::ops::{LeaseOp, OpAnswer};

/// An objection shows so many characters before and after the first difference.
const CONTEXT: usize = 200;

type Answer = Result<Response, EtcdError>;

/// A step in which a member serves a request.
pub enum Served<'a> {
    /// A `call` arrives at a member that has this in memory.
    Arrived(&'a Memory),
    /// `number` is that of the operation, if the request is one.
    Paced {
        number: Option<u64>,
        paced: &'a Paced,
    },
    Weighed {
        write: &'a Weighed,
        view: &'a View,
        tenants: &'a Tenants,
        quota_bytes: u64,
        is_swept: bool,
    },
    /// The stages have answered the proposal with this id.
    Settled {
        id: u64,
    },
    Answered(Answered<'a>),
}

/// A unary call and its answer.
pub struct Answered<'a> {
    pub(crate) number: u64,
    /// The name in the certificate, or the user of the token.
    pub(crate) user: &'a str,
    /// If the call has a token: whether the member knew it at the arrival, and knows it now.
    pub(crate) knows_token: Option<[bool; 2]>,
    pub(crate) request: &'a InternalRaftRequest,
    /// The id of its last proposal.
    pub(crate) proposal: Option<u64>,
    pub(crate) result: &'a Answer,
    /// The member's newest.
    pub(crate) view: Option<&'a View>,
    /// Whether all large deletions were carried out, then and now.
    pub(crate) is_swept: bool,
    pub(crate) is_damaged: bool,
}

pub(super) struct Model {
    log: Log,
    has_quota: bool,
    of: PerMember<Process>,
    /// The highest index that any member has published.
    published: u64,
    /// For each keep-alive: its member, the index that this had when it was sent, its lease and its user.
    renewals: BTreeMap<u64, (u64, u64, i64, String)>,
    /// The rows up to this revision are shown late, and without those that are compacted.
    inherited: i64,
    /// For each operation: [`Model::published`], and its member's index, when it was sent.
    sent: BTreeMap<u64, (u64, u64)>,
}

/// What is known of a member since its boot.
#[derive(Default)]
struct Process {
    /// `None` while the member is down.
    applied: Option<u64>,
    /// The index of a snapshot that the member has accepted, but not published yet.
    installs: Option<u64>,
    /// See [`logins::Logins::judge`].
    witnessed: BTreeSet<u64>,
    rooms: Vec<tenants::Room>,
    rates: limits::Rates,
    /// The calls that the rates of their tenants have refused.
    too_fast: BTreeSet<u64>,
    /// The ids of its clients' writes that have no answer, and whether the member has their entries.
    unanswered: BTreeMap<u64, bool>,
}

impl Model {
    pub(super) fn new(knobs: &Knobs) -> Model {
        let (log, has_quota) = (Log::new(knobs), knobs.quota_bytes > 0);
        Model {
            log,
            has_quota,
            of: PerMember::default(),
            published: 0,
            inherited: 0,
            renewals: BTreeMap::new(),
            sent: BTreeMap::new(),
        }
    }

    fn committed(&mut self, member: u64, entry: &Entry) {
        self.log.commit(entry);
        let (process, index) = (self.of.of(member), entry.index());
        process.witnessed.extend(self.log.logins.depend_on(index).then_some(index));
        if let Some(has_entry) = self.log.at(index).and_then(|state| process.unanswered.get_mut(&state.id)) {
            *has_entry = true;
        }
    }

    fn published(&mut self, member: u64, view: &View) -> Result<(), Objection> {
        let (process, index) = (self.of.of(member), view.applied_index());
        let former = process.applied.replace(index);
        if former > Some(index) {
            return object("view goes back", format!("member {member} shows index {index} after {former:?}"));
        }
        let is_first = former.is_none();
        let is_new_store = process.installs.take_if(|at| *at <= index).is_some() || is_first;
        self.published = self.published.max(index);
        let Some(state) = self.log.at(index) else { return Ok(()) };
        let whose = || format!("member {member} at index {index}");
        let found = Moment { revision: view.rev(), compacted: view.compact_rev() };
        same("wrong revision", whose, &found, &state.moment)?;
        // Only the key index is read here, so that the checker takes no fault of the disk away from the member.
        for revision in [found.revision, found.compacted.max(1)].into_iter().filter(|_| is_new_store) {
            let Ok((rows, _)) = view.locate(b"\0", b"\0", revision, usize::MAX) else { continue };
            let expected = Vec::from_iter(self.log.keys.live(b"\0", b"\0", revision).iter().map(|kv| kv.mod_revision));
            let whose = || format!("the mod revisions at revision {revision} of {}", whose());
            same("wrong keys", whose, &Vec::from_iter(rows.iter().map(|row| row.main)), &expected)?;
        }
        Ok(())
    }

    fn at_rest(&mut self, member: u64, view: &View) -> Result<(), Objection> {
        for rev in [view.rev(), view.compact_rev().max(1)] {
            let Ok(found) = view.range(b"\0", b"\0", RangeOptions { rev, ..Default::default() }) else { continue };
            let whose = || format!("member {member} at the end, at revision {rev}");
            same("wrong keys", whose, &found.kvs, &self.log.keys.live(b"\0", b"\0", rev))?;
        }
        let owed = self.of.of(member).unanswered.iter().filter(|(_, has_entry)| **has_entry);
        let mut owed = owed.filter_map(|(id, _)| self.log.answers.get(id));
        // The answer to a write beyond the quota waits for an alarm, whose proposal may be lost.
        let Some(owed) = owed.find(|owed| !(self.has_quota && owed.needs_space)) else { return Ok(()) };
        object("entry without an answer", format!("member {member} never answers its client's entry {}", owed.index))
    }

    fn turn(&mut self, member: u64, turn: GateFact) {
        let process = self.of.of(member);
        match turn {
            GateFact::Arrives { id, .. } => {
                process.rooms.iter_mut().filter(|room| room.id == id).for_each(|room| room.is_certain = true)
            }
            GateFact::Passes { id } => _ = process.unanswered.insert(id, false),
            GateFact::Leaves { id, is_applied } => {
                process.rooms.retain(|room| room.id != id || !is_applied);
                process.rooms.iter_mut().filter(|room| room.id == id).for_each(|room| room.is_certain = false);
                if is_applied {
                    process.unanswered.remove(&id);
                }
            }
            GateFact::Tick(_) => {}
        }
    }

    fn served(&mut self, member: u64, served: &Served) -> Result<(), Objection> {
        let process = self.of.of(member);
        let Some((index, state)) = process.applied.and_then(|index| Some((index, self.log.at(index)?))) else {
            return Ok(());
        };
        match *served {
            Served::Arrived(memory) => {
                if !state.users.equals(&memory.auth) {
                    let story =
                        format!("at index {index}, member {member} has {:?}, not {:?}", memory.auth, state.users);
                    return object("wrong users", story);
                }
                self.log.logins.judge(member, memory, &process.witnessed)?;
                state.tenants.judge(member, memory, &self.log.keys, state.moment)
            }
            Served::Paced { number, paced } => {
                let ((is_too_fast, waits_ms), pace) = (process.rates.refuse(state, paced), paced.pace);
                process.too_fast.extend(number.filter(|_| pace.is_refused));
                let weight = limits::tenant_of(state, paced).map_or(1, |(_, tenant)| tenant.weight.max(1));
                same("wrong charge", || format!("the weight of a call at member {member}"), &paced.weight, &weight)?;
                if is_too_fast == pace.is_refused && waits_ms.contains(&pace.wait_ms) {
                    return Ok(());
                }
                object(
                    "wrong wait",
                    format!("member {member} has {pace:?}, not {waits_ms:?} and a refusal: {is_too_fast}"),
                )
            }
            Served::Weighed { write, view, tenants, quota_bytes, is_swept } => {
                let space = Space { quota_bytes, size_bytes: view.size_bytes() };
                let history_bytes = tenants.all().map(|tenant| history::bytes_of(tenant)).collect();
                let weighing = tenants::Weighing { write, index, is_swept, space, history_bytes };
                state.tenants.judge_write(member, &weighing, (&self.log.keys, state.moment), &mut process.rooms)?;
                if !is_swept || limits::is_charged(write, view, &self.log.keys, state) {
                    return Ok(());
                }
                let Weighed { cost, rewritten_bytes, .. } = write;
                let story = format!("member {member} at index {index}: cost {cost}, {rewritten_bytes} bytes rewritten");
                object("wrong charge", story)
            }
            Served::Settled { id } => {
                process.unanswered.remove(&id);
                Ok(())
            }
            Served::Answered(ref call) => {
                let judged = self.call_answered((member, index), call);
                judged.map_err(|wrong| Objection {
                    story: format!("{}; operations: {}", wrong.story, call.number),
                    ..wrong
                })
            }
        }
    }

    fn call_answered(&mut self, (member, applied): (u64, u64), call: &Answered) -> Result<(), Objection> {
        let (anywhere, here) = self.sent.remove(&call.number).unwrap_or_default();
        let states = Vec::from_iter((here.min(applied)..=applied).filter_map(|index| self.log.at(index)));
        let admission = Admission { call, states, keys: &self.log.keys, has_quota: self.has_quota };
        let wrong =
            |place, what: String| object(place, format!("member {member}, from index {here} to {applied}: {what}"));
        let is_read = call.request.range.is_some() || call.request.txn.as_ref().is_some_and(is_readonly);
        let is_too_fast = self.of.of(member).too_fast.remove(&call.number);
        if let Some(login) = &call.request.authenticate {
            let fits = |state: &State| state.users.has_password(&login.name, grpc::password_in(call.request));
            let entry = call.proposal.and_then(|id| self.log.at(self.log.answers.get(&id)?.index));
            match call.result {
                Err(EtcdError::AuthFailed) if !admission.states.iter().all(|state| fits(state)) => return Ok(()),
                // After a change of its user, a login is checked again.
                Err(error) if admission.allows(*error) => return Ok(()),
                Ok(_) if !entry.is_none_or(fits) => return wrong("wrong password is accepted", login.name.clone()),
                _ => {}
            }
        }
        match (call.proposal, call.result) {
            (None, Err(error)) if admission.allows(*error) => return Ok(()),
            (None, Err(error)) if !is_read => return wrong("wrong admission", format!("a call is refused: {error}")),
            _ => {}
        }
        if let Some(error) = admission.due().or(is_too_fast.then_some(EtcdError::TooManyRequests)) {
            return wrong("wrong admission", format!("a call is not refused with `{error}`"));
        }
        let entry = call.proposal.and_then(|id| self.log.answers.get(&id));
        if let Some(Expected { user, index, .. }) = entry.filter(|entry| !admission.may_be(&entry.user)) {
            return wrong("wrong user", format!("entry {index} is that of {user:?}, not of {:?}", call.user));
        }
        if let Some(id) = call.proposal {
            return self.replied(member, id, call.result, call.view, call.is_damaged);
        }
        let least = if shape::is_serializable(call.request) { here } else { anywhere };
        let states = Vec::from_iter((least..=applied).rev().filter_map(|index| self.log.at(index)));
        match call.result {
            _ if states.is_empty() => wrong("stale read", format!("{least} was published before the call was sent")),
            _ if is_read => self.read(member, states.iter().map(|state| state.moment).collect(), call),
            Ok(Response::Alarm(list))
                if states.iter().any(|it| list.alarms.iter().map(|alarm| &alarm.member_id).eq(&it.alarms)) =>
            {
                Ok(())
            }
            Ok(Response::TenantChanged(Err(why))) => {
                let change = call.request.tenant_change.as_ref().expect("it was asked for");
                let is_invalid = |state: &&State| tenants::Tenants::clone(&state.tenants).change(0, change).is_none();
                if states.iter().any(is_invalid) {
                    Ok(())
                } else {
                    wrong("wrong admission", format!("a change is refused: {why}"))
                }
            }
            result => wrong("answer without an entry", format!("{result:?}")),
        }
    }

    /// `moments` are those that the read may have seen, the newest first.
    fn read(&mut self, member: u64, mut moments: Vec<Moment>, call: &Answered) -> Result<(), Objection> {
        moments.dedup();
        let revision = call.result.as_ref().ok().map(|response| ApiAnswer(response.clone().into()).revision());
        let oldest = moments[moments.len() - 1].revision;
        if revision.is_some_and(|revision| revision < oldest) {
            return object(
                "stale read",
                format!("member {member} reads at {revision:?}, but {oldest} was published before"),
            );
        }
        let newest = moments[0];
        moments.retain(|moment| revision.is_none_or(|revision| revision == moment.revision));
        if moments.iter().any(|moment| self.log.read(call.request, *moment) == *call.result) {
            return Ok(());
        }
        let moment = moments.first().copied().unwrap_or(newest);
        same(
            "wrong answer",
            || format!("member {member} reads at {moment:?}"),
            call.result,
            &self.log.read(call.request, moment),
        )
    }

    fn replied(
        &mut self,
        member: u64,
        id: u64,
        result: &Answer,
        view: Option<&View>,
        is_damaged: bool,
    ) -> Result<(), Objection> {
        // The member gives the write up, and leaves open whether it counts.
        if matches!(result, Err(EtcdError::Timeout)) {
            return Ok(());
        }
        let Some(expected) = self.log.answers.remove(&id) else {
            let Ok(Response::Put(_) | Response::DeleteRange(_) | Response::Txn(_)) = result else { return Ok(()) };
            return object("answer without an entry", format!("member {member} answers request {id:x}: {result:?}"));
        };
        let whose = || format!("the answer of member {member} to entry {}", expected.index);
        if let Some((revision, view)) = expected.purges.zip(view)
            && let Ok(finished) = view.bucket_get(Bucket::Meta, b"finishedCompactRev")
            && finished.is_none_or(|finished| finished[..] < revision.to_be_bytes()[..])
        {
            return object("compaction answered early", format!("{} comes before its rows are gone", whose()));
        }
        match (result, &expected.result) {
            (Err(EtcdError::AnswerLost), Ok(_)) if is_damaged => Ok(()),
            (Err(EtcdError::AnswerLost), _) => object("answer lost", format!("{} is lost on a sound disk", whose())),
            // The model does not know the size of a store.
            (Err(EtcdError::NoSpaceLeft), Ok(_)) if self.has_quota && expected.needs_space => Ok(()),
            (Ok(Response::TenantChanged(Err(_))), Ok(Response::TenantChanged(Err(_)))) => Ok(()),
            (Ok(Response::LoggedIn { index, .. }), Ok(Response::LoggedIn { index: due, .. })) if index == due => Ok(()),
            _ => same("wrong answer", whose, result, &expected.result),
        }
    }

    /// A user may renew a lease with the right to write all of its keys.
    fn renewed(&mut self, number: u64, is_allowed: bool) -> Result<(), Objection> {
        let Some((member, first, lease, user)) = self.renewals.remove(&number) else { return Ok(()) };
        let may_renew = |state: &State| {
            let keys = || self.log.keys.live(b"\0", b"\0", state.moment.revision).into_iter();
            state.users.is_root(&user)
                || keys().all(|kv| kv.lease != lease || state.users.may(&user, Access::Write, &kv.key))
        };
        // The apply machine may be ahead of the member's view.
        let mut states = self.log.since(first).iter();
        sometimes!(!is_allowed, "keep-alive refused for lack of a right");
        if states.any(|state| may_renew(state) == is_allowed) {
            return Ok(());
        }
        let place = if is_allowed { "keep-alive without a right" } else { "keep-alive refused in spite of a right" };
        object(place, format!("member {member} answers keep-alive {number} of {user} for lease {lease}"))
    }

    /// Judges the keys of a lease, which the leader knows.
    fn answered(
        &mut self,
        number: u64,
        member: u64,
        operation: &Operation,
        outcome: &Outcome,
    ) -> Result<(), Objection> {
        let sent = self.sent.get(&number).copied();
        let whose = || format!("operation {number} ({operation}) at member {member}");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match (operation, outcome) {
            (Operation::Lease(LeaseOp::Keys { lease }), Outcome::Answer { answer: OpAnswer::Keys(found), .. }) => {
                let Some((first, _)) = sent else { return Ok(()) };
                let had_them = |state: &log::State| {
                    let newest = self.log.keys.histories(b"\0", b"\0", state.moment.revision).filter_map(<[_]>::last);
                    newest.filter(|kv| kv.lease == *lease).map(|kv| text(&kv.key)).eq(found.iter().cloned())
                };
                if (first..=self.published).rev().filter_map(|index| self.log.at(index)).any(had_them) {
                    return Ok(());
                }
                object("wrong answer", format!("{} finds {found:?}, which the lease had at no time since", whose()))
            }
            _ => Ok(()),
        }
    }
}

impl Checker for Model {
    fn name(&self) -> &'static str {
        "model"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Committed { member, entries } => entries.iter().for_each(|entry| self.committed(*member, entry)),
            Seen::Begins { index, contents, .. } => self.log.begin(*index, contents),
            Seen::Ended { member } => *self.of.of(*member) = Process::default(),
            Seen::Persist { member, persist } => {
                if let Some(snapshot) = persist.snapshot {
                    let process = self.of.of(*member);
                    process.installs = Some(snapshot.index);
                    // A physical compaction of the old store never finishes.
                    let purges = |id: &u64| self.log.answers.get(id).is_some_and(|owed| owed.purges.is_some());
                    process.unanswered.retain(|id, _| !purges(id));
                }
            }
            Seen::Published { member, view } => self.published(*member, view)?,
            Seen::Inherits(contents) => self.inherited = contents.revision,
            Seen::Made { revision, events } if *revision > self.inherited => {
                let expected = self.log.keys.rows.remove(revision).unwrap_or_default();
                same("wrong rows", || format!("revision {revision}"), events, &&expected[..])?;
            }
            Seen::Asked { number, member, .. } => {
                self.sent.insert(*number, (self.published, self.of.of(*member).applied.unwrap_or_default()));
            }
            Seen::Answered { number, member, operation, outcome, .. } => {
                self.answered(*number, *member, operation, outcome)?;
            }
            Seen::Within { member, fact: Fact::RenewsAs { number, lease, user } } => {
                let first = self.of.of(*member).applied.unwrap_or_default();
                self.renewals.insert(*number, (*member, first, *lease, (*user).to_owned()));
            }
            Seen::Renewed { number, .. } => self.renewed(*number, true)?,
            Seen::Within { fact: Fact::RenewalFails { number, why }, .. }
                if *why == EtcdError::PermissionDenied.message() =>
            {
                self.renewed(*number, false)?
            }
            Seen::Turn { member, turn } => self.turn(*member, **turn),
            Seen::Served { member, served } => self.served(*member, served)?,
            Seen::AtRest { status, view } => self.at_rest(status.id, view)?,
            _ => {}
        }
        Ok(())
    }
}

/// Objects to a difference, and shows both sides around its beginning.
fn same<T: PartialEq + Debug>(
    place: &'static str,
    whose: impl Fn() -> String,
    found: &T,
    expected: &T,
) -> Result<(), Objection> {
    if found == expected {
        return Ok(());
    }
    let sides = [format!("{found:?}"), format!("{expected:?}")];
    let alike = sides[0].chars().zip(sides[1].chars()).take_while(|(one, other)| one == other).count();
    let [found, expected] =
        sides.map(|side| side.chars().skip(alike.saturating_sub(CONTEXT)).take(2 * CONTEXT).collect::<String>());
    object(place, format!("{}: `{found}`, but the model has `{expected}`", whose()))
}
