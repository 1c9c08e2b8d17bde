//! Asks each new leader for a sample of its log, and stops this member if the core's [`Sample`] contradicts its own.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::jobs::log_check::{End, Finding, Sample};
use lockstep_core::wal;
use tokio::time::sleep;
use tracing::debug;

use crate::node::Node;
use crate::node::threads::Fatal;
use crate::peer::Transport;
use crate::pool::blocking::run_blocking;

const PAUSE: Duration = Duration::from_secs(1);

/// Call this before the first message of a leader can arrive. The job runs until the member stops.
pub(crate) fn start(node: &Arc<Node>, transport: &Transport, log: &wal::Reader, give_up: &Fatal) {
    tokio::spawn(run(node.clone(), transport.clone(), log.clone(), End::of(&node.status()), give_up.clone()));
}

async fn run(node: Arc<Node>, transport: Transport, log: wal::Reader, at_boot: End, give_up: Fatal) {
    let (mut leaders, mut stopping) = (node.watch_leader(), node.watch_stopping());
    let mut unchecked = Some(at_boot);
    loop {
        let leader = *leaders.borrow_and_update();
        // A leader is checked by its followers, and a replica makes a full comparison.
        if leader == node.member_id || node.is_replica() {
            unchecked = None;
        }
        if let Some(end) = unchecked.filter(|_| leader != 0) {
            match compare(&transport, &log, leader, end).await {
                Ok(Some(Finding::Differs { index, term })) => {
                    return give_up(format!(
                        "leader {leader:x} has another entry {index} of term {term} than this member: members have \
                         lost acknowledged writes, as after a start from volume snapshots or other old copies. Keep \
                         this directory, which may have these writes"
                    ));
                }
                Ok(Some(Finding::TooEarly)) => {}
                Ok(finding) => {
                    debug!(?finding, "compared the log with the leader's");
                    unchecked = None;
                }
                Err(error) => debug!(error, "failed to compare the log with the leader's"),
            }
        }
        tokio::select! {
            biased;
            Ok(()) = leaders.changed() => unchecked = unchecked.or(Some(End::of(&node.status()))),
            () = sleep(PAUSE), if unchecked.is_some() && leader != 0 => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// `None` if the leader is an etcd.
async fn compare(transport: &Transport, log: &wal::Reader, leader: u64, end: End) -> Result<Option<Finding>, String> {
    let (sample, log): (Option<Sample>, _) = (transport.log_sample(leader, end).await?, log.clone());
    run_blocking(move || sample.map(|sample| sample.compare(&log, end))).await.map_err(|error| error.to_string())
}
