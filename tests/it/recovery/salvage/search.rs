//! Reading a store that has lost the beginning of its file.

use std::convert::Infallible;
use std::sync::Arc;

use lockstep_core::bit_flip::Corrector;
use lockstep_core::mvcc::read::{Revision, Write};
use lockstep_core::mvcc::salvage::{self, Found};
use lockstep_core::mvcc::{Options, Row, Store};
use lockstep_sim::disk::MemDisk;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::util::soak;

/// The file of a store after commits of so many puts of such a size, and its rows.
fn written(commits: &[(usize, usize)], packs: bool, defragments: bool) -> (Vec<u8>, Vec<Row>) {
    let disk = MemDisk::new();
    let (mut store, mut backend) = Store::open(Arc::new(disk.clone()), "db", Options::default()).expect("a store");
    backend.keep().expect("the disk works");
    store.set_packing(packs);
    for (index, &(puts, bytes)) in (1..).zip(commits) {
        for nth in 0..puts {
            store.write().put(format!("key{nth}").into(), vec![index as u8; bytes].into(), 0);
        }
        store.set_consistent_index(index, 1);
        let batch = store.seal().expect("there are changes");
        store.committed(backend.commit(&batch).expect("the disk works"));
    }
    let rows = store.publish(commits.len() as u64).rows(Revision::default(), usize::MAX).expect("the rows");
    if defragments {
        backend.defragment().expect("the disk works");
    }
    (disk.contents("db").expect("a file"), rows)
}

/// The index and the verified rows of each commit that is found.
fn salvaged(file: &[u8]) -> Vec<(Option<u64>, Vec<Row>)> {
    let disk = MemDisk::new();
    disk.plant("db", file).expect("a path");
    let commits = salvage::commits(&disk, "db", &Corrector::with_budget(0)).expect("damage is no error");
    let read = |commit: &salvage::Commit| {
        let mut rows = Vec::new();
        let Ok(()) = commit.for_each_row(|found| {
            if let Found::Hole(hole) = found {
                let mut last = None;
                commit.for_each_loose_row(hole, |revision, _| {
                    assert!(hole.contains(&revision) && last.replace(revision) < Some(revision));
                    Ok::<(), Infallible>(())
                })?;
            }
            if let Found::Row(revision, row) = found {
                rows.push(Row { revision, value: row.to_vec().into() });
            }
            Ok::<(), Infallible>(())
        });
        (commit.index(), rows)
    };
    commits.iter().map(read).collect()
}

#[test]
fn pages_in_later_extents_are_found_without_the_layout() {
    let (mut file, rows) = written(&[(50, 3_000), (9_000, 100), (50, 3_000), (9_000, 100)], true, false);
    assert!(file.starts_with(b"LSTPSTOR") && file[24..28] != file[28..32] && file[28..32] != [0; 4], "a second extent");
    for bytes in [512, 4_096] {
        file[..bytes].fill(0);
        assert!(salvaged(&file)[0] == (Some(4), rows.clone()), "without {bytes} bytes");
    }
}

proptest! {
    #![proptest_config(soak::property(24, 1))]

    #[test]
    fn the_first_page_is_not_needed_and_no_row_is_invented(
        commits in vec((1..60_usize, prop_oneof![0..200_usize, 0..6_000_usize]), 1..6),
        (packs, defragments, fill) in any::<(bool, bool, u8)>(),
        sectors in 1..=8_usize,
        harms in vec((any::<Index>(), prop_oneof![0..16_usize, 0..1_024_usize], 1..=u8::MAX), 1..20),
    ) {
        let (mut file, rows) = written(&commits, packs, defragments);
        file[..512 * sectors].fill(fill);
        prop_assert!(salvaged(&file)[0] == (Some(commits.len() as u64), rows.clone()));
        let pages = Vec::from_iter((0..file.len() - 1_024).step_by(4_096).filter(|at| file[*at] != 0));
        for (page, at, mask) in harms {
            file[page.get(&pages) + at] ^= mask;
        }
        prop_assert!(salvaged(&file).iter().flat_map(|(_, found)| found).all(|row| rows.contains(row)));
    }
}
