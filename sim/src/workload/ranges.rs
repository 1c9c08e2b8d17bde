//! Range reads over a set of keys, while other clients add and delete keys.
//!
//! Finds range responses that mix two revisions, that miss a key, or that contain a deleted key. Such a response
//! reveals a bug in how the store reads while it commits a batch: in the key index, in tombstones, or in overlays,
//! which hold the changes that redb does not have yet.

use super::{Kind, MOST_OPEN, Work};
use crate::history::{Operation, Outcome};
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "ranges", make: |_| Box::new(Ranges::default()), weight: 4 };

const SET: u64 = 8;

#[derive(Debug, Default)]
struct Ranges {
    /// The number of the current set of keys.
    set: u64,
    /// The number of unanswered writes to the keys of the current set. They are expensive, because the search for a
    /// linearization must examine all keys of a set together. After too many of them, the workload continues with a
    /// new set.
    open: u64,
}

impl Ranges {
    /// The key with this number in the current set. The keys have the numbers 0 to `SET - 1`. The number [`SET`]
    /// gives the end of a range that contains all of them.
    fn key(&self, number: u64) -> String {
        format!("ran{}.{number}", self.set)
    }
}

impl Work for Ranges {
    fn next(&mut self, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let key = self.key(random.below(SET));
        match random.below(100) {
            0..35 => Operation::Put { key, value: fresh() },
            35..55 => Operation::Delete { key },
            55..80 => Operation::Range { key: self.key(0), end: self.key(SET), serializable: false },
            _ => {
                let first = random.below(SET - 1);
                let (key, end) = (self.key(first), self.key(random.between(first + 1, SET)));
                Operation::Range { key, end, serializable: false }
            }
        }
    }

    fn learn(&mut self, _client: u64, operation: &Operation, outcome: &Outcome) {
        if matches!(outcome, Outcome::Unknown { .. }) && !operation.is_read() {
            self.open += 1;
            if self.open == 2 * MOST_OPEN {
                (self.set, self.open) = (self.set + 1, 0);
            }
        }
    }
}
