//! The requests of a Kubernetes API server, for a scenario's `load`: guarded creates and updates, deletions, a list
//! with a watch from its revision, events on a shared lease, and compactions.

use std::collections::BTreeMap;

use super::{Kind, MOST_OPEN, Work};
use crate::history::{Operation, Outcome};
use crate::ops::{LeaseOp, OpAnswer, WatchOp, WatchSpec, prefix_end};
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "kubernetes", make: |_| Box::<ApiServers>::default(), weight: 1 };

const PODS: &str = "/registry/pods/";
const PODS_A_NAMESPACE: u64 = 6;
/// The numbers of watchers and leases begin here, far from those of other workloads.
const FIRST_ID: u64 = 900_000;
const EVENTS_A_LEASE: u64 = 8;

#[derive(Debug, Default)]
struct ApiServers {
    /// A list ties its keys together for the linearizability checker. So pods move to a new namespace after a few
    /// unanswered writes.
    unanswered: u64,
    pods: BTreeMap<String, Option<String>>,
    revision: i64,
    made: u64,
    /// The watcher of each client, and whether it must be resumed.
    watchers: BTreeMap<u64, (u64, bool)>,
    /// The revision of each client's last list.
    listed: BTreeMap<u64, i64>,
    /// The lease for events, and how many more it takes.
    lease: (i64, u64),
}

impl ApiServers {
    fn id(&mut self) -> u64 {
        self.made += 1;
        FIRST_ID + self.made
    }
}

impl Work for ApiServers {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let namespace = format!("{PODS}n{}/", self.unanswered / MOST_OPEN);
        let key = format!("{namespace}p{}", random.below(PODS_A_NAMESPACE));
        let list = Operation::Range { end: prefix_end(&namespace), key: namespace, serializable: false };
        match (self.watchers.get(&client), self.listed.get(&client).copied()) {
            (Some(&(watcher, true)), _) => return Operation::Watch(WatchOp::Resume { watcher }),
            (Some(_), _) => {}
            (None, None) => return list,
            (None, Some(listed)) => {
                let (key, end) = (PODS.to_owned(), Some(prefix_end(PODS)));
                let spec = WatchSpec { key, end, from: listed + 1, prev_kv: true, notify: true, ..Default::default() };
                return Operation::Watch(WatchOp::Create { watcher: self.id(), spec, beside: None, slow_us: 0 });
            }
        }
        match random.below(100) {
            0..50 => Operation::Cas { old: self.pods.get(&key).cloned().flatten(), key, new: fresh() },
            50..62 => Operation::Delete { key },
            62..74 => Operation::Get { key, serializable: false },
            74..82 => list,
            82..86 => Operation::Watch(WatchOp::Progress { watcher: self.watchers[&client].0 }),
            86..88 => Operation::Compact { revision: (self.revision - random.below(20) as i64).max(1) },
            _ if self.lease.1 == 0 => Operation::Lease(LeaseOp::Grant { lease: self.id() as i64, ttl_s: 3 }),
            _ => {
                self.lease.1 -= 1;
                let key = format!("/registry/events/e{}", self.id());
                Operation::Lease(LeaseOp::Attach { key, value: fresh(), lease: self.lease.0 })
            }
        }
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        match (operation, outcome) {
            (
                Operation::Watch(WatchOp::Create { watcher, .. } | WatchOp::Resume { watcher }),
                Outcome::Answer { .. },
            ) => {
                self.watchers.insert(client, (*watcher, false));
            }
            (Operation::Lease(ask), Outcome::Answer { answer: OpAnswer::Granted { .. }, .. }) => {
                self.lease = (ask.lease(), EVENTS_A_LEASE);
            }
            (Operation::Lease(_), Outcome::Refused { .. }) => self.lease.1 = 0,
            (_, Outcome::Unknown { .. }) => self.unanswered += operation.writes().len() as u64,
            (_, Outcome::Done { revision, succeeded: true, .. }) => {
                self.revision = self.revision.max(*revision);
                let written = operation.writes().into_iter();
                self.pods.extend(written.map(|(key, value)| (key.to_owned(), value.map(str::to_owned))));
            }
            (_, Outcome::Done { revision, found, .. } | Outcome::Read { revision, found, .. }) => {
                self.listed.insert(client, *revision);
                self.pods.extend(found.iter().cloned());
            }
            _ => {}
        }
    }

    fn broke(&mut self, client: u64, watcher: u64) {
        self.watchers.entry(client).and_modify(|own| own.1 |= own.0 == watcher);
    }
}
