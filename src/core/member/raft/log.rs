//! The log as raft-rs sees it. The terms of all entries are in memory, and so are the newest entries themselves.
//!
//! All entries are in the write-ahead log. [`Log`] also keeps the newest ones in memory, where raft-rs reads them
//! without waiting. Entries that are not applied yet always stay in memory. Applied entries are evicted, oldest
//! first, when the entries in memory exceed a limit. The limit is low for entries that all followers have. When a
//! lagging follower needs an evicted entry, [`Log`] returns "temporarily unavailable" to raft-rs and records a
//! [`Fetch`]. The caller of consensus then reads the entries from the write-ahead log.
//!
//! A server keeps up to 8 MiB of the newest entries in memory.

use std::cell::RefCell;
use std::collections::VecDeque;

use lockstep_proto::raftpb;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

use super::prepared::Prepared;
use super::sizes::Sizes;
use crate::tunable::Tunable;
use crate::wal::{self, SnapshotMark, Wal};

/// A request to the caller of consensus: read the entries `[low, high)` from the write-ahead log, and return them
/// with [`Input::Fetched`](super::Input::Fetched).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub id: u64,
    pub low: u64,
    pub high: u64,
    pub max_bytes: u64,
}

impl Fetch {
    /// Reads the entries from the write-ahead log. Returns no entries if some of them were released, or truncated
    /// from the end of the log, after the fetch was requested. That is not an error: no follower needs them from
    /// this member any more.
    pub(crate) fn read_from(&self, wal: &Wal) -> std::result::Result<Vec<raftpb::Entry>, wal::Error> {
        match wal.read(self.low, self.high, self.max_bytes) {
            Err(wal::Error::Released { .. } | wal::Error::Unavailable { .. }) => {
                sometimes!("fetched entries were gone when the log came to read them");
                Ok(Vec::new())
            }
            read => read,
        }
    }
}

/// The storage from which raft-rs reads its log.
pub(super) struct Log {
    hard_state: HardState,
    conf_state: ConfState,
    /// Index and term of the last entry that was released, or replaced by a snapshot. For raft-rs, the log begins
    /// after this entry.
    truncated: (u64, u64),
    /// (first index, term) of each run of consecutive entries with the same term, ascending.
    runs: VecDeque<(u64, u64)>,
    last_index: u64,
    /// The newest entries, contiguous up to `last_index`.
    cache: VecDeque<Entry>,
    cache_bytes: u64,
    cache_limit_bytes: u64,
    sizes: Sizes,
    fetching: RefCell<Fetching>,
    /// The snapshot for followers that need released entries.
    pub prepared: Prepared,
    /// See [`Input::ObsoleteLog`](super::Input::ObsoleteLog).
    pub obsolete: u64,
}

/// So many bytes of entries that all followers have stay in memory. If another member begins to lead, or a connection
/// breaks, a follower can need the newest of them again.
const RECENT_BYTES: Tunable = Tunable::new(256 << 10, 512);

/// When a chunk of [`Sizes`] has reached this size, the next entry begins a new chunk.
const CHUNK_BYTES: Tunable = Tunable::new(16 << 10, 256);

/// A new member is sent a snapshot in place of a longer log. It would write and apply each entry, and compress each
/// value, whereas a snapshot has only the rows that remain, as the store has packed them.
const MAX_REPLAYED_BYTES: Tunable = Tunable::new(4 << 20, 16 << 10);

#[derive(Default)]
struct Fetching {
    next_id: u64,
    wanted: Vec<(Fetch, GetEntriesContext)>,
    /// Fetches with a lower id were already returned by [`Log::take_fetches`].
    passed_on: u64,
    /// Entries that were read from the write-ahead log, kept only until raft-rs has sent them to followers.
    fetched: Vec<Entry>,
}

impl Log {
    /// `entries` are the newest entries of the log, without gaps. Older entries are only in the write-ahead log.
    pub(super) fn new(
        hard_state: HardState,
        conf_state: ConfState,
        truncated: (u64, u64),
        runs: Vec<(u64, u64)>,
        last_index: u64,
        entries: Vec<Entry>,
        cache_limit_bytes: u64,
    ) -> Log {
        let mut log = Log {
            hard_state,
            conf_state,
            truncated,
            runs: runs.into(),
            last_index,
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_limit_bytes,
            sizes: Sizes::new(CHUNK_BYTES.get_u64()),
            fetching: RefCell::default(),
            prepared: Prepared::default(),
            obsolete: 0,
        };
        for entry in entries {
            log.sizes.push(entry.index, cost(&entry));
            log.cache_bytes += cost(&entry);
            log.cache.push_back(entry);
        }
        assert!(log.cache.back().is_none_or(|e| e.index == last_index), "the cache ends where the log ends");
        log
    }

