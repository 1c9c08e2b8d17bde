//! Carries out the [skip](lockstep_core::member::skip) of a new history, before the member serves.

use std::time::Duration;

use lockstep_core::member::skip::{self, Plan, Step};
use lockstep_core::mvcc::read::Read;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::environment;
use crate::node::{Clearance, Node};
use crate::peer::Transport;

const PAUSE: Duration = Duration::from_millis(10);
/// A proposal is lost if the leader changes. A second one is harmless.
const PATIENCE: Duration = Duration::from_secs(1);

/// Runs the member's `publication`, which can end the plan, and then the skip.
pub(crate) async fn publish(node: &Node, transport: &Transport, publication: impl Future<Output = ()>) {
    let load_plan = || Plan::load(&*node.newest(Clearance::MEMBER)).ok().flatten();
    let restored = load_plan();
    publication.await;
    // The entries of a force may have been applied only now.
    let plan = restored.or_else(load_plan);
    let published = tokio::time::Instant::now();
    let is_connected = |id| transport.active_since(id).is_some();
    loop {
        let waited_ms = published.elapsed().as_millis() as u64;
        let view = node.newest(Clearance::MEMBER);
        let step = skip::next_step(
            &view,
            &node.membership(),
            is_connected,
            waited_ms,
            environment::unix_ns() as u64 / 1_000_000,
        );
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
    }
    let (Some(Plan::Skip { after, .. }), view) = (plan, node.newest(Clearance::MEMBER)) else { return };
    match view.skipped().pop().filter(|skipped| skipped.end > after) {
        Some(skipped) => {
            info!(from = after, to = skipped.end, "skipped the revisions that a former cluster can have used");
            skip::width_warning(after, skipped.end).inspect(|warning| warn!("{warning}"));
        }
        // A member that starts late cannot tell.
        None if view.compact_rev() > after => {}
        None => warn!(
            "this cluster skips no revisions, because a member runs etcd: restart the clients that have used the \
             former cluster"
        ),
    }
}
