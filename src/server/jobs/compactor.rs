//! `--auto-compaction-mode` and `--auto-compaction-retention`: etcd's two compactors, which compact by time or by
//! number of revisions.
//!
//! The compactor runs on every member, but only the leader compacts. Its compactions go through the log, like those
//! of clients.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::Read;
use lockstep_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::Node;

/// How much of the history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Periodic(Duration),
    Revisions(i64),
}

const HOUR: Duration = Duration::from_secs(60 * 60);
/// How many times an hour the current revision is recorded. If the retention period is shorter than an hour, the
/// revision is recorded this many times in each period. After a failed compaction, the next attempt follows when
/// the revision is recorded again.
const SAMPLES: u32 = 10;
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Compacts automatically, by time or by number of revisions. Runs until the member stops.
pub async fn run(node: Arc<Node>, retention: Retention) {
    let mut stopping = node.watch_stopping();
    let compacting = async {
        match retention {
            Retention::Periodic(period) => periodic(&node, period).await,
            Retention::Revisions(kept) => revisions(&node, kept).await,
        }
    };
    tokio::select! {
        _ = compacting => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

/// Compacts to the revision that the store had one `period` ago. The first compaction takes place one period after
/// the start. The next ones follow every hour, or every period if that is shorter than an hour.
async fn periodic(node: &Node, period: Duration) {
    let interval = period.min(HOUR);
    let sample_interval = (interval / SAMPLES).max(Duration::from_millis(1));
    let kept = (period.as_nanos() / sample_interval.as_nanos()) as usize + 1;
    let mut samples = VecDeque::new();
    let mut wait = period;
    let mut last = Instant::now();
    loop {
        samples.push_back(node.local_view().rev());
        if samples.len() > kept {
            samples.pop_front();
        }
        tokio::time::sleep(sample_interval).await;
        if !leads(node) || last.elapsed() < wait {
            continue;
        }
        wait = interval;
        let revision = samples[0];
        info!(revision, "compact-period" = ?period, "starting auto periodic compaction");
        let started = Instant::now();
        match compact(node, revision).await {
            Ok(()) => {
                let took = started.elapsed();
                info!(revision, "compact-period" = ?period, took = ?took, "completed auto periodic compaction");
                last = Instant::now();
            }
            Err(error) => warn!(
                revision,
                "compact-period" = ?period,
                "retry-interval" = ?sample_interval,
                error = %error,
                "failed auto periodic compaction"
            ),
        }
    }
}

/// Every five minutes, compacts all but the newest `kept` revisions.
async fn revisions(node: &Node, kept: i64) {
    let mut compacted = 0;
    loop {
        tokio::time::sleep(REVISION_INTERVAL).await;
        let revision = node.local_view().rev() - kept;
        if !leads(node) || revision <= 0 || revision == compacted {
            continue;
        }
        info!(revision, "revision-compaction-retention" = kept, "starting auto revision compaction");
        let started = Instant::now();
        match compact(node, revision).await {
            Ok(()) => {
                let took = started.elapsed();
                info!(
                    revision,
                    "revision-compaction-retention" = kept,
                    took = ?took,
                    "completed auto revision compaction"
                );
                compacted = revision;
            }
            Err(error) => warn!(
                revision,
                "revision-compaction-retention" = kept,
                "retry-interval" = ?REVISION_INTERVAL,
                error = %error,
                "failed auto revision compaction"
            ),
        }
    }
}

fn leads(node: &Node) -> bool {
    node.status().leader == node.member_id
}

/// Compacts to `revision`. If that revision is already compacted, this counts as success.
async fn compact(node: &Node, revision: i64) -> Result<(), EtcdError> {
    let compaction = Some(CompactionRequest { revision, physical: false });
    match node.propose(&Caller::Member, InternalRaftRequest { compaction, ..Default::default() }).await {
        Ok(_) | Err(EtcdError::Compacted) => Ok(()),
        Err(error) => Err(error),
    }
}
