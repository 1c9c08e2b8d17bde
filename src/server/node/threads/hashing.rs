//! Runs each [`HashJob`] on a thread of its own, and keeps its hash.

use lockstep_core::member::driver::{HashJob, ToApply};
use lockstep_core::mvcc::HashKv;
use tracing::{info, warn};

use crate::node::Node;

pub(super) fn start(job: HashJob, node: &Node) {
    let (pass, hashes, apply) = (job.pass, node.views.compaction_hashes().clone(), node.mailbox.apply.clone());
    let failed = move |error: &dyn std::fmt::Display| {
        warn!(revision = pass.revision, %error, "cannot hash the history before its compaction");
    };
    let hash = move || {
        match job.run(&hashes) {
            Ok(HashKv { hash, compact_revision, hash_revision }) => {
                info!(hash, revision = hash_revision, "compact-revision" = compact_revision, "storing new hash");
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
