//! Carries out the actions of the members' periodic jobs. Their [`Routine`]s decide, as in the server.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::compactor::Compactor;
use lockstep_core::member::jobs::corruption::{self, Answers, Hashed};
use lockstep_core::member::jobs::data_check::{self, DataAnswer, DataCheckJob, DataQuestion, Finding};
use lockstep_core::member::jobs::defrag::{DefragJob, File, Turn};
use lockstep_core::member::jobs::routine::{
    Action, CompactionCheckJob, CompactorJob, Note, Outcome, PeriodicCheckJob, QuotaJob, Routine,
};
use lockstep_core::member::membership::replica;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;

use super::events::What;
use super::site::{Failure, Site};
use crate::facts::Fact;

/// How often a job that waits for an election looks for one.
const ELECTION_POLL_MS: u64 = 500;

#[derive(Default)]
pub(super) struct Jobs {
    /// By the number of the action that each waits for.
    waiting: BTreeMap<u64, Job>,
    actions: u64,
    /// The action of a peer that a member answers after a linearizable read, by that member and the id of the read.
    reading: BTreeMap<(u64, u64), u64>,
    /// The member that has last got a turn for a defragmentation.
    in_turn: u64,
}

struct Job {
    member: u64,
    routine: Box<dyn Routine>,
    /// The id of the proposal or read that it waits for.
    request: Option<u64>,
    /// So many peers have not answered yet.
    open: usize,
    /// What the data check has asked. The answers are collected like those of the other checks.
    questions: Option<Vec<DataQuestion>>,
    /// What it is told when its action ends.
    outcome: Outcome,
}

/// An event of the action with this number. Only its first end counts.
pub(super) enum Step {
    Ends(u64),
    HashAsked { action: u64, revision: i64 },
    VoterAsked { action: u64, has_read: bool },
    HashAnswered { action: u64, answer: (u64, Option<Hashed>) },
}

impl Jobs {
    /// Starts the jobs that the knobs enable, when a member has booted.
    pub(super) fn start_jobs(&mut self, site: &mut Site, id: u64) {
        let (knobs, member) = (&site.knobs, &site.machines[&id].member);
        let mut routines: Vec<Box<dyn Routine>> = Vec::new();
        if let Some(bytes) = member.setup().quota_bytes.filter(|_| knobs.quota_auto_heal > 0) {
            routines.push(Box::new(QuotaJob::new(bytes, true)));
        }
        if let time_ms @ 1.. = knobs.auto_compaction_ms {
            routines.push(Box::new(CompactorJob::new(match knobs.auto_compaction_revisions {
                0 => Compactor::periodic(site.clock_of(id), time_ms, member.view().map_or(0, |view| view.rev())),
                kept => Compactor::revisions(kept.try_into().unwrap_or(i64::MAX), time_ms),
            })));
        }
        if knobs.corrupt_check_ms > 0 {
            routines.push(Box::new(PeriodicCheckJob::new(id, knobs.corrupt_check_ms)));
            routines.push(Box::new(CompactionCheckJob::new(id, knobs.corrupt_check_ms, member.compaction_hashes())));
            routines.push(Box::new(DataCheckJob::new(id, knobs.corrupt_check_ms, 0, member.compaction_hashes())));
        }
        if knobs.auto_defrag {
            routines.push(Box::new(DefragJob::new(id, false)));
        }
        site.tell(id, Fact::Quota(member.setup().quota_bytes));
        self.waiting.retain(|_, job| job.member != id);
        self.reading.retain(|(member, _), _| *member != id);
        routines.into_iter().for_each(|routine| self.carry_out(site, id, routine, Action::Rest));
    }

    pub(super) fn job_step(&mut self, site: &mut Site, id: u64, step: Step) {
        match step {
            Step::Ends(action) => self.end(site, id, action),
            Step::HashAsked { action, revision } => {
                let kept = site.machines[&id].member.compaction_hashes().at(revision);
                let hash = sound_view(site, id).and_then(|view| {
                    let kv = kept.or_else(|| corruption::hash_for_check(&view, revision).ok())?;
                    Some(Hashed { kv, revision: view.rev() })
                });
                self.send_hash(site, id, action, hash);
            }
            Step::VoterAsked { action, has_read } => {
                let Some(question) = self.waiting.get(&action).and_then(|job| job.question_for(id)) else { return };
                if question.revision == 0 && !has_read {
                    let expires = site.expires_at(id);
                    self.reading.extend(site.machine(id).member.read(expires).map(|read| ((id, read), action)));
                    return site.wake(id);
                }
                // This check runs by default, so a member with a faulty disk answers, too.
                let view = site.machines[&id].member.view();
                let hash = view.and_then(|view| data_check::hash(&view, question.revision, question.kind));
                self.send_hash(site, id, action, hash);
            }
            Step::HashAnswered { action, answer } => {
                let Some(Job { outcome: Outcome::Peers(answers), open, .. }) = self.waiting.get_mut(&action) else {
                    return;
                };
                answers.iter_mut().filter(|known| known.0 == answer.0).for_each(|known| *known = answer);
                *open -= 1;
                if *open == 0 {
                    self.end(site, id, action);
                }
            }
        }
    }

