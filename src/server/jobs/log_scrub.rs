//! Verifies the log in the background. With `--auto-repair`, a damaged segment is released as soon as the durable store
//! has its entries, so that the next boot does not need it. A follower that lacks these entries gets a snapshot.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::apply;
use lockstep_core::member::jobs::scrub::{STEP_BYTES, STEP_PAUSE_MS, log_pause_ms, may_release_damage};
use lockstep_core::member::raft::Input;
use lockstep_core::member::repair::DOCTOR;
use lockstep_core::wal::{Damaged, Reader, Verifier};
use tokio::time::{sleep, timeout};
use tracing::{error, info};

use crate::node::{Clearance, Node};
use crate::pool::blocking::run_blocking;
use crate::telemetry::repairs::Repair;

pub(super) const STEP_PAUSE: Duration = Duration::from_millis(STEP_PAUSE_MS);
/// After a pass, a request for the next one waits so many times as long as the pass has taken.
pub(super) const REST_FACTOR: u32 = 4;
const RELEASE_ATTEMPTS: usize = 20;
const RELEASE_PAUSE: Duration = Duration::from_millis(300);

/// Runs until the member stops.
pub(crate) async fn run(node: Arc<Node>, log: Reader, repairs: bool) {
    let mut read_bytes = 0;
    while !node.is_stopping() {
        let _ = timeout(Duration::from_millis(log_pause_ms(read_bytes)), node.upkeep.log_passes.asked()).await;
        let began = Instant::now();
        let Some(pass) = verify(log.clone()).await else { return };
        let (took, damage) = (began.elapsed(), pass.damaged.as_ref().map(|damaged| damaged.error.to_string()));
        match &damage {
            _ if damage == node.upkeep.seen().log_damage => {}
            Some(error) => error!(error, advice = DOCTOR, "the log is damaged, and a restart would fail"),
            None => info!("the log has no known damage any more"),
        }
        node.upkeep.note(|seen| (seen.log_damage, seen.log_verified) = (damage, began));
        node.upkeep.log_passes.end(began);
        read_bytes = pass.read_bytes;
        if let Some(damaged) = pass.damaged.filter(|_| repairs)
            && release(&node, &damaged).await
        {
            node.telemetry.repaired(Repair::Log, "released a damaged segment, whose entries the store has");
            node.upkeep.note(|seen| seen.log_damage = None);
        }
        sleep(STEP_PAUSE.max(took * REST_FACTOR)).await;
    }
}

async fn verify(log: Reader) -> Option<Verifier> {
    let (mut pass, mut goes_on) = (Verifier::new(log), true);
    while goes_on {
        let steps = pass.read_bytes / STEP_BYTES as u64;
        (goes_on, pass) = run_blocking(move || (pass.step(STEP_BYTES as u64), pass)).await.ok()?;
        if pass.read_bytes / STEP_BYTES as u64 > steps {
            sleep(STEP_PAUSE).await;
        }
    }
    Some(pass)
}

/// Returns whether the segment is gone. Consensus releases only what the durable store has.
async fn release(node: &Node, damaged: &Damaged) -> bool {
    for _ in 0..RELEASE_ATTEMPTS {
        let (status, seen) = (node.status(), node.upkeep.seen());
        let is_safe = seen.files_lost.is_none()
            && seen.store_damage.is_none()
            && may_release_damage(&node.newest(Clearance::MEMBER), seen.free_bytes[1]);
        if damaged.is_released() || !is_safe || status.leader == 0 {
            break;
        }
        match damaged.retire().filter(|next| *next < status.applied) {
            Some(next) => {
                node.mailbox.apply(apply::Input::Commit);
                node.mailbox.consensus(Input::ObsoleteLog(next));
            }
            None => node.propose_nothing(),
        }
        sleep(RELEASE_PAUSE).await;
    }
    damaged.is_released()
}
