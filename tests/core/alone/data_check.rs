//! The comparison of the data, on members with real stores. They lag, compact, restart and are down, and some began
//! with an older copy, or another one. A member stops only if a majority of the voters shares other data, and the alarm
//! comes only if two copies differ. Once all run, each outvoted member stops, and the alarm comes only without a
//! majority. Only a suspicion makes an etcd scan its store, unless the etcd lags behind a compaction.

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::corruption::{Hashed, alarm};
use lockstep_core::member::jobs::data_check::{self, DataAnswer, DataCheckJob, DataQuestion, Finding, HashKind};
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::jobs::quota::Usage;
use lockstep_core::member::jobs::routine::{Action, Facts, Note, Outcome, Routine};
use lockstep_core::member::membership::{Membership, replica};
use lockstep_core::mvcc::read::{Read, Write};
use lockstep_core::mvcc::{Backend, Options, Store, View};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use lockstep_sim::disk::MemDisk;
use lockstep_sim::random::Random;

use crate::members::Members;
use crate::search::{self, Component, Operation, reached};

const INTERVAL_MS: u64 = 3_600_000;

struct Comparisons {
    membership: Arc<Membership>,
    /// The voters come first. A member's ID is its index plus one.
    members: Vec<Member>,
    voters: usize,
    log: Vec<Entry>,
    term: u64,
    is_alarmed: bool,
}

struct Member {
    origin: Origin,
    /// It runs no job, and answers without a linearizable read.
    is_etcd: bool,
    /// It answers with `HashKV` in place of the running hash, as etcd and release 0.7 do.
    lacks_running_hash: bool,
    has_suspected: bool,
    hashes: CompactionHashes,
    is_up: bool,
    is_outvoted: bool,
    store: Store,
    _backend: Backend,
    applied: usize,
    job: DataCheckJob,
    action: Action,
    now: Instant,
}

/// What a store had before the first entry.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Origin {
    Newest,
    /// It lacks the last write.
    Older,
    /// The last write has another value.
    Other,
}

#[derive(Clone, Copy)]
enum Entry {
    Put(u8),
    Delete(u8),
    Compact(i64),
}

impl Component for Comparisons {
    const NAME: &str = "data_check";
    const FIXED_SEEDS: u64 = 200;
    const MOST_STEPS: u64 = 120;
    const OPERATIONS: &[Operation<Comparisons>] = &[
        ("go on", 12, |all, random| {
            let at = all.any(random);
            (0..random.between(1, 6)).for_each(|_| all.step(at, 300, random));
        }),
        ("write", 3, Comparisons::write),
        ("compact", 1, |all, random| {
            let at = all.any(random);
            let newest = all.members[at].store.revision();
            all.log.push(Entry::Compact(*random.pick(&[newest, newest - 1, newest / 2])));
        }),
        ("apply", 3, |all, random| {
            let at = all.any(random);
            all.catch_up(at);
        }),
        ("elect", 2, |all, _| all.term += 1),
        ("stop or start", 1, |all, random| {
            let at = all.any(random);
            all.members[at].hashes = CompactionHashes::default();
            all.restart(at, random.permille(600));
        }),
    ];
    const DEEP_STATES: &[&str] =
        &["outvoted", "split", "confirmed beside other data", "undecided", "recount", "hash of a compaction"];
    const MUTANTS: &[Mutation] = &[Mutation::DataCheckWithoutRead];

    fn new(random: &mut Random) -> Comparisons {
        let (voters, learners) = (*random.pick(&[1, 2, 3, 3, 3, 4, 5]), random.below(2));
        let (mut cluster, odd_permille) = (Members::new(voters, learners), *random.pick(&[0, 250, 500]));
        let mut publication = InternalRaftRequest::default();
        replica::declare(&mut publication, false);
        let members = Vec::from_iter((1..=voters + learners).map(|id| {
            let is_odd = random.permille(odd_permille);
            let origin = if is_odd { *random.pick(&[Origin::Older, Origin::Other]) } else { Origin::Newest };
            let is_etcd = random.permille(200);
            note!("member {id}: {origin:?}, etcd: {is_etcd}, voter: {}", id <= voters);
            if !is_etcd {
                cluster.membership.learn_role(id, publication.header.as_ref());
                cluster.announce(id);
            }
            Member { lacks_running_hash: is_etcd || random.permille(200), ..Member::new(id, origin, is_etcd) }
        }));
        let (membership, voters) = (Arc::new(cluster.membership), voters as usize);
        Comparisons { membership, members, voters, log: Vec::new(), term: 1, is_alarmed: false }
    }

