//! The workloads of the clients, one file for each. A workload draws the next operation of a client, and learns
//! from the outcome which operation to draw later. It does not judge outcomes: the checkers do.
//!
//! Every value is written only once in a run (`<client>.<count>`), so that a read identifies the write that it saw.
//! Each workload has its own keys, with a prefix of their own. Most bugs show in a read that follows a write by
//! another client at another member. So reads prefer the keys that changed last (`Recent`). Unanswered writes
//! make the search for a linearization expensive. So a key with many of them is replaced by a new key (`Keys`).
//!
//! # Adding a workload
//!
//! A workload is a file in `sim/src/workload/` with an `impl Work`: `next` draws an operation, and `learn` receives its
//! outcome. A new operation is a variant of `Operation` in `sim/src/history.rs`, with its request in
//! `sim/src/requests.rs`. Register the workload in `KINDS` in `sim/src/workload/mod.rs`.
//!
//! # Beside the clients
//!
//! Two simulated operators work beside the clients, each in three long runs out of five:
//!
//! * **Space:** the stores have a quota. The operator answers a lasting alarm as the manual says: compact, defragment,
//!   disarm. There is no quota in the liveness phase.
//! * **Membership:** members are added, promoted, removed, updated and replaced all the time. A lost or removed machine
//!   never returns under its number. Faults and changes are limited so that every set of voters that some member may
//!   still use keeps a healthy majority. Two in five of these runs have `strict_reconfig`.
//!
//! In three of ten long runs the members also run their background jobs (`src/core/member/jobs/`): the leader heals the
//! quota in place of the operator, compacts automatically, and compares hashes. A member whose disk is faulty returns
//! no hash.
//!
//! # Retries
//!
//! Clients retry like programs with etcd's Go client, at once and at the next member: any request that found no
//! connection, a read after `no leader`, and reads, puts, `revoke`, `enter` and `exit` after a timeout. A repeated put
//! has a new value. Other errors are final. Some sessions time out in `Lock` or `Campaign`, and call again. Clients
//! with odd numbers are `go-clients`: their requests, keep-alives and watches require a leader, and they move their
//! watches as soon as a member's process ends. In a run with such clients, every client withdraws a write at its
//! timeout. A request that timed out may still take effect at any later time.
//!
//! # Frequencies
//!
//! `users` and `v2` each occur in three of ten long runs, `api` in five of six, and `api-server` in two of three.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use crate::history::{Operation, Outcome};
use crate::ops::ApiOp;
use crate::random::Random;

#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod api_server;
#[doc(hidden)]
pub mod bank;
pub(crate) mod cas;
#[doc(hidden)]
pub mod compaction;
pub(crate) mod deletes;
#[doc(hidden)]
pub mod kubernetes;
#[doc(hidden)]
pub mod lease;
pub(crate) mod probes;
pub(crate) mod ranges;
pub(crate) mod registers;
pub(crate) mod serializable;
#[doc(hidden)]
pub mod sessions;
pub(crate) mod shared;
#[doc(hidden)]
pub mod users;
#[doc(hidden)]
pub mod v2;
#[doc(hidden)]
pub mod watch;

/// A workload. All clients share one instance, so it knows the newest result that any client has received.
pub trait Work: fmt::Debug {
    /// Draws the next operation of this client. `fresh` returns a value that was not written before.
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation;

    /// Receives the outcome of an operation that this workload has drawn.
    fn learn(&mut self, _client: u64, _operation: &Operation, _outcome: &Outcome) {}

    /// Called when a watcher of this client has lost its stream, or was canceled because it needs compacted
    /// history.
    fn broke(&mut self, _client: u64, _watcher: u64) {}

    /// Called when the user of this client may not watch the keys of a watcher. The watcher no longer exists.
    fn denied(&mut self, _client: u64, _watcher: u64) {}

    /// Called when a call of this client that ran in the background has ended, whichever workload has drawn it.
    fn ended(&mut self, _client: u64, _operation: &Operation, _outcome: &Outcome) {}

    /// Called when a lease that this client kept alive no longer exists.
    fn lost(&mut self, _client: u64, _lease: i64) {}
}

#[derive(Debug)]
pub struct Kind {
    pub name: &'static str,
    pub make: fn(clients: u64) -> Box<dyn Work>,
    /// How often this workload is chosen, relative to the other workloads of the run.
    pub weight: u64,
}

/// The workloads among which every seed draws. [`users`], [`v2`] and those of calls have knobs of their own.
pub const KINDS: &[Kind] = &[
    registers::KIND,
    shared::KIND,
    cas::KIND,
    bank::KIND,
    ranges::KIND,
    deletes::KIND,
    serializable::KIND,
    compaction::KIND,
    watch::KIND,
    lease::KIND,
    sessions::LOCK,
    sessions::ELECTION,
];

pub fn kind(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name)
}

/// The operation `call LINE`.
fn call(line: &str) -> Operation {
    Operation::Api(ApiOp::parse(line).unwrap_or_else(|error| panic!("call {line}: {error}")))
}

