//! How long a batch waits for its commit.

use std::sync::Arc;

use lockstep_core::member::apply::Input;
use lockstep_core::member::boot;
use lockstep_core::member::driver::{CommitTimer, Snapshots, Stages, ToApply};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use lockstep_proto::raftpb::Entry;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::member::Setup;
use prost::Message;

const INTERVAL_MS: u64 = 100;

#[test]
fn a_batch_is_due_one_interval_after_its_first_change() {
    let put = Some(PutRequest { key: "k".into(), value: "v".into(), ..Default::default() });
    let put = InternalRaftRequest { put, ..Default::default() };
    for (requests, wait_ms) in [(vec![], None), (vec![put], Some(INTERVAL_MS))] {
        let (disk, config) = (Arc::new(MemDisk::new()), Setup::default().boot_config(1));
        let booted = boot::boot(disk.clone(), disk.clone(), &config).unwrap();
        let mut apply = Stages::start(booted, Arc::new(Snapshots::new(disk, config.store))).apply;
        let entry = |(index, request): (u64, &InternalRaftRequest)| Entry {
            index: Some(index),
            term: Some(1),
            data: Some(request.encode_to_vec().into()),
            ..Entry::default()
        };
        let entries = (1..).zip(&requests).map(entry).collect();
        apply.step([ToApply::Input(Input::Entries(entries))], &mut (), &mut Vec::new());
        assert_eq!(apply.commit_wait_ms(INTERVAL_MS), wait_ms, "{} requests", requests.len());
        let mut timer = CommitTimer::new(INTERVAL_MS);
        timer.follow(&apply, || Instant(7));
        timer.follow(&apply, || unreachable!("a batch reads the clock once"));
        let expiries = (0..2 * INTERVAL_MS).filter(|ms| timer.expires(Instant(7 + ms)));
        assert_eq!(Vec::from_iter(expiries), Vec::from_iter(wait_ms));
        apply.step([ToApply::Input(Input::LogDurable(Some(0))), ToApply::CommitDue], &mut (), &mut Vec::new());
        assert_eq!(apply.awaits_log(), wait_ms.is_some());
        apply.step([ToApply::Input(Input::LogDurable(None))], &mut (), &mut Vec::new());
        assert!(!apply.awaits_log(), "the backend has the batch");
    }
}