    /// Each member is judged while all run.
    fn finish(&mut self, random: &mut Random) {
        // An etcd is compared by the compaction before the last, if all have had the same one before that.
        for _ in 0..3 {
            self.log.push(Entry::Put(0));
            (0..self.members.len()).for_each(|at| self.catch_up(at));
            let newest = self.members.iter().map(|member| member.store.revision()).min().expect("a member");
            self.log.push(Entry::Compact(newest));
        }
        for at in 0..self.members.len() {
            self.is_alarmed = false;
            for other in 0..self.members.len() {
                self.members[other].is_outvoted = false;
                self.restart(other, true);
                self.catch_up(other);
            }
            (0..200).for_each(|_| self.step(at, 0, random));
            let Member { origin, is_etcd, is_outvoted, .. } = self.members[at];
            // Copies of different ages can disagree about whether a compaction is valid.
            let mut compactions = self.members.iter().map(|member| member.store.compact_revision());
            if !is_etcd && compactions.all(|it| it == self.members[at].store.compact_revision()) {
                assert_eq!(is_outvoted, self.majority().is_some_and(|most| most != origin), "member {}", at + 1);
                assert_eq!(self.is_alarmed, self.majority().is_none() && at < self.voters, "member {}", at + 1);
            }
        }
    }
}

impl Comparisons {
    fn any(&self, random: &mut Random) -> usize {
        random.below(self.members.len() as u64) as usize
    }

    fn majority(&self) -> Option<Origin> {
        let origins = Vec::from_iter(self.members[..self.voters].iter().map(|voter| voter.origin));
        origins.iter().copied().find(|one| 2 * origins.iter().filter(|it| *it == one).count() > self.voters)
    }

    fn write(&mut self, random: &mut Random) {
        let key = random.below(6) as u8;
        self.log.push(if random.permille(200) { Entry::Delete(key) } else { Entry::Put(key) });
    }

    fn restart(&mut self, at: usize, is_up: bool) {
        let member = &mut self.members[at];
        member.is_up = is_up && !member.is_outvoted;
        member.job = DataCheckJob::new(at as u64 + 1, INTERVAL_MS, 0, member.hashes.clone());
        member.action = Action::Rest;
    }

    fn catch_up(&mut self, at: usize) {
        let Member { store, applied, hashes, .. } = &mut self.members[at];
        for entry in &self.log[std::mem::replace(applied, self.log.len())..] {
            match *entry {
                Entry::Put(key) => _ = store.write().put(vec![key].into(), "v".into(), 0),
                Entry::Delete(key) => _ = store.write().delete_range(&[key], b""),
                Entry::Compact(revision) => {
                    let hash = store.publish(*applied as u64).hash_kv(revision).ok().filter(|_| revision > 0);
                    if store.compact(revision).is_ok() {
                        hash.into_iter().for_each(|hash| hashes.keep(hash, true));
                        let _ = store.compact_step(3);
                    }
                }
            }
        }
    }

    /// A linearizable read.
    fn read(&mut self, at: usize) -> Result<(), EtcdError> {
        if 2 * self.members[..self.voters].iter().filter(|voter| voter.is_up).count() <= self.voters {
            return Err(EtcdError::Timeout);
        }
        self.catch_up(at);
        Ok(())
    }

    fn answer(&mut self, asker: usize, mut question: DataQuestion) -> Option<DataAnswer> {
        let at = question.voter as usize - 1;
        let Member { is_up, is_etcd, lacks_running_hash, .. } = self.members[at];
        if !is_up || !is_etcd && question.revision == 0 && self.read(at).is_err() {
            return None;
        }
        if lacks_running_hash {
            question.kind = HashKind::HashKv;
        }
        let view = self.members[at].view();
        if let Some(kv) = self.members[at].hashes.at(question.revision).filter(|_| is_etcd) {
            reached("hash of a compaction");
            return Some(DataAnswer { question, hashed: Hashed { kv, revision: view.rev() } });
        }
        let hashed = data_check::hash(&view, question.revision, question.kind)?;
        let asker = &self.members[asker];
        let lags = question.revision > 0 && view.compact_rev() < asker.store.compact_revision();
        assert!(!is_etcd || asker.has_suspected || lags, "an etcd scans its store for {question:?}");
        Some(DataAnswer { question, hashed })
    }

