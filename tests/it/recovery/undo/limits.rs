//! `undo` writes back whatever the server has held, and no key holds up the others.

use lockstep_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};

use super::run_all;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;

#[test]
fn values_at_the_limit_of_the_server_return() {
    for (kind, limit) in [(Kind::Lockstepd, 2_200_000), (Kind::Etcd(Etcd::V37), 10_000)] {
        let flags = [&format!("--max-request-bytes={limit}"), "--max-txn-ops=1", "--unsafe-no-fsync"];
        let Some(cluster) = Cluster::start_with(kind, 1, &flags) else { continue };
        let (ctl, client) = (Ctl::of(&cluster), cluster.client(0));
        let put = |bytes| PutRequest { key: "/a".into(), value: vec![b'x'; bytes].into(), ..Default::default() };
        let most = (0..limit - 15).rev().find(|bytes| client.put(put(*bytes)).is_ok()).expect("a size that fits");
        client.set("/b", put(most).value);
        let lease = client.lease_grant(LeaseGrantRequest { ttl: 500, id: 7 }).expect("a lease").id;
        client.put(PutRequest { lease, ignore_value: true, ..put(0) }).expect("the lease is attached");
        let undo = format!("undo --prefix / --yes --to-revision {}", client.set("/small", "1"));
        ctl.ok("del --prefix /");
        client.set(format!("/{}", "k".repeat(9_000)), "");
        ctl.fails(&format!("{undo} --max-request-bytes 9500"), "! /a: it is too large for --max-request-bytes of this");
        assert_eq!(ctl.ok("get --prefix /"), "/small\n1\n");
        assert!(ctl.ok(&undo).contains("Returned 2 of 2 keys"));
        assert!(ctl.ok(&undo).contains("the keys are as they were"));
        ctl.ok("lease revoke 7");
        assert!(ctl.ok(&undo).contains("cannot return without their leases"));
    }
}

#[test]
fn a_quota_that_both_states_obey_is_no_obstacle() {
    let cluster = Cluster::lockstep(1, &["--max-txn-ops=1", "--unsafe-no-fsync"]);
    let ctl = Ctl::of(&cluster);
    crate::util::wait::eventually("a tenant", || ctl.attempt("tenant add t --prefix /t/ --max-keys 2").is_ok());
    run_all(&ctl, &["put /t/a 1", "put /t/b 1", "put /z 1", "del --prefix /", "put /t/c 1", "put /t/d 1"]);
    assert!(ctl.ok("undo --prefix / --to-revision 4 --yes").contains("Returned 5 of 5 keys"));
    run_all(&ctl, &["del --prefix /", "tenant set t --max-keys 1"]);
    ctl.fails("undo --prefix / --to-revision 4 --yes", "Returned 2 of 3 keys");
}