    /// Appends the entries of a raft-rs `Ready`, and drops the existing entries that they overwrite.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index <= self.last_index + 1, "raft left a gap: {} after {}", first.index, self.last_index);
        assert!(first.index > self.truncated.0, "raft rewrote a released entry: {}", first.index);
        if first.index <= self.last_index {
            sometimes!("follower truncated a conflicting suffix");
            while self.cache.back().is_some_and(|e| e.index >= first.index) {
                let gone = self.cache.pop_back().expect("checked");
                self.cache_bytes -= cost(&gone);
            }
            while self.runs.back().is_some_and(|run| run.0 >= first.index) {
                self.runs.pop_back();
            }
            self.sizes.truncate_from(first.index);
        }
        let continues = self.cache.back().is_none_or(|last| last.index + 1 == first.index)
            && self.runs.back().is_none_or(|run| run.0 < first.index);
        assert!(continues || mutation!(BatchAppend), "cache and terms end just before entry {}", first.index);
        assert_eq!(self.cache.is_empty(), self.cache_bytes == 0, "the cache's size counts only its entries");
        for entry in entries {
            if self.runs.back().is_none_or(|run| run.1 != entry.term) {
                self.runs.push_back((entry.index, entry.term));
            }
            self.cache_bytes += cost(entry);
            self.sizes.push(entry.index, cost(entry));
            self.cache.push_back(entry.clone());
        }
        self.last_index = entries.last().expect("not empty").index;
    }

    /// Drops the oldest entries from memory until those that remain are within the cache limit, or within
    /// [`RECENT_BYTES`] if followers need none of them. Entries above `applied` always stay, even if they exceed the
    /// limit. `received` is the index up to which all followers have the log.
    pub(super) fn evict(&mut self, applied: u64, received: u64) {
        while let Some(oldest) = self.cache.front().filter(|e| e.index <= applied) {
            let is_needed = oldest.index > received;
            let limit =
                if is_needed { self.cache_limit_bytes } else { self.cache_limit_bytes.min(RECENT_BYTES.get_u64()) };
            if self.cache_bytes <= limit {
                break;
            }
            let gone = self.cache.pop_front().expect("checked");
            self.cache_bytes -= cost(&gone);
            sometimes!("entry evicted from memory");
        }
    }

    /// Forgets the entries up to and including `index`. The caller ensures that no member needs them any more.
    pub(super) fn release(&mut self, index: u64) {
        if index <= self.truncated.0 {
            return;
        }
        assert!(index <= self.last_index, "released beyond the log");
        let term = self.term(index).expect("inside the log");
        while self.cache.front().is_some_and(|e| e.index <= index) {
            let gone = self.cache.pop_front().expect("checked");
            self.cache_bytes -= cost(&gone);
        }
        while self.runs.len() > 1 && self.runs[1].0 <= index + 1 {
            self.runs.pop_front();
        }
        self.sizes.release(index);
        self.truncated = (index, term);
    }

    /// Drops all entries. The log continues with the entry after this snapshot.
    pub(super) fn restart_after(&mut self, mark: SnapshotMark) {
        self.truncated = (mark.index, mark.term);
        self.last_index = mark.index;
        self.runs.clear();
        self.cache.clear();
        self.cache_bytes = 0;
        self.sizes = Sizes::new(CHUNK_BYTES.get_u64());
    }

    /// Keeps a snapshot for followers, if the log still has every entry after the snapshot. Returns whether the
    /// snapshot was kept.
    pub(super) fn prepare(&mut self, snapshot: SnapshotMetadata) -> bool {
        let is_of_use = snapshot.index >= self.truncated.0;
        if is_of_use {
            self.prepared.keep(snapshot);
        }
        is_of_use
    }

    /// Sets the sizes of the entries that boot found in the write-ahead log, for [`Log::step_back`]. Each item is a
    /// chunk, in ascending order: the index of its last entry, and its size in bytes. Without this call,
    /// [`Log::step_back`] knows only the entries that were loaded into memory or appended since boot.
    pub(super) fn learn_sizes(&mut self, chunks: impl IntoIterator<Item = (u64, u64)>) {
        self.sizes = Sizes::new(CHUNK_BYTES.get_u64());
        chunks.into_iter().for_each(|(last, bytes)| self.sizes.push(last, bytes));
    }

    /// Returns the highest index for which the entries after it, up to and including `end`, have at least `bytes`
    /// bytes together. The index is rounded down to the end of a chunk of [`Sizes`]. Returns 0 if all entries up to
    /// `end` have fewer bytes.
    pub(super) fn step_back(&self, end: u64, bytes: u64) -> u64 {
        self.sizes.step_back(end, bytes)
    }

    /// About the size of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.sizes.bytes_after(index)
    }

    pub(super) fn last(&self) -> u64 {
        self.last_index
    }

    pub(super) fn released(&self) -> u64 {
        self.truncated.0
    }

    /// Returns the fetches that were requested since the last call of this function.
    pub(super) fn take_fetches(&mut self) -> Vec<Fetch> {
        let fetching = self.fetching.get_mut();
        let new = fetching.wanted.iter().filter(|(f, _)| f.id >= fetching.passed_on).map(|(f, _)| f.clone()).collect();
        fetching.passed_on = fetching.next_id;
        new
    }

    /// Makes the entries of the fetch `id` readable by raft-rs. Returns the index of the first entry, and the
    /// context of the raft-rs call that needed the entries; `None` if there is no such fetch.
    pub(super) fn fetched(&mut self, id: u64, entries: Vec<Entry>) -> Option<(u64, GetEntriesContext)> {
        let fetching = self.fetching.get_mut();
        let at = fetching.wanted.iter().position(|(f, _)| f.id == id)?;
        fetching.fetched = entries;
        let (fetch, context) = fetching.wanted.remove(at);
        Some((fetch.low, context))
    }

    pub(super) fn drop_fetched(&mut self) {
        self.fetching.get_mut().fetched = Vec::new();
    }

    /// Whether a follower that needs the entries from `low` on is sent a snapshot, although the log has them. Obsolete
    /// entries stay until the store is durable. After a failed transfer, the log may be the only way to a new member.
    fn prefers_snapshot(&self, low: u64) -> bool {
        let is_long_replay = low == 1 && self.bytes_after(0) > MAX_REPLAYED_BYTES.get_u64();
        low <= self.obsolete || (is_long_replay && !self.prepared.has_failed())
    }

    /// The entries `[low, high)`, which must not have been evicted.
    pub(super) fn in_memory(&self, low: u64, high: u64) -> impl Iterator<Item = &Entry> {
        let first = self.cache.front().expect("not empty").index;
        self.cache.range((low - first) as usize..(high - first) as usize)
    }

    /// Those of the entries from `low` on that are in memory.
    pub(super) fn in_memory_from(&self, low: u64) -> impl Iterator<Item = &Entry> {
        self.cache.range(self.cache.partition_point(|entry| entry.index < low)..)
    }
}

