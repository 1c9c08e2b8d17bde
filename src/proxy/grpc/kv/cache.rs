//! Answers to reads, for later serializable reads.
//!
//! A serializable read may be answered by any member from its own data, which can lag behind. The cache is like such a
//! member: an answer is used again for [`LIFETIME`], for the same request, unless the proxy knows of a newer write to
//! its keys. etcd's proxy keeps answers until a write passes through the same proxy, so its clients may never see the
//! writes of others.
//!
//! Only requests without a user use the cache. For all others a member decides each time what the user may read,
//! because a user can lose a right while an answer is in the cache.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{RangeRequest, TxnRequest};
use parking_lot::Mutex;

/// How long an answer is used.
pub(crate) const LIFETIME: Duration = Duration::from_secs(5);
/// The limits of etcd, and of memory.
const ENTRIES_MAX: usize = 2048;
const BYTES_MAX: usize = 64 << 20;
/// Longer answers are not kept.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// How often old entries are removed from a full cache.
const CLEANING_INTERVAL: Duration = Duration::from_millis(500);
/// For each of these groups of keys, the cache knows the revision of the last write.
const GROUPS: usize = 4096;

pub(crate) struct Cache {
    state: Mutex<State>,
    hasher: RandomState,
}

struct State {
    /// The answers about single keys, by key.
    keys: HashMap<Bytes, Vec<Entry>>,
    ranges: Vec<Entry>,
    entries: usize,
    bytes: usize,
    cleaned: Instant,
    /// The last compaction through this proxy.
    compacted: i64,
    /// The revision of the last write to a single key, by group of keys.
    written: Vec<i64>,
    /// The revision of the last write to any key, and of the last deletion of a range.
    written_any: i64,
    deleted_range: i64,
}

struct Entry {
    request: RangeRequest,
    answer: Bytes,
    revision: i64,
    added: Instant,
}

impl Entry {
    fn is_current(&self) -> bool {
        self.added.elapsed() < LIFETIME
    }
}

impl Default for Cache {
    fn default() -> Cache {
        let state = State {
            keys: HashMap::new(),
            ranges: Vec::new(),
            entries: 0,
            bytes: 0,
            cleaned: Instant::now(),
            compacted: 0,
            written: vec![0; GROUPS],
            written_any: 0,
            deleted_range: 0,
        };
        Cache { state: Mutex::new(state), hasher: RandomState::new() }
    }
}

impl Cache {
    /// The marshalled answer to a serializable read, if it is known and not older than the revision `oldest`.
    pub(crate) fn get(&self, request: &RangeRequest, oldest: i64) -> Option<Result<Bytes, EtcdError>> {
        let state = self.state.lock();
        if request.revision > 0 && request.revision < state.compacted {
            return Some(Err(EtcdError::Compacted));
        }
        let entries = if request.range_end.is_empty() { state.keys.get(&request.key)? } else { &state.ranges };
        let is_answer = |entry: &&Entry| entry.request == *request && entry.is_current() && entry.revision >= oldest;
        entries.iter().find(is_answer).map(|entry| Ok(entry.answer.clone()))
    }

    /// Keeps the answer to a read, which has this revision. Later serializable reads may get it, even if this read was
    /// linearizable.
    pub(crate) fn add(&self, mut request: RangeRequest, answer: Bytes, revision: i64) {
        if answer.len() > ENTRY_BYTES_MAX {
            return;
        }
        request.serializable = true;
        let group = self.group(&request.key);
        let mut state = self.state.lock();
        let is_single = request.range_end.is_empty();
        // A write may have been answered since this read began.
        let written = if is_single { state.written[group].max(state.deleted_range) } else { state.written_any };
        if revision < written {
            return;
        }
        if state.is_full() && state.cleaned.elapsed() >= CLEANING_INTERVAL {
            state.clean();
        }
        let State { keys, ranges, entries, bytes, .. } = &mut *state;
        let entry = Entry { request, answer, revision, added: Instant::now() };
        let added = entry.answer.len();
        let is_same = |old: &&mut Entry| old.request == entry.request;
        let alike = if is_single { keys.get_mut(&entry.request.key) } else { Some(&mut *ranges) };
        if let Some(old) = alike.and_then(|alike| alike.iter_mut().find(is_same)) {
            *bytes = *bytes + added - old.answer.len();
            *old = entry;
        } else if *entries < ENTRIES_MAX && *bytes + added <= BYTES_MAX {
            *entries += 1;
            *bytes += added;
            let alike = if is_single { keys.entry(entry.request.key.clone()).or_default() } else { ranges };
            alike.push(entry);
        }
    }

