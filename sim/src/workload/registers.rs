//! Each client has one key that only this client writes. A few more keys are written by all clients. All clients
//! read all keys, at every member.
//!
//! Finds lost acknowledged writes, because the only writer of a key knows its newest value. Finds puts that are
//! applied twice, because the version of a key with only one writer counts the puts of this writer. Finds stale
//! reads, because most reads go to a key that another client has just changed.

use super::{Keys, Kind, Recent, Work};
use crate::history::{Operation, Outcome};
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "registers", make: |clients| Box::new(Registers::new(clients)), weight: 10 };

const SHARED: u64 = 2;

#[derive(Debug)]
struct Registers {
    clients: u64,
    own: Keys,
    shared: Keys,
    recent: Recent,
}

impl Registers {
    fn new(clients: u64) -> Registers {
        Registers { clients, own: Keys::new("own"), shared: Keys::new("reg"), recent: Recent::default() }
    }
}

impl Work for Registers {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        match random.below(100) {
            0..40 => Operation::Put { key: self.own.name(client), value: fresh() },
            40..50 => Operation::Put { key: self.shared.name(random.below(SHARED)), value: fresh() },
            50..90 => {
                let newest = self.recent.pick(random);
                Operation::Get { key: newest.unwrap_or_else(|| self.own.name(client)), serializable: false }
            }
            _ => Operation::Get { key: self.own.name(random.between(1, self.clients)), serializable: false },
        }
    }

    fn learn(&mut self, _client: u64, operation: &Operation, outcome: &Outcome) {
        self.own.learn(operation, outcome);
        self.shared.learn(operation, outcome);
        self.recent.learn(operation, outcome);
    }
}
