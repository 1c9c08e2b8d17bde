//! Verifies the store's file and rows in the background, at the pace of [`Scrub`], and reviews the known damage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::jobs::scrub::{FIRST_PAUSE_MS, STEP_BYTES, Scrub};
use lockstep_core::member::repair::DOCTOR;
use lockstep_core::mvcc::salvage::{Checked, FileCheck};
use tokio::time::sleep;
use tracing::{error, info};

use super::log_scrub::{REST_FACTOR, STEP_PAUSE};
use crate::node::{Clearance, Node};
use crate::pool::beat;
use crate::pool::blocking::run_blocking;

const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// Short, so that a `doctor` that follows a defragmentation does not report the former file.
const CURE_INTERVAL: Duration = Duration::from_millis(250);
/// Damage in the file counts if so many repetitions of the step find it, too.
const CONFIRMATIONS: usize = 3;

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
    let (mut pause_ms, mut damaged) = (FIRST_PAUSE_MS, None);
    while !node.is_stopping() {
        tokio::select! {
            biased;
            () = sleep(Duration::from_millis(pause_ms)) => {}
            () = node.upkeep.store_passes.asked() => {}
            Some(()) = wait_for_cure(node, damaged.take()) => {}
        }
        let began = Instant::now();
        let (position, checked) = verify_file(node).await;
        let is_examined = !matches!(checked, Checked::Unknown);
        if let Checked::Damaged(error) = checked {
            if node.upkeep.seen().store_damage.is_none() {
                error!(error, advice = DOCTOR, "the store's file is damaged; save a snapshot before a restart");
            }
            node.upkeep.note(|seen| seen.store_damage = Some(error));
            damaged = Some(position);
        } else if is_examined {
            node.upkeep.note(|seen| seen.store_damage = None);
        }
        let Some(next_ms) = verify_rows(node).await else { return };
        pause_ms = next_ms;
        node.upkeep.note(|seen| seen.store_verified = is_examined.then_some(began));
        node.upkeep.store_passes.end(began);
        // The rest must not delay the news of a cure.
        tokio::select! {
            biased;
            () = sleep(STEP_PAUSE.max(began.elapsed() * REST_FACTOR)) => {}
            Some(()) = wait_for_cure(node, damaged.clone()) => pause_ms = 0,
        }
    }
}

/// A commit may replace the damaged page, and a repair or a defragmentation the whole file.
async fn wait_for_cure(node: &Node, damaged: Option<FileCheck>) -> Option<()> {
    let position = damaged?;
    loop {
        sleep(CURE_INTERVAL).await;
        if !matches!(check(node, position.clone()).await, Checked::Damaged(_)) {
            return Some(());
        }
    }
}

/// Returns the last step and its result.
async fn verify_file(node: &Node) -> (FileCheck, Checked) {
    let (mut position, mut repeated) = (FileCheck::default(), 0);
    loop {
        match check(node, position.clone()).await {
            Checked::Next(next) => (position, repeated) = (next, 0),
            Checked::Damaged(_) | Checked::Unknown if repeated < CONFIRMATIONS => repeated += 1,
            checked => return (position, checked),
        }
        sleep(STEP_PAUSE).await;
    }
}

async fn check(node: &Node, position: FileCheck) -> Checked {
    if node.is_stopping() {
        return Checked::Unknown;
    }
    let view = node.newest(Clearance::MEMBER);
    run_blocking(move || position.step(&view, STEP_BYTES)).await.unwrap_or(Checked::Unknown)
}

/// Returns the pause until the next pass, or `None` if the member stops.
async fn verify_rows(node: &Node) -> Option<u64> {
    let mut scrub = Scrub::default();
    while !node.is_stopping() {
        let view = node.newest(Clearance::MEMBER);
        let (step, next) = run_blocking(move || (scrub.step(&view), scrub)).await.ok()?;
        scrub = next;
        show_damage(node);
        if let Some(error) = step.error {
            error!(%error, advice = DOCTOR, "found damage while verifying the store");
        }
        if step.ends_pass {
            info!("damaged-rows" = step.damaged, "finished verifying the store");
            return Some(step.pause_ms);
        }
        sleep(Duration::from_millis(step.pause_ms)).await;
    }
    None
}
