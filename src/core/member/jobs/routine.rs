//! The loops of the periodic jobs. A host carries out one [`Action`] of a [`Routine`] at a time, and passes its
//! [`Outcome`] to the next step. So a job's interval begins at the end of its run.

use std::collections::VecDeque;
use std::sync::Arc;

use lockstep_proto::etcdserverpb::{AlarmMember, InternalRaftRequest};

use super::compaction_request;
use super::compactor::Compactor;
use super::corruption::{
    self, Answers, CompactionCheck, Comparison, Findings, Hashed, Input, PeriodicCheck, Question, Rule, Step, Verdict,
};
use super::data_check::{DataAnswer, DataQuestion, Finding, Round};
use super::defrag::{File, Turn};
use super::hashes::CompactionHashes;
use super::quota::{self, Effect, Quota, Usage};
use crate::member::error::EtcdError;
use crate::member::membership::{Membership, replica};
use crate::member::tenants::Tenants;
use crate::member::tenants::history::{self, Space};
use crate::mvcc::HashKv;
use crate::ports::clock::Instant;

/// A periodic job. Its first action is [`Action::Rest`].
pub trait Routine: Send {
    fn interval_ms(&self) -> u64;

    fn step(&mut self, facts: &Facts, outcome: Outcome, notes: &mut Vec<Note>) -> Action;
}

/// The state of the member at a step.
pub struct Facts {
    pub now: Instant,
    pub leads: bool,
    pub usage: Usage,
    pub alarms: Arc<[AlarmMember]>,
    pub tenants: Arc<Tenants>,
    pub membership: Arc<Membership>,
    /// The member does not keep up with its leader or its clients.
    pub lags: bool,
    pub is_disk_full: bool,
    /// The TTL with which [`TURN_LEASE`](super::defrag::TURN_LEASE) was granted, if that lease exists.
    pub turn_ttl_s: Option<i64>,
}

/// A request that has no answer within the request timeout has failed.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Wait for the job's interval, for [`Outcome::Due`].
    Rest,
    /// Propose this as the member itself, for [`Outcome::Answered`].
    Propose(Box<InternalRaftRequest>),
    /// Wait for a linearizable read, for [`Outcome::Answered`].
    CatchUp,
    /// Run [`corruption::own_hash`], for [`Outcome::Hashed`].
    Hash,
    /// After the pause, ask the [`replica::witnesses`] for their hashes up to this revision, for [`Outcome::Peers`].
    AskPeers { revision: i64, pause_ms: u64 },
    /// Wait until a leader of another term is known, but no longer than this, for [`Outcome::Led`].
    AwaitElection { term: u64, most_ms: u64 },
    /// Ask these voters for their [`hash`](super::data_check::hash), for [`Outcome::Voters`].
    AskVoters { questions: Vec<DataQuestion>, limit_ms: u64 },
    /// Run [`Round::compare`] on the newest view, for [`Outcome::Compared`].
    Compare(Round),
    /// Look at the store's file, for [`Outcome::Measured`].
    Measure,
    /// Defragment the store, without a time limit, for [`Outcome::Defragmented`].
    Defragment,
}

#[derive(Clone, Debug)]
pub enum Outcome {
    Due,
    Answered(Result<(), EtcdError>),
    /// `None` if the member has no hash that it may compare.
    Hashed(Option<Hashed>),
    Peers(Answers),
    /// A voter that has returned no hash is left out.
    Voters(Vec<DataAnswer>),
    /// The term of the leader; 0 if there is none.
    Led(u64),
    Compared(Vec<Comparison>),
    Measured(Option<File>),
    /// With or without success.
    Defragmented,
}

