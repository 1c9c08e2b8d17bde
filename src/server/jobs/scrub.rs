//! Verifies the store's rows in the background, at the pace of [`Scrub`], and reviews the known damage.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::jobs::scrub::{FIRST_PAUSE_MS, Scrub};
use lockstep_core::member::repair::DOCTOR;
use tracing::{error, info};

use crate::node::{Clearance, Node};
use crate::pool::beat;
use crate::pool::blocking::run_blocking;

const REVIEW_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the member stops.
pub(crate) async fn run(node: Arc<Node>) {
    tokio::join!(verify(&node), review(&node));
}

/// Logs the damage that reads have found, which their clients may not be told, and notices its end.
async fn review(node: &Node) {
    let mut reported = 0;
    while !node.is_stopping() {
        beat::sleep_about(REVIEW_INTERVAL).await;
        let view = node.newest(Clearance::MEMBER);
        if view.known_damage() == 0 && reported == 0 {
            show_damage(node);
            continue;
        }
        let reviewed = run_blocking(move || (view.review_damage(), view.known_damage(), view.lost()));
        let Ok((error, count, lost)) = reviewed.await else { return };
        show_damage(node);
        match error {
            Some(error) if count > reported => {
                error!(%error, "damaged-rows" = count, lost, advice = DOCTOR, "the store is damaged");
            }
            None if count == 0 => info!("the store has no known damage any more"),
            _ => {}
        }
        reported = count;
    }
}

/// A file stays damaged until it is rewritten, even if the member has copies of its rows.
fn show_damage(node: &Node) {
    let view = node.newest(Clearance::MEMBER);
    node.telemetry.metrics.store_damaged_rows.set(view.known_damage().max(view.is_mended().into()) as i64);
}

async fn verify(node: &Node) {
    let (mut scrub, mut pause_ms) = (Scrub::default(), FIRST_PAUSE_MS);
    while !node.is_stopping() {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let view = node.newest(Clearance::MEMBER);
        let Ok((step, next)) = run_blocking(move || (scrub.step(&view), scrub)).await else { return };
        (scrub, pause_ms) = (next, step.pause_ms);
        show_damage(node);
        if let Some(error) = step.error {
            error!(%error, advice = DOCTOR, "found damage while verifying the store");
        }
        if step.ends_pass {
            info!("damaged-rows" = step.damaged, "finished verifying the store");
        }
    }
}
