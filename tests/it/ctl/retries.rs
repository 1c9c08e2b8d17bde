//! Which calls `lockstepctl` repeats at another endpoint. `tests/paused/client.rs` has the times and counts.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tonic::Status;

use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;

/// Two endpoints. The first refuses every call. The second leads to the member, but only after such a refusal.
async fn endpoints(refusal: Status, member: String, distance: Duration) -> [String; 2] {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (first, second, refused) = (bind().await, bind().await, Arc::new(Notify::new()));
    let addresses = [&first, &second].map(|port| port.local_addr().expect("an address").to_string());
    let has_refused = refused.clone();
    let refuse = move || {
        refused.notify_one();
        std::future::ready(refusal.clone().into_http::<Body>())
    };
    tokio::spawn(axum::serve(first, axum::Router::new().fallback(refuse)).into_future());
    tokio::spawn(async move {
        has_refused.notified().await;
        while let Ok((mut near, _)) = second.accept().await {
            let mut far = TcpStream::connect(member.trim_start_matches("http://")).await.expect("the member");
            tokio::spawn(async move {
                tokio::time::sleep(distance).await;
                tokio::io::copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    addresses
}

#[test]
fn a_call_goes_to_the_next_endpoint_unless_it_could_happen_twice() {
    let cluster = Cluster::lockstep(1, &[]);
    let (runtime, ctl) = (Runtime::new().expect("a runtime"), Ctl::within(cluster.dir()));
    let two = |refusal: &Status, distance_ms| {
        runtime.block_on(endpoints(
            refusal.clone(),
            cluster.members[0].client_url(),
            Duration::from_millis(distance_ms),
        ))
    };
    let lease = Ctl::of(&cluster).json("lease grant 600")["ID"].as_i64().expect("a lease");
    let renew = format!("lease keep-alive --once {lease:x}");
    let learner = Status::failed_precondition("etcdserver: rpc not supported for learner");
    // The refusal, the commands that succeed after it, and those that fail.
    let cases: [(Status, &[&str], &[&str]); 6] = [
        (learner.clone(), &["get a", "get --stream a", "put a 1", "user add u:p", "--user=u:p del a", &renew], &[]),
        (Status::unavailable("there is no connection available"), &["get a", "put a 1"], &[]),
        (Status::unavailable("etcdserver: no leader"), &["get a", "member list", &renew], &["put a 1", "role add r"]),
        (Status::deadline_exceeded("at a proxy"), &["get a"], &["put a 1"]),
        (Status::cancelled("at a proxy"), &["lease list"], &["del a"]),
        (Status::resource_exhausted("etcdserver: too many requests"), &[], &["get a", "put a 1"]),
    ];
    for (refusal, succeed, fail) in cases {
        let at_both = |line| format!("--endpoints={} {line}", two(&refusal, 0).join(","));
        succeed.iter().for_each(|line| drop(ctl.ok(&at_both(line))));
        fail.iter().for_each(|line| drop(ctl.fails(&at_both(line), refusal.message())));
    }
    ctl.ok(&format!("--endpoints={} put distant 1", two(&learner, 200).join(",")));
    let alone = ctl.fails(&format!("--endpoints={} get a", two(&learner, 0)[0]), learner.message());
    assert_eq!(alone.matches("retrying of unary invoker failed").count(), 1, "{alone}");
    // Only the member knows that this revision is compacted.
    Ctl::of(&cluster).ok("compaction 3");
    ctl.fails(&format!("--endpoints={} watch a --rev 1", two(&learner, 0).join(",")), "compacted");
}
