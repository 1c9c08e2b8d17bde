//! Compares a member's keys with those of the voters: after its start, after each election, and periodically.
//!
//! Each member judges only itself, so it does not matter who leads, or whether the others are etcds. A round has these
//! steps:
//!
//! 1. After a linearizable read, the member asks the voters for their hashes.
//! 2. After another such read, it [compares](Round::compare) them with its own at the same revisions.
//!
//! A routine round makes nobody scan a store, because an etcd serves no request while it does. A Lockstep member is
//! asked for its [running hash](View::running_hash), and an etcd for a hash that it has kept of a compaction. Such a
//! round can only confirm this member's data, or raise a suspicion: a voter differs, and no majority agrees.
//!
//! Under a suspicion, rounds ask all voters for `HashKV` of their whole stores, which both programs compute alike. If
//! no majority agrees, the member asks again at one revision, to see whether the others agree with each other.
//!
//! | a majority of the voters | result |
//! | --- | --- |
//! | has this member's data | nothing; the members that differ find out by themselves |
//! | shares other data, in two rounds in a row | this member stops, and keeps its files |
//! | shares no data, and a voter differs from this one for [`SPLIT_MS`] | the alarm `CORRUPT`, without a member |
//! | cannot be compared, as during a compaction or a repair | another round, later |
//!
//! Without a majority, nothing shows which copy is right. So all members keep running, and the operator can save each.

use lockstep_proto::etcdserverpb::AlarmType;

use super::corruption::{self, Comparison, Hashed};
use super::hashes::CompactionHashes;
use super::routine::{Action, Facts, Note, Outcome, Routine};
use crate::member::membership::{Membership, replica};
use crate::mvcc::read::Read;
use crate::mvcc::{HashKv, View};
use crate::ports::clock::Instant;

/// How long a difference lasts without a majority before the alarm, so that a voter that starts late can decide.
pub(crate) const SPLIT_MS: u64 = 15_000;
/// The pause before the first round beside etcd's checks, which are to raise their alarm first.
pub const BESIDE_ETCD_CHECKS_MS: u64 = 60_000;
/// Between two rounds. It doubles with each round that has no result.
const PAUSE_MS: u64 = 1_000;
const MOST_PAUSE_MS: u64 = 300_000;
/// The pause after a round is this many times as long as the round, which includes the work of the voters.
const REST_FACTOR: u64 = 10;
/// The time for a voter's answer. It doubles like the pause.
const LIMIT_MS: u64 = 8_000;
const MOST_LIMIT_MS: u64 = 120_000;

pub struct DataCheckJob {
    member: u64,
    interval_ms: u64,
    hashes: CompactionHashes,
    /// Not even an election begins a round before this pause has passed.
    pause_ms: u64,
    /// The term of the last round, and when the next one is due without an election.
    term: u64,
    due: Instant,
    began: Instant,
    stage: Stage,
    /// The rounds in a row that had no result.
    fruitless: u32,
    suspicion: Option<Suspicion>,
}

/// What a member asks a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataQuestion {
    pub voter: u64,
    /// 0 stands for the voter's newest revision.
    pub revision: i64,
    pub kind: HashKind,
}

/// A voter's hash. A voter that does not know the running hash returns `HashKV`, and `question` then has that kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataAnswer {
    pub question: DataQuestion,
    pub hashed: Hashed,
}

/// The way in which a history is hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashKind {
    /// [`View::running_hash`], which costs by the changes.
    Running,
    /// etcd's hash, which takes a pass over the store.
    HashKv,
}

/// The hashes that the voters have returned.
#[derive(Clone, Debug, PartialEq)]
pub struct Round {
    /// This member's revision when it asked.
    before: i64,
    votes: Vec<Vote>,
    /// This member's hash of the compaction for which it has asked the etcds.
    compaction: Option<HashKv>,
}

/// The result of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A majority has this member's data. These voters do not.
    Confirmed { differing: Vec<u64> },
    /// These voters differ in a routine round, and no majority agrees with this member. Whole stores are hashed next.
    Suspected { differing: Vec<u64> },
    /// These voters are a majority, and share other data. The host stops this member as diverged.
    Outvoted { by: Vec<u64> },
    /// These voters differ from this member, and no majority decides.
    Split { differing: Vec<u64> },
    /// So many rounds in a row had no result.
    Undecided { rounds: u32 },
}

