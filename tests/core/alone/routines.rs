//! The periodic jobs of one member, whose requests may fail. The checker `housekeeping` judges what they decide about
//! space and history, and they propose just that. Only a leader proposes. An alarm names the corrupt voter, and a
//! corrupt replica stops itself.

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::compaction_request;
use lockstep_core::member::jobs::compactor::Compactor;
use lockstep_core::member::jobs::corruption::{Hashed, alarm};
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::jobs::quota::{Effect, Usage};
use lockstep_core::member::jobs::routine::{
    Action, CompactionCheckJob, CompactorJob, Facts, Note, Outcome, PeriodicCheckJob, QuotaJob, Routine,
};
use lockstep_core::member::membership::replica;
use lockstep_core::mvcc::HashKv;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use lockstep_sim::check::{Jury, Seen};
use lockstep_sim::facts::Fact;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::random::Random;

use crate::members::Members;
use crate::search::{self, Component, Operation, reached};

const REPLICA: u64 = 4;
const QUOTA_BYTES: u64 = 1_000;
const KEPT_REVISIONS: u64 = 5;

struct Routines {
    own: u64,
    facts: Facts,
    jury: Jury,
    /// The quota, the compactor, the periodic check, and the check of compactions.
    jobs: [Box<dyn Routine>; 4],
    hashes: CompactionHashes,
    corrupt: Option<u64>,
}

/// What one run of a job has done.
#[derive(Default)]
struct Run {
    proposed: Vec<InternalRaftRequest>,
    notes: Vec<Note>,
    has_failed: bool,
}

impl Component for Routines {
    const NAME: &str = "routines";
    const FIXED_SEEDS: u64 = 100;
    const MOST_STEPS: u64 = 80;
    const OPERATIONS: &[Operation<Routines>] = &[
        ("write", 3, |all, random| {
            all.facts.usage.revision += random.between(1, 9) as i64;
            all.facts.usage.size_bytes = *random.pick(&[100, 850, 950]);
        }),
        ("check the quota", 4, |all, random| drop(all.tidy(0, random))),
        ("compact", 2, Routines::compact),
        ("check the hashes", 2, |all, random| all.check_hashes(2, random)),
        ("check a compaction", 2, |all, random| all.check_hashes(3, random)),
        ("raise the space alarm", 1, |all, _| {
            all.facts.alarms = Arc::new([AlarmMember { member_id: 2, alarm: AlarmType::Nospace as i32 }]);
        }),
        ("corrupt a member", 2, |all, random| all.corrupt = *random.pick(&[None, Some(2), Some(3), Some(REPLICA)])),
        ("elect", 1, |all, random| all.facts.leads = all.own != REPLICA && random.permille(700)),
    ];
    const DEEP_STATES: &[&str] = &["space alarm disarmed", "corruption reported", "replica stopped", "request failed"];
    const MUTANTS: &[Mutation] = &[Mutation::DisarmedWithoutSpace];

    fn new(random: &mut Random) -> Routines {
        let (own, hashes) = (*random.pick(&[1, 1, REPLICA]), CompactionHashes::default());
        let facts = Facts {
            now: Instant(0),
            leads: own != REPLICA,
            usage: Usage { size_bytes: 0, revision: 1, compact_revision: 0 },
            alarms: Arc::default(),
            tenants: Arc::default(),
            membership: Arc::new(Members::new(3, 0).with_replica(REPLICA).membership),
            lags: false,
            is_disk_full: false,
            turn_ttl_s: None,
        };
        let jobs: [Box<dyn Routine>; 4] = [
            Box::new(QuotaJob::new(QUOTA_BYTES, true)),
            Box::new(CompactorJob::new(Compactor::revisions(KEPT_REVISIONS as i64, 1_000))),
            Box::new(PeriodicCheckJob::new(own, 1_000)),
            Box::new(CompactionCheckJob::new(own, 1_000, hashes.clone())),
        ];
        let knobs = Knobs { auto_compaction_revisions: KEPT_REVISIONS, quota_auto_heal: 1, ..Knobs::plain(3, 0) };
        let mut jury = Jury::of(&knobs, &["housekeeping"]);
        jury.show(&Seen::Within { member: own, fact: &Fact::Quota(Some(QUOTA_BYTES)) });
        Routines { own, facts, jury, jobs, hashes, corrupt: None }
    }

    /// One run compacts, and the next one disarms.
    fn finish(&mut self, random: &mut Random) {
        self.facts.usage.size_bytes = 100;
        (0..2).for_each(|_| drop(self.run(0, 0, random)));
        assert!(self.facts.alarms.is_empty() || !self.facts.leads, "the alarm stays");
    }
}

