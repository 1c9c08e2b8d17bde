//! Runs each [`HashJob`] on a thread of its own, and keeps the newest hashes. They are lost at a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::member::driver::{HashJob, ToApply};
use lockstep_core::mvcc::HashKv;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::node::Node;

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

pub(super) fn start(job: HashJob, node: &Node) {
    let (pass, hashes, apply) = (job.pass, node.compaction_hashes.clone(), node.mailbox.apply.clone());
    let failed = move |error: &dyn std::fmt::Display| {
        warn!(revision = pass.revision, %error, "cannot hash the history before its compaction");
    };
    let hash = move || {
        match job.run() {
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
            Err(error) => failed(&error),
        }
        apply.send(ToApply::Hashed(pass));
    };
    if let Err(error) = std::thread::Builder::new().name("hash".to_owned()).spawn(hash) {
        failed(&error);
        node.mailbox.apply.send(ToApply::Hashed(pass));
    }
}
