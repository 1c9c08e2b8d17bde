//! Compares what a store returns with the model: through a view, and through salvage.

use std::collections::BTreeMap;

use lockstep_core::mvcc::read::{Error, RangeOptions, Read, Revision};
use lockstep_core::mvcc::salvage::{Commit, Found, hash_of};
use lockstep_core::mvcc::{Bucket, Row, View};
use lockstep_sim::random::Random;
use prost::Message;

use crate::mvcc_model::Model;
use crate::search::reached;

pub const START: Revision = Revision { main: 0, sub: 0 };

pub fn key(random: &mut Random) -> Vec<u8> {
    let number = if random.permille(500) { random.below(4) } else { random.below(30) };
    format!("/registry/kind{}/{number}", number % 3).into()
}

pub fn range_end(random: &mut Random) -> Vec<u8> {
    match random.below(3) {
        0 => Vec::new(),
        1 => vec![0],
        _ => key(random),
    }
}

/// The rows that the model's compaction keeps.
pub fn rows_of(model: &Model) -> Vec<Row> {
    model.rows(START).into_iter().map(|(revision, kv)| Row { revision, value: kv.encode_to_vec().into() }).collect()
}

/// Compares a drawn range. Returns an error that the model does not have.
pub fn range(reader: &impl Read, model: &Model, random: &mut Random) -> Result<(), Error> {
    let (key, end, any) = (key(random), range_end(random), random.below(model.rev as u64) as i64);
    let options = RangeOptions {
        limit: *random.pick(&[0, 0, 1, 5]),
        rev: *random.pick(&[0, 0, any, any, model.compact_rev - 1, model.compact_rev, model.rev, model.rev + 1]),
        count_only: random.permille(100),
        keys_only: random.permille(250),
    };
    let found = reader.range(&key, &end, options);
    if found != model.range(&key, &end, options) {
        panic!("{}..{} with {options:?} gives {:?}", key.escape_ascii(), end.escape_ascii(), found?);
    }
    Ok(())
}

/// Compares history, leases, ranges and a hash. Returns the first error that the model does not have.
pub fn view(view: &View, model: &Model, random: &mut Random) -> Result<(), Error> {
    assert_eq!((view.rev(), view.compact_rev()), (model.rev, model.compact_rev));
    let (mut found, kept) = (view.rows(START, usize::MAX)?, rows_of(model));
    let is_kept = |row: &Row| kept.binary_search_by_key(&row.revision, |kept| kept.revision).is_ok();
    found.retain(|row| row.revision.main > model.compact_rev || is_kept(row));
    rows(&found, &kept);
    let later = &kept[kept.partition_point(|row| row.revision.main <= model.compact_rev)..];
    if let page @ [first, ..] = &later[random.between(0, later.len() as u64) as usize..] {
        rows(&view.rows(first.revision, 5)?, &page[..page.len().min(5)]);
    }
    assert!(view.bucket_scan(Bucket::Lease)? == Vec::from_iter(model.lease_bucket.clone()), "the leases differ");
    (0..3).try_for_each(|_| range(view, model, random))?;
    let at = random.between(model.compact_rev.max(1) as u64, model.rev as u64) as i64;
    assert_eq!(view.hash_kv(at)?.hash, model.hash_kv(at), "HashKV at {at}");
    // Unlike HashKV, it is refused as soon as a later compaction has been hashed.
    match view.running_hash(at) {
        Err(Error::Overtaken) => {}
        hash => assert_eq!(hash?, model.running_hash(at), "the running hash at {at}"),
    }
    Ok(())
}

#[track_caller]
pub fn rows(found: &[Row], expected: &[Row]) {
    if let Some(at) = (0..=found.len()).find(|at| found.get(*at) != expected.get(*at)) {
        let [found, expected] = [found, expected].map(|rows| rows.get(at).map(|row| (row.revision, row.value.len())));
        panic!("a row differs: {found:?} instead of {expected:?}");
    }
}

/// Salvage returns nothing wrong, and accounts for all that it leaves out. Returns whether it has read everything.
pub fn salvaged(commit: &Commit, model: &Model) -> bool {
    assert!(commit.compacted().is_none_or(|revision| revision == model.compact_rev.max(0)));
    let mut uncompacted = model.clone();
    uncompacted.compact_rev = -1;
    let [all, mut missing] = [&uncompacted, model].map(|model| BTreeMap::from_iter(model.rows(START)));
    let (mut is_whole, mut count) = (true, 0);
    let read = commit.for_each_row(|found| {
        is_whole &= matches!(found, Found::Row(..));
        count += 1;
        match found {
            Found::Row(revision, row) => {
                assert!(all[&revision].encode_to_vec() == row, "the row of {revision:?} differs");
                missing.remove(&revision);
            }
            Found::Head(head) => {
                reached("head salvaged");
                let (kv, row) = (&all[&head.revision], all[&head.revision].encode_to_vec());
                assert!(head.hash == hash_of(&row) && head.row_with(&kv.value) == Some(row.into()), "{head:?}");
                assert_eq!(head.row_with(&kv.value.slice(1..)), None);
                missing.remove(&head.revision);
            }
            Found::Hole(hole) => {
                reached("hole salvaged");
                missing.retain(|revision, _| !hole.contains(revision));
            }
        }
        Ok::<(), ()>(())
    });
    assert!(read.is_ok() && missing.is_empty(), "missing without a hole: {:?}", missing.keys());
    // A list of tables that a search has found has no checksum, so its count may be damaged.
    assert!(!is_whole || commit.is_searched || count == commit.row_count());
    let leases = commit.table(Bucket::Lease);
    assert!(leases.entries.iter().all(|(id, lease)| model.lease_bucket.get(id) == Some(lease)), "a wrong lease");
    for id in model.lease_bucket.keys().filter(|id| !leases.entries.contains_key(*id)) {
        assert!(leases.holes.iter().any(|hole| hole.contains(id)), "the lease {id:?} is missing without a hole");
    }
    is_whole && leases.holes.is_empty()
}
