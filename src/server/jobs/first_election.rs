//! `--initial-election-tick-advance`: shortens the wait for the first election after a start.
//!
//! A member waits for a leader's heartbeat before it campaigns, at least for the election timeout. When most members
//! have just started, there is no leader to wait for, and a long timeout would only delay the cluster.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::raft::Input;
use tracing::info;

use crate::node::Node;
use crate::peer::Transport;

/// How long the connections to other members may take. Later, the election timeout has passed anyway, or most members
/// are down.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A leader that does exist has this many heartbeats to show it, as in etcd.
const TICKS_LEFT: u64 = 2;

/// Advances the election timer as soon as this member is connected to a quorum, unless there is a leader. `tick` is
/// the heartbeat interval.
pub(crate) async fn advance(
    node: Arc<Node>,
    transport: Transport,
    tick: Duration,
    election_ticks: u64,
    is_enabled: bool,
) {
    let connected = async {
        let mut is_announced = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // A new member learns from its log who the others are.
            let voters = node.membership().members().filter(|member| !member.is_learner).count();
            // The only member campaigns at once.
            if voters <= 1 {
                continue;
            }
            if !is_enabled {
                info!("election-ticks" = election_ticks, "skipping initial election tick advance");
                return false;
            }
            if !is_announced {
                is_announced = true;
                info!("election-ticks" = election_ticks, "starting initial election tick advance");
            }
            if transport.active_peers() >= voters / 2 {
                return true;
            }
        }
    };
    let is_connected = tokio::time::timeout(CONNECT_LIMIT, connected).await.unwrap_or(false);
    let ticks = election_ticks.saturating_sub(TICKS_LEFT);
    if !is_connected || node.status().leader != 0 || ticks == 0 || node.is_learner() {
        return;
    }
    info!(
        "local-member-id" = %format_args!("{:x}", node.member_id),
        "forward-ticks" = ticks,
        "forward-duration" = ?tick * ticks as u32,
        "election-ticks" = election_ticks,
        "election-timeout" = ?tick * election_ticks as u32,
        "active-remote-members" = transport.active_peers(),
        "initialized peer connections; fast-forwarding election ticks"
    );
    node.mailbox.inputs((0..ticks).map(|_| Input::Tick).collect());
}
