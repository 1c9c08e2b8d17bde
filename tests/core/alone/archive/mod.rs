//! Three archivers of one cluster. All that the archive offers restores to the cluster's history, unless an object was
//! harmed. Retention keeps its period. Soon after the last fault, the newest state restores, and each member says so.

mod checks;
mod surroundings;

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::archive::catalog;
use lockstep_core::member::archive::format::{self, Snapshot};
use lockstep_core::member::archive::{Archiver, Checks, Done, Facts, Job, News, Settings};
use lockstep_core::member::moments::{Moment, Moments};
use lockstep_core::mvcc::read::{Read, Write};
use lockstep_core::mvcc::{Backend, Options, Store};
use lockstep_core::ports::bucket::Bucket;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use lockstep_proto::raftpb::Entry;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::random::{Purpose, Random};
use prost::Message;

use self::surroundings::{Committed, FaultyBucket, MemberLog, ShortLog};
use crate::search::{self, Component, Operation};

const TICK_MS: u64 = 250;
const SURVEY_MS: u64 = 2_000;
const VERIFY_MS: u64 = 4_000;
const DOUBT_MS: u64 = 3_000;
const CALM_MS: u64 = 25_000;
const DAY_MS: u64 = 86_400_000;

struct Archive {
    settings: Settings,
    bucket: FaultyBucket,
    /// Only for its views, which archivers need.
    store: Store,
    _backend: Backend,
    history: Vec<Committed>,
    members: Vec<Member>,
    leader: usize,
    term: u64,
    now_ms: u64,
    unix_ms: u64,
    /// The wall clock and the last index in the middle of each tick.
    times: Vec<(u64, u64)>,
    fault_permille: u64,
    slow_permille: u64,
    harmed: Vec<Harmed>,
    has_jumped: bool,
    has_lost_log: bool,
    restorable: u64,
}

struct Member {
    archiver: Archiver,
    moments: Moments,
    leads: Option<u64>,
    first: u64,
    applied: u64,
    /// Until then, it learns of neither entries nor elections.
    cut_off_to_ms: u64,
    jobs: Vec<Job>,
    done: Vec<Done>,
}

struct Harmed {
    name: String,
    at_ms: u64,
    /// No chain that begins after this entry has the object.
    index: u64,
}

impl Component for Archive {
    const NAME: &str = "archive";
    const FIXED_SEEDS: u64 = 200;
    const REGRESSIONS: &[u64] = &[
        // A deposed leader began a timeline, because it counted its wait from before the archive was ahead of it.
        11_131,
        // A time restored too old a state, where a deposed leader had continued its successor's objects.
        11_618,
        // The same, where a gap had taken the name of a lost object.
        12_437,
        // A deposed leader began a timeline, because its successor had archived only entries of the older term.
        14_489,
        // A follower reported for ever on a timeline that the leader did not continue.
        14_976,
        20_851,
        // Retention removed the parts of a snapshot that a late request had completed since the last survey.
        179_888_332_994,
        // A time within a jump restored too old a state, where the clock had returned there just before a restart.
        2_902_109_710,
    ];
    const MOST_STEPS: u64 = 50;
    const OPERATIONS: &[Operation<Archive>] = &[
        ("work", 16, |archive, random| (0..random.between(1, 12)).for_each(|_| archive.tick(600, random))),
        ("idle", 2, |archive, random| (0..random.between(1, 20)).for_each(|_| archive.tick(0, random))),
        ("elect", 4, Archive::elect),
        ("restart", 2, Archive::restart),
        ("cut a follower off", 2, Archive::cut_off),
        ("lose a log", 1, Archive::lose_log),
        ("change the bucket's health", 3, Archive::change_health),
        ("harm an object", 1, Archive::harm),
        ("set the clock", 1, Archive::jump),
        ("restore", 5, Archive::audit),
    ];
    const DEEP_STATES: &[&str] = &[
        "new leader continued the archive",
        "leader found the archive ahead of its log",
        "answer lost",
        "archive began again after a gap",
        "leader found the newest chain broken",
        "expired snapshots removed from the archive",
        "retention kept a chain because the next snapshot is broken",
        "archive recorded a step of the clock",
        "revision restored",
        "time restored",
        "time refused",
    ];
    const MUTANTS: &[Mutation] = &[
        Mutation::ArchiveGapHidden,
        Mutation::ArchiveUncommitted,
        Mutation::ArchiverStopsAfterError,
        Mutation::ChainNeverRead,
        Mutation::ConflictTakenForSuccess,
        Mutation::FollowerKeepsNoLog,
        Mutation::GapAfterElection,
        Mutation::InheritedTimesTrusted,
        Mutation::PartsRemovedAfterError,
        Mutation::PrunedUnverified,
        Mutation::RetentionCutsChain,
        Mutation::RetentionTooShort,
        Mutation::RetentionTrustsClock,
    ];

