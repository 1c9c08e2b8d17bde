//! Compare-and-swap. Each swap names the value that it replaces. So the values of a key form a chain, which
//! determines the order of the swaps.
//!
//! Finds proposals that are applied twice or out of order (a swap that succeeds twice, or on an old value), and
//! lost writes (a chain that forks). A swap that fails returns the current value. This value must not be stale,
//! because even a failing swap goes through the log.

use std::collections::BTreeMap;

use super::{Keys, Kind, Newest, Work, revealed};
use crate::history::{Operation, Outcome};
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "cas", make: |_| Box::new(Swaps::new()), weight: 6 };

const CHAINS: u64 = 3;

#[derive(Debug)]
struct Swaps {
    keys: Keys,
    newest: Newest,
    /// For each client and key, the newest value that this client has seen itself. Some swaps expect this value,
    /// and fail if another client has changed the key since.
    own: BTreeMap<(u64, String), Option<String>>,
}

impl Swaps {
    fn new() -> Swaps {
        Swaps { keys: Keys::new("cas"), newest: Newest::default(), own: BTreeMap::new() }
    }
}

impl Work for Swaps {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let key = self.keys.name(random.below(CHAINS));
        let old = match random.below(100) {
            0..60 => self.newest.get(&key),
            60..75 => self.own.get(&(client, key.clone())).cloned().flatten(),
            _ => return Operation::Get { key, serializable: false },
        };
        Operation::Cas { key, old, new: fresh() }
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        self.keys.learn(operation, outcome);
        self.newest.learn(operation, outcome);
        self.own.extend(revealed(operation, outcome).1.into_iter().map(|(key, value)| ((client, key), value)));
    }
}
