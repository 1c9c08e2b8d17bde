//! A slow disk of the leader delays clients only while it is part of every majority.

use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep::proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::process::{Member, members};
use super::{channel, put, read_all, runtime, server, strace, strace_works, wait_up};

const DELAY: Duration = Duration::from_millis(500);
const PUTS: u32 = 40;

#[test]
fn writes_wait_for_a_majority_of_disks_and_not_for_the_leaders() {
    let Some(program) = server().filter(|_| strace_works()) else { return };
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut cluster = members(&program, 3, folder.path());
    let slowly = strace("--inject=fdatasync,fsync:delay_exit=500000");
    for (member, prefix) in cluster.iter_mut().zip([&slowly[..], &[], &[]]) {
        member.add_flags(&["--election-timeout=3000"]);
        member.start(prefix);
    }
    runtime().block_on(async {
        let mut kv = wait_up(&mut cluster[0]).await;
        make_first_lead(&cluster).await;
        // If each of these puts waited for an fsync of the leader, none of them could be faster than that.
        let mut fastest = Duration::MAX;
        for n in 0..PUTS {
            let start = Instant::now();
            put(&mut kv, format!("k{n}"), "v").await.expect("a put");
            fastest = fastest.min(start.elapsed());
        }
        assert!(fastest < DELAY, "the fastest put took {fastest:?}");

        // Without a follower, the leader's own disk is part of every majority.
        cluster[1].kill();
        let start = Instant::now();
        put(&mut kv, "k", "v").await.expect("a put");
        assert!(start.elapsed() >= DELAY, "a put was answered after {:?}", start.elapsed());

        cluster[0].kill();
        cluster[0].start(&[]);
        let found = read_all(&mut wait_up(&mut cluster[0]).await, "k").await.expect("a linearizable read");
        assert_eq!(found.len(), PUTS as usize + 1);
    });
}

async fn make_first_lead(cluster: &[Member]) {
    let client = |member: &Member| MaintenanceClient::new(channel(&member.endpoint, Duration::from_secs(10)));
    let deadline = Instant::now() + Duration::from_secs(40);
    loop {
        let status = client(&cluster[0]).status(StatusRequest {}).await.expect("a status").into_inner();
        let target_id = status.header.expect("a header").member_id;
        if status.leader == target_id {
            return;
        }
        assert!(Instant::now() < deadline, "the first member does not lead:\n{}", cluster[0].log_end());
        for other in &cluster[1..] {
            // Only the leader accepts this.
            let _ = client(other).move_leader(MoveLeaderRequest { target_id }).await;
        }
    }
}
