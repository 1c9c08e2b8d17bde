//! `--replica`: keeps the cluster informed of this member's role, and handles its times without a leader.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::leaderless::STREAM_ELECTIONS;
use lockstep_core::member::membership::{Member, replica};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{corruption, versions};
use crate::node::Node;
use crate::node::threads::Fatal;

/// Each check makes the voters hash their stores, so a link that flaps must not cause many.
const CHECK_PAUSE: Duration = Duration::from_secs(60);

/// Call this once the member has published its attributes. Runs until the member stops.
pub(crate) async fn keep_role(node: Arc<Node>, name: String, client_urls: Vec<String>) {
    let (mut memberships, mut stopping) = (node.watch_membership(), node.watch_stopping());
    let mut before = Vec::new();
    loop {
        let membership = memberships.borrow_and_update().clone();
        let Some(own) = membership.member(node.member_id) else { return };
        if !own.is_learner {
            return warn!("this member is a voter: remove --replica, or it returns without a vote if it has to rejoin");
        }
        let unaware = Vec::from_iter(replica::unaware(&membership).filter(|it| *it != own).map(Member::shown));
        if !replica::has_flag(&membership, own.id) || before.iter().any(|member| !unaware.contains(member)) {
            // A store that an unaware member has written lacks the role. So does each snapshot of it.
            versions::publish(&node, &name, &client_urls).await;
        } else if unaware != before {
            warn!(
                members = unaware.join(", "),
                "these members may run etcd or an earlier release, and then take this replica for an ordinary learner: \
                 it counts against their --max-learners, and their --auto-promote-learners gives it a vote"
            );
        }
        before = unaware;
        tokio::select! {
            changed = memberships.changed() => if changed.is_err() { return },
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// Returns when a replica that has served before finds no leader after its start. Its site may have no other member.
pub(crate) async fn until_cut_off(node: &Node, election: Duration) {
    loop {
        sleep(election * STREAM_ELECTIONS as u32).await;
        let has_served = node.is_replica() && node.membership().has_announced(node.member_id);
        if has_served && node.status().leader == 0 {
            return warn!("this replica finds no leader, and serves what it has: serializable reads and watches");
        }
    }
}

/// Compares a replica's data with the voters' after its start, and after it was cut off. Voters that have returned to
/// old copies meanwhile use their terms again, so the logs can seem to match.
pub(crate) async fn check_returns(node: Arc<Node>, election: Duration, give_up: Fatal) {
    let mut is_start = node.revision() > 1;
    let wait = || {
        let (node, is_start) = (node.clone(), std::mem::take(&mut is_start));
        async move {
            let mut leader = node.watch_leader();
            let lasting_loss = async {
                while leader.wait_for(|id| *id == 0).await.is_ok()
                    && timeout(election, leader.wait_for(|id| *id != 0)).await.is_ok()
                {}
            };
            if !is_start {
                tokio::join!(lasting_loss, sleep(CHECK_PAUSE));
            }
            // A leader would raise alarms that nobody has asked for. Beside an etcd, no repair could follow.
            let applies = || {
                let membership = node.membership();
                replica::is_replica(&membership, node.member_id) && replica::unaware(&membership).next().is_none()
            };
            while !applies() || node.confirm().await.is_err() {
                sleep(election).await;
            }
        }
    };
    corruption::check_after(node.clone(), wait, give_up).await;
}
