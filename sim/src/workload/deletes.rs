//! Keys that are created, deleted, and created again by a txn that requires their absence.
//!
//! Finds deletes that are lost or applied twice, because a delete returns the value that it removed. Finds mixed-up
//! generations in the key index, because the version of a key that is created again must start at 1. Finds a key
//! that two clients have both created.

use super::{Kind, Plain};
use crate::history::Operation;
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "deletes", make: |_| Plain::boxed("del", next), weight: 6 };

const KEYS: u64 = 3;

fn next(work: &Plain, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
    let key = work.keys.name(random.below(KEYS));
    match random.below(100) {
        0..25 => Operation::Put { key, value: fresh() },
        25..50 => Operation::Delete { key },
        50..65 => Operation::Cas { key, old: None, new: fresh() },
        _ => Operation::Get { key: work.recent.pick(random).unwrap_or(key), serializable: false },
    }
}
