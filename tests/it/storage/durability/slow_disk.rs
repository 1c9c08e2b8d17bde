//! A slow disk of the leader delays clients only while it is part of every majority.

use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::DefragmentRequest;

use super::{prepare, strace, strace_works};
use crate::migration::mixed::start::{clients, lead};
use crate::util::cluster::STEADY;
use crate::util::leadership::across_elections;
use crate::util::request::{get, get_all};
use crate::util::wait::eventually;

const DELAY: Duration = Duration::from_millis(500);
const PUTS: u32 = 40;

#[test]
fn writes_wait_for_a_majority_of_disks_and_not_for_the_leaders() {
    if !strace_works() {
        return;
    }
    let mut cluster = prepare(3);
    let slowly = strace("--inject=fdatasync,fsync:delay_exit=500000");
    for (member, prefix) in cluster.members.iter_mut().zip([&slowly[..], &[], &[]]) {
        member.add_flags(&[STEADY]);
        member.run_under(prefix);
        member.spawn();
    }
    lead(&clients(&cluster), 0);
    let client = cluster.client(0);
    // If each of these puts waited for an fsync of the leader, none of them could be faster than that.
    let mut fastest = Duration::MAX;
    for n in 0..PUTS {
        let start = Instant::now();
        client.set(format!("k{n}"), "v");
        fastest = fastest.min(start.elapsed());
    }
    assert!(fastest < DELAY, "the fastest put took {fastest:?}");

    // Without a follower, the leader's own disk is part of every majority.
    cluster.members[1].kill();
    let start = Instant::now();
    client.set("k", "v");
    assert!(start.elapsed() >= DELAY, "a put was answered after {:?}", start.elapsed());

    cluster.members[0].kill();
    cluster.members[0].run_under(&[]);
    cluster.members[0].spawn();
    eventually("the member answers a read", || cluster.client(0).range(get("up")));
    let found = across_elections(&cluster.members[0].client_url(), || cluster.client(0).range(get_all()));
    assert_eq!(found.count, i64::from(PUTS) + 1);
}

/// The defragmentation first commits the put, and that commit waits for the log.
#[test]
fn a_commit_that_waits_for_the_log_does_not_wait_for_its_interval() {
    if !strace_works() {
        return;
    }
    let mut cluster = prepare(3);
    let slowly = strace("--inject=fdatasync:delay_exit=300000");
    for (member, prefix) in cluster.members.iter_mut().zip([&[][..], &[], &slowly]) {
        member.add_flags(&[STEADY, "--backend-batch-interval=1h"]);
        member.run_under(prefix);
        member.spawn();
    }
    lead(&clients(&cluster), 0);
    let client = cluster.client(2);
    client.set("k", "v");
    client.defragment(DefragmentRequest {}).expect("the defragmentation ends");
}