/// What a step has decided, for the server's log and the simulator's checkers.
#[derive(Clone, Debug)]
pub enum Note {
    QuotaChecked(Usage, Vec<Effect>),
    Healed(Effect, Result<(), EtcdError>),
    /// The revision of the compaction that is due.
    HistoryChecked(Option<i64>),
    Compacted(i64, Result<(), EtcdError>),
    Defragments(File, Turn),
    NotCaughtUp(EtcdError),
    HashesCompared(Findings),
    DataChecked(Finding),
    CompactionCheckBegun,
    CompactionCompared(HashKv, Verdict),
    CompactionCheckEnded,
    /// The data of this replica differs from the voters'. An alarm would stop their writes, so the replica stops.
    ReplicaDiffers,
    AlarmFailed {
        member: u64,
        error: EtcdError,
    },
}

/// Runs a [`Quota`].
pub struct QuotaJob {
    quota: Quota,
    quota_bytes: u64,
    /// The first of these is being proposed.
    effects: VecDeque<Effect>,
}

/// Runs a [`Compactor`].
pub struct CompactorJob {
    compactor: Compactor,
    proposed: Option<i64>,
}

/// Runs a [`PeriodicCheck`] in each interval in which the member leads, or is a replica.
pub struct PeriodicCheckJob {
    member: u64,
    interval_ms: u64,
    check: PeriodicCheck,
    /// The member whose alarm is being proposed.
    corrupt: Option<u64>,
}

/// Runs a [`CompactionCheck`] in each interval in which the member leads, or is a replica.
pub struct CompactionCheckJob {
    member: u64,
    interval_ms: u64,
    hashes: CompactionHashes,
    check: CompactionCheck,
    question: Option<Question>,
    /// The alarm for the first of these members is being proposed.
    corrupt: VecDeque<u64>,
}

impl Action {
    pub(super) fn propose_or_rest(request: Option<InternalRaftRequest>) -> Action {
        request.map_or(Action::Rest, |request| Action::Propose(Box::new(request)))
    }
}

impl QuotaJob {
    pub fn new(quota_bytes: u64, heals: bool) -> QuotaJob {
        QuotaJob { quota: Quota::new(quota_bytes, heals), quota_bytes, effects: VecDeque::new() }
    }
}

impl Routine for QuotaJob {
    fn interval_ms(&self) -> u64 {
        quota::INTERVAL_MS
    }

    fn step(&mut self, facts: &Facts, outcome: Outcome, notes: &mut Vec<Note>) -> Action {
        if let (Outcome::Answered(result), Some(effect)) = (outcome, self.effects.pop_front()) {
            if result.is_err() {
                self.quota.failed(effect);
            }
            notes.push(Note::Healed(effect, result));
        } else {
            let space = Space { quota_bytes: self.quota_bytes, size_bytes: facts.usage.size_bytes };
            if history::is_pressing(&facts.tenants, space) {
                self.quota.hurry();
            }
            let effects = self.quota.check(facts.usage, facts.leads, &facts.alarms);
            self.effects.extend(effects.iter().filter(|effect| **effect != Effect::Warn));
            notes.push(Note::QuotaChecked(facts.usage, effects));
        }
        Action::propose_or_rest(self.effects.front().and_then(|effect| effect.request()))
    }
}

impl CompactorJob {
    pub fn new(compactor: Compactor) -> CompactorJob {
        CompactorJob { compactor, proposed: None }
    }
}

impl Routine for CompactorJob {
    fn interval_ms(&self) -> u64 {
        self.compactor.interval_ms()
    }

    fn step(&mut self, facts: &Facts, outcome: Outcome, notes: &mut Vec<Note>) -> Action {
        if let (Outcome::Answered(result), Some(revision)) = (outcome, self.proposed.take()) {
            notes.push(Note::Compacted(revision, self.compactor.finished(facts.now, revision, result)));
            return Action::Rest;
        }
        self.proposed = self.compactor.check(facts.now, facts.usage.revision, facts.leads);
        notes.push(Note::HistoryChecked(self.proposed));
        Action::propose_or_rest(self.proposed.map(|revision| compaction_request(revision, false)))
    }
}

impl PeriodicCheckJob {
    pub fn new(member: u64, interval_ms: u64) -> PeriodicCheckJob {
        PeriodicCheckJob { member, interval_ms, check: PeriodicCheck::begin(member).0, corrupt: None }
    }
}

