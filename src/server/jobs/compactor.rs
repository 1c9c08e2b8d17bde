//! `--auto-compaction-mode` and `--auto-compaction-retention`: etcd's two compactors, which compact by time or by
//! number of revisions.
//!
//! A [`Compactor`] decides. Its compactions go through the log, like those of clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::jobs::compaction_request;
use lockstep_core::member::jobs::compactor::{Compactor, REVISION_INTERVAL_MS};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::Node;

/// How much of the history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Periodic(Duration),
    Revisions(i64),
}

/// Compacts automatically, by time or by number of revisions. Runs until the member stops.
pub async fn run(node: Arc<Node>, retention: Retention) {
    let mut stopping = node.watch_stopping();
    tokio::select! {
        _ = compact(&node, retention) => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

async fn compact(node: &Node, retention: Retention) {
    // etcd's log messages name the mode, and have only the field of that mode.
    let (mut compactor, mode, period, kept) = match retention {
        Retention::Periodic(period) => {
            let period_ms = u64::try_from(period.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
            (Compactor::periodic(node.now(), period_ms, node.revision()), "periodic", Some(period), None)
        }
        Retention::Revisions(kept) => (Compactor::revisions(kept, REVISION_INTERVAL_MS), "revision", None, Some(kept)),
    };
    let period = || period.map(tracing::field::debug);
    let interval = Duration::from_millis(compactor.interval_ms());
    loop {
        tokio::time::sleep(interval).await;
        let leads = node.status().leader == node.member_id;
        let Some(revision) = compactor.check(node.now(), node.revision(), leads) else { continue };
        info!(
            revision,
            "compact-period" = period(),
            "revision-compaction-retention" = kept,
            "starting auto {mode} compaction"
        );
        let started = Instant::now();
        let result = node.propose(&Caller::Member, compaction_request(revision, false)).await;
        match compactor.finished(node.now(), revision, result.map(drop)) {
            Ok(()) => info!(
                revision,
                "compact-period" = period(),
                "revision-compaction-retention" = kept,
                took = ?started.elapsed(),
                "completed auto {mode} compaction"
            ),
            Err(error) => warn!(
                revision,
                "compact-period" = period(),
                "revision-compaction-retention" = kept,
                "retry-interval" = ?interval,
                error = %error,
                "failed auto {mode} compaction"
            ),
        }
    }
}
