//! Checks members against a plain model of etcd, which applies the committed log. So it finds what all members do wrong
//! alike. The model predicts refusals as well as responses, which makes each rule hold in both directions.
//!
//! * **Rows.** Each revision has the model's rows, and each index its revision. A store has the model's keys after a
//!   boot, after a snapshot, and at the end.
//! * **Writes.** The answer to an entry is the model's, field by field. A member that applies the entry of its client
//!   answers it. A physical compaction is answered after it has finished.
//! * **Reads.** The answer is the model's at the index of its view. The view of a linearizable read has all that any
//!   member had published when the read was sent. Only a compaction that has overtaken the read excuses it.
//! * **Admission.** A call is refused without an entry if, and only if, the request or the member's state says so.
//! * **Memory.** Whenever a call arrives, the member's users, logins, tenants and meters are the model's.
//! * **Damage.** Only a member whose disk was damaged may lose an answer.

mod keys;
mod limits;
mod log;
mod logins;
pub(super) mod shape;
mod tenants;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use lockstep_core::member::apply::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_core::mvcc::{Bucket, View};
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use lockstep_proto::raftpb::Entry;

use self::keys::Moment;
use self::log::Log;
use super::{Checker, Objection, PerMember, Seen, object};
use crate::history::{Operation, Outcome, Turn};
use crate::knobs::Knobs;
use crate::member::calls::{Memory, TXN_OPS};
use crate::ops::{LeaseOp, OpAnswer};

/// An objection shows so many characters before and after the first difference.
const CONTEXT: usize = 200;

type Answer = Result<Response, EtcdError>;

/// A step in which a member serves a request. `index` is what the member has applied at that time.
pub enum Served<'a> {
    /// A call arrives at a member that has this in memory.
    Arrived(&'a Memory),
    /// A call has passed the checks before its proposal or its read, or has failed them.
    Checked { index: u64, by: &'a RequestHeader, request: &'a InternalRaftRequest, result: Result<(), EtcdError> },
    /// The rights for a read were checked, once it had its view.
    Cleared { index: u64, by: &'a RequestHeader, request: &'a InternalRaftRequest, result: Result<(), EtcdError> },
    /// The call with this number was answered from a view, whose applied index is `viewed`.
    Read { number: u64, viewed: u64, request: &'a InternalRaftRequest, result: &'a Answer },
    /// The request with this id was answered, whoever has proposed it. `view` is the member's newest.
    Replied { id: u64, result: &'a Answer, view: Option<&'a View>, is_damaged: bool },
}

pub(super) struct Model {
    log: Log,
    has_quota: bool,
    proposes_again: bool,
    of: PerMember<Process>,
    /// The highest index that any member has published.
    published: u64,
    /// For each call and each `keys`: [`Model::published`], and its member's index, when it was sent.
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
    /// When the last call has arrived, whether deleted keys had stopped counting then, and its wait in ms.
    arrival: (Instant, bool, u64),
    /// The ids of its clients' writes that have no answer, and whether the member has their entries.
    unanswered: BTreeMap<u64, bool>,
}

