//! Waiting calls of `Lock` and `Campaign` whose member stops: they leave their queues, and never take a winner's key.

use std::thread::JoinHandle;

use lockstep::proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest, StatusRequest};
use lockstep::proto::v3lockpb::LockRequest;
use prost::Message;
use tonic::{Code, Status};

use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::http2::{CANCEL, Frames, RST_STREAM, frame, grpc_call, grpc_head};
use crate::util::metrics::Page;
use crate::util::oracle;
use crate::util::wait::eventually;

const LOCK: &str = "/v3lockpb.Lock/Lock";
/// Its request begins with the fields of a `LockRequest`.
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";

/// Begins a call, and waits for its key.
fn contend(cluster: &Cluster, at: usize, path: &'static str, lease: i64) -> JoinHandle<Result<(), Status>> {
    let (client, request) = (cluster.client(at), LockRequest { name: "job".into(), lease }.encode_to_vec());
    // A repeated call has its lease already.
    let _ = client.lease_grant(LeaseGrantRequest { id: lease, ttl: 3_600 });
    let call = std::thread::spawn(move || client.call_raw(path, &request, 1).map(drop));
    eventually("its key", || has_key(cluster, at, lease));
    call
}

fn has_key(cluster: &Cluster, at: usize, lease: i64) -> bool {
    cluster.value(at, format!("job/{lease}")).is_some()
}

#[test]
fn a_clean_stop_lets_waiters_leave() {
    let mut cluster = Cluster::lockstep(3, &[]);
    let (leader, other) = (cluster.leader(), (cluster.leader() + 1) % 3);
    contend(&cluster, leader, LOCK, 1).join().expect("a call").expect("the lock");
    let waiters = [contend(&cluster, leader, LOCK, 2), contend(&cluster, leader, CAMPAIGN, 3)];
    cluster.members[leader].terminate();
    let codes = waiters.map(|call| call.join().expect("a call").expect_err("the member has stopped").code());
    assert_eq!(codes, [Code::Unavailable; 2]);
    assert_eq!([1, 2, 3].map(|lease| has_key(&cluster, other, lease)), [true, false, false]);
}

/// The keys are committed after their calls have failed, and were the oldest ones for as long as their leases lived.
#[test]
fn calls_that_fail_in_an_outage_leave_no_key() {
    let mut cluster = Cluster::lockstep(3, &[]);
    let leader = cluster.leader();
    let client = cluster.client(leader);
    (1..=2).for_each(|id| drop(client.lease_grant(LeaseGrantRequest { id, ttl: 3_600 }).expect("a lease")));
    (1..=2).for_each(|nth| cluster.members[(leader + nth) % 3].kill());
    let calls = [(LOCK, 1), (CAMPAIGN, 2)].map(|(path, lease)| {
        let (client, request) = (cluster.client(leader), LockRequest { name: "job".into(), lease }.encode_to_vec());
        std::thread::spawn(move || client.call_raw(path, &request, 1).map(drop))
    });
    calls.into_iter().for_each(|call| drop(call.join().expect("a call").expect_err("there is no quorum")));
    cluster.members[(leader + 1) % 3].spawn();
    let put = PutRequest { key: "later".into(), ..Default::default() };
    eventually("the quorum is back", || client.put(put.clone()));
    eventually("the keys are gone", || !has_key(&cluster, leader, 1) && !has_key(&cluster, leader, 2));
}

/// Each call went on in a task of its own, and sent a txn through the log when the quorum was back.
#[test]
fn calls_that_are_abandoned_without_a_leader_write_nothing() {
    const CALLS: u32 = 200;
    let mut cluster = Cluster::lockstep(3, &[]);
    let last = cluster.leader();
    let client = cluster.client(last);
    client.lease_grant(LeaseGrantRequest { id: 1, ttl: 3_600 }).expect("a lease");
    let status = || client.status(StatusRequest {}).expect("a status");
    (1..=2).for_each(|nth| cluster.members[(last + nth) % 3].kill());
    eventually("no leader", || status().leader == 0);
    let index = status().raft_index;

    let member = &cluster.members[last];
    let pending = || Page::of(&member.client_url()).value("etcd_server_proposals_pending");
    let mut frames = Frames::connect(&member.client_url(), 65_535);
    let request = LockRequest { name: "job".into(), lease: 1 }.encode_to_vec();
    for nth in 0..CALLS {
        frames.send(&grpc_call(2 * nth + 1, &grpc_head([LOCK, CAMPAIGN][nth as usize % 2], &[]), &request));
    }
    eventually("the calls are proposed", || pending() > 0.0);
    (0..CALLS).for_each(|nth| frames.send(&frame(RST_STREAM, 0, 2 * nth + 1, &CANCEL.to_be_bytes())));
    eventually("the calls have ended", || pending() == 0.0);

    cluster.members[(last + 1) % 3].spawn();
    eventually("the quorum is back", || client.put(PutRequest { key: "later".into(), ..Default::default() }));
    let entries = status().raft_index - index;
    assert!(entries < u64::from(CALLS) / 10 && !has_key(&cluster, last, 1), "{entries} entries");
}

/// The first call's member is paused while the client wins at another member, and is then stopped.
#[test]
fn a_late_clean_up_spares_the_key_of_a_repeated_call() {
    for program in [Kind::Lockstepd.program(), oracle::previous()].into_iter().flatten() {
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[STEADY]).expect("lockstepd is built");
        cluster.members[0].run_as(&program);
        cluster.start_all();
        let paused = if cluster.leader() == 1 { 2 } else { 1 };
        contend(&cluster, 0, LOCK, 1).join().expect("a call").expect("the lock");
        let first = contend(&cluster, paused, LOCK, 2);
        cluster.members[paused].wait_idle();
        cluster.members[paused].signal(libc::SIGSTOP);
        // The paused member gets to the release only after these, so its stop comes first.
        (0..8).for_each(|_| cluster.set(0, "large", vec![0; 1 << 20]));
        let release = DeleteRangeRequest { key: "job/1".into(), ..Default::default() };
        cluster.client(0).delete_range(release).expect("the release");
        contend(&cluster, 0, LOCK, 2).join().expect("a call").expect("the lock");
        [libc::SIGTERM, libc::SIGCONT].into_iter().for_each(|signal| cluster.members[paused].signal(signal));
        cluster.members[paused].wait_end();
        println!("the first call: {:?}", first.join().expect("a call"));
        assert!(has_key(&cluster, 0, 2), "the holder at {} has lost its key", program.display());
    }
}