    fn send_hash(&self, site: &mut Site, id: u64, action: u64, hash: Option<Hashed>) {
        if let Some(&Job { member: by, .. }) = self.waiting.get(&action)
            && let Some(way_us) = site.way_us(id, by)
        {
            schedule(site, by, way_us, Step::HashAnswered { action, answer: (id, hash) });
        }
    }

    /// A member has answered a proposal or a read, which may be that of a job.
    pub(super) fn job_answered(&mut self, site: &mut Site, id: u64, request: u64, result: Result<(), EtcdError>) {
        if let Some(action) = self.reading.remove(&(id, request)).filter(|_| result.is_ok()) {
            schedule(site, id, 1, Step::VoterAsked { action, has_read: true });
        }
        for (action, job) in self.waiting.iter_mut().filter(|(_, job)| (job.member, job.request) == (id, Some(request)))
        {
            if !matches!(job.outcome, Outcome::Defragmented) {
                job.outcome = Outcome::Answered(result);
            }
            schedule(site, id, 1, Step::Ends(*action));
        }
    }

    fn end(&mut self, site: &mut Site, id: u64, action: u64) {
        let Some(mut job) = self.waiting.remove(&action) else { return };
        if let (Some(_), Outcome::Peers(answers)) = (&job.questions, &job.outcome) {
            let answer = |&(voter, hashed): &(u64, Option<Hashed>)| {
                Some(DataAnswer { question: job.question_for(voter)?, hashed: hashed? })
            };
            job.outcome = Outcome::Voters(answers.iter().filter_map(answer).collect());
        }
        let Job { mut routine, mut outcome, .. } = job;
        // The cluster becomes quiet before the end of the run.
        if matches!(outcome, Outcome::Due | Outcome::Led(_)) && site.clients_rest() {
            return;
        }
        if let Outcome::Led(term) = &mut outcome {
            *term = site.machines[&id].member.status().filter(|it| it.leader != 0).map_or(0, |status| status.term);
        }
        let Some(facts) = site.machines[&id].member.job_facts(site.clock_of(id)) else { return };
        let result = if let Outcome::Answered(result) = outcome { result } else { Ok(()) };
        let mut notes = Vec::new();
        let action = routine.step(&facts, outcome, &mut notes);
        let is_early = |site: &Site| site.ids().into_iter().all(|id| site.clock_of(id).0 < 120_000);
        for note in &notes {
            if let Action::Propose(_) = action {
                site.say(&format!("{id:x} job: {note:?}"));
            }
            if let Some(fact) = Fact::of_job(note, &facts, result) {
                site.tell(id, fact);
            }
            match *note {
                Note::Defragments(_, turn) if facts.membership.members().count() > 1 && is_early(site) => {
                    self.judge_turn(site, id, turn, result);
                }
                Note::DataChecked(Finding::Confirmed { ref differing }) if differing.is_empty() => {}
                Note::DataChecked(Finding::Undecided { .. }) => {}
                Note::DataChecked(ref finding) => {
                    let story = format!("member {id} finds {finding:?}");
                    return site.note(Err(Failure { checker: "hash-kv", place: "members find other data", story }));
                }
                Note::ReplicaDiffers => {
                    let story = format!("member {id} has the voters' data, but gives up its store");
                    return site.note(Err(Failure { checker: "process", place: "a member stops", story }));
                }
                _ => {}
            }
        }
        self.carry_out(site, id, routine, action);
    }

    /// No client has the lease of the turns, and no clock has shown the two minutes after which a turn ends by itself.
    fn judge_turn(&mut self, site: &mut Site, id: u64, turn: Turn, answer: Result<(), EtcdError>) {
        sometimes!("judged: turn of a defragmentation");
        let is_running = |job: &Job| job.member == self.in_turn && matches!(job.outcome, Outcome::Defragmented);
        let is_free = !site.is_up(self.in_turn) || !self.waiting.values().any(is_running);
        match (turn, answer) {
            (Turn::Granted, Ok(()) | Err(EtcdError::NoSpaceLeft)) if is_free => self.in_turn = id,
            (Turn::Needless, Err(EtcdError::NoSpace)) if self.in_turn == id => self.in_turn = 0,
            (Turn::Needless, Err(EtcdError::NoSpace)) => {}
            _ => {
                let story = format!("member {id} has heard {answer:?}, and member {} had the turn", self.in_turn);
                site.note(Err(Failure { checker: "housekeeping", place: "defragmentation out of turn", story }));
            }
        }
    }

