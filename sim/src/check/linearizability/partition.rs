//! Splits the keys of a history into groups that can be judged separately. Linearizability is local: if no
//! operation touches keys of two groups, the whole history is linearizable if the history of each group is. The
//! order in real time needs no special treatment. Revisions do, because all keys share them: [`super::model`] adds
//! bounds on the revisions of each group.

use std::collections::{BTreeMap, BTreeSet};

use super::model::Footprint;
use crate::history::Operation;

/// Returns the groups of keys that are connected by operations. The keys of a group are sorted, and groups are
/// ordered by their first key. A transfer connects its keys. A range request connects the keys of its interval that
/// occur in the history; other keys never exist.
pub(super) fn groups<'a>(operations: impl Iterator<Item = &'a Operation> + Clone) -> Vec<Vec<&'a str>> {
    let keys: BTreeSet<&str> = operations.clone().flat_map(named).collect();
    let numbers: BTreeMap<&str, usize> = keys.into_iter().zip(0..).collect();
    let mut parents: Vec<usize> = (0..numbers.len()).collect();
    for operation in operations {
        let joined: Vec<usize> = match operation {
            Operation::Range { key, end, .. } if key < end => {
                numbers.range(key.as_str()..end.as_str()).map(|(_, number)| *number).collect()
            }
            _ => named(operation).iter().map(|key| numbers[key]).collect(),
        };
        for pair in joined.windows(2) {
            let (a, b) = (root(&mut parents, pair[0]), root(&mut parents, pair[1]));
            // The smaller number becomes the root, so that groups are ordered by their first keys.
            parents[a.max(b)] = a.min(b);
        }
    }
    let mut groups: BTreeMap<usize, Vec<&str>> = BTreeMap::new();
    for (key, number) in numbers {
        groups.entry(root(&mut parents, number)).or_default().push(key);
    }
    groups.into_values().collect()
}

fn named(operation: &Operation) -> Vec<&str> {
    match operation {
        Operation::Get { key, .. } => vec![key],
        _ => Footprint::unanswered(operation).iter().flat_map(Footprint::keys).collect(),
    }
}

fn root(parents: &mut [usize], mut of: usize) -> usize {
    while parents[of] != of {
        parents[of] = parents[parents[of]];
        of = parents[of];
    }
    of
}
