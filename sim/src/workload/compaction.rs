//! Two keys with a long history, and occasional compactions at the newest known revision or at an older one.
//!
//! Finds compactions that remove current data, that differ between members (their hashes then differ), or that a
//! crash leaves incomplete. Also finds compactions after which a member forgets its current revision, and reads
//! that return a result without the compacted data where they should return an error.

use super::{Kind, Plain};
use crate::history::Operation;
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "compaction", make: |_| Plain::boxed("old", next), weight: 3 };

const KEYS: u64 = 2;
const FARTHEST_BEHIND: u64 = 60;

fn next(work: &Plain, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
    let key = work.keys.name(random.below(KEYS));
    match random.below(100) {
        0..50 => Operation::Put { key, value: fresh() },
        50..60 => Operation::Delete { key },
        60..85 => Operation::Get { key, serializable: false },
        _ => {
            let behind = if random.below(4) == 0 { 0 } else { random.below(FARTHEST_BEHIND) as i64 };
            match work.newest - behind {
                revision @ 1.. => Operation::Compact { revision },
                _ => Operation::Put { key, value: fresh() },
            }
        }
    }
}
