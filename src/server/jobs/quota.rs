//! Checks the size of the store once a second, and carries out what [`Quota`] decides.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::jobs::quota::{Effect, INTERVAL_MS, Quota, Usage, WARN_PERCENT};
use lockstep_core::member::tenants::history::{self, Space};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::{Clearance, Node};
use crate::pool::beat;

/// Runs until the member stops.
pub(crate) async fn look_after(node: Arc<Node>, heals: bool) {
    tokio::select! {
        () = node.raise_alarms() => {}
        () = check_size(&node, heals) => {}
    }
}

/// Warns when the quota is nearly used up. With `heals` (`--quota-auto-heal`), the leader also compacts the store,
/// and disarms a NOSPACE alarm.
async fn check_size(node: &Node, heals: bool) {
    let Some(quota_bytes) = node.quota_bytes() else { return };
    let mut stopping = node.watch_stopping();
    let mut quota = Quota::new(quota_bytes, heals);
    loop {
        tokio::select! {
            _ = beat::sleep_about(Duration::from_millis(INTERVAL_MS)) => {}
            _ = stopping.changed() => return,
        }
        let alarms = node.raised_alarms();
        let usage = Usage::of(&node.newest(Clearance::MEMBER));
        if history::is_pressing(&node.fairness.tenants(), Space { quota_bytes, size_bytes: usage.size_bytes }) {
            quota.hurry();
        }
        for effect in quota.check(usage, node.status().leader == node.member_id, &alarms) {
            let result = match effect.request() {
                Some(request) => node.propose(&Caller::Member, request).await.map(drop),
                None => Ok(()),
            };
            if result.is_err() {
                quota.failed(effect);
            }
            match (effect, result) {
                (Effect::Warn, _) => warn!(
                    "db-size-bytes" = usage.size_bytes,
                    "quota-size-bytes" = quota_bytes,
                    "the store has used {WARN_PERCENT} % of its quota; compact its history, delete what is not needed, \
                     or raise --quota-backend-bytes"
                ),
                (Effect::Compact { revision }, Ok(())) => {
                    info!(revision, "compacted the history to stay below the quota");
                }
                (Effect::Compact { revision }, Err(error)) => {
                    warn!(revision, error = %error, "failed to compact to get below the quota");
                }
                (Effect::Disarm { .. }, Ok(())) => {}
                (Effect::Disarm { .. }, Err(error)) => {
                    warn!(error = %error, "failed to disarm the alarm; the store is below its quota again");
                }
            }
        }
    }
}