impl Model {
    pub(super) fn new(knobs: &Knobs) -> Model {
        let (log, has_quota, proposes_again) = (Log::new(knobs), knobs.quota_bytes > 0, knobs.propose_again > 0);
        Model { log, has_quota, proposes_again, of: PerMember::default(), published: 0, sent: BTreeMap::new() }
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
        let is_first = process.applied.replace(index).is_none();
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

    fn turn(&mut self, member: u64, turn: &Turn) -> Result<(), Objection> {
        let process = self.of.of(member);
        match turn {
            Turn::Weighed(write) => {
                let Some(state) = self.log.at(write.index) else { return Ok(()) };
                state.tenants.judge_write(member, write, (&self.log.keys, state.moment), &mut process.rooms)?;
                if write.is_swept && !limits::is_charged(write, &self.log.keys, state) {
                    let story = format!("member {member} at index {}: {:?}", write.index, write.charge);
                    return object("wrong charge", story);
                }
            }
            Turn::Passes { id } => _ = process.unanswered.insert(*id, false),
            Turn::Leaves { id, is_applied } => {
                process.rooms.retain(|room| room.id != *id);
                if *is_applied {
                    process.unanswered.remove(id);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn served(&mut self, member: u64, served: &Served) -> Result<(), Objection> {
        let Some(applied) = self.of.of(member).applied else { return Ok(()) };
        match *served {
            Served::Arrived(memory) => {
                self.of.of(member).arrival = (memory.now, memory.is_swept, memory.pace.wait_ms);
                let Some(state) = self.log.at(memory.index) else { return Ok(()) };
                if !state.users.equals(&memory.auth) {
                    let (index, found, users) = (memory.index, &memory.auth, &state.users);
                    let story = format!("at index {index}, member {member} has {found:?}, not {users:?}");
                    return object("wrong users", story);
                }
                self.log.logins.judge(member, memory, &self.of.of(member).witnessed)?;
                state.tenants.judge(member, memory, &self.log.keys, state.moment)
            }
            Served::Checked { index, by, request, result } => {
                let Some(state) = self.log.at(index) else { return Ok(()) };
                let keeps_deleted = request.txn.as_ref().is_some_and(shape::keeps_deleted);
                // A member may leave this refusal to the entry.
                let lacks_space = !state.alarms.is_empty() && shape::needs_space(request);
                let Process { rates, arrival: (now, is_swept, wait_ms), .. } = self.of.of(member);
                let (is_too_fast, waits_ms) =
                    rates.refuse((state, *now), (by, request), result == Err(EtcdError::TooManyRequests));
                if is_too_fast == (result == Err(EtcdError::TooManyRequests)) && !waits_ms.contains(wait_ms) {
                    return object("wrong wait", format!("member {member} waits {wait_ms} ms, not {waits_ms:?}"));
                }
                let (mistake, has_excess) = (shape::mistake(request), result == Err(EtcdError::TooManyOps));
                let is_too_long = request.txn.as_ref().is_some_and(|txn| shape::length(txn) > TXN_OPS.get());
                let is_too_heavy = limits::compares_too_much(request, &self.log.keys, state.moment.revision);
                sometimes!(is_too_heavy, "judged: work of a txn");
                let expected = is_too_fast
                    .then_some(EtcdError::TooManyRequests)
                    .or((is_too_long && (has_excess || mistake.is_none())).then_some(EtcdError::TooManyOps))
                    .or(mistake)
                    .or_else(|| state.users.admit(by, request).err())
                    .or((is_too_heavy || has_excess && !*is_swept).then_some(EtcdError::TooManyOps))
                    .or(result.err().filter(|error| *error == EtcdError::NoSpace && lacks_space))
                    .or(keeps_deleted.then_some(EtcdError::KeyNotFound));
                let whose = || format!("the refusal of a call by member {member} at index {index}");
                same("wrong admission", whose, &result.err(), &expected)
            }
            Served::Cleared { index, by, request, result } => {
                let Some(state) = self.log.at(index) else { return Ok(()) };
                let whose = || format!("a read of {:?} at member {member} at index {index}", by.username);
                same("wrong rights", whose, &result, &state.users.permit(by, request, &BTreeMap::new()))
            }
            Served::Read { number, viewed, request, result } => {
                let read = self.read((member, applied), (number, viewed), request, result);
                read.map_err(|wrong| Objection { story: format!("{}; operations: {number}", wrong.story), ..wrong })
            }
            Served::Replied { id, result, view, is_damaged } => {
                self.of.of(member).unanswered.remove(&id);
                // A snapshot may have replaced the store later in the same step.
                self.replied(member, id, result, view.filter(|view| view.applied_index() == applied), is_damaged)
            }
        }
    }

    fn read(
        &mut self,
        (member, applied): (u64, u64),
        (number, viewed): (u64, u64),
        request: &InternalRaftRequest,
        result: &Answer,
    ) -> Result<(), Objection> {
        let whose = || format!("operation {number} reads at index {viewed} of member {member}");
        let (anywhere, here) = self.sent.get(&number).copied().unwrap_or_default();
        let least = if shape::is_serializable(request) { here } else { anywhere };
        if viewed < least {
            return object("stale read", format!("{}, but {least} was published before it was sent", whose()));
        }
        let [Some(then), Some(now)] = [viewed, applied].map(|index| Some(self.log.at(index)?.moment)) else {
            return Ok(());
        };
        let expected = self.log.read(request, then);
        let is_gone = |part: &shape::Part| match part {
            shape::Part::Range(range) => (1..now.compacted).contains(&range.revision),
            _ => false,
        };
        if expected.is_ok()
            && *result == Err(EtcdError::Compacted)
            && now.compacted > then.compacted
            && shape::parts(request).iter().any(is_gone)
        {
            sometimes!("read of an old revision overtaken by a compaction");
            return Ok(());
        }
        same("wrong answer", whose, result, &expected)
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
        if self.proposes_again && matches!(result, Err(EtcdError::Timeout)) {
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
            _ => same("wrong answer", whose, result, &expected.result),
        }
    }

    /// Judges the plain reads, whose outcomes have only a part of the response.
    fn answered(
        &mut self,
        number: u64,
        member: u64,
        operation: &Operation,
        outcome: &Outcome,
    ) -> Result<(), Objection> {
        let (sent, applied) = (self.sent.remove(&number), self.of.of(member).applied);
        let whose = || format!("operation {number} ({operation}) at member {member}");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match (operation, outcome) {
            (
                Operation::Get { key, .. } | Operation::Range { key, .. },
                Outcome::Read { revision, found, versions },
            ) => {
                let end = if let Operation::Range { end, .. } = operation { end.as_str() } else { "" };
                let kvs = self.log.keys.live(key.as_bytes(), end.as_bytes(), *revision);
                let expected =
                    Vec::from_iter(kvs.iter().map(|kv| ((text(&kv.key), Some(text(&kv.value))), kv.version)));
                let found = found.iter().cloned().zip(versions.iter().copied());
                same("wrong answer", whose, &found.filter(|((_, value), _)| value.is_some()).collect(), &expected)
            }
            (Operation::Lease(LeaseOp::Keys { lease }), Outcome::Answer { answer: OpAnswer::Keys(found), .. }) => {
                let Some(((_, first), last)) = sent.zip(applied) else { return Ok(()) };
                let had_them = |state: &log::State| {
                    let newest = self.log.keys.histories(b"\0", b"\0", state.moment.revision).filter_map(<[_]>::last);
                    newest.filter(|kv| kv.lease == *lease).map(|kv| text(&kv.key)).eq(found.iter().cloned())
                };
                if (first..=last).rev().filter_map(|index| self.log.at(index)).any(had_them) {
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
            Seen::Made { revision, events } => {
                let expected = self.log.keys.rows.remove(revision).unwrap_or_default();
                same("wrong rows", || format!("revision {revision}"), events, &&expected[..])?;
            }
            Seen::Asked { number, member, operation: Operation::Api(_) | Operation::Lease(_), .. } => {
                self.sent.insert(*number, (self.published, self.of.of(*member).applied.unwrap_or_default()));
            }
            Seen::Answered { number, member, operation, outcome, .. } => {
                self.answered(*number, *member, operation, outcome)?;
            }
            Seen::Turn { member, turn } => self.turn(*member, turn)?,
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