/// What the rounds since [`Finding::Suspected`] have found.
#[derive(Clone, Copy, Default)]
struct Suspicion {
    was_outvoted: bool,
    split_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Vote {
    question: DataQuestion,
    kv: HashKv,
    /// The voter has made a linearizable read before it answered, which an etcd does not.
    is_current: bool,
}

/// What the job waits for.
enum Stage {
    Idle,
    FirstRead,
    Hashes(Round),
    SecondRead(Round, Vec<DataAnswer>),
    Comparisons(Vec<Vote>),
    Recount { differing: Vec<u64> },
}

impl DataCheckJob {
    pub fn new(member: u64, interval_ms: u64, first_pause_ms: u64, hashes: CompactionHashes) -> DataCheckJob {
        DataCheckJob {
            member,
            interval_ms,
            hashes,
            pause_ms: first_pause_ms,
            term: 0,
            due: Instant(u64::MAX),
            began: Instant(0),
            stage: Stage::Idle,
            fruitless: 0,
            suspicion: None,
        }
    }

    fn begin(&mut self, facts: &Facts, term: u64) -> Action {
        (self.term, self.began) = (term, facts.now);
        if term == 0 || facts.membership.voters().all(|voter| voter.id == self.member) && self.votes(facts) {
            return self.rest(facts, self.interval_ms);
        }
        self.stage = Stage::FirstRead;
        Action::CatchUp
    }

    fn ask_first(&mut self, facts: &Facts) -> Action {
        // An etcd that lacks the hash of its newest compaction scans its store, as after a restart. For the compaction
        // before, it answers from memory or refuses.
        let compaction = self.hashes.comparable().into_iter().rev().nth(1).filter(|ours| ours.hash_revision > 0);
        let question = |voter| match (self.suspicion, facts.membership.has_announced(voter)) {
            (Some(_), _) => Some(DataQuestion { voter, revision: 0, kind: HashKind::HashKv }),
            (None, true) => Some(DataQuestion { voter, revision: 0, kind: HashKind::Running }),
            (None, false) => Some(DataQuestion { voter, revision: compaction?.hash_revision, kind: HashKind::HashKv }),
        };
        let others = facts.membership.voters().map(|voter| voter.id).filter(|id| *id != self.member);
        let questions = others.filter_map(question).collect();
        let compaction = compaction.map(|ours| HashKv { compact_revision: ours.compact_revision.max(0), ..ours });
        self.ask(Stage::Hashes(Round { before: facts.usage.revision, votes: Vec::new(), compaction }), questions)
    }

    fn ask(&mut self, stage: Stage, questions: Vec<DataQuestion>) -> Action {
        self.stage = stage;
        Action::AskVoters { questions, limit_ms: self.doubled(LIMIT_MS).min(MOST_LIMIT_MS) }
    }

    fn count(&mut self, facts: &Facts, votes: &[Vote], results: &[Comparison], notes: &mut Vec<Note>) -> Action {
        let with = |wanted| votes.iter().zip(results).filter(move |(_, it)| **it == wanted).map(|(vote, _)| *vote);
        let dissent = Vec::from_iter(with(Comparison::Different));
        let differing = Vec::from_iter(dissent.iter().map(|vote| vote.question.voter));
        if is_majority(&facts.membership, with(Comparison::Equal).count() + usize::from(self.votes(facts))) {
            (self.fruitless, self.suspicion) = (0, None);
            sometimes!("a majority has the data of a member");
            notes.push(Note::DataChecked(Finding::Confirmed { differing }));
            return self.rest(facts, self.interval_ms);
        }
        let Some(revision) = dissent.iter().map(|vote| vote.kv.hash_revision).max() else {
            return self.try_later(facts, notes);
        };
        if self.suspicion.is_none() {
            self.suspicion = Some(Suspicion::default());
            notes.push(Note::DataChecked(Finding::Suspected { differing }));
            self.stage = Stage::FirstRead;
            return Action::CatchUp;
        }
        // The newest revision, because copies of different ages agree about their common past.
        if is_majority(&facts.membership, dissent.len()) && majority_among(&facts.membership, &dissent).is_none() {
            let questions = dissent.iter().map(|vote| DataQuestion { revision, ..vote.question }).collect();
            return self.ask(Stage::Recount { differing }, questions);
        }
        self.judge(facts, &dissent, differing, notes)
    }