    /// Forgets the answers that this write to a key or range has changed. The revision is 0 if the write has failed,
    /// and it is not known whether it was carried out.
    pub(crate) fn written(&self, key: &[u8], range_end: &[u8], revision: i64) {
        let group = self.group(key);
        let mut state = self.state.lock();
        state.written_any = state.written_any.max(revision);
        if range_end.is_empty() {
            state.written[group] = state.written[group].max(revision);
            let removed = state.keys.remove(key).unwrap_or_default();
            state.forget(&removed);
        } else {
            state.deleted_range = state.deleted_range.max(revision);
            let is_hit = |known: &Bytes| known >= key && (range_end == b"\0" || known < range_end);
            let hit: Vec<Bytes> = state.keys.keys().filter(|known| is_hit(known)).cloned().collect();
            for key in hit {
                let removed = state.keys.remove(&key).unwrap_or_default();
                state.forget(&removed);
            }
        }
        let removed: Vec<Entry> =
            state.ranges.extract_if(.., |entry| overlap(&entry.request, key, range_end)).collect();
        state.forget(&removed);
    }

    /// [`Cache::written`] for each write in a txn, whichever branch was taken.
    pub(crate) fn written_by(&self, txn: &TxnRequest, revision: i64) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) => self.written(&put.key, b"", revision),
                Some(Request::RequestDeleteRange(delete)) => self.written(&delete.key, &delete.range_end, revision),
                Some(Request::RequestTxn(txn)) => self.written_by(txn, revision),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }

    pub(crate) fn compacted(&self, revision: i64) {
        let mut state = self.state.lock();
        state.compacted = state.compacted.max(revision);
    }

    /// Forgets all answers.
    pub(crate) fn clear(&self) {
        let mut state = self.state.lock();
        state.keys.clear();
        state.ranges.clear();
        (state.entries, state.bytes) = (0, 0);
    }

    /// The number of answers.
    pub(crate) fn count(&self) -> usize {
        self.state.lock().entries
    }

    fn group(&self, key: &[u8]) -> usize {
        self.hasher.hash_one(key) as usize % GROUPS
    }
}

impl State {
    fn is_full(&self) -> bool {
        self.entries >= ENTRIES_MAX || self.bytes >= BYTES_MAX
    }

    fn forget(&mut self, removed: &[Entry]) {
        self.entries -= removed.len();
        self.bytes -= removed.iter().map(|entry| entry.answer.len()).sum::<usize>();
    }

    fn clean(&mut self) {
        self.cleaned = Instant::now();
        self.ranges.retain(Entry::is_current);
        self.keys.retain(|_, entries| {
            entries.retain(Entry::is_current);
            !entries.is_empty()
        });
        let left = || self.keys.values().flatten().chain(&self.ranges);
        (self.entries, self.bytes) = (left().count(), left().map(|entry| entry.answer.len()).sum());
    }
}

/// Whether a range read has keys of this key or range. A read of an old revision never changes.
fn overlap(read: &RangeRequest, key: &[u8], range_end: &[u8]) -> bool {
    let begins_before = |end: &[u8], start: &[u8]| end == b"\0" || start < end;
    let ends_after = if range_end.is_empty() { *read.key <= *key } else { begins_before(range_end, &read.key) };
    read.revision == 0 && ends_after && begins_before(&read.range_end, key)
}
