//! Bounds the memory of values that puts with `ignore_value` write again.
//!
//! Consensus bounds the entries that the store has not committed, by their length. But a short entry can write large
//! rows. The proposing member paces such writes, unless it is an etcd, or the values have grown since. So the apply
//! machine counts the bytes that it writes beyond those of its entries, and pauses while too many are uncommitted.

use lockstep_proto::raftpb::Entry;

use crate::tunable::Tunable;

const COMMIT_BYTES: Tunable = Tunable::new(16 << 20, 256);
/// Entries wait while so many times `COMMIT_BYTES` are not committed.
const PAUSE_COMMITS: usize = 8;

#[derive(Default)]
pub(super) struct Rewrites {
    /// The entries that wait for the next commit.
    pub waiting: Vec<Entry>,
    /// The values that the current entry has written.
    pub written_bytes: usize,
    open_bytes: usize,
    sealed_bytes: usize,
}

impl Rewrites {
    pub(super) fn applied(&mut self, entry: &Entry) {
        self.open_bytes += std::mem::take(&mut self.written_bytes).saturating_sub(entry.data().len());
    }

    pub(super) fn sealed(&mut self) {
        self.sealed_bytes = std::mem::take(&mut self.open_bytes);
    }

    /// Returns the entries that have waited.
    pub(super) fn committed(&mut self) -> Vec<Entry> {
        self.sealed_bytes = 0;
        std::mem::take(&mut self.waiting)
    }

    pub(super) fn wants_commit(&self) -> bool {
        self.open_bytes >= COMMIT_BYTES.get()
    }

    pub(super) fn is_full(&self) -> bool {
        self.open_bytes + self.sealed_bytes >= PAUSE_COMMITS * COMMIT_BYTES.get()
    }
}
