//! The requests of Kubernetes' storage layer: creates, updates and deletions that compare `mod_revision`, lists in
//! pages at one revision, a watch from the revision of a list, counts, events on a shared lease, and the compactor,
//! whose instances take turns by the version of one key.
//!
//! [`super::kubernetes`] is a similar load of plain operations, which the laboratory can also send to real members.

use std::collections::BTreeMap;

use lockstep_core::member::apply::Response;

use super::{Kind, Work, call};
use crate::history::{Operation, Outcome};
use crate::ops::api::{ApiAnswer, ApiOp};
use crate::ops::{LeaseOp, OpAnswer, WatchOp, WatchSpec};
use crate::random::Random;

/// The knob `api_server` is its weight.
pub const KIND: Kind = Kind { name: "api-server", make: |_| Box::<ApiServer>::default(), weight: 1 };

const NODES: &str = "/registry/minions/";
const NODES_END: &str = "/registry/minions0";
const COMPACT_KEY: &str = "compact_rev_key";
const OBJECTS: u64 = 10;
const PAGE_KEYS: u64 = 3;
/// The numbers of watchers and leases begin here, far from those of other workloads.
const FIRST_ID: u64 = 700_000;
const EVENTS_A_LEASE: u64 = 6;

#[derive(Debug, Default)]
struct ApiServer {
    /// The mod revision of each object, as far as the answers have shown it.
    cached: BTreeMap<String, i64>,
    /// For each client: the next page of its list, the watch after the list, or the compaction that it has won.
    due: BTreeMap<u64, Operation>,
    /// The one watcher, with its client, and whether it must be resumed.
    watcher: Option<(u64, u64, bool)>,
    /// The version of [`COMPACT_KEY`], and the revision, in the compactor's last round.
    compactor: (i64, i64),
    /// The lease for events, and how many more it takes.
    lease: (i64, u64),
    made: u64,
}

impl ApiServer {
    fn id(&mut self) -> u64 {
        self.made += 1;
        FIRST_ID + self.made
    }

    /// Returns the request that follows from an answer.
    fn follow(&mut self, ask: &ApiOp, answer: &ApiAnswer) -> Option<Operation> {
        let (request, revision, found) = (ask.request(), answer.revision(), answer.found());
        match &*answer.0 {
            Response::Range(page) => {
                let list = request.range.as_ref().filter(|range| range.limit > 0)?;
                let at = if list.revision > 0 { list.revision } else { revision };
                if page.more {
                    let last = found.last()?.key.escape_ascii();
                    return Some(call(&format!("get {last}\\0 to {NODES_END} rev {at} limit {PAGE_KEYS}")));
                }
                let (key, end) = (NODES.to_owned(), Some(NODES_END.to_owned()));
                let spec = WatchSpec { key, end, from: at + 1, prev_kv: true, notify: true, ..Default::default() };
                let create = WatchOp::Create { watcher: self.id(), spec, beside: None, slow_us: 0 };
                self.watcher.is_none().then_some(Operation::Watch(create))
            }
            Response::Txn(txn) => {
                let key = String::from_utf8_lossy(&request.txn.as_ref()?.compare.first()?.key).into_owned();
                let (version, modified) = found.first().map_or((0, 0), |kv| (kv.version, kv.mod_revision));
                if key != COMPACT_KEY {
                    self.cached.insert(key, if txn.succeeded { revision } else { modified });
                    return None;
                }
                let (round, former) = self.compactor;
                self.compactor = (if txn.succeeded { round + 1 } else { version }, revision);
                (txn.succeeded && former > 0).then(|| call(&format!("compact {former} as root")))
            }
            _ => None,
        }
    }
}

impl Work for ApiServer {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        if let Some((watcher, ..)) = self.watcher.filter(|(_, owner, is_broken)| *owner == client && *is_broken) {
            return Operation::Watch(WatchOp::Resume { watcher });
        }
        if let Some(operation) = self.due.remove(&client) {
            return operation;
        }
        let key = format!("{NODES}n{}", random.below(OBJECTS));
        let cached = self.cached.get(&key).copied().unwrap_or_default();
        call(&match random.below(100) {
            0..50 if cached == 0 => format!("txn if mod {key} = 0 then put {key} {} end", fresh()),
            0..50 => format!("txn if mod {key} = {cached} then put {key} {} else get {key} end", fresh()),
            50..60 => format!("txn if mod {key} = {cached} then delete {key} else get {key} end"),
            60..67 => format!("get {key}"),
            67..79 => format!("get {NODES} to {NODES_END} limit {PAGE_KEYS}"),
            79..82 => format!("get {NODES} to {NODES_END} count-only"),
            82..88 => {
                let (key, (round, revision)) = (COMPACT_KEY, self.compactor);
                format!("txn if version {key} = {round} then put {key} {revision} else get {key} end")
            }
            _ if self.lease.1 == 0 => return Operation::Lease(LeaseOp::Grant { lease: self.id() as i64, ttl_s: 6 }),
            _ => {
                self.lease.1 -= 1;
                let key = format!("/registry/events/e{}", self.id());
                format!("txn if mod {key} = 0 then put {key} {} lease {} end", fresh(), self.lease.0)
            }
        })
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        let Outcome::Answer { answer, .. } = outcome else { return };
        match (operation, answer) {
            (Operation::Watch(WatchOp::Create { watcher, .. } | WatchOp::Resume { watcher }), _) => {
                self.watcher = Some((*watcher, client, false));
            }
            (Operation::Lease(ask), _) => self.lease = (ask.lease(), EVENTS_A_LEASE),
            (Operation::Api(ask), OpAnswer::Api(answer)) => {
                let found = answer.found().into_iter();
                self.cached.extend(found.map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision)));
                let next = self.follow(ask, answer);
                self.due.extend(next.map(|next| (client, next)));
            }
            _ => {}
        }
    }

    fn broke(&mut self, _client: u64, watcher: u64) {
        if let Some((own, _, is_broken)) = &mut self.watcher {
            *is_broken |= *own == watcher;
        }
    }

    fn denied(&mut self, _client: u64, watcher: u64) {
        self.watcher.take_if(|(own, ..)| *own == watcher);
    }
}
