//! Carries out the [skip](lockstep_core::member::skip) of a new history, before the member serves.

use std::time::{Duration, Instant};

use lockstep_core::member::skip::{self, Step};
use lockstep_host::text::time;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::running::Running;
use crate::auth::caller::Caller;
use crate::node::Clearance;

const PAUSE: Duration = Duration::from_millis(10);
/// A proposal is lost if the leader changes. A second one is harmless.
const PATIENCE: Duration = Duration::from_secs(1);

/// Call this after the member's publication.
pub(super) async fn until_skipped(Running { node, transport, .. }: &Running) {
    let (published, before) = (Instant::now(), node.revision());
    let is_connected = |id| transport.active_since(id).is_some();
    let mut is_planned = false;
    loop {
        let waited_ms = published.elapsed().as_millis() as u64;
        let view = node.newest(Clearance::MEMBER);
        let step = skip::next_step(&view, &node.membership(), is_connected, waited_ms, time::unix_ms());
        drop(view);
        match step {
            Ok(Step::Serve) => break,
            Ok(Step::Wait) => sleep(PAUSE).await,
            Ok(Step::Propose(request)) => {
                if let Ok(Err(_)) = timeout(PATIENCE, node.propose(&Caller::Member, *request)).await {
                    sleep(PATIENCE / 10).await;
                }
            }
            Err(error) => {
                warn!(%error, "failed to read whether this history must skip revisions; not serving yet");
                sleep(PATIENCE).await;
            }
        }
        is_planned = true;
    }
    if is_planned && node.revision() > before {
        info!(from = before, to = node.revision(), "skipped the revisions that a former cluster can have used");
    }
}
