//! The background jobs of the members: `--quota-auto-heal`, automatic compaction, and the two periodic checks for
//! corruption. The core decides; this module keeps the timers, proposes, hashes and asks peers.
//!
//! As in the server, a job waits for the result of each request, at most for the request timeout, and its next
//! interval begins at the end of its run.

use std::collections::BTreeMap;

use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::compaction_request;
use lockstep_core::member::jobs::compactor::Compactor;
use lockstep_core::member::jobs::corruption::{
    self, Answers, CompactionCheck, Hashed, Input, PeriodicCheck, Question, Verdict,
};
use lockstep_core::member::jobs::quota::{self, Quota, Usage};
use lockstep_core::mvcc::read::Read;
use lockstep_proto::etcdserverpb::InternalRaftRequest;

use super::events::What;
use super::site::{Phase, Site};
use crate::facts::Fact;
use crate::member;

#[derive(Default)]
pub(super) struct Jobs {
    /// Of each member's newest process.
    of: BTreeMap<u64, OfProcess>,
}

struct OfProcess {
    quota: Option<Quota>,
    compactor: Option<Compactor>,
    compactions: CompactionCheck,
    /// What the jobs wait for, by the numbers of the waits.
    waits: BTreeMap<u64, Wait>,
    waited: u64,
    /// The numbers of waits, by the member's ids of their proposals and reads.
    requests: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    Quota,
    Compactor,
    PeriodicCheck,
    CompactionCheck,
}

enum Wait {
    /// The proposal of the first of these effects.
    Heal(Vec<quota::Effect>),
    Compaction(i64),
    Read(PeriodicCheck),
    /// The hashes of peers, for a periodic check or else for the check of a compaction. `open` peers have not
    /// answered yet.
    Peers {
        check: Option<PeriodicCheck>,
        answers: Answers,
        open: usize,
    },
}

/// The events of jobs at a member.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Due(Job),
    /// A wait is over. Only the first of these events counts.
    Ended {
        wait: u64,
        result: Result<(), EtcdError>,
    },
    /// The pause before a question about a compaction is over.
    Ask {
        revision: i64,
    },
    /// The leader `by` asks this member for its hash.
    HashAsked {
        by: u64,
        boot: u64,
        wait: u64,
        revision: i64,
    },
    HashAnswered {
        wait: u64,
        peer: u64,
        hash: Option<Hashed>,
    },
}

impl Jobs {
    /// Starts the jobs that the knobs enable, when a member has booted.
    pub(super) fn start_jobs(&mut self, site: &mut Site, id: u64) {
        let (now, member) = (site.clock_of(id), &site.machines[&id].member);
        let revision = member.view().map_or(0, |view| view.rev());
        let compactor = match (site.knobs.auto_compaction_ms, site.knobs.auto_compaction_revisions) {
            (0, _) => None,
            (period_ms, 0) => Some(Compactor::periodic(now, period_ms, revision)),
            (interval_ms, kept) => Some(Compactor::revisions(kept.try_into().unwrap_or(i64::MAX), interval_ms)),
        };
        let quota_bytes = member.setup().quota_bytes.filter(|_| site.knobs.quota_auto_heal > 0);
        let jobs = OfProcess {
            quota: quota_bytes.map(|bytes| Quota::new(bytes, true)),
            compactor,
            compactions: CompactionCheck::new(id),
            waits: BTreeMap::new(),
            waited: 0,
            requests: BTreeMap::new(),
        };
        site.tell(id, Fact::Quota(member.setup().quota_bytes));
        self.of.insert(id, jobs);
        for job in [Job::Quota, Job::Compactor, Job::PeriodicCheck, Job::CompactionCheck] {
            self.rest(site, id, job);
        }
    }

    pub(super) fn job_step(&mut self, site: &mut Site, id: u64, step: Step) {
        match step {
            // The cluster becomes quiet before the end of the run.
            Step::Due(_) if site.clients_rest() => {}
            Step::Due(job) => self.run_job(site, id, job),
            Step::Ended { wait, result } => self.wait_ended(site, id, wait, result),
            Step::Ask { revision } => self.ask_peers(site, id, None, revision),
            Step::HashAsked { by, boot, wait, revision } => {
                let step = Step::HashAnswered { wait, peer: id, hash: hash_of(site, id, revision) };
                if let Some(way_us) = site.way_us(id, by) {
                    site.after(way_us, by, boot, What::Job(step));
                }
            }
            Step::HashAnswered { wait, peer, hash } => {
                let Some(Wait::Peers { answers, open, .. }) = self.jobs_of(id).waits.get_mut(&wait) else { return };
                answers.iter_mut().filter(|answer| answer.0 == peer).for_each(|answer| answer.1 = hash);
                *open -= 1;
                if *open == 0 {
                    self.wait_ended(site, id, wait, Ok(()));
                }
            }
        }
    }