    /// Carries out one action of a member's job, with writes between the answers of the voters.
    fn step(&mut self, at: usize, writes_permille: u64, random: &mut Random) {
        if !self.members[at].is_up || self.members[at].is_etcd {
            return;
        }
        let action = std::mem::replace(&mut self.members[at].action, Action::Rest);
        note!("  member {}: {action:?}", at + 1);
        let (took_ms, outcome) = match action {
            Action::Rest => (self.members[at].job.interval_ms(), Outcome::Due),
            Action::AwaitElection { term, most_ms } => {
                (most_ms * u64::from(term == self.term), Outcome::Led(self.term))
            }
            Action::CatchUp => (1, Outcome::Answered(self.read(at))),
            Action::AskVoters { questions, .. } => {
                let is_of_lockstep = |question: &DataQuestion| !self.members[question.voter as usize - 1].is_etcd;
                if questions.iter().any(|question| question.revision != 0 && is_of_lockstep(question)) {
                    reached("recount");
                }
                let answers = questions.into_iter().filter_map(|question| {
                    if random.permille(writes_permille) {
                        self.write(random);
                    }
                    self.answer(at, question)
                });
                (1, Outcome::Voters(answers.collect()))
            }
            Action::Compare(round) => (1, Outcome::Compared(round.compare(&self.members[at].view()))),
            Action::Propose(request) => {
                assert!(*request == alarm(0) && at < self.voters, "{request:?}");
                self.is_alarmed = true;
                (1, Outcome::Answered(Ok(())))
            }
            other => unreachable!("this job does not ask for {other:?}"),
        };
        let (member, mut notes) = (&mut self.members[at], Vec::new());
        member.now.0 += took_ms;
        let raised = self.is_alarmed.then_some(AlarmMember { member_id: 0, alarm: AlarmType::Corrupt as i32 });
        let facts = Facts {
            now: member.now,
            leads: false,
            usage: Usage::of(&member.view()),
            alarms: raised.into_iter().collect(),
            tenants: Arc::default(),
            membership: self.membership.clone(),
            lags: false,
            is_disk_full: false,
            turn_ttl_s: None,
        };
        member.action = member.job.step(&facts, outcome, &mut notes);
        for note in notes {
            let Note::DataChecked(finding) = note else { unreachable!("{note:?}") };
            self.judge(at, &finding);
        }
    }

    fn judge(&mut self, at: usize, finding: &Finding) {
        note!("  {finding:?}");
        let (own, origin_of) = (self.members[at].origin, |id: &u64| self.members[*id as usize - 1].origin);
        match finding {
            Finding::Undecided { .. } => reached("undecided"),
            Finding::Confirmed { differing } if differing.is_empty() => {}
            Finding::Confirmed { differing } | Finding::Split { differing } => {
                assert!(differing.iter().all(|id| origin_of(id) != own), "a false alarm");
                reached(if matches!(finding, Finding::Split { .. }) { "split" } else { "confirmed beside other data" });
            }
            Finding::Suspected { differing } => {
                assert!(differing.iter().all(|id| origin_of(id) != own), "a false suspicion");
                self.members[at].has_suspected = true;
            }
            Finding::Outvoted { by } => {
                let most = self.majority().filter(|most| *most != own);
                assert!(by.iter().all(|id| Some(origin_of(id)) == most), "it is not outvoted");
                reached("outvoted");
                (self.members[at].is_outvoted, self.members[at].is_up) = (true, false);
            }
        }
    }
}

impl Member {
    fn new(id: u64, origin: Origin, is_etcd: bool) -> Member {
        let (mut store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
        store.write().put("key".into(), "old".into(), 0);
        if origin != Origin::Older {
            store.write().put("key".into(), format!("{origin:?}").into(), 0);
        }
        let hashes = CompactionHashes::default();
        Member {
            origin,
            is_etcd,
            lacks_running_hash: is_etcd,
            has_suspected: false,
            job: DataCheckJob::new(id, INTERVAL_MS, 0, hashes.clone()),
            hashes,
            is_up: true,
            is_outvoted: false,
            store,
            _backend,
            applied: 0,
            action: Action::Rest,
            now: Instant(0),
        }
    }

    fn view(&mut self) -> Arc<View> {
        self.store.publish(self.applied as u64)
    }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Comparisons>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Comparisons>();
}

/// The store has no cache, so each page that a hash needs is read from the disk.
#[test]
fn a_large_store_pays_by_its_changes() {
    const KEYS: u64 = 100_000;
    for is_compacted in [false, true] {
        let (disk, options) = (MemDisk::new(), Options { cache_bytes: 0, ..Options::default() });
        let (mut store, mut backend) = Store::open(Arc::new(disk.clone()), "db", options).expect("a store");
        let mut reads_after = |keys: &mut dyn Iterator<Item = u64>, compacts: bool| {
            keys.for_each(|key| _ = store.write().put(format!("/pods/{key}").into(), vec![1; 100].into(), 0));
            if compacts {
                store.compact(store.revision()).expect("a compaction");
            }
            if let Some(batch) = store.seal() {
                store.committed(backend.commit(&batch).expect("a commit"));
            }
            let (view, before) = (store.publish(0), disk.counters().reads);
            // The voters have slightly different revisions.
            for behind in [0, 3, 1, 2] {
                let at = (view.rev() - behind).max(view.compact_rev());
                data_check::hash(&view, at, HashKind::Running).expect("a hash");
            }
            disk.counters().reads - before
        };
        let first = reads_after(&mut (0..KEYS), is_compacted);
        // So many scattered keys change nearly half of the runs of the digests.
        let later = reads_after(&mut (0..KEYS).step_by(100), false);
        let unchanged = reads_after(&mut (0..0), false);
        println!("compacted: {is_compacted}; reads: {first} at first, {later} after writes, {unchanged} without");
        assert!(20 * later < first, "{later} reads after writes of 1 % of the keys, and {first} for all keys");
        assert!(50 * unchanged < first, "{unchanged} reads without a write, and {first} for all keys");
    }
}
