//! Checks the size of the store once a second, and logs what [`QuotaJob`] decides.

use std::sync::Arc;

use lockstep_core::member::jobs::quota::{Effect, WARN_PERCENT};
use lockstep_core::member::jobs::routine::{Note, QuotaJob};
use tracing::{info, warn};

use super::routine::{self, PeerAnswer};
use crate::node::Node;
use crate::pool::beat;

/// Runs until the member stops.
pub(crate) async fn look_after(node: Arc<Node>, heals: bool) {
    tokio::select! {
        biased;
        () = node.raise_alarms() => {}
        () = check_size(&node, heals) => {}
    }
}

/// Warns when the quota is nearly used up. With `heals` (`--quota-auto-heal`), the leader also compacts the store,
/// and disarms a NOSPACE alarm.
async fn check_size(node: &Arc<Node>, heals: bool) {
    let Some(quota_bytes) = node.quota_bytes() else { return };
    let log = |note, _: &[PeerAnswer]| match note {
        Note::QuotaChecked(usage, effects) if effects.contains(&Effect::Warn) => warn!(
            "db-size-bytes" = usage.size_bytes,
            "quota-size-bytes" = quota_bytes,
            "the store has used {WARN_PERCENT} % of its quota; compact its history, delete what is not needed, \
             or raise --quota-backend-bytes"
        ),
        Note::Healed(Effect::Compact { revision }, Ok(())) => {
            info!(revision, "compacted the history to stay below the quota");
        }
        Note::Healed(Effect::Compact { revision }, Err(error)) => {
            warn!(revision, error = %error, "failed to compact to get below the quota");
        }
        Note::Healed(Effect::Disarm { .. }, Err(error)) => {
            warn!(error = %error, "failed to disarm the alarm; the store is below its quota again");
        }
        _ => {}
    };
    routine::run(node, QuotaJob::new(quota_bytes, heals), beat::sleep_about, log).await;
}
