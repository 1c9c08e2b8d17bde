//! A cluster that keeps its leader on a busy machine, for tests in which no request may fail.

use lockstep::proto::etcdserverpb::MoveLeaderRequest;

use super::cluster::{Cluster, Kind, Member};
use super::wait::eventually;

/// Starts three members, of which member 0 leads. Only member 1 has a short election timeout: it wins the first
/// election, and later finds no votes. The shortest lease at the other members has 30 s.
pub fn three_members(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, flags).expect("lockstepd is built with the tests");
    for i in [0, 2] {
        cluster.members[i].add_flags(&["--election-timeout=20000"]);
    }
    cluster.members.iter_mut().for_each(Member::spawn);
    cluster.members.iter_mut().for_each(Member::wait_ready);
    let target_id = cluster.member_id(0);
    eventually("member 0 leads", || {
        // Only the leader accepts the request.
        (1..3).for_each(|i| drop(cluster.client(i).move_leader(MoveLeaderRequest { target_id })));
        (0..3).all(|i| cluster.leader_id(i) == target_id)
    });
    cluster
}
