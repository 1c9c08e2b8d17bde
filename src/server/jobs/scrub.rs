//! Verifies the store's rows in the background, at the pace of [`Scrub`].

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::jobs::scrub::{FIRST_PAUSE_MS, Scrub};
use tracing::{error, info};

use crate::node::Node;
use crate::pool::blocking::run_blocking;
use crate::telemetry::metrics::METRICS;

/// Runs until the member stops.
pub(crate) async fn run(node: Arc<Node>) {
    let (mut scrub, mut pause_ms) = (Scrub::default(), FIRST_PAUSE_MS);
    while !node.is_stopping() {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let view = node.local_view();
        let Ok((step, next)) = run_blocking(move || (scrub.step(&view), scrub)).await else { return };
        (scrub, pause_ms) = (next, step.pause_ms);
        if step.ends_pass || step.error.is_some() {
            METRICS.store_damaged_rows.set(step.damaged as i64);
        }
        if let Some(error) = step.error {
            error!(%error, "found damage while verifying the store");
        }
        if step.ends_pass {
            info!("damaged-rows" = step.damaged, "finished verifying the store");
        }
    }
}
