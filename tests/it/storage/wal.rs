//! The write-ahead log on a real disk. `tests/core/wal.rs` tests it on the simulator's.

use std::sync::Arc;

use lockstep::proto::raftpb::{Entry, HardState};
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{Metadata, Options, Wal};
use lockstep_host::os::disk::RealDisk;

const DIR: &str = "member/wal";
const META: Metadata = Metadata { member_id: 1, cluster_id: 2 };

fn entry(index: u64, term: u64, size: usize) -> Entry {
    let data: Vec<u8> = (0..size).map(|n| index.wrapping_mul(31).wrapping_add(term * 7 + n as u64) as u8).collect();
    Entry { r#type: Some(0), term: Some(term), index: Some(index), data: Some(data.into()) }
}

fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Some(term), vote: Some(vote), commit: Some(commit) }
}

/// A start skips the part of the last segment that was never written.
#[test]
fn corruption_is_refused_in_a_segment_without_zeros() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(dir.path()).unwrap());
    let mut wal = Wal::create(disk.clone(), DIR, META, Options::default()).unwrap();
    for index in 1..=4 {
        wal.append(None, &[entry(index, 1, 300_000)]).unwrap();
        wal.sync().unwrap();
        wal.spare().into_iter().for_each(|spare| spare.prepare().unwrap());
    }
    drop(wal);
    let last_index = || Wal::open(disk.clone(), DIR, Options::default(), 1).map(|(_, log)| log.last_index);
    assert_eq!(last_index().unwrap(), 4);
    // A sector of zeros is valid, so only the mark after the entry shows that it was durable.
    let file = disk.open(&format!("{DIR}/{:016x}.seg", 2), lockstep_core::ports::disk::Open::Existing).unwrap();
    file.write_at(8192, &[0; 512]).unwrap();
    file.sync_data().unwrap();
    file.uncache();
    assert!(last_index().is_err_and(|error| error.to_string().contains("was durable")));
}

#[test]
fn a_log_works_on_the_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(dir.path()).unwrap());
    let options = Options { segment_bytes: 64 << 10, sync: true };
    let mut wal = Wal::create(disk.clone(), DIR, META, options).unwrap();
    for index in 1..200 {
        wal.append(Some(&hard_state(1, 1, index)), &[entry(index, 1, 1000)]).unwrap();
        wal.sync().unwrap();
        if index % 50 == 0 {
            wal.release_below(index - 20).unwrap();
        }
    }
    drop(wal);
    let (wal, recovered) = Wal::open(disk, DIR, options, 150).unwrap();
    assert_eq!((recovered.last_index, recovered.entries.len(), recovered.repaired), (199, 50, None));
    assert!(recovered.first_index > 50);
    assert_eq!(wal.read(recovered.first_index, 200, u64::MAX).unwrap().len() as u64, 200 - recovered.first_index);
}
