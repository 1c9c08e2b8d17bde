//! Checkpoints of leases never reach an etcd. It would cut every later renewal to the time in the checkpoint, although
//! it answers with the full TTL.

use std::sync::Arc;

use lockstep::proto::etcdserverpb::*;
use lockstep::proto::leasepb::Lease;
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::lease::Table;
use lockstep_core::mvcc::{Bucket, Options, Store};
use lockstep_host::os::disk::RealDisk;
use prost::Message;

use super::convert;
use crate::recovery::snapshot::{restore, save};
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::wait::eventually;

const ID: i64 = 7;
const TTL_S: i64 = 5_000;
const REMAINING_S: i64 = 1_000;

/// A member with a lease that has a checkpoint. A leader would write that only after five minutes.
fn with_checkpoint() -> Cluster {
    let mut cluster = Cluster::lockstep(1, &[]);
    cluster.set(0, "k", "v");
    let member = &mut cluster.members[0];
    member.terminate();
    {
        let disk = Arc::new(RealDisk::new(&member.data_dir).expect("a data directory"));
        let (mut store, mut backend) = Store::open(disk, STORE_PATH, Options::default()).expect("its store");
        let lease = Lease { id: ID, ttl: TTL_S, remaining_ttl: REMAINING_S };
        store.bucket_put(Bucket::Lease, &Table::record_key(ID), &lease.encode_to_vec());
        backend.commit(&store.seal().expect("a lease")).expect("the disk works");
    }
    member.restart();
    assert!(has_checkpoint(&cluster), "members of Lockstep obey it");
    cluster
}

fn has_checkpoint(cluster: &Cluster) -> bool {
    let request = LeaseTimeToLiveRequest { id: ID, keys: false };
    let left_s = eventually("the time to live", || cluster.client(0).lease_time_to_live(request)).ttl;
    assert!(left_s > 0, "the lease is gone");
    left_s < 2 * REMAINING_S
}

#[test]
fn exports_and_snapshots_have_no_checkpoints() {
    let etcd = Kind::Etcd(Etcd::V37);
    let Some(mut restored) = Cluster::prepare(etcd, 1, &[]) else { return };
    let mut exported = with_checkpoint();
    restore(&restored, &save(&exported));
    restored.members[0].restart();
    convert(&mut exported, 0, etcd, ["export", "--data-dir", "--to-etcd"]);
    for (what, cluster) in [("restored", restored), ("exported", exported)] {
        assert_eq!(eventually("a renewal", || cluster.client(0).keep_alive(&[ID]))[0].ttl, TTL_S, "{what}");
        assert!(!has_checkpoint(&cluster), "{what}");
    }
}

#[test]
fn checkpoints_are_reset_when_a_member_is_added_that_may_be_an_etcd() {
    let mut cluster = with_checkpoint();
    let client = cluster.client(0);
    let index = || client.status(StatusRequest {}).expect("a status").raft_applied_index;
    let before = index();
    let unused = Port::reserve();
    let add = MemberAddRequest { peer_ur_ls: vec![unused.url()], is_learner: true };
    let id = client.member_add(add).expect("a learner").member.expect("a member").id;
    eventually("the entry that resets the checkpoint", || index() >= before + 2);
    client.member_remove(MemberRemoveRequest { id }).expect("it is a member");
    cluster.members[0].terminate();
    cluster.members[0].restart();
    assert!(!has_checkpoint(&cluster));
}
