//! The hashes of the history from before the last compactions. As in etcd, `HashKV` at the revision of a recent
//! compaction returns such a hash, so it stays the same over the compaction. The hashes are lost at a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::mvcc::HashKv;

/// The number of hashes that are kept, as in etcd.
const KEPT: usize = 10;

/// The hashes of the last compactions, by their revisions, and whether each is comparable. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct CompactionHashes(Arc<Mutex<BTreeMap<i64, (HashKv, bool)>>>);

impl CompactionHashes {
    pub fn at(&self, revision: i64) -> Option<HashKv> {
        self.0.lock().get(&revision).map(|(hash, _)| *hash)
    }

    /// The hashes that a check for corruption may compare.
    pub(crate) fn comparable(&self) -> Vec<HashKv> {
        self.0.lock().values().filter(|(_, is_comparable)| *is_comparable).map(|(hash, _)| *hash).collect()
    }

    pub fn keep(&self, hash: HashKv, is_comparable: bool) {
        let mut kept = self.0.lock();
        kept.insert(hash.hash_revision, (hash, is_comparable));
        if kept.len() > KEPT {
            kept.pop_first();
        }
    }
}
