//! Runs each [`HashJob`] on a thread of its own, and keeps its hash.

use lockstep_core::member::driver::{HashJob, ToApply};
use lockstep_core::mvcc::HashKv;
use tracing::{info, warn};

use crate::node::Node;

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
