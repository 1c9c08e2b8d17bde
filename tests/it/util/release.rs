//! Waits until members have released their log, so that a member that was away needs a snapshot.

use lockstep::proto::etcdserverpb::StatusRequest;
use serde_json::Value;

use super::cluster::{Cluster, Member};
use super::wait::eventually;

/// With this flag, a member logs each release.
pub const LOG_RELEASES: &str = "--log-level=debug";

/// Calls `write` until the members `running` have released all entries that are committed now. A member releases
/// entries after its store has committed them, and a leader waits until an absent follower counts as unreachable.
pub fn write_until_released(cluster: &Cluster, running: &[usize], mut write: impl FnMut()) {
    write();
    let committed = |i: &usize| cluster.client(*i).status(StatusRequest {}).expect("a status").raft_index;
    let index = running.iter().map(committed).max().expect("a member runs");
    eventually("the log is released", || {
        (0..5).for_each(|_| write());
        running.iter().all(|i| released(&cluster.members[*i]) > index)
    });
}

fn released(member: &Member) -> u64 {
    let log = member.log();
    let lines = log.lines().filter(|line| line.contains("compacted Raft logs"));
    lines.filter_map(|line| serde_json::from_str::<Value>(line).ok()?["compact-index"].as_u64()).max().unwrap_or(0)
}