    /// A member has answered a proposal or a read, which may be that of a job.
    pub(super) fn job_answered(&mut self, site: &mut Site, id: u64, request: u64, result: Result<(), EtcdError>) {
        if let Some(wait) = self.of.get_mut(&id).and_then(|jobs| jobs.requests.remove(&request)) {
            at_job(site, id, 1, Step::Ended { wait, result });
        }
    }

    fn run_job(&mut self, site: &mut Site, id: u64, job: Job) {
        let (now, member) = (site.clock_of(id), &site.machines[&id].member);
        let (Some(view), Some(status)) = (member.view(), member.status()) else { return };
        let (jobs, leads) = (self.of.get_mut(&id).expect("the member has booted"), status.leader == id);
        match job {
            // The quota ends with the safety phase.
            Job::Quota if site.phase != Phase::Safety => {}
            Job::Quota => {
                let (usage, alarms) = (Usage::of(&view), member.alarms().to_vec());
                let effects = jobs.quota.as_mut().map(|quota| quota.check(usage, leads, &alarms)).unwrap_or_default();
                site.tell(id, Fact::HealerRuns { usage, leads, alarms: &alarms, effects: &effects });
                self.heal(site, id, effects);
            }
            Job::Compactor => {
                let chosen = jobs.compactor.as_mut().and_then(|it| it.check(now, view.rev(), leads));
                site.tell(id, Fact::CompactorRuns { now, usage: Usage::of(&view), leads, chosen });
                let Some(revision) = chosen else { return self.rest(site, id, job) };
                site.say(&format!("{id:x} compacts at {revision} automatically"));
                self.propose_for(site, id, compaction_request(revision, false), Wait::Compaction(revision));
            }
            Job::PeriodicCheck | Job::CompactionCheck if !leads => self.rest(site, id, job),
            Job::PeriodicCheck => {
                let (check, step) = PeriodicCheck::begin(id);
                self.check_periodically(site, id, check, step);
            }
            Job::CompactionCheck => {
                let question = jobs.compactions.begin(member.compaction_hashes().comparable());
                self.check_compaction(site, id, question);
            }
        }
    }

    fn wait_ended(&mut self, site: &mut Site, id: u64, wait: u64, result: Result<(), EtcdError>) {
        let (now, jobs) = (site.clock_of(id), self.jobs_of(id));
        match jobs.waits.remove(&wait) {
            None => {}
            Some(Wait::Heal(mut effects)) => {
                let effect = effects.remove(0);
                if let (Some(quota), Err(_)) = (&mut jobs.quota, result) {
                    quota.failed(effect);
                }
                self.heal(site, id, effects);
            }
            Some(Wait::Compaction(revision)) => {
                site.tell(id, Fact::CompactorHears { now, result });
                // The server only logs a failure.
                let _ = jobs.compactor.as_mut().map(|compactor| compactor.finished(now, revision, result));
                self.rest(site, id, Job::Compactor);
            }
            Some(Wait::Read(_)) if result.is_err() => self.rest(site, id, Job::PeriodicCheck),
            Some(Wait::Read(mut check)) => {
                let step = check.step(Input::CaughtUp);
                self.check_periodically(site, id, check, step);
            }
            Some(Wait::Peers { check: Some(mut check), answers, .. }) => {
                let step = check.step(Input::Peers(answers));
                self.check_periodically(site, id, check, step);
            }
            Some(Wait::Peers { check: None, answers, .. }) => {
                let (verdict, question) = jobs.compactions.answered(&answers);
                if let Verdict::Corrupt(members) = verdict {
                    raise(site, id, members, &format!("{answers:?}"));
                }
                self.check_compaction(site, id, question);
            }
        }
    }

    fn heal(&mut self, site: &mut Site, id: u64, mut effects: Vec<quota::Effect>) {
        effects.retain(|effect| effect.request().is_some());
        let Some(request) = effects.first().and_then(|effect| effect.request()) else {
            return self.rest(site, id, Job::Quota);
        };
        site.say(&format!("{id:x} heals its quota: {:?}", effects[0]));
        self.propose_for(site, id, request, Wait::Heal(effects));
    }

