//! Real members with large values: a transfer that breaks, and a value that is damaged on the disk.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use lockstep::member::boot::{SNAP_DIR, STORE_PATH};
use lockstep::proto::etcdserverpb::{HashKvRequest, PutRequest, RangeRequest};
use tonic::Code;

use crate::membership::retry;
use crate::util::disks::Disks;
use crate::util::load::wait_until;
use crate::util::metrics::Page;
use crate::util::noise;
use crate::util::process::{Cluster, Kind};
use crate::util::release::{LOG_RELEASES, write_until_released};

fn put(cluster: &Cluster, key: &str, value: Vec<u8>) {
    let request = PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    retry("a put", || cluster.client(0).put(request.clone()));
}

#[test]
fn the_next_leader_resumes_a_broken_transfer() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1", LOG_RELEASES];
    let mut cluster = Cluster::start_with(Kind::Lockstepd, 3, &flags).expect("lockstepd is built");
    cluster.members[2].kill();
    // The first rows fit into the first packet, and the others are more than the buffers between two members hold.
    for (nth, bytes) in [2_000; 3].into_iter().chain([1_000_000; 50]).enumerate() {
        put(&cluster, &format!("key{nth}"), noise(bytes));
    }
    write_until_released(&cluster, &[0, 1], || put(&cluster, "last", Vec::new()));

    let (disks, dir) = (Disks::of(&mut cluster.members[2]), cluster.members[2].data_dir.join(SNAP_DIR));
    let files = || dir.read_dir().expect("the folder").count();
    disks.slow_down(".snap.store", Duration::from_secs(1));
    cluster.members[2].spawn();
    wait_until("the transfer has begun", || files() > 1);
    let is_sending =
        |i: usize| Page::of(&cluster.members[i].client_url()).sum("etcd_network_snapshot_send_inflights_total");
    let (sender, other) = if is_sending(0) > 0.0 { (0, 1) } else { (1, 0) };
    cluster.members[sender].kill();
    disks.repair();

    cluster.members[2].wait_ready();
    let hash = |i| retry("a hash", || cluster.client(i).hash_kv(HashKvRequest::default())).hash;
    wait_until("the hashes agree", || hash(2) == hash(other));
    assert!(cluster.members[other].log().contains("resuming database snapshot"), "{}", cluster.members[other].log());
    wait_until("only the store is left", || files() == 1);
}

#[test]
fn a_member_starts_with_a_damaged_value_and_finds_it() {
    let mut cluster = Cluster::start(Kind::Lockstepd, 1).expect("lockstepd is built");
    let (value, path) = (noise(2_000), cluster.members[0].data_dir.join(STORE_PATH));
    let find = || std::fs::read(&path).expect("the store").windows(64).position(|bytes| *bytes == value[..64]);
    put(&cluster, "damaged", value.clone());
    put(&cluster, "sound", vec![b'v'; 2_000]);
    wait_until("the value is in the store", || find().is_some());
    cluster.members[0].terminate();
    let file = std::fs::File::options().write(true).open(&path).expect("the store");
    file.write_all_at(&[!value[0]], find().expect("it stays") as u64).expect("a byte");

    cluster.members[0].restart();
    let get = |key: &'static str| cluster.client(0).range(RangeRequest { key: key.into(), ..Default::default() });
    assert_eq!(get("damaged").expect_err("it is not served").code(), Code::DataLoss);
    assert_eq!(get("sound").expect("its neighbour is").kvs[0].value, vec![b'v'; 2_000]);
    let member = &cluster.members[0];
    wait_until("the store is verified", || member.log().contains("finished verifying the store"));
    assert!(member.log().contains(r#"\"damaged\""#), "{}", member.log());
    assert!(member.log().contains("the store has format 3"), "{}", member.log());
    assert_eq!(Page::of(&member.client_url()).value("lockstep_store_damaged_rows"), 1.0);
}