    fn new(random: &mut Random) -> Archive {
        let settings = Settings {
            cluster_id: 7,
            interval_ms: *random.pick(&[TICK_MS, 1_000]),
            snapshot_interval_ms: *random.pick(&[3_000, 3_000, 60_000]),
            retention_ms: *random.pick(&[0, 4_000, 4_000, 8_000]),
            object_bytes: *random.pick(&[300, 5_000]),
            least_log_bytes: 1 << 20,
            survey_ms: SURVEY_MS,
            doubt_ms: DOUBT_MS,
        };
        note!("{settings:?}");
        let (store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
        let mut archive = Archive {
            settings,
            bucket: FaultyBucket::new(random.clone()),
            history: vec![Committed { entry: Entry::default(), view: store.view(), at_ms: 0 }],
            store,
            _backend,
            members: (0..3).map(|_| Member::new(settings, 1, random)).collect(),
            leader: 0,
            term: 1,
            now_ms: 0,
            unix_ms: 1_000 * DAY_MS,
            times: Vec::new(),
            fault_permille: 0,
            slow_permille: 0,
            harmed: Vec::new(),
            has_jumped: false,
            has_lost_log: false,
            restorable: 0,
        };
        archive.tick(1_000, random);
        archive
    }

    fn finish(&mut self, random: &mut Random) {
        self.audit(random);
        (self.fault_permille, self.slow_permille) = (0, 0);
        self.bucket.deliver_late();
        let load = *random.pick(&[0, 200]);
        (0..CALM_MS / TICK_MS).for_each(|_| self.tick(load, random));
        self.audit(random);
        self.check_calm(random);
        if random.permille(500) { self.replace_history(random) } else { self.change_keys(random) }
    }
}

impl Archive {
    fn commit(&mut self, request: Option<InternalRaftRequest>) {
        let index = self.history.len() as u64;
        if request.as_ref().is_some_and(|request| request.put.is_some()) {
            self.store.write().put("key".into(), "value".into(), 0);
        }
        self.store.set_consistent_index(index, self.term);
        let header = Some(RequestHeader { id: index, ..Default::default() });
        let data = request.map(|request| InternalRaftRequest { header, ..request }.encode_to_vec().into());
        let entry = Entry { r#type: None, term: Some(self.term), index: Some(index), data };
        self.history.push(Committed { entry, view: self.store.publish(index), at_ms: self.now_ms });
    }

    fn tick(&mut self, write_permille: u64, random: &mut Random) {
        for _ in 0..if random.permille(write_permille) { random.between(1, 3) } else { 0 } {
            let put = PutRequest { value: vec![0; random.below(120) as usize].into(), ..Default::default() };
            self.commit(Some(InternalRaftRequest { put: Some(put), ..Default::default() }));
        }
        if let Some(heartbeat) = self.members[self.leader].archiver.heartbeat(Instant(self.now_ms)) {
            self.commit(Some(heartbeat));
        }
        let moment = Moment { index: self.last(), revision: self.store.revision(), unix_ms: self.unix_ms };
        for id in 0..self.members.len() {
            let member = &mut self.members[id];
            if member.cut_off_to_ms <= self.now_ms {
                (member.applied, member.leads) = (moment.index, (id == self.leader).then_some(self.term));
                member.moments.record(moment);
            }
            _ = (0..4).all(|_| self.poll(id, random));
        }
        if random.permille(300) {
            self.bucket.deliver_late();
        }
        self.times.push((self.unix_ms + TICK_MS / 2, moment.index));
        (self.now_ms, self.unix_ms) = (self.now_ms + TICK_MS, self.unix_ms + TICK_MS);
    }

    /// Returns whether a job has ended. A job may begin late, and its result may arrive late.
    fn poll(&mut self, id: usize, random: &mut Random) -> bool {
        let (member, now) = (&mut self.members[id], Instant(self.now_ms));
        let (applied, moments) = (&self.history[..=member.applied as usize], &member.moments);
        let view = &applied[member.applied as usize].view;
        let facts = Facts { now, unix_ms: self.unix_ms, leads: member.leads, view, moments };
        member.jobs.extend(member.archiver.poll(&facts));
        member.first = member.first.max(member.archiver.needs_log_from().min(member.applied));
        self.bucket.permille.set(self.fault_permille);
        for job in member.jobs.extract_if(.., |_| !random.permille(self.slow_permille)) {
            member.done.push(job.run(&self.bucket, &MemberLog { applied, first: member.first }));
        }
        self.bucket.permille.set(0);
        let done = member.done.extract_if(.., |_| !random.permille(self.slow_permille));
        let all_news = Vec::from_iter(done.map(|done| member.archiver.finished(now, done)));
        for news in all_news.iter().flatten().filter(|news| !matches!(news, News::Appended { .. })) {
            note!("  {} ms, entry {}, member {id}: {news:?}", self.now_ms, self.last());
            match news {
                News::Gap { .. } | News::Begun { timeline: 2.., .. } => {
                    assert!(self.has_lost_log || !self.harmed.is_empty(), "the chain ends without a cause");
                }
                News::Pruned { .. } => self.check_retention(&self.members[id]),
                _ => {}
            }
        }
        !all_news.is_empty()
    }

    /// The former leader may go on for a while.
    fn elect(&mut self, random: &mut Random) {
        self.members[self.leader].cut_off_to_ms = self.now_ms + random.below(2) * random.below(DOUBT_MS);
        (self.leader, self.term) = (random.below(3) as usize, self.term + 1);
        note!("  member {} after entry {}", self.leader, self.last());
        self.members[self.leader].cut_off_to_ms = 0;
        self.commit(None);
        self.tick(300, random);
    }

    fn restart(&mut self, random: &mut Random) {
        let id = random.below(3) as usize;
        note!("  member {id}");
        self.members[id] = Member::new(self.settings, self.members[id].first, random);
        if id == self.leader { self.elect(random) } else { self.tick(300, random) }
    }

    fn cut_off(&mut self, random: &mut Random) {
        let member = &mut self.members[random.below(3) as usize];
        if member.leads.is_none() {
            member.cut_off_to_ms = self.now_ms + random.below(10_000);
        }
    }

    fn lose_log(&mut self, random: &mut Random) {
        self.members
            .iter_mut()
            .filter(|_| random.permille(600))
            .for_each(|member| member.first = member.applied.max(1));
        self.has_lost_log = true;
    }

    fn change_health(&mut self, random: &mut Random) {
        (self.fault_permille, self.slow_permille) = (*random.pick(&[0, 200, 400, 1_000]), *random.pick(&[0, 0, 600]));
        note!("  of 1,000 writes {} fail, and {} are slow", self.fault_permille, self.slow_permille);
    }

    fn harm(&mut self, random: &mut Random) {
        let (kind, is_removed) =
            (*random.pick(&["log", "log", "parts", "parts", "snap", "timel"]), random.permille(500));
        let all = self.bucket.list("", "", usize::MAX).expect("a listing").into_iter().map(|object| object.name);
        let Some(name) = all.rev().filter(|name| name.contains(kind)).take(random.between(1, 4) as usize).last() else {
            return;
        };
        note!("  {name}, removed: {is_removed}");
        match is_removed {
            true => self.bucket.delete(std::slice::from_ref(&name)).expect("a removal"),
            false => _ = self.bucket.corrupt.borrow_mut().insert(name.clone()),
        }
        self.harmed.push(Harmed { name, at_ms: self.now_ms, index: self.last() });
    }

    /// Only entries show a jump, so there is one on each side.
    fn jump(&mut self, random: &mut Random) {
        self.tick(1_000, random);
        // The archive cannot know how long the clock ran on after that entry.
        self.times.pop();
        let by_ms = *random.pick(&[DAY_MS as i64, -(DAY_MS as i64), -5_000]);
        note!("  by {by_ms} ms from {}, after entry {}", self.unix_ms, self.last());
        (self.unix_ms, self.has_jumped) = (self.unix_ms.saturating_add_signed(by_ms), true);
        self.tick(1_000, random);
    }

    /// A restored cluster has the same ID, indexes and terms, but other requests. It begins a timeline of its own.
    fn replace_history(&mut self, random: &mut Random) {
        let former = self.timeline();
        let log = |bucket: &FaultyBucket| bucket.list(&format::log_folder(former), "", usize::MAX);
        let before = log(&self.bucket);
        for data in self.history.iter_mut().filter_map(|committed| committed.entry.data.as_mut()) {
            *data = data.repeat(2).into();
        }
        self.members.fill_with(|| Member::new(self.settings, 1, random));
        self.has_lost_log = true;
        (0..4).for_each(|_| self.tick(1_000, random));
        assert!(self.timeline() > former && log(&self.bucket) == before, "another history is continued");
    }

    /// A leader with a new key replaces the chain.
    fn change_keys(&mut self, random: &mut Random) {
        let (index, checks) = (self.last(), Checks { interval_ms: VERIFY_MS, keys_id: 1 });
        self.members[self.leader].archiver = Archiver::new(self.settings, random.below(u64::MAX)).with_checks(checks);
        (0..4).for_each(|_| self.tick(1_000, random));
        let newest = catalog::snapshots(&self.bucket, self.timeline()).expect("a listing").pop();
        assert!(newest.is_some_and(|newest| newest.moment.index > index), "the old key stays in use");
    }

    fn timeline(&self) -> u64 {
        let leader = &self.members[self.leader];
        leader.archiver.state(self.unix_ms, &leader.moments).timeline.expect("a timeline")
    }

    fn last(&self) -> u64 {
        self.history.len() as u64 - 1
    }

    fn revision(&self, index: u64) -> i64 {
        self.history[index as usize].view.rev()
    }

    fn age_ms(&self, snapshot: &Snapshot) -> u64 {
        self.now_ms - self.history[snapshot.moment.index as usize].at_ms
    }
}

impl Member {
    fn new(settings: Settings, first: u64, random: &mut Random) -> Member {
        let checks = Checks { interval_ms: VERIFY_MS, keys_id: 0 };
        let archiver = Archiver::new(settings, random.below(u64::MAX)).with_checks(checks);
        let (moments, jobs, done) = Default::default();
        Member { archiver, moments, leads: None, first, applied: first, cut_off_to_ms: 0, jobs, done }
    }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Archive>();
}

#[test]
fn a_survey_ends_although_the_log_is_released_meanwhile() {
    let mut random = Random::new(1, Purpose::Schedule);
    let Archive { settings, history, members, unix_ms, .. } = Archive::new(&mut random);
    let (mut archiver, bucket) = (Archiver::new(settings, 1), FaultyBucket::new(random));
    let (view, moments) = (&history[history.len() - 1].view, &members[0].moments);
    let mut news = Vec::new();
    for now in [0, 100].map(Instant) {
        for job in archiver.poll(&Facts { now, unix_ms, leads: Some(1), view, moments }) {
            bucket.was_listed.set(false);
            let done = job.run(&bucket, &ShortLog(MemberLog { applied: &history, first: 1 }, &bucket));
            news.extend(archiver.finished(now, done));
        }
    }
    assert!(matches!(news[..], [News::Begun { .. }]), "{news:?}");
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Archive>();
}
