//! A batch is committed at a fixed time after its first change, and streams end a fixed time after the last leader,
//! whatever happens in between. The archive tells the log once a second at most to keep half of the free space.

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::apply::Input;
use lockstep_core::member::archive::service::Service;
use lockstep_core::member::archive::{Checks, Settings};
use lockstep_core::member::boot;
use lockstep_core::member::driver::{CommitTimer, Snapshots, Stages, ToApply, ToLog};
use lockstep_core::member::leaderless::{Leadership, StreamTimer};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::raftpb::Entry;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::member::Setup;
use lockstep_sim::random::Random;
use lockstep_sim::requests::put;
use prost::Message;

use crate::search::{self, Component, Operation, reached};

const TICK_MS: u64 = 50;
const BATCH_MS: u64 = 400;
const ELECTION_MS: u64 = 200;

/// The store never commits here, so each expiry begins the wait for the next batch.
struct Timers {
    stages: Stages,
    commits: CommitTimer,
    streams: StreamTimer,
    now_ms: u64,
    changed_ms: Option<u64>,
    leadership: Leadership,
    /// What the member knew at each tick.
    ticks: Vec<Leadership>,
}

impl Component for Timers {
    const NAME: &str = "timers";
    const FIXED_SEEDS: u64 = 50;
    const MOST_STEPS: u64 = 60;
    const OPERATIONS: &[Operation<Timers>] = &[
        ("tick", 4, |timers, random| (0..random.between(1, 6)).for_each(|_| timers.tick(random.permille(50)))),
        ("write", 2, Timers::write),
        ("limit the log", 1, |_, random| limit_log(random)),
        ("change the leadership", 1, |timers, random| {
            timers.leadership = *random.pick(&[Leadership::Known, Leadership::Electing, Leadership::Missing]);
        }),
    ];
    const DEEP_STATES: &[&str] = &["batch due", "streams ended"];
    const MUTANTS: &[Mutation] = &[Mutation::CommitTimerRestarts, Mutation::LeaderlessWatchStays];

    fn new(_: &mut Random) -> Timers {
        let (disk, config) = (Arc::new(MemDisk::new()), Setup::default().boot_config(1));
        let booted = boot::boot(disk.clone(), disk.clone(), &config).expect("an empty disk");
        Timers {
            stages: Stages::start(booted, Arc::new(Snapshots::new(disk, config.store))),
            commits: CommitTimer::new(BATCH_MS),
            streams: StreamTimer::default(),
            now_ms: 0,
            changed_ms: None,
            leadership: Leadership::Known,
            ticks: Vec::new(),
        }
    }

    fn finish(&mut self, _: &mut Random) {
        (0..BATCH_MS / TICK_MS).for_each(|_| self.tick(false));
        assert_eq!(self.commits.deadline(), None, "an idle member has a timer");
    }
}

impl Timers {
    fn write(&mut self, _: &mut Random) {
        let apply = &mut self.stages.apply;
        let (index, data) = (Some(apply.applier().applied() + 1), Some(put("k", "v").encode_to_vec().into()));
        let entries = vec![Entry { term: Some(1), index, data, r#type: None }];
        apply.step([ToApply::Input(Input::Entries(entries))], &mut (), &mut Vec::new());
        self.commits.follow(apply, || Instant(self.now_ms));
        self.changed_ms.get_or_insert(self.now_ms);
    }

    fn tick(&mut self, is_behind: bool) {
        self.now_ms += TICK_MS;
        let is_due = self.changed_ms.take_if(|at_ms| self.now_ms == *at_ms + BATCH_MS).is_some();
        assert_eq!(self.commits.expires(Instant(self.now_ms)), is_due, "at {} ms", self.now_ms);
        if is_due {
            reached("batch due");
        }
        self.ticks.push(self.leadership);
        let leaderless = self.ticks.iter().rev().take_while(|it| **it != Leadership::Known).count() as u64;
        let is_over = self.leadership == Leadership::Missing && leaderless * TICK_MS > 3 * ELECTION_MS;
        let mut standing = lockstep_core::member::raft::Standing::default();
        standing.is_behind = is_behind;
        let ends = self.streams.tick(Instant(self.now_ms), self.leadership, &standing, ELECTION_MS).is_some();
        assert_eq!((ends, self.streams.is_running()), (is_over || is_behind, leaderless > 0), "{:?}", self.ticks);
        if is_over {
            reached("streams ended");
        }
    }
}

fn limit_log(random: &mut Random) {
    let settings = Settings {
        cluster_id: 1,
        interval_ms: 1_000,
        snapshot_interval_ms: 60_000,
        retention_ms: 0,
        object_bytes: 1 << 20,
        least_log_bytes: 1 << 20,
        survey_ms: 60_000,
        doubt_ms: 60_000,
    };
    let (mut service, mut kept_bytes) = (Service::new(settings, Checks { interval_ms: 0, keys_id: 0 }, 100, 1), 100);
    for now_ms in (0..5_000).step_by(250) {
        let free_bytes = *random.pick(&[0, 80, 200, 900]);
        let expected = Some(100.min(free_bytes / 2)).filter(|bytes| now_ms % 1_000 == 0 && *bytes != kept_bytes);
        let told = service.keep(Instant(now_ms), || free_bytes).map(|order| match order {
            ToLog::Keep { index: 0, most_bytes } => most_bytes,
            _ => panic!("an empty archive needs the whole log"),
        });
        assert_eq!(told, expected, "at {now_ms} ms");
        kept_bytes = told.unwrap_or(kept_bytes);
    }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Timers>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Timers>();
}
