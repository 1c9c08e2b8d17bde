//! The part of the checker that judges each answer to a client.

use bytes::Bytes;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, Read, Revision};
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, PutRequest};
use lockstep_proto::mvccpb::Event;
use lockstep_proto::mvccpb::event::EventType;

use super::ledger::{KEY_PREFIX, Ledger, Past, Truth, Writes};
use crate::limits::LOST;
use crate::ops::watch::Heard;
use crate::random::{Purpose, Random};

pub(super) const TTL_MS: u64 = 4_000;
/// It sorts before [`KEY_PREFIX`].
const LEASE_PREFIX: &str = "lease/";
/// A skip of revisions puts and deletes such a key.
const SKIP_PREFIX: &str = "\0skipped-from/";
/// More than there are machines.
const IDS_A_MS: u64 = 100;
const USED_TWICE: &str = "a revision is used twice";

#[derive(Clone, Copy)]
pub(super) struct Write {
    pub number: u64,
    /// How many writes were acknowledged before this one was sent.
    pub after: u64,
}

/// A lease with one key, which nobody renews. Its ID tells when it was asked for.
#[derive(Clone, Copy)]
pub(super) struct Lease(u64);

/// How far a client has watched.
#[derive(Default)]
pub(super) struct Cursor {
    past: Past,
    pub revision: i64,
}

impl Write {
    pub(super) fn request(self) -> InternalRaftRequest {
        let value = if self.number.is_multiple_of(7) { large_value() } else { Vec::new() };
        put(format!("{KEY_PREFIX}{}", self.number), value, 0)
    }
}

impl Lease {
    pub(super) fn new(now: Instant, at: u64) -> Lease {
        Lease(now.0 * IDS_A_MS + at)
    }

    pub(super) fn of_key(key: &[u8]) -> Option<Lease> {
        std::str::from_utf8(key).ok()?.strip_prefix(LEASE_PREFIX)?.parse().ok().map(Lease)
    }

    pub(super) fn asked(self) -> Instant {
        Instant(self.0 / IDS_A_MS)
    }

    pub(super) fn grant(self) -> InternalRaftRequest {
        let grant = LeaseGrantRequest { id: self.0 as i64, ttl: TTL_MS as i64 / 1_000 };
        InternalRaftRequest { lease_grant: Some(grant), ..InternalRaftRequest::default() }
    }

    pub(super) fn put(self) -> InternalRaftRequest {
        put(format!("{LEASE_PREFIX}{}", self.0), Vec::new(), self.0 as i64)
    }
}

impl Ledger {
    pub(super) fn next_write(&mut self) -> Write {
        self.sent += 1;
        Write { number: self.sent, after: self.acknowledged }
    }

    /// `shown` and `revision` are what the member's store has now.
    pub(super) fn acknowledges(&mut self, truth: &mut Truth, write: Write, (shown, revision): (&Writes, i64)) {
        sometimes!("judged: fleet acknowledges a write");
        self.demand_writes(truth, write.after, shown, LOST);
        self.promised.insert(write.number);
        let before = self.acknowledged;
        (self.acknowledged, truth.is_rolled_back) = (before + 1, false);
        let lineage = self.lineage(&truth.past).expect("it has committed a request");
        lineage.acknowledged.insert(write.number, before);
        lineage.ids.insert(truth.member_id, true);
        let floor = lineage.floor;
        sometimes!(floor > 0, "judged: fleet's revision after a recovery");
        if revision <= floor {
            let story = format!("writes at {revision}, but clients saw {floor} before its history began");
            self.object(USED_TWICE, &story);
        }
        self.seen = self.seen.max(revision);
    }

    pub(super) fn reads(&mut self, truth: &Truth, after: u64, shown: &Writes) {
        sometimes!("judged: fleet answers a read");
        self.demand_writes(truth, after, shown, "a read lacks an acknowledged write");
    }

    /// The client goes on where it was: in its history, or in a later one that lacks what the client has seen, and so
    /// must cancel the watch. Other clients ask for all events.
    pub(super) fn resume(&mut self, truth: &Truth, cursor: &mut Cursor, view: &View) {
        let floor = self.lineage(&truth.past).map_or(0, |lineage| lineage.floor);
        let is_lost = match view.rows(Revision { main: cursor.revision, sub: 0 }, 1) {
            Ok(rows) => rows.first().is_some_and(|row| row.revision.main > floor),
            Err(error) => error == Error::Compacted,
        };
        if cursor.past == truth.past {
            // Reads and writes are judged for lost revisions.
            cursor.revision = cursor.revision.min(view.rev());
        } else if !is_lost || !(2..=floor).contains(&cursor.revision) {
            *cursor = Cursor { past: truth.past.clone(), revision: view.compact_rev().max(1) };
        }
    }

    /// Each revision has one event, and the client watches all keys.
    pub(super) fn tells(&mut self, truth: &Truth, cursor: &mut Cursor, events: &[Event]) {
        if cursor.past != truth.past {
            self.object(USED_TWICE, "continues a watch from another history");
        }
        for event in events {
            let kv = event.kv.as_ref().expect("an event has a key");
            let (revision, key) = (kv.mod_revision, String::from_utf8_lossy(&kv.key));
            sometimes!("judged: fleet sends an event");
            let is_skip =
                key.starts_with(SKIP_PREFIX) && event.r#type() == EventType::Put && revision > cursor.revision;
            if revision != cursor.revision + 1 && !is_skip {
                self.object("a watch skips or repeats", &format!("sends {revision} after {}", cursor.revision));
            }
            (cursor.revision, self.seen) = (revision, self.seen.max(revision));
            if let Some(lease) = Lease::of_key(&kv.key).filter(|_| event.r#type() == EventType::Delete) {
                sometimes!("judged: fleet ends a lease");
                if self.now.saturating_since(lease.asked()) < TTL_MS {
                    self.object("a lease ends early", &format!("deletes {key}"));
                }
            }
            self.demand_one_change(truth, revision, &kv.key);
        }
    }

    /// The member has canceled the watch. Nobody compacts, except with a bump.
    pub(super) fn ends_watch(&mut self, truth: &Truth, cursor: &mut Cursor, end: &Heard, view: &View) {
        match end {
            Heard::Compacted(_) if cursor.past != truth.past => sometimes!("judged: fleet's watch after a recovery"),
            Heard::Compacted(_) if view.after_skipped(cursor.revision) > cursor.revision => {}
            Heard::Lost(_) if view.known_damage() > 0 => {}
            _ => self.object("a watch ends without a cause", &format!("answers {end:?}")),
        }
        *cursor = Cursor { past: truth.past.clone(), revision: view.rev() };
    }

    fn demand_one_change(&mut self, truth: &Truth, revision: i64, key: &Bytes) {
        let lineage = self.lineage(&truth.past).expect("it has committed a request");
        if lineage.changes.insert(revision, key.clone()).is_some_and(|other| other != key) {
            let story = format!("sends another change at {revision} than an earlier event had");
            self.object_in(self.amnesia(&truth.past), "a revision has two changes", &story);
        }
    }
}

/// It is stored apart from its row, and does not compress.
pub(super) fn large_value() -> Vec<u8> {
    let mut value = vec![0; 1_000];
    Random::new(0, Purpose::Workload).core().fill_bytes(&mut value);
    value
}

fn put(key: String, value: Vec<u8>, lease: i64) -> InternalRaftRequest {
    let put = PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() };
    InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }
}
