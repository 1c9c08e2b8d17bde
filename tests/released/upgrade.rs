//! A rolling upgrade from a released build under load. Until the last member is upgraded, any member can be
//! downgraded again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::boot::STORE_PATH;
use tonic::Status;

use crate::cluster::membership::{Writer, assert_all_there};
use crate::migration::mixed::check_agreement;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle;
use crate::util::wait::eventually;

/// Puts a key with a txn that also contains other txns, nested deeper than the released builds can decode.
fn send_deep_txn(cluster: &Cluster, i: usize) -> Result<(), Status> {
    let inner = |request| RequestOp { request: Some(request) };
    let mut txn = TxnRequest::default();
    for _ in 0..50 {
        txn = TxnRequest { success: vec![inner(request_op::Request::RequestTxn(txn))], ..Default::default() };
    }
    let put = PutRequest { key: "new".into(), value: "v".into(), ..Default::default() };
    txn.success.push(inner(request_op::Request::RequestPut(put)));
    match cluster.client(i).txn(txn) {
        // The txn was applied. The response is nested as deeply as the request, so this test's client cannot decode
        // it.
        Err(status) if status.message().contains("recursion limit") => Ok(()),
        answer => answer.map(drop),
    }
}

fn count_new(cluster: &Cluster, i: usize) -> i64 {
    eventually("new", || cluster.client(i).range(RangeRequest { key: "new".into(), ..Default::default() })).count
}

/// Puts a value that a store packs once all members are upgraded.
fn write_packable(cluster: &Cluster) {
    cluster.set(0, "large", [b'v'; 5_000]);
}

#[test]
fn a_cluster_is_upgraded_member_by_member_and_goes_back_under_load() {
    for release in oracle::RELEASES {
        let Some(old) = oracle::released_case(release) else { continue };
        let new = Kind::Lockstepd.program().expect("lockstepd is built");
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("lockstepd is built");
        for member in &mut cluster.members {
            member.run_as(&old);
            member.spawn();
        }
        cluster.members.iter_mut().for_each(|member| member.wait_ready());
        let urls = cluster.members.iter().map(|member| member.client_url()).collect();
        let writer = Writer::start(Arc::new(parking_lot::Mutex::new(urls)));
        let exchange = |cluster: &mut Cluster, i: usize, program: &PathBuf| {
            write_packable(cluster);
            writer.progress();
            let status = cluster.members[i].terminate();
            cluster.members[i].run_as(program);
            cluster.members[i].restart();
            check_agreement(cluster, &format!("{i} runs {} (before: {status})", program.display()));
        };
        // Two members are upgraded and downgraded again. Then all three are upgraded.
        for (i, program) in [(0, &new), (1, &new), (0, &old), (1, &old), (1, &new), (2, &new)] {
            exchange(&mut cluster, i, program);
            // This release cannot apply all entries of today.
            if program == &new && *release == "a536095" {
                let refused = send_deep_txn(&cluster, i).expect_err("a released member would skip it");
                assert_eq!(refused.message(), "etcdserver: too many operations in txn request", "member {i}");
                let user = AuthUserAddRequest { name: "root".to_owned(), ..Default::default() };
                let refused = cluster.client(i).user_add(user).expect_err("a released member would stop");
                assert!(refused.message().contains("run a release that knows no users"), "{refused}");
            }
        }
        exchange(&mut cluster, 0, &new);
        // Each member announces in the log which entries it can apply. A member refuses the deep txn until
        // it knows that all members can apply it. Member 0 ran the released build before, which does not store
        // announcements. So member 0 has to ask the other members for theirs again, and the txn is retried until
        // these have arrived.
        for i in 0..3 {
            eventually("the deep txn is accepted", || send_deep_txn(&cluster, i));
        }
        for member in &cluster.members {
            eventually("the store is migrated", || {
                write_packable(&cluster);
                std::fs::read(member.data_dir.join(STORE_PATH)).expect("the store").starts_with(b"LSTPSTOR")
            });
        }
        exchange(&mut cluster, 1, &new);
        let (acknowledged, longest) = writer.finish(200);
        for i in 0..3 {
            assert_eq!(count_new(&cluster, i), 1, "member {i}");
            assert_all_there(&cluster, i, &acknowledged);
        }
        assert!(longest < Duration::from_secs(12), "no write for {longest:?}");
    }
}
