//! The writes and leases of the command of `--run`, as the witnesses have seen them, for the picture of the run.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_proto::mvccpb::KeyValue;
use lockstep_sim::timeline::Deed;

use crate::record::Record;

const WRITES: &str = "writes";
const LEASES: &str = "leases";

/// A write is a moment. A lease lasts from its first key until it has none.
pub(crate) fn deeds(record: &Record) -> Vec<Deed> {
    let own = record.timeline.operations.iter().flat_map(|span| span.operation.writes());
    let own = BTreeSet::from_iter(own.map(|(key, _)| key.as_bytes()));
    let (mut deeds, mut lease_of) = (Vec::new(), BTreeMap::new());
    // For each lease with keys, the index of its deed, and the number of the keys.
    let mut held: BTreeMap<i64, (usize, u64)> = BTreeMap::new();
    for (revision, rows) in &record.made {
        let (at_us, member, line) = record.first_seen[revision];
        let deed = |lane, text, to_us| Deed { lane, text, member, from_us: at_us, to_us, line };
        for row in rows.iter().filter(|row| !own.contains(&row.key[..])) {
            deeds.push(deed(WRITES, describe(row), at_us));
            if row.lease != 0 {
                let text = format!("lease {:x} holds {}", row.lease, quote(&row.key));
                let first = || {
                    deeds.push(deed(LEASES, text, record.now_us()));
                    (deeds.len() - 1, 0)
                };
                held.entry(row.lease).or_insert_with(first).1 += 1;
            }
            let former = lease_of.insert(&row.key, row.lease).unwrap_or(0);
            if let Some((index, keys)) = held.get_mut(&former) {
                *keys -= 1;
                if *keys == 0 {
                    deeds[*index].to_us = at_us;
                    held.remove(&former);
                }
            }
        }
    }
    deeds
}

fn describe(row: &KeyValue) -> String {
    match row.version {
        0 => format!("delete {} at revision {}", quote(&row.key), row.mod_revision),
        _ => format!("put {} {} at revision {}", quote(&row.key), quote(&row.value), row.mod_revision),
    }
}

fn quote(bytes: &[u8]) -> String {
    format!("{:.60}", bytes.escape_ascii().to_string())
}