impl Storage for Log {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        assert!(high <= self.last_index + 1, "entries [{low}, {high}) beyond {}", self.last_index);
        // Only a read for a follower can be asynchronous.
        if low <= self.truncated.0 || (context.can_async() && self.prefers_snapshot(low)) {
            return Err(Error::Store(StorageError::Compacted));
        }
        if low >= high {
            return Ok(Vec::new());
        }
        if self.cache.front().is_some_and(|e| e.index <= low) {
            return Ok(limit(self.in_memory(low, high), max_bytes));
        }
        let mut fetching = self.fetching.borrow_mut();
        if fetching.fetched.first().is_some_and(|e| e.index <= low)
            && fetching.fetched.last().is_some_and(|e| e.index >= low)
        {
            let from = (low - fetching.fetched[0].index) as usize;
            let to = fetching.fetched.len().min(from + (high - low) as usize);
            return Ok(limit(fetching.fetched[from..to].iter(), max_bytes));
        }
        assert!(context.can_async(), "raft needs entry {low} at once, but it was evicted");
        if fetching.wanted.iter().all(|(f, _)| f.low != low) {
            sometimes!("lagging follower's entries fetched from the log");
            let id = fetching.next_id;
            fetching.next_id += 1;
            fetching.wanted.push((Fetch { id, low, high, max_bytes }, context));
        }
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.truncated.0 {
            return Ok(self.truncated.1);
        }
        if index < self.truncated.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if index > self.last_index {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let after = self.runs.partition_point(|run| run.0 <= index);
        Ok(self.runs[after - 1].1)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.truncated.0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last_index)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let Some(metadata) = self.prepared.offer(request_index, to) else {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata.clone());
        Ok(snapshot)
    }
}

/// The memory of an entry: its data, and 128 bytes for its struct in the deque.
pub(super) fn cost(entry: &Entry) -> u64 {
    entry.data.len() as u64 + 128
}

/// Returns as many entries from the beginning as fit into `max_bytes`, but always the first one.
fn limit<'a>(entries: impl Iterator<Item = &'a Entry>, max_bytes: u64) -> Vec<Entry> {
    let mut bytes = 0;
    let mut out = Vec::new();
    for entry in entries {
        bytes += entry.data.len() as u64 + 16;
        if bytes > max_bytes && !out.is_empty() {
            break;
        }
        out.push(entry.clone());
    }
    out
}
