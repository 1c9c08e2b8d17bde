//! A member that is stopped commits what it has applied.

use std::sync::Arc;

use lockstep_core::member::apply::Input;
use lockstep_core::member::boot;
use lockstep_core::member::driver::{NeverFull, Output, Snapshots, Stages, ToApply, ToBackend};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::raftpb::Entry;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::member::Setup;

/// Returns what the step sends to the backend.
fn step(stages: &mut Stages, messages: impl IntoIterator<Item = ToApply>) -> Vec<ToBackend> {
    let mut out = Vec::new();
    stages.apply.step(messages, &mut (), &mut out);
    out.into_iter()
        .filter_map(|output| if let Output::Backend(message) = output { Some(message) } else { None })
        .collect()
}

/// Entry 2 is applied and the stop is asked for, while the backend has the returned commit of entry 1.
fn stopped_during_a_commit() -> (Stages, ToBackend) {
    let (disk, config) = (Arc::new(MemDisk::new()), Setup::default().boot_config(1));
    let booted = boot::boot(disk.clone(), disk.clone(), &config).unwrap();
    let mut stages = Stages::start(booted, Arc::new(Snapshots::new(disk, config.store)));
    let entry =
        |index| ToApply::Input(Input::Entries(vec![Entry { index: Some(index), term: Some(1), ..Entry::default() }]));
    let commit = step(&mut stages, [entry(1), ToApply::CommitDue]).remove(0);
    assert!(step(&mut stages, [entry(2), ToApply::Stop]).is_empty() && !stages.apply.is_stopped());
    (stages, commit)
}

#[test]
fn the_last_commit_follows_the_one_under_way() {
    let (mut stages, commit) = stopped_during_a_commit();
    let mut out = Vec::new();
    stages.backend.take(Instant(0), commit, &NeverFull, &mut out);
    let Some(Output::Apply(committed)) = out.pop() else { panic!("the backend reports its commit") };
    let last = step(&mut stages, [committed]);
    assert!(matches!(&last[..], [ToBackend::Commit(batch), ToBackend::Stop] if batch.consistent_index() == 2));
    assert!(stages.apply.is_stopped());
}

#[test]
fn a_second_stop_does_not_wait_for_the_backend() {
    let (mut stages, _) = stopped_during_a_commit();
    assert!(matches!(step(&mut stages, [ToApply::Stop])[..], [ToBackend::Stop]) && stages.apply.is_stopped());
}
