//! The plan of `undo`: which keys it changes and which it leaves alone, and how that is shown.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use lockstep_host::golang::base64;
use serde_json::{Value, json};

use super::states::Change;
use super::write::LEASE_ENDED;
use super::{shown, shown_value};
use crate::Failure;
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::progress::Stages;

/// Without `--dry-run`, the plan shows this many keys.
const SHOWN_KEYS: usize = 20;
const SHOWN_PREFIXES: usize = 50;
/// A prefix in the summary has at most this many slashes.
const MOST_DEPTH: usize = 8;
const OF_A_LOCK: &str = "it is named after its live lease, like the key of a lock; --include-locks undoes it";

pub(super) struct Plan {
    pub changes: Vec<Change>,
    /// Keys whose lease has ended. They were meant to go with it, and would now stay for ever.
    pub ended: Vec<Change>,
    /// Keys of locks and elections. Deleting one admits a second holder, and nobody releases one that returns.
    pub locks: Vec<Change>,
}

impl Plan {
    pub(super) fn new(
        client: &Client,
        mut changes: Vec<Change>,
        includes_locks: bool,
        stages: &mut Stages,
    ) -> Result<Plan, Failure> {
        let lease_of = |change: &Change| change.old.as_ref().map_or(0, |old| old.lease);
        let mut exists = BTreeMap::from([(0, true)]);
        for (done, lease) in (0..).zip(changes.iter().map(lease_of)) {
            if let Entry::Vacant(unknown) = exists.entry(lease) {
                unknown.insert(client.lease_time_to_live(lease, false).map_err(failed)?.ttl >= 0);
                stages.share("checking leases", done, changes.len() as u64);
            }
        }
        stages.clear();
        let ended = changes.extract_if(.., |change| !exists[&lease_of(change)]).collect();
        let locks = changes.extract_if(.., |change| !includes_locks && is_lock(change)).collect();
        Ok(Plan { changes, ended, locks })
    }

    pub(super) fn text(&self, all_keys: bool, is_of_namespace: bool) -> String {
        let (Plan { changes, ended, locks }, most) = (self, if all_keys { usize::MAX } else { SHOWN_KEYS });
        let line = |change: &Change| {
            let value = change.old.as_ref().map(|old| format!("    {}\n", shown_value(&old.value))).unwrap_or_default();
            format!("{} {}\n{value}", ['+', '~', '-'][kind(change)], shown(&change.key))
        };
        let mut text: String = changes.iter().take(most).map(line).collect();
        text.extend(ended.iter().take(most).map(|change| format!("! {}: {LEASE_ENDED}\n", shown(&change.key))));
        text.extend(locks.iter().take(most).map(|change| format!("! {}: {OF_A_LOCK}\n", shown(&change.key))));
        let leased: Vec<&Change> = changes.iter().filter(|change| leases(change).next().is_some()).collect();
        text.extend(leased.iter().take(most).map(|change| format!("* {}: it has a live lease\n", shown(&change.key))));
        if changes.len().max(ended.len()).max(locks.len()) > most {
            text += "… --dry-run shows all keys\n";
        }
        if changes.len() > if is_of_namespace { 0 } else { SHOWN_KEYS } {
            text += &self.summary();
        }
        let counts = [
            ("are left alone, because their lease has ended", ended.len()),
            ("are left alone, because they belong to locks or elections", locks.len()),
            ("change although they have a live lease, so that a running client may rely on them", leased.len()),
        ];
        for (what, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            text += &format!("Keys that {what}: {count}.\n");
        }
        text
    }

    /// The changes, for JSON.
    pub(super) fn listed(&self) -> Vec<Value> {
        let item = |change: &Change| {
            let (what, value) =
                (["create", "put", "delete"][kind(change)], change.old.as_ref().map(|old| base64(&old.value)));
            json!({ "key": base64(&change.key), "change": what, "value": value })
        };
        self.changes.iter().map(item).collect()
    }

    /// The keys that are left alone, and why.
    pub(super) fn left(&self) -> impl Iterator<Item = (&Bytes, &str)> {
        let ended = self.ended.iter().map(|change| (&change.key, LEASE_ENDED));
        ended.chain(self.locks.iter().map(|change| (&change.key, OF_A_LOCK)))
    }

    /// Counts the keys below the longest prefixes of which there are few enough.
    fn summary(&self) -> String {
        let depths = (1..=MOST_DEPTH).map(|depth| self.by_prefix(depth));
        let chosen =
            depths.reduce(|short, long| if long.len() <= SHOWN_PREFIXES || short.len() == 1 { long } else { short });
        let mut rows: Vec<_> = chosen.into_iter().flatten().map(|(prefix, counts)| (shown(prefix), counts)).collect();
        if rows.len() > SHOWN_PREFIXES {
            rows.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.iter().sum::<u64>()));
            let rest = rows.split_off(SHOWN_PREFIXES - 1);
            let sums = [0, 1, 2].map(|kind| rest.iter().map(|(_, counts)| counts[kind]).sum());
            rows.push((format!("({} other prefixes)", rest.len()), sums));
        }
        let lines =
            rows.iter().map(|(prefix, [back, changed, deleted])| format!("{back:8}{changed:8}{deleted:8}  {prefix}\n"));
        format!("  return  change  delete  prefix\n{}", lines.collect::<String>())
    }

    fn by_prefix(&self, depth: usize) -> BTreeMap<&[u8], [u64; 3]> {
        let mut counts = BTreeMap::<&[u8], [u64; 3]>::new();
        for change in &self.changes {
            let ends = (1..=change.key.len()).filter(|end| change.key[end - 1] == b'/');
            counts.entry(&change.key[..ends.take(depth).last().unwrap_or(0)]).or_default()[kind(change)] += 1;
        }
        counts
    }
}

/// The leases that a key had then, and has now.
fn leases(change: &Change) -> impl Iterator<Item = i64> {
    change.old.iter().map(|old| old.lease).chain([change.lease]).filter(|lease| *lease != 0)
}

/// Locks and elections name each key after its lease. Clients differ in how they write the ID.
fn is_lock(change: &Change) -> bool {
    let names = |id: i64| [format!("/{id:x}"), format!("/-{:x}", id.wrapping_neg()), format!("/{id}")];
    leases(change).flat_map(names).any(|name| change.key.ends_with(name.as_bytes()))
}

/// 0 for a key that returns, 1 for one that gets its old value, and 2 for one that is deleted.
fn kind(change: &Change) -> usize {
    change.old.as_ref().map_or(2, |_| usize::from(change.mod_revision != 0))
}
