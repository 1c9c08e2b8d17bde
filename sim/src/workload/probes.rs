//! Plain puts and plain linearizable gets, with which a scenario's `load` measures availability.

use super::{Keys, Kind, Work};
use crate::history::{Operation, Outcome};
use crate::random::Random;

pub const PUT: Kind = Kind { name: "put", make: |_| Box::new(Puts(Keys::new("load"))), weight: 1 };
pub const GET: Kind = Kind { name: "get", make: |_| Box::new(Gets), weight: 1 };

#[derive(Debug)]
struct Puts(Keys);

#[derive(Debug)]
struct Gets;

impl Work for Puts {
    /// Each client has its own key, so the many requests that are open during an outage are judged separately.
    fn next(&mut self, client: u64, _: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        Operation::Put { key: self.0.name(client), value: fresh() }
    }

    fn learn(&mut self, _: u64, operation: &Operation, outcome: &Outcome) {
        self.0.learn(operation, outcome);
    }
}

impl Work for Gets {
    /// Reads what a client with a lower number puts. The revision of the answer shows a stale read of any key.
    fn next(&mut self, client: u64, random: &mut Random, _: &mut dyn FnMut() -> String) -> Operation {
        Operation::Get { key: format!("load{}", random.between(1, client)), serializable: false }
    }
}
