//! Reading a store that has lost the beginning of its file, its end, or its upper pages.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::bit_flip::Corrector;
use lockstep_core::mvcc::read::{Revision, Write};
use lockstep_core::mvcc::salvage::{self, Found};
use lockstep_core::mvcc::{Options, Row, Store};
use lockstep_sim::disk::MemDisk;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::erase_lists;
use crate::util::search::positions;
use crate::util::soak;

/// Values have much in common, so that a dictionary pays.
fn value(index: u64, nth: usize, bytes: usize) -> Vec<u8> {
    let common = (0_u32..).flat_map(|word| crc32fast::hash(&word.to_le_bytes()).to_le_bytes());
    format!("{index} {nth}").bytes().chain(common).take(bytes).collect()
}

/// The file of a store after commits of so many puts of such a size, and its rows.
fn written(commits: &[(usize, usize)], packs: bool, defragments: bool) -> (Vec<u8>, Vec<Row>) {
    let disk = MemDisk::new();
    let (mut store, mut backend) = Store::open(Arc::new(disk.clone()), "db", Options::default()).expect("a store");
    backend.keep().expect("the disk works");
    store.set_packing(packs);
    for (index, &(puts, bytes)) in (1..).zip(commits) {
        for nth in 0..puts {
            store.write().put(format!("key{nth}").into(), Bytes::from(value(index, nth, bytes)), 0);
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

/// The rows of the first commit, with the unverified ones. Each of `all` up to the last of them that is not verified
/// must be in a hole.
fn with_loose_rows(file: &[u8], all: &[Row]) -> Vec<Row> {
    let disk = MemDisk::new();
    disk.plant("db", file).expect("a path");
    let commits = salvage::commits(&disk, "db", &Corrector::with_budget(0)).expect("damage is no error");
    let (mut rows, mut holes) = (Vec::new(), Vec::new());
    let mut take = |found: Found<'_>| {
        if let Found::Row(revision, row) = found {
            rows.push(Row { revision, value: row.to_vec().into() });
        }
        Ok::<(), Infallible>(())
    };
    let Ok(()) = commits[0].for_each_row(|found| {
        let Found::Hole(hole) = found else { return take(found) };
        holes.push(hole);
        commits[0].for_each_loose_row(hole, |_, found| take(found))
    });
    assert!(rows.is_sorted_by(|one, next| one.revision < next.revision));
    for Row { revision, .. } in all.iter().take_while(|row| Some(row.revision) < rows.last().map(|last| last.revision))
    {
        let is_found = rows.binary_search_by_key(revision, |row| row.revision).is_ok();
        assert!(is_found || holes.iter().any(|hole| hole.contains(revision)), "{revision:?} is in no hole");
    }
    rows
}

/// Only the rows below the last branch were used. The others were not called lost, so even a backup's were dropped.
#[test]
fn without_a_list_of_tables_all_leaves_and_dictionaries_are_used() {
    let (mut file, rows) = written(&[(400, 3_000), (9_000, 100), (50, 3_000)], true, false);
    assert!(!positions(&file, &[0x37, 0xa4, 0x30, 0xec]).is_empty(), "a dictionary");
    erase_lists(&mut file);
    let is_branch = |at: &usize| file[*at..][..2] == [2, 0] && file[at + 3] == 0;
    let branches = Vec::from_iter((4_096..file.len() - 4_095).step_by(4_096).filter(is_branch));
    assert!(branches.len() > 3, "three levels");
    for moved in &branches {
        let mut file = file[..file.len() / 4_096 * 4_096].to_vec();
        file.extend_from_within(*moved..moved + 4_096);
        assert!(salvaged(&file)[0] == (None, rows.clone()), "the root wins, also before the branch at {moved}");
    }
    for kept in branches.iter().map(Some).chain([None]) {
        let mut file = file.clone();
        branches.iter().filter(|at| Some(*at) != kept).for_each(|at| file[*at..][..4_096].fill(0));
        assert!(with_loose_rows(&file, &rows) == rows, "with the branch at {kept:?}");
    }
}

#[test]
fn a_truncated_store_keeps_the_rows_before_the_cut() {
    let (file, rows) = written(&[(20_000, 100)], false, true);
    let used = positions(&file, b"key19999")[0];
    for percent in [5, 50, 90] {
        let cut = &file[..used * percent / 100 / 4_096 * 4_096];
        let is_left = |row: &&Row| row.revision.main % 100 == 0 && !positions(cut, &row.value).is_empty();
        let (found, left) = (with_loose_rows(cut, &rows), Vec::from_iter(rows.iter().filter(is_left)));
        assert!(!left.is_empty() && left.iter().all(|row| found.contains(row)), "{percent} %: {} rows", found.len());
    }
}

/// The earlier commit may have the same index and rows, but redb has reused its pages.
#[test]
fn of_equal_lists_of_tables_the_most_readable_one_is_used() {
    let (mut file, rows) = written(&[(900, 100)], false, false);
    let lists = positions(&file, b"members_removed").into_iter().map(|at| file[at / 4_096 * 4_096..][..4_096].to_vec());
    let mut lists = lists.filter_map(|list| Some((*positions(&list, &900_u64.to_le_bytes()).last()?, list)));
    // The checksum of a table's root is just before its length.
    let (length_at, mut stale) = lists.next().expect("a list with all rows");
    stale[length_at - 1] ^= 1;
    file.extend(stale);
    file[..4_096].fill(0);
    assert!(salvaged(&file)[0] == (Some(1), rows));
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
