//! Compares a member's keys with those of the voters: after its start, after each election, and periodically.
//!
//! Each member judges only itself, so it does not matter who leads, or whether the others are etcds. A round has these
//! steps:
//!
//! 1. After a linearizable read, the member asks the voters for the hashes of their whole histories.
//! 2. After another such read, it [compares](Round::compare) them with its own at the same revisions.
//! 3. If no majority agrees with it, it asks again at one revision, to see whether the others agree with each other.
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

use super::corruption::{self, Answers, Comparison, Hashed};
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
/// An etcd or an earlier release reads its whole store. So a pause follows that is this many times as long.
const REST_FACTOR: u64 = 10;
/// The time for a voter's answer. It doubles like the pause.
const LIMIT_MS: u64 = 8_000;
const MOST_LIMIT_MS: u64 = 120_000;

pub struct DataCheckJob {
    member: u64,
    interval_ms: u64,
    /// Not even an election begins a round before this pause has passed.
    pause_ms: u64,
    /// The term of the last round, and when the next one is due without an election.
    term: u64,
    due: Instant,
    began: Instant,
    stage: Stage,
    /// The rounds in a row that had no result.
    fruitless: u32,
    was_outvoted: bool,
    split_since: Option<Instant>,
}

/// The hashes that the voters have returned.
#[derive(Clone, Debug, PartialEq)]
pub struct Round {
    /// This member's revision when it asked.
    before: i64,
    votes: Vec<Vote>,
}

