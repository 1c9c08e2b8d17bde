//! Serializable gets and ranges at any member, together with puts.
//!
//! A serializable read may return old data, but only a state that the cluster once had. Until a member restarts,
//! the revisions that it returns must not decrease. So this workload finds members that show uncommitted data, or
//! that withdraw data after they have shown it. It finds such bugs even in members that are cut off, because these
//! still answer serializable reads.

use super::{Kind, Plain};
use crate::history::Operation;
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "serializable", make: |_| Plain::boxed("ser", next), weight: 6 };

const KEYS: u64 = 4;

fn next(work: &Plain, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
    let key = work.keys.name(random.below(KEYS));
    match random.below(100) {
        0..30 => Operation::Put { key, value: fresh() },
        30..35 => Operation::Delete { key },
        35..75 => Operation::Get { key, serializable: true },
        // The range contains all keys of this workload, including older generations.
        _ => Operation::Range { key: "ser".into(), end: "ses".into(), serializable: true },
    }
}
