//! Hashes the history that a compaction is about to shorten. As in etcd, `HashKV` at the revision of a recent
//! compaction returns this hash, so it stays the same over the compaction. The hashes are lost at a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use lockstep_core::mvcc::{HashKv, Pass, View};
use parking_lot::Mutex;
use tracing::{info, warn};

/// The number of hashes that are kept, as in etcd.
const KEPT: usize = 10;

/// The hashes of the last compactions, by their revisions.
#[derive(Clone, Debug, Default)]
pub struct CompactionHashes(Arc<Mutex<BTreeMap<i64, HashKv>>>);

impl CompactionHashes {
    pub fn at(&self, revision: i64) -> Option<HashKv> {
        self.0.lock().get(&revision).copied()
    }

    /// The hashes of the compactions after `revision`, the newest first.
    pub fn newest_after(&self, revision: i64) -> Vec<HashKv> {
        self.0.lock().range(revision + 1..).rev().map(|(_, hash)| *hash).collect()
    }

    fn keep(&self, hash: HashKv) {
        let mut kept = self.0.lock();
        kept.insert(hash.hash_revision, hash);
        if kept.len() > KEPT {
            kept.pop_first();
        }
    }
}

/// The hash that is being computed, in a thread of its own.
#[derive(Debug, Default)]
pub(super) struct Hashing(Option<(Pass, JoinHandle<()>)>);

impl Hashing {
    /// Returns whether the history has been hashed for `pass`, so that the pass may begin. Begins to hash it if that
    /// has not been done yet. `view` must have the revision of the pass.
    pub(super) fn is_done(&mut self, pass: Pass, view: Arc<View>, hashes: &CompactionHashes) -> bool {
        if let Some((hashed, thread)) = &self.0
            && *hashed == pass
        {
            return thread.is_finished();
        }
        // Without the former compaction revision, this would be another hash than that of the other members.
        if pass.former.is_none() {
            return true;
        }
        let hashes = hashes.clone();
        let hash = move || match view.hash_before(&pass) {
            Ok(hash) => {
                let HashKv { hash: value, compact_revision, hash_revision } = hash;
                info!(
                    hash = value,
                    revision = hash_revision,
                    "compact-revision" = compact_revision,
                    "storing new hash"
                );
                hashes.keep(hash);
            }
            Err(error) => warn!(revision = pass.revision, %error, "cannot hash the history before its compaction"),
        };
        match std::thread::Builder::new().name("hash".to_owned()).spawn(hash) {
            Ok(thread) => {
                self.0 = Some((pass, thread));
                false
            }
            Err(error) => {
                warn!(revision = pass.revision, %error, "cannot hash the history before its compaction");
                true
            }
        }
    }
}
