//! Watches the size of the store. Each member warns when its store comes close to the quota. With
//! `--quota-auto-heal`, the leader compacts the store after a NOSPACE alarm, and then disarms the alarm.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::mvcc::read::Read;
use lockstep_proto::etcdserverpb as pb;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::Node;
use crate::node::space::alarm_request;

/// When the store has reached this percentage of its quota, the member warns.
const WARN_PERCENT: u64 = 80;
/// With `--quota-auto-heal`, the leader disarms the alarm once the store is below this percentage of its quota.
const HEALED_PERCENT: u64 = 90;
/// The time between two checks of the store's size.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Warns when the quota is nearly used up. With `heals` (`--quota-auto-heal`), the leader also compacts the store
/// after a NOSPACE alarm, and then disarms the alarm.
pub(crate) async fn look_after(node: Arc<Node>, heals: bool) {
    let Some(quota_bytes) = node.quota_bytes() else { return };
    let mut stopping = node.watch_stopping();
    let (mut warned, mut compacted) = (false, false);
    loop {
        tokio::select! {
            _ = tokio::time::sleep(CHECK_INTERVAL) => {}
            _ = stopping.changed() => return,
        }
        let size_bytes = node.local_view().size_bytes();
        let is_high = size_bytes >= quota_bytes / 100 * WARN_PERCENT;
        if is_high && !warned {
            warn!(
                "db-size-bytes" = size_bytes,
                "quota-size-bytes" = quota_bytes,
                "the store has used {WARN_PERCENT} % of its quota; compact its history, delete what is not needed, or \
                 raise --quota-backend-bytes"
            );
        }
        warned = is_high;
        if heals && node.status().leader == node.member_id {
            compacted = heal(&node, size_bytes, quota_bytes, compacted).await;
        }
    }
}

/// If a NOSPACE alarm is raised, compacts the store to its newest revision. A later call disarms the alarm if the
/// store is then below [`HEALED_PERCENT`] of its quota. The size alone is no reason to disarm: the alarm may have
/// been raised by a request that was too large for the remaining space, while the store itself was below the quota.
/// Returns whether the store has been compacted since the alarm was raised. The next call gets this result as
/// `compacted`.
async fn heal(node: &Node, size_bytes: u64, quota_bytes: u64, compacted: bool) -> bool {
    let raised = node.raised_alarms();
    let raised: Vec<_> = raised.iter().filter(|a| a.alarm == AlarmType::Nospace as i32).collect();
    if raised.is_empty() {
        return false;
    }
    let view = node.local_view();
    if !compacted || size_bytes >= quota_bytes / 100 * HEALED_PERCENT {
        if view.compact_rev() < view.rev() {
            let compaction = pb::CompactionRequest { revision: view.rev(), physical: true };
            let request = InternalRaftRequest { compaction: Some(compaction), ..Default::default() };
            match node.propose(&Caller::Member, request).await {
                Ok(_) => info!(revision = view.rev(), "compacted the history to get below the quota again"),
                Err(error) => {
                    warn!(revision = view.rev(), error = %error, "failed to compact to get below the quota");
                    return false;
                }
            }
        }
        return true;
    }
    for alarm in raised {
        let request = alarm_request(AlarmAction::Deactivate, alarm.member_id, AlarmType::Nospace);
        if let Err(error) = node.propose(&Caller::Member, request).await {
            warn!(error = %error, "failed to disarm the alarm; the store is below its quota again");
        }
    }
    compacted
}
