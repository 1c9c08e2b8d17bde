//! Plain puts and plain linearizable gets, with which a scenario's `load` measures availability.

use super::{Kind, Plain};
use crate::history::Operation;
use crate::random::Random;

pub(crate) const PUT: Kind = Kind { name: "put", make: |_| Plain::boxed("load", put), weight: 1 };
pub(crate) const GET: Kind = Kind { name: "get", make: |_| Plain::boxed("load", get), weight: 1 };

/// Each client has its own key, so the many requests that are open during an outage are judged separately.
fn put(work: &Plain, client: u64, _: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
    Operation::Put { key: work.keys.name(client), value: fresh() }
}

/// Reads what a client with a lower number puts. The revision of the answer shows a stale read of any key.
fn get(_: &Plain, client: u64, random: &mut Random, _: &mut dyn FnMut() -> String) -> Operation {
    Operation::Get { key: format!("load{}", random.between(1, client)), serializable: false }
}
