//! Tests of the log messages about changes of leader. Lockstep takes their wording from etcd, because people and
//! scripts search for it.

use lockstep::proto::etcdserverpb::StatusRequest;
use serde_json::Value;

use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::cluster::Cluster;
use crate::util::wait::eventually;

/// The messages about leaders that member `i` has logged so far.
fn said(cluster: &Cluster, i: usize) -> Vec<String> {
    let log = cluster.members[i].log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let raft = lines.filter(|line| line["logger"] == "raft" && line["level"] == "info");
    let words = raft.filter_map(|line| line["msg"].as_str().map(str::to_owned));
    words.filter(|words| words.starts_with("raft.node: ")).collect()
}

#[test]
fn every_member_logs_a_change_of_leader() {
    let mut cluster = Cluster::lockstep(3, &STEADY_WITHOUT_FSYNC);
    let ids = [0, 1, 2].map(|i| cluster.member_id(i));
    let leader = eventually("all members have logged the same leader", || {
        let status = cluster.client(0).status(StatusRequest {}).expect("a status");
        let (leader, term) = (status.leader, status.raft_term);
        let expected = ids.map(|id| Some(format!("raft.node: {id:x} elected leader {leader:x} at term {term}")));
        let found = [0, 1, 2].map(|i| said(&cluster, i).pop());
        if found == expected { Ok(leader) } else { Err(format!("{found:?}, not {expected:?}")) }
    });
    let leads = ids.iter().position(|id| *id == leader).expect("it is one of them");
    let others: Vec<usize> = (0..3).filter(|i| *i != leads).collect();
    cluster.members[leads].kill();
    for i in others {
        let id = ids[i];
        let is_lost = |line: &String| line.starts_with(&format!("raft.node: {id:x} lost leader {leader:x} at term "));
        let is_next = |line: &String| {
            let elected = line.starts_with(&format!("raft.node: {id:x} elected leader "));
            let changed = line.starts_with(&format!("raft.node: {id:x} changed leader from {leader:x} to "));
            changed || elected && !line.contains(&format!(" leader {leader:x} "))
        };
        eventually("the next leader is logged", || said(&cluster, i).last().is_some_and(is_next));
        let lines = said(&cluster, i);
        assert!(lines.iter().any(|line| is_lost(line) || line.contains(" changed leader from ")), "{lines:?}");
        assert!(lines.len() < 20, "{lines:?}");
    }
}
