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