/// After this many unanswered writes, a key is replaced by a new key. Each unanswered write doubles the cost of the
/// search for a linearization.
const MOST_OPEN: u64 = 4;
/// [`Recent`] remembers this many keys.
const RECENT: usize = 6;

type Next = fn(&Plain, u64, &mut Random, &mut dyn FnMut() -> String) -> Operation;

/// A workload on numbered keys that needs no state of its own.
#[derive(Debug)]
struct Plain {
    keys: Keys,
    recent: Recent,
    /// The newest revision that any client knows.
    newest: i64,
    next: Next,
}

impl Plain {
    fn boxed(prefix: &'static str, next: Next) -> Box<dyn Work> {
        Box::new(Plain { keys: Keys::new(prefix), recent: Recent::default(), newest: 0, next })
    }
}

impl Work for Plain {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        (self.next)(self, client, random, fresh)
    }

    fn learn(&mut self, _client: u64, operation: &Operation, outcome: &Outcome) {
        self.keys.learn(operation, outcome);
        self.recent.learn(operation, outcome);
        self.newest = self.newest.max(revealed(operation, outcome).0);
    }
}

/// The revision of an answer, and the values that it has written or found.
fn revealed(operation: &Operation, outcome: &Outcome) -> (i64, Vec<(String, Option<String>)>) {
    match outcome {
        Outcome::Done { revision, succeeded: true, .. } => {
            let written = operation.writes().into_iter();
            (*revision, written.map(|(key, value)| (key.to_owned(), value.map(str::to_owned))).collect())
        }
        Outcome::Done { revision, found, .. } | Outcome::Read { revision, found, .. } => (*revision, found.clone()),
        _ => (0, Vec::new()),
    }
}

/// For each key, the newest value that any client knows, and the revision at which the key had it.
#[derive(Debug, Default)]
struct Newest(BTreeMap<String, (i64, Option<String>)>);

impl Newest {
    fn get(&self, key: &str) -> Option<String> {
        self.0.get(key)?.1.clone()
    }

    fn learn(&mut self, operation: &Operation, outcome: &Outcome) {
        let (revision, values) = revealed(operation, outcome);
        for (key, value) in values {
            let known = self.0.entry(key).or_default();
            if revision >= known.0 {
                *known = (revision, value);
            }
        }
    }
}

/// Numbered keys. Each may be replaced by its next generation: `hot2` by `hot2.1`, and so on.
#[derive(Debug)]
pub(crate) struct Keys {
    prefix: &'static str,
    /// For each key number: the current generation, and the number of unanswered writes to this generation.
    worn: BTreeMap<u64, (u64, u64)>,
}

impl Keys {
    pub(crate) fn new(prefix: &'static str) -> Keys {
        Keys { prefix, worn: BTreeMap::new() }
    }

    pub(crate) fn name(&self, number: u64) -> String {
        match self.worn.get(&number) {
            None | Some((0, _)) => format!("{}{number}", self.prefix),
            Some((generation, _)) => format!("{}{number}.{generation}", self.prefix),
        }
    }

    /// Counts unanswered writes. After [`MOST_OPEN`] of them, the key's next generation replaces it.
    pub(crate) fn learn(&mut self, operation: &Operation, outcome: &Outcome) {
        if !matches!(outcome, Outcome::Unknown { .. }) {
            return;
        }
        for (key, _) in operation.writes() {
            let rest = key.strip_prefix(self.prefix).unwrap_or_default();
            let Ok(number) = rest.split('.').next().unwrap_or_default().parse() else { continue };
            if self.name(number) != key {
                continue;
            }
            let (generation, open) = self.worn.entry(number).or_default();
            *open += 1;
            if *open == MOST_OPEN {
                (*generation, *open) = (*generation + 1, 0);
            }
        }
    }
}

/// The keys that changed last, as far as the clients know. The newest change comes first.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    keys: VecDeque<String>,
    /// The newest known value of each of these keys.
    values: BTreeMap<String, Option<String>>,
}

impl Recent {
    pub(crate) fn learn(&mut self, operation: &Operation, outcome: &Outcome) {
        if !operation.is_serializable() {
            revealed(operation, outcome).1.into_iter().for_each(|(key, value)| self.note(&key, value));
        }
    }

    /// Picks the key that changed last with a probability of one half, otherwise any of the remembered keys.
    pub(crate) fn pick(&self, random: &mut Random) -> Option<String> {
        let newest = self.keys.front()?;
        if random.permille(500) {
            return Some(newest.clone());
        }
        self.keys.get(random.below(self.keys.len() as u64) as usize).cloned()
    }

    fn note(&mut self, key: &str, value: Option<String>) {
        if self.values.get(key) == Some(&value) {
            return;
        }
        self.values.insert(key.to_owned(), value);
        self.keys.retain(|known| known != key);
        self.keys.push_front(key.to_owned());
        if self.keys.len() > RECENT
            && let Some(oldest) = self.keys.pop_back()
        {
            self.values.remove(&oldest);
        }
    }
}
