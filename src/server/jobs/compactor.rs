//! `--auto-compaction-mode` and `--auto-compaction-retention`: etcd's two compactors, which compact by time or by
//! number of revisions.
//!
//! A [`Compactor`] decides. Its compactions go through the log, like those of clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::jobs::compactor::Compactor;
use lockstep_core::member::jobs::routine::{CompactorJob, Note};
use tracing::{info, warn};

use super::routine::{self, PeerAnswer, whole_ms};
use crate::node::Node;

/// How much of the history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Periodic(Duration),
    Revisions(i64),
}

/// Compacts automatically, by time or by number of revisions. Runs until the member stops. The
/// compactor by revisions looks at the store every `interval_ms`.
pub(crate) async fn run(node: Arc<Node>, retention: Retention, interval_ms: u64) {
    // etcd's log messages name the mode, and have only the field of that mode.
    let (compactor, mode, period, kept) = match retention {
        Retention::Periodic(period) => {
            (Compactor::periodic(node.now(), whole_ms(period), node.revision()), "periodic", Some(period), None)
        }
        Retention::Revisions(kept) => (Compactor::revisions(kept, interval_ms), "revision", None, Some(kept)),
    };
    let period = || period.map(tracing::field::debug);
    let interval = Duration::from_millis(compactor.interval_ms());
    let mut started = Instant::now();
    let log = |note, _: &[PeerAnswer]| match note {
        Note::HistoryChecked(Some(revision)) => {
            started = Instant::now();
            info!(
                revision,
                "compact-period" = period(),
                "revision-compaction-retention" = kept,
                "starting auto {mode} compaction"
            );
        }
        Note::Compacted(revision, Ok(())) => info!(
            revision,
            "compact-period" = period(),
            "revision-compaction-retention" = kept,
            took = ?started.elapsed(),
            "completed auto {mode} compaction"
        ),
        Note::Compacted(revision, Err(error)) => warn!(
            revision,
            "compact-period" = period(),
            "revision-compaction-retention" = kept,
            "retry-interval" = ?interval,
            error = %error,
            "failed auto {mode} compaction"
        ),
        _ => {}
    };
    routine::run(&node, CompactorJob::new(compactor), tokio::time::sleep, log).await;
}