    /// No majority agrees with this member. `dissent` has hashes of the `differing` voters.
    fn judge(&mut self, facts: &Facts, dissent: &[Vote], differing: Vec<u64>, notes: &mut Vec<Note>) -> Action {
        let mut alarms = facts.alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
        let suspicion = self.suspicion.get_or_insert_default();
        if let Some(by) = majority_among(&facts.membership, dissent) {
            suspicion.split_since = None;
            // One of etcd's checks has named this member, which then keeps running, as those flags promise.
            if alarms.any(|alarm| alarm.member_id == self.member) {
                return self.rest(facts, SPLIT_MS);
            }
            if std::mem::replace(&mut suspicion.was_outvoted, true) {
                notes.push(Note::DataChecked(Finding::Outvoted { by }));
            }
            return self.rest(facts, 0);
        }
        // A voter that is slow to answer gets more time, because it may decide.
        (self.fruitless, suspicion.was_outvoted) = (self.fruitless.saturating_add(1), false);
        if facts.now.saturating_since(*suspicion.split_since.get_or_insert(facts.now)) < SPLIT_MS {
            return self.rest(facts, 0);
        }
        let is_raised = alarms.next().is_some();
        notes.extend((!is_raised).then_some(Note::DataChecked(Finding::Split { differing })));
        let rest = self.rest(facts, SPLIT_MS.max(self.took_ms(facts) * REST_FACTOR));
        if is_raised || !self.votes(facts) { rest } else { Action::Propose(Box::new(corruption::alarm(0))) }
    }

    fn try_later(&mut self, facts: &Facts, notes: &mut Vec<Note>) -> Action {
        let wait_ms = self.doubled(PAUSE_MS).min(MOST_PAUSE_MS).min(self.interval_ms);
        (self.fruitless, self.suspicion) = (self.fruitless.saturating_add(1), None);
        notes.push(Note::DataChecked(Finding::Undecided { rounds: self.fruitless }));
        self.rest(facts, wait_ms)
    }

    /// Without an election, the next round begins after `wait_ms`. With 0, it is to confirm a suspicion at once.
    fn rest(&mut self, facts: &Facts, wait_ms: u64) -> Action {
        let rest_ms = if wait_ms == 0 { 0 } else { self.took_ms(facts) * REST_FACTOR };
        self.pause_ms = rest_ms.clamp(PAUSE_MS, MOST_PAUSE_MS);
        self.due = Instant(facts.now.0.saturating_add(wait_ms));
        Action::Rest
    }

    fn took_ms(&self, facts: &Facts) -> u64 {
        facts.now.saturating_since(self.began)
    }

    fn doubled(&self, time_ms: u64) -> u64 {
        time_ms << self.fruitless.min(16)
    }

    fn votes(&self, facts: &Facts) -> bool {
        !replica::lacks_vote(&facts.membership, self.member)
    }
}

impl Routine for DataCheckJob {
    #[expect(clippy::misnamed_getters, reason = "the pause grows with the cost of the last check")]
    fn interval_ms(&self) -> u64 {
        self.pause_ms
    }

    fn step(&mut self, facts: &Facts, outcome: Outcome, notes: &mut Vec<Note>) -> Action {
        match (std::mem::replace(&mut self.stage, Stage::Idle), outcome) {
            (_, Outcome::Led(term)) if ![0, self.term].contains(&term) || facts.now >= self.due => {
                self.begin(facts, term)
            }
            (_, Outcome::Due | Outcome::Led(_)) => {
                let most_ms = self.due.saturating_since(facts.now).min(self.interval_ms);
                Action::AwaitElection { term: self.term, most_ms }
            }
            (Stage::FirstRead, Outcome::Answered(Ok(()))) => self.ask_first(facts),
            (Stage::Hashes(round), Outcome::Voters(answers)) => {
                self.stage = Stage::SecondRead(round, answers);
                if mutation!(DataCheckWithoutRead) {
                    return self.step(facts, Outcome::Answered(Ok(())), notes);
                }
                Action::CatchUp
            }
            (Stage::SecondRead(round, answers), Outcome::Answered(Ok(()))) => {
                let votes = votes_in(&facts.membership, &answers);
                self.stage = Stage::Comparisons(votes.clone());
                Action::Compare(Round { votes, ..round })
            }
            (Stage::FirstRead | Stage::SecondRead(..), _) => {
                // Waiting for a quorum has cost nobody anything.
                self.began = facts.now;
                self.try_later(facts, notes)
            }
            (Stage::Comparisons(votes), Outcome::Compared(results)) => self.count(facts, &votes, &results, notes),
            (Stage::Recount { differing }, Outcome::Voters(answers)) => {
                self.judge(facts, &votes_in(&facts.membership, &answers), differing, notes)
            }
            // The alarm. If it has failed, the next round raises it.
            _ => Action::Rest,
        }
    }
}

impl Round {
    /// `view` is from after a linearizable read that began after the last answer. Reads the disk.
    pub fn compare(&self, view: &View) -> Vec<Comparison> {
        self.votes.iter().map(|vote| self.compare_with(*vote, view)).collect()
    }