    fn check_periodically(&mut self, site: &mut Site, id: u64, mut check: PeriodicCheck, step: corruption::Step) {
        match step {
            corruption::Step::Hash => {
                let view = site.machines[&id].member.view();
                let is_comparable = |ours: &Hashed| view.is_some_and(|view| corruption::is_comparable(&view, ours.kv));
                let Some(hashed) = hash_of(site, id, 0).filter(is_comparable) else {
                    return self.rest(site, id, Job::PeriodicCheck);
                };
                let step = check.step(Input::Hashed(hashed));
                self.check_periodically(site, id, check, step);
            }
            corruption::Step::AskPeers { revision } => self.ask_peers(site, id, Some(check), revision),
            corruption::Step::CatchUp => {
                let expires = site.expires_at(id);
                let read = site.machine(id).member.read(expires);
                self.begin_wait(site, id, read, Wait::Read(check));
            }
            corruption::Step::Done(findings) => {
                raise(site, id, findings.corrupt(), &format!("{:?}", findings.mismatches));
                self.rest(site, id, Job::PeriodicCheck);
            }
        }
    }

    fn check_compaction(&mut self, site: &mut Site, id: u64, question: Option<Question>) {
        let Some(Question { ours, pause_ms }) = question else { return self.rest(site, id, Job::CompactionCheck) };
        at_job(site, id, pause_ms * 1_000, Step::Ask { revision: ours.hash_revision });
    }

    fn ask_peers(&mut self, site: &mut Site, id: u64, check: Option<PeriodicCheck>, revision: i64) {
        let answers: Answers = site.members().into_iter().filter(|peer| *peer != id).map(|peer| (peer, None)).collect();
        // A connection to any other peer is refused at once.
        let peers = answers.iter().map(|(peer, _)| *peer);
        let peers: Vec<u64> = peers.filter(|peer| site.is_up(*peer) && !site.network.is_cut(id, *peer)).collect();
        let wait = self.begin_wait(site, id, None, Wait::Peers { check, answers, open: peers.len() });
        if peers.is_empty() {
            self.wait_ended(site, id, wait, Ok(()));
        }
        for peer in peers {
            if let Some(way_us) = site.way_us(id, peer) {
                at_job(site, peer, way_us, Step::HashAsked { by: id, boot: site.boot_of(id), wait, revision });
            }
        }
    }

    fn propose_for(&mut self, site: &mut Site, id: u64, request: InternalRaftRequest, wait: Wait) {
        let request = InternalRaftRequest { header: Some(member::header(0, Identity::MEMBER)), ..request };
        let expires = site.expires_at(id);
        let proposed = site.machine(id).member.propose(request, expires);
        self.begin_wait(site, id, proposed, wait);
    }

    /// Returns the number of the wait. `request` is the id of its proposal or read.
    fn begin_wait(&mut self, site: &mut Site, id: u64, request: Option<u64>, what: Wait) -> u64 {
        let jobs = self.jobs_of(id);
        jobs.waited += 1;
        let wait = jobs.waited;
        jobs.waits.insert(wait, what);
        jobs.requests.extend(request.map(|request| (request, wait)));
        at_job(site, id, site.knobs.request_timeout_ms * 1_000, Step::Ended { wait, result: Err(EtcdError::Timeout) });
        site.wake(id);
        wait
    }

    /// Schedules the next run of a job, if it is enabled.
    fn rest(&mut self, site: &mut Site, id: u64, job: Job) {
        let jobs = &self.of[&id];
        let interval_ms = match job {
            Job::Quota => jobs.quota.as_ref().map_or(0, |_| quota::INTERVAL_MS),
            Job::Compactor => jobs.compactor.as_ref().map_or(0, Compactor::interval_ms),
            Job::PeriodicCheck | Job::CompactionCheck => site.knobs.corrupt_check_ms,
        };
        if interval_ms > 0 {
            at_job(site, id, interval_ms * 1_000, Step::Due(job));
        }
    }

    fn jobs_of(&mut self, id: u64) -> &mut OfProcess {
        self.of.get_mut(&id).expect("the member has booted")
    }
}

/// A member with a faulty disk returns no hash, so no alarm of a run is justified.
fn hash_of(site: &Site, id: u64, revision: i64) -> Option<Hashed> {
    let member = &Some(&site.machines[&id]).filter(|machine| !machine.may_fail())?.member;
    let view = member.view()?;
    Some(Hashed { kv: member.compaction_hashes().hash_kv(&view, revision).ok()?, revision: view.rev() })
}

fn raise(site: &mut Site, id: u64, corrupt: impl IntoIterator<Item = u64>, evidence: &str) {
    for member in corrupt {
        site.say(&format!("{id:x} takes {member:x} for corrupt: {evidence}"));
        let expires = site.expires_at(id);
        site.machine(id).member.propose_and_forget(corruption::alarm(member), expires);
        site.wake(id);
    }
}

fn at_job(site: &mut Site, id: u64, wait_us: u64, step: Step) {
    site.after(wait_us, id, site.boot_of(id), What::Job(step));
}
