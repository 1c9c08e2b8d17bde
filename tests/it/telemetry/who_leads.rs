//! Tests of the log messages about changes of leader. Lockstep takes their wording from etcd, because people and
//! scripts search for it.

use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::StatusRequest;
use serde_json::Value;

use crate::util::cluster::{Cluster, Kind};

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
    let mut cluster = Cluster::start(Kind::Lockstepd, 3).expect("lockstepd is built");
    let status = |i: usize| cluster.client(i).status(StatusRequest {}).expect("a status");
    let ids: Vec<u64> = (0..3).map(|i| status(i).header.expect("a header").member_id).collect();
    let (leader, term) = (status(0).leader, status(0).raft_term);
    for (i, id) in ids.iter().enumerate() {
        let line = format!("raft.node: {id:x} elected leader {leader:x} at term {term}");
        assert_eq!(said(&cluster, i).last(), Some(&line));
    }
    let leads = ids.iter().position(|id| *id == leader).expect("it is one of them");
    let others: Vec<usize> = (0..3).filter(|i| *i != leads).collect();
    cluster.members[leads].kill();
    let deadline = Instant::now() + Duration::from_secs(60);
    for i in others {
        let id = ids[i];
        let is_lost = |line: &String| line.starts_with(&format!("raft.node: {id:x} lost leader {leader:x} at term "));
        let is_next = |line: &String| {
            let elected = line.starts_with(&format!("raft.node: {id:x} elected leader "));
            let changed = line.starts_with(&format!("raft.node: {id:x} changed leader from {leader:x} to "));
            changed || elected && !line.contains(&format!(" leader {leader:x} "))
        };
        while !said(&cluster, i).last().is_some_and(is_next) {
            assert!(Instant::now() < deadline, "{:?}", said(&cluster, i));
            std::thread::sleep(Duration::from_millis(50));
        }
        let lines = said(&cluster, i);
        assert!(lines.iter().any(|line| is_lost(line) || line.contains(" changed leader from ")), "{lines:?}");
        assert!(lines.len() < 20, "{lines:?}");
    }
}