impl Routines {
    /// The checker sees only the job's notes, and not whether the store is compacted.
    fn compact(&mut self, random: &mut Random) {
        let (run, usage) = (self.tidy(1, random), self.facts.usage);
        let due = usage.revision - KEPT_REVISIONS as i64;
        assert!(run.proposed.iter().all(|it| it.compaction.as_ref().is_some_and(|it| it.revision == due)));
        assert!(usage.compact_revision >= due || run.has_failed || !self.facts.leads, "no compaction to {due}");
    }

    fn tidy(&mut self, job: usize, random: &mut Random) -> Run {
        let run = self.run(job, 200, random);
        let decided = Vec::from_iter(run.notes.iter().flat_map(|note| match note {
            Note::QuotaChecked(_, effects) => Vec::from_iter(effects.iter().filter_map(|it| it.request())),
            Note::HistoryChecked(Some(revision)) => vec![compaction_request(*revision, false)],
            _ => Vec::new(),
        }));
        let is_done = if run.has_failed { decided.starts_with(&run.proposed) } else { decided == run.proposed };
        assert!(is_done, "it has decided {decided:?}, but proposed {:?}", run.proposed);
        run
    }

    fn check_hashes(&mut self, job: usize, random: &mut Random) {
        self.facts.usage.revision += 1;
        self.hashes.keep(self.hash(self.own, self.facts.usage.revision).kv, true);
        let run = self.run(job, 100, random);
        let reported = self.corrupt.filter(|id| *id != REPLICA && self.facts.leads).map(alarm);
        let is_stopped = run.notes.iter().any(|note| matches!(note, Note::ReplicaDiffers));
        let must_stop = self.own == REPLICA && self.corrupt == Some(REPLICA);
        if !run.has_failed || !run.proposed.is_empty() || is_stopped {
            assert_eq!((&run.proposed, is_stopped), (&Vec::from_iter(reported), must_stop), "{:?}", self.corrupt);
        }
        if is_stopped || !run.proposed.is_empty() {
            reached(if is_stopped { "replica stopped" } else { "corruption reported" });
        }
    }

    fn run(&mut self, job: usize, failing_permille: u64, random: &mut Random) -> Run {
        let (mut run, mut outcome) = (Run::default(), Outcome::Due);
        for _ in 0..10 {
            let (mut notes, result) =
                (Vec::new(), if let Outcome::Answered(result) = outcome { result } else { Ok(()) });
            let action = self.jobs[job].step(&self.facts, outcome, &mut notes);
            for fact in notes.iter().filter_map(|note| Fact::of_job(note, &self.facts, result)) {
                self.jury.show(&Seen::Within { member: self.own, fact: &fact });
            }
            run.notes.extend(notes);
            note!("  {action:?}");
            if let Action::Propose(request) = &action {
                assert!(self.facts.leads, "a follower proposes");
                run.proposed.push((**request).clone());
            }
            outcome = match action {
                Action::Rest => return run,
                Action::Propose(_) | Action::CatchUp if random.permille(failing_permille) => {
                    reached("request failed");
                    run.has_failed = true;
                    Outcome::Answered(Err(EtcdError::Timeout))
                }
                Action::Propose(request) => Outcome::Answered(self.apply(&request)),
                Action::CatchUp => Outcome::Answered(Ok(())),
                Action::Hash => Outcome::Hashed(Some(self.hash(self.own, self.facts.usage.revision))),
                Action::AskPeers { revision, .. } => {
                    let peers = replica::witnesses(&self.facts.membership, self.own);
                    Outcome::Peers(peers.map(|peer| (peer.id, Some(self.hash(peer.id, revision)))).collect())
                }
                other => unreachable!("no job here asks for {other:?}"),
            };
        }
        panic!("the job does not rest");
    }

    fn apply(&mut self, request: &InternalRaftRequest) -> Result<(), EtcdError> {
        let compacted = &mut self.facts.usage.compact_revision;
        match &request.compaction {
            Some(compaction) if compaction.revision <= *compacted => return Err(EtcdError::Compacted),
            Some(compaction) => *compacted = compaction.revision,
            None if Some(request) == (Effect::Disarm { member: 2 }).request().as_ref() => {
                reached("space alarm disarmed");
                self.facts.alarms = Arc::default();
            }
            None => {}
        }
        Ok(())
    }

    fn hash(&self, id: u64, revision: i64) -> Hashed {
        let hash = u32::from(self.corrupt == Some(id));
        Hashed { kv: HashKv { hash, compact_revision: 0, hash_revision: revision }, revision }
    }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Routines>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Routines>();
}