/// The result of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A majority has this member's data. These voters do not.
    Confirmed { differing: Vec<u64> },
    /// These voters are a majority, and share other data. The host stops this member as diverged.
    Outvoted { by: Vec<u64> },
    /// These voters differ from this member, and no majority decides.
    Split { differing: Vec<u64> },
    /// So many rounds in a row had no result.
    Undecided { rounds: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Vote {
    id: u64,
    kv: HashKv,
    /// The voter has made a linearizable read before it answered, which an etcd does not.
    is_current: bool,
}

/// What the job waits for.
enum Stage {
    Idle,
    FirstRead,
    Hashes { before: i64 },
    SecondRead { before: i64, answers: Answers },
    Comparisons(Vec<Vote>),
    Recount { revision: i64, differing: Vec<u64> },
}

impl DataCheckJob {
    pub fn new(member: u64, interval_ms: u64, first_pause_ms: u64) -> DataCheckJob {
        DataCheckJob {
            member,
            interval_ms,
            pause_ms: first_pause_ms,
            term: 0,
            due: Instant(u64::MAX),
            began: Instant(0),
            stage: Stage::Idle,
            fruitless: 0,
            was_outvoted: false,
            split_since: None,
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

    fn ask(&mut self, stage: Stage, revision: i64) -> Action {
        self.stage = stage;
        Action::AskVoters { revision, limit_ms: self.doubled(LIMIT_MS).min(MOST_LIMIT_MS) }
    }

    fn count(&mut self, facts: &Facts, votes: &[Vote], results: &[Comparison], notes: &mut Vec<Note>) -> Action {
        let with = |wanted| votes.iter().zip(results).filter(move |(_, it)| **it == wanted).map(|(vote, _)| *vote);
        let dissent = Vec::from_iter(with(Comparison::Different));
        let differing = Vec::from_iter(dissent.iter().map(|vote| vote.id));
        if is_majority(&facts.membership, with(Comparison::Equal).count() + usize::from(self.votes(facts))) {
            (self.fruitless, self.was_outvoted, self.split_since) = (0, false, None);
            sometimes!("a majority has the data of a member");
            notes.push(Note::DataChecked(Finding::Confirmed { differing }));
            return self.rest(facts, self.interval_ms);
        }
        let Some(revision) = dissent.iter().map(|vote| vote.kv.hash_revision).max() else {
            return self.try_later(facts, notes);
        };
        // The newest revision, because copies of different ages agree about their common past.
        if is_majority(&facts.membership, dissent.len()) && majority_among(&facts.membership, &dissent).is_none() {
            return self.ask(Stage::Recount { revision, differing }, revision);
        }
        self.judge(facts, &dissent, differing, notes)
    }

    /// No majority agrees with this member. `dissent` has hashes of the `differing` voters.
    fn judge(&mut self, facts: &Facts, dissent: &[Vote], differing: Vec<u64>, notes: &mut Vec<Note>) -> Action {
        let mut alarms = facts.alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
        if let Some(by) = majority_among(&facts.membership, dissent) {
            self.split_since = None;
            // One of etcd's checks has named this member, which then keeps running, as those flags promise.
            if alarms.any(|alarm| alarm.member_id == self.member) {
                return self.rest(facts, SPLIT_MS);
            }
            if std::mem::replace(&mut self.was_outvoted, true) {
                notes.push(Note::DataChecked(Finding::Outvoted { by }));
            }
            return self.rest(facts, 0);
        }
        // A voter that is slow to answer gets more time, because it may decide.
        (self.fruitless, self.was_outvoted) = (self.fruitless.saturating_add(1), false);
        if facts.now.saturating_since(*self.split_since.get_or_insert(facts.now)) < SPLIT_MS {
            return self.rest(facts, 0);
        }
        let is_raised = alarms.next().is_some();
        notes.extend((!is_raised).then_some(Note::DataChecked(Finding::Split { differing })));
        let rest = self.rest(facts, SPLIT_MS.max(self.took_ms(facts) * REST_FACTOR));
        if is_raised || !self.votes(facts) { rest } else { Action::Propose(Box::new(corruption::alarm(0))) }
    }

    fn try_later(&mut self, facts: &Facts, notes: &mut Vec<Note>) -> Action {
        let wait_ms = self.doubled(PAUSE_MS).min(MOST_PAUSE_MS).min(self.interval_ms);
        (self.fruitless, self.was_outvoted, self.split_since) = (self.fruitless.saturating_add(1), false, None);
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
            (Stage::FirstRead, Outcome::Answered(Ok(()))) => {
                self.ask(Stage::Hashes { before: facts.usage.revision }, 0)
            }
            (Stage::Hashes { before }, Outcome::Peers(answers)) => {
                self.stage = Stage::SecondRead { before, answers };
                if mutation!(DataCheckWithoutRead) {
                    return self.step(facts, Outcome::Answered(Ok(())), notes);
                }
                Action::CatchUp
            }
            (Stage::SecondRead { before, answers }, Outcome::Answered(Ok(()))) => {
                let votes = votes_in(&facts.membership, &answers, 0);
                self.stage = Stage::Comparisons(votes.clone());
                Action::Compare(Round { before, votes })
            }
            (Stage::FirstRead | Stage::SecondRead { .. }, _) => {
                // Waiting for a quorum has cost nobody anything.
                self.began = facts.now;
                self.try_later(facts, notes)
            }
            (Stage::Comparisons(votes), Outcome::Compared(results)) => self.count(facts, &votes, &results, notes),
            (Stage::Recount { revision, differing }, Outcome::Peers(answers)) => {
                let mut dissent = votes_in(&facts.membership, &answers, revision);
                dissent.retain(|vote| differing.contains(&vote.id));
                self.judge(facts, &dissent, differing, notes)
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

    fn compare_with(&self, Vote { kv: theirs, is_current, .. }: Vote, view: &View) -> Comparison {
        // An older copy has the same hash as far as it goes, so only its revision shows it.
        let is_behind = theirs.hash_revision < self.before;
        if theirs.hash_revision > view.rev() || is_behind && is_current {
            return Comparison::Different;
        }
        if theirs.compact_revision != view.compact_rev().max(0) {
            return Comparison::Incomparable;
        }
        match hash(view, theirs.hash_revision).filter(|ours| corruption::is_comparable(view, ours.kv)) {
            Some(ours) if ours.kv.hash != theirs.hash => Comparison::Different,
            Some(_) if !is_behind => Comparison::Equal,
            _ => Comparison::Incomparable,
        }
    }
}

/// This member's hash up to a revision, or its whole hash for 0, which a voter takes after a linearizable read. `None`
/// if the store lacks that revision, or awaits a repair.
pub fn hash(view: &View, revision: i64) -> Option<Hashed> {
    let kv = (view.known_damage() == 0).then(|| view.hash_by_changes(revision).ok())??;
    Some(Hashed { kv, revision: view.rev() })
}

/// The answers to the question for this revision, of those who are still voters.
fn votes_in(membership: &Membership, answers: &Answers, asked: i64) -> Vec<Vote> {
    let vote = |&(id, answer): &(u64, Option<Hashed>)| {
        let Hashed { kv, revision } = answer.filter(|_| !replica::lacks_vote(membership, id))?;
        // After a compaction at revision 0, an etcd returns the hash that it has kept of that: the one of no rows.
        if kv.hash_revision == 0 && kv.compact_revision <= 0 && revision > 1 && kv.hash == crc32c::crc32c(b"key") {
            return None;
        }
        // etcd 3.5 does not tell the revision of its hash, and a store may forget a compaction at revision 0.
        let hash_revision = [kv.hash_revision, asked, revision].into_iter().find(|revision| *revision > 0)?;
        let kv = HashKv { hash_revision, compact_revision: kv.compact_revision.max(0), ..kv };
        let is_current = membership.has_run(id) && replica::unaware(membership).all(|member| member.id != id);
        Some(Vote { id, kv, is_current })
    };
    answers.iter().filter_map(vote).collect()
}

/// The voters with one and the same hash, if they are a majority.
fn majority_among(membership: &Membership, votes: &[Vote]) -> Option<Vec<u64>> {
    let like = |vote: &Vote| Vec::from_iter(votes.iter().filter(|other| other.kv == vote.kv).map(|other| other.id));
    votes.iter().map(like).find(|ids| is_majority(membership, ids.len()))
}

fn is_majority(membership: &Membership, voters: usize) -> bool {
    2 * voters > membership.voters().count()
}