    fn compare_with(&self, Vote { question, kv: theirs, is_current }: Vote, view: &View) -> Comparison {
        if question.revision != 0 {
            return self.compaction.map_or(Comparison::Incomparable, |ours| corruption::compare(ours, theirs));
        }
        // An older copy has the same hash as far as it goes, so only its revision shows it.
        let is_behind = theirs.hash_revision < self.before;
        if theirs.hash_revision > view.rev() || is_behind && is_current {
            return Comparison::Different;
        }
        if theirs.compact_revision != view.compact_rev().max(0) {
            return Comparison::Incomparable;
        }
        let is_comparable =
            |ours: &Hashed| question.kind == HashKind::Running || corruption::is_comparable(view, ours.kv);
        match hash(view, theirs.hash_revision, question.kind).filter(is_comparable) {
            Some(ours) if ours.kv.hash != theirs.hash => Comparison::Different,
            Some(_) if !is_behind => Comparison::Equal,
            _ => Comparison::Incomparable,
        }
    }
}

/// This member's hash up to a revision, or its whole hash for 0, which a voter takes after a linearizable read. `None`
/// if the store lacks that revision, or awaits a repair.
pub fn hash(view: &View, revision: i64, kind: HashKind) -> Option<Hashed> {
    if view.known_damage() > 0 {
        return None;
    }
    let hash_revision = if revision == 0 { view.rev() } else { revision };
    let kv = match kind {
        HashKind::HashKv => corruption::hash_for_check(view, revision).ok()?,
        HashKind::Running => {
            HashKv { hash: view.running_hash(hash_revision).ok()?, compact_revision: view.compact_rev(), hash_revision }
        }
    };
    Some(Hashed { kv, revision: view.rev() })
}

/// The answers of those who are still voters.
fn votes_in(membership: &Membership, answers: &[DataAnswer]) -> Vec<Vote> {
    let vote = |&DataAnswer { question, hashed: Hashed { kv, revision } }: &DataAnswer| {
        let id = question.voter;
        // After a compaction at revision 0, an etcd returns the hash that it has kept of that: the one of no rows.
        if kv.hash_revision == 0 && kv.compact_revision <= 0 && revision > 1 && kv.hash == crc32c::crc32c(b"key") {
            return None;
        }
        // etcd 3.5 does not tell the revision of its hash, and a store may forget a compaction at revision 0.
        let hash_revision =
            [kv.hash_revision, question.revision, revision].into_iter().find(|revision| *revision > 0)?;
        let kv = HashKv { hash_revision, compact_revision: kv.compact_revision.max(0), ..kv };
        let is_current = membership.has_run(id) && replica::unaware(membership).all(|member| member.id != id);
        Some(Vote { question, kv, is_current })
    };
    answers.iter().filter(|answer| !replica::lacks_vote(membership, answer.question.voter)).filter_map(vote).collect()
}

/// The voters with one and the same hash, if they are a majority.
fn majority_among(membership: &Membership, votes: &[Vote]) -> Option<Vec<u64>> {
    let like = |vote: &Vote| {
        Vec::from_iter(votes.iter().filter(|other| other.kv == vote.kv).map(|other| other.question.voter))
    };
    votes.iter().map(like).find(|ids| is_majority(membership, ids.len()))
}

fn is_majority(membership: &Membership, voters: usize) -> bool {
    2 * voters > membership.voters().count()
}
