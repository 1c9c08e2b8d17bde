//! A few hot keys that all clients put, get and delete concurrently.
//!
//! Finds bugs that show only when operations overlap: a read that returns older data than another client has
//! already seen, writes that take effect in another order than they were answered, or two leaders that both serve
//! the key.

use super::{Kind, Plain};
use crate::history::Operation;
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "shared", make: |_| Plain::boxed("hot", next), weight: 10 };

const HOT: u64 = 3;

fn next(work: &Plain, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
    let any = work.keys.name(random.below(HOT));
    match random.below(100) {
        0..40 => Operation::Put { key: any, value: fresh() },
        40..47 => Operation::Delete { key: any },
        _ => Operation::Get { key: work.recent.pick(random).unwrap_or(any), serializable: false },
    }
}