    fn carry_out(&mut self, site: &mut Site, id: u64, routine: Box<dyn Routine>, action: Action) {
        self.actions += 1;
        let (expires, mut wait_ms) = (site.expires_at(id), site.knobs.request_timeout_ms);
        let outcome = Outcome::Answered(Err(EtcdError::Timeout));
        let mut job = Job { member: id, routine, request: None, open: 0, questions: None, outcome };
        match action {
            Action::Rest => (wait_ms, job.outcome) = (job.routine.interval_ms(), Outcome::Due),
            Action::Propose(request) => job.request = site.machine(id).member.propose_as_member(*request, expires),
            Action::Measure => {
                // A simulated file is too small to be worth it, so each process defragments once.
                let file = File { file_bytes: 1 << 30, data_bytes: 1 << 20 };
                (wait_ms, job.outcome) = (0, Outcome::Measured(Some(file)));
            }
            Action::Defragment => {
                job.request = site.machine(id).member.ask_to_defragment();
                (wait_ms, job.outcome) = (site.end_us / 1_000, Outcome::Defragmented);
            }
            Action::CatchUp => job.request = site.machine(id).member.read(expires),
            Action::Hash => {
                let hashed = sound_view(site, id).and_then(|view| corruption::own_hash(&view).ok()?);
                (wait_ms, job.outcome) = (0, Outcome::Hashed(hashed));
            }
            Action::AwaitElection { most_ms, .. } => {
                (wait_ms, job.outcome) = (most_ms.min(ELECTION_POLL_MS), Outcome::Led(0))
            }
            Action::Compare(round) => {
                let results = site.machines[&id].member.view().map(|view| round.compare(&view));
                (wait_ms, job.outcome) = (0, Outcome::Compared(results.unwrap_or_default()));
            }
            Action::AskPeers { revision, pause_ms } => {
                let known = site.machines[&id].member.membership().expect("it runs");
                let peers = Vec::from_iter(site.members().into_iter().filter(|it| !replica::is_replica(known, *it)));
                let question = || Step::HashAsked { action: self.actions, revision };
                wait_ms = pause_ms + if job.ask(site, peers, pause_ms, question) { wait_ms } else { 0 };
            }
            Action::AskVoters { questions, limit_ms } => {
                job.questions = Some(questions);
                let peers = Vec::from_iter(site.members().into_iter().filter(|it| job.question_for(*it).is_some()));
                let question = || Step::VoterAsked { action: self.actions, has_read: false };
                wait_ms = if job.ask(site, peers, 0, question) { limit_ms } else { 0 };
            }
        }
        schedule(site, id, wait_ms * 1_000, Step::Ends(self.actions));
        if job.request.is_some() {
            site.wake(id);
        }
        self.waiting.insert(self.actions, job);
    }
}

impl Job {
    fn question_for(&self, voter: u64) -> Option<DataQuestion> {
        self.questions.iter().flatten().find(|question| question.voter == voter).copied()
    }

    /// Sends a question to these members, except its own. Returns whether it has reached any.
    fn ask(&mut self, site: &mut Site, peers: Vec<u64>, pause_ms: u64, question: impl Fn() -> Step) -> bool {
        let answers: Answers = peers.into_iter().filter(|peer| *peer != self.member).map(|it| (it, None)).collect();
        for &(peer, _) in &answers {
            let connects = site.is_up(peer) && !site.network.is_cut(self.member, peer);
            self.open += usize::from(connects);
            if connects && let Some(way_us) = site.way_us(self.member, peer) {
                schedule(site, peer, pause_ms * 1_000 + way_us, question());
            }
        }
        self.outcome = Outcome::Peers(answers);
        self.open > 0
    }
}

/// A member with a faulty disk returns no hash, so no alarm of a run is justified.
fn sound_view(site: &Site, id: u64) -> Option<Arc<View>> {
    Some(&site.machines[&id]).filter(|machine| !machine.may_fail())?.member.view()
}

fn schedule(site: &mut Site, id: u64, wait_us: u64, step: Step) {
    site.after(wait_us, id, site.boot_of(id), What::Job(step));
}