impl Routine for PeriodicCheckJob {
    fn interval_ms(&self) -> u64 {
        self.interval_ms
    }

    fn step(&mut self, facts: &Facts, outcome: Outcome, notes: &mut Vec<Note>) -> Action {
        let is_replica = replica::is_replica(&facts.membership, self.member);
        let step = match outcome {
            Outcome::Due if facts.leads || is_replica => {
                let (check, step) = PeriodicCheck::begin(self.member);
                self.check = check;
                step
            }
            Outcome::Hashed(Some(hashed)) => self.check.step(Input::Hashed(hashed)),
            Outcome::Peers(answers) => self.check.step(Input::Peers(answers)),
            Outcome::Answered(result) => match (result, self.corrupt.take()) {
                (Ok(()), None) => self.check.step(Input::CaughtUp),
                (Ok(()), Some(_)) => return Action::Rest,
                (Err(error), corrupt) => {
                    notes.push(corrupt.map_or(Note::NotCaughtUp(error), |member| Note::AlarmFailed { member, error }));
                    return Action::Rest;
                }
            },
            _ => return Action::Rest,
        };
        match step {
            Step::Hash => Action::Hash,
            Step::AskPeers { revision } => Action::AskPeers { revision, pause_ms: 0 },
            Step::CatchUp => Action::CatchUp,
            Step::Done(findings) if is_replica => {
                let differing = findings.mismatches.iter().filter(|mismatch| mismatch.rule == Rule::Hash).count();
                let is_outvoted = 2 * differing > replica::witnesses(&facts.membership, self.member).count();
                notes.push(Note::HashesCompared(findings));
                notes.extend(is_outvoted.then_some(Note::ReplicaDiffers));
                Action::Rest
            }
            Step::Done(findings) => {
                self.corrupt = findings.corrupt();
                notes.push(Note::HashesCompared(findings));
                Action::propose_or_rest(self.corrupt.map(corruption::alarm))
            }
        }
    }
}

impl CompactionCheckJob {
    pub fn new(member: u64, interval_ms: u64, hashes: CompactionHashes) -> CompactionCheckJob {
        let check = CompactionCheck::new(member);
        CompactionCheckJob { member, interval_ms, hashes, check, question: None, corrupt: VecDeque::new() }
    }
}

impl Routine for CompactionCheckJob {
    fn interval_ms(&self) -> u64 {
        self.interval_ms
    }

    fn step(&mut self, facts: &Facts, outcome: Outcome, notes: &mut Vec<Note>) -> Action {
        let is_replica = replica::is_replica(&facts.membership, self.member);
        match outcome {
            Outcome::Due if facts.leads || is_replica => {
                notes.push(Note::CompactionCheckBegun);
                self.question = self.check.begin(self.hashes.comparable());
            }
            Outcome::Peers(answers) => {
                let (verdict, next) = self.check.answered(&answers);
                match &verdict {
                    Verdict::Corrupt(members) if !is_replica => self.corrupt.extend(members),
                    Verdict::Corrupt(members) if members.contains(&self.member) || answers.len() == 1 => {
                        notes.push(Note::ReplicaDiffers)
                    }
                    _ => {}
                }
                notes.extend(self.question.map(|asked| Note::CompactionCompared(asked.ours, verdict)));
                self.question = next;
            }
            Outcome::Answered(result) => {
                if let (Some(member), Err(error)) = (self.corrupt.pop_front(), result) {
                    notes.push(Note::AlarmFailed { member, error });
                    self.corrupt.clear();
                }
            }
            _ => return Action::Rest,
        }
        if let Some(Question { ours, pause_ms }) = self.question {
            return Action::AskPeers { revision: ours.hash_revision, pause_ms };
        }
        notes.extend(self.corrupt.is_empty().then_some(Note::CompactionCheckEnded));
        Action::propose_or_rest(self.corrupt.front().copied().map(corruption::alarm))
    }
}
