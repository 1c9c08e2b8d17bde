//! The archive in a real S3 server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::PutRequest;
use parking_lot::Mutex;

use super::answers::check_contract;
use super::{Archived, mock};
use crate::util::cluster::{Cluster, Kind};
use crate::util::s3::S3;
use crate::util::wait::eventually;

/// Far above the goal, for a busy machine. `make bench-archive` measures the loss.
const MOST_LOST: Duration = Duration::from_secs(15);

#[test]
fn a_cluster_that_loses_all_disks_under_load_is_restored() {
    let Some(s3) = S3::start() else { return };
    let cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("lockstepd is built");
    let mut archived = Archived::start_at(cluster, "s3://backups/some/prefix", &[], &s3.env());
    let [.., (_, endpoint), _] = s3.env();
    check_contract(&mock::open("s3://backups/contract", &endpoint, &s3.env()).expect("a client"));
    let (ctl, url) = (archived.ctl.clone(), archived.url.clone());
    let leader = archived.cluster.leader();
    let (client, acknowledged) = (archived.cluster.client((leader + 1) % 3), Arc::new(Mutex::new(Vec::new())));
    let times = acknowledged.clone();
    // The values count up, so the restored one tells what is lost. The writer ends when the test drops `acknowledged`.
    let writer = std::thread::spawn(move || {
        while Arc::strong_count(&times) > 1 {
            let put =
                PutRequest { key: "count".into(), value: times.lock().len().to_string().into(), ..Default::default() };
            if client.put(put).is_ok() {
                times.lock().push(Instant::now());
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    });
    let progress = || {
        let before = acknowledged.lock().len();
        eventually("more writes", || acknowledged.lock().len() > before + 100);
    };
    s3.signal(libc::SIGSTOP);
    progress();
    archived.cluster.members[leader].kill();
    progress();
    s3.signal(libc::SIGCONT);
    archived.cluster.members[leader].restart();
    let revision = ctl.revision();
    eventually("the next leader catches up", || {
        archived.ranges().concat().last().is_some_and(|last| last.1 >= revision)
    });
    assert_eq!(archived.ranges().concat().len(), 1, "one timeline without a gap");
    progress();
    archived.lose_all();
    let times = acknowledged.lock().clone();
    drop(acknowledged);
    writer.join().expect("the writer ends");

    ctl.ok(&format!("archive verify {url}"));
    archived.restore("");
    let count: usize = ctl.ok("get count --print-value-only").trim().parse().expect("a number");
    let lost = times[times.len() - 1] - times[count.min(times.len() - 1)];
    assert!(lost < MOST_LOST && count >= 200, "{lost:?} are lost, from write {count} on");
    archived.wait();
    ctl.ok(&format!("archive prune {url} --timeline 1 --all --yes"));
    assert_eq!(archived.ranges().len(), 1);
    ctl.clone().with("AWS_SECRET_ACCESS_KEY", "wrong").fails(&format!("archive status {url}"), "403");
    ctl.fails("archive status s3://none/prefix", "Error: NoSuchBucket: ");
}
