//! A rolling upgrade from the previous release under load. Until the last member is upgraded, any member can be
//! downgraded again.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lockstep::proto::etcdserverpb::*;
use tonic::Status;

use crate::cluster::membership::{Writer, assert_all_there};
use crate::migration::mixed::check_agreement;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle;
use crate::util::wait::eventually;

/// Puts a key with a txn that also contains other txns, nested as deeply as a request can be.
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

/// Puts a value that a store packs.
fn write_packable(cluster: &Cluster) {
    cluster.set(0, "large", [b'v'; 5_000]);
}

#[test]
fn a_cluster_is_upgraded_member_by_member_and_goes_back_under_load() {
    let Some(old) = oracle::previous() else { return };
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
        eventually("a deep txn", || send_deep_txn(&cluster, i));
    }
    exchange(&mut cluster, 0, &new);
    exchange(&mut cluster, 1, &new);
    let (acknowledged, longest) = writer.finish(200);
    for i in 0..3 {
        assert_eq!(count_new(&cluster, i), 1, "member {i}");
        assert_all_there(&cluster, i, &acknowledged);
    }
    assert!(longest < Duration::from_secs(12), "no write for {longest:?}");
}

/// Answers at this peer URL as the releases before 0.7.0 do, until the test's process ends.
fn serve_as_older_release(url: &str, cluster_id: u64) {
    let listener = TcpListener::bind(url.trim_start_matches("http://")).expect("the member's port");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head =
                Vec::from_iter(BufReader::new(&stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()));
            let is_known = head.first().is_some_and(|line| line.contains("/members") || line.contains("/raft/stream/"));
            let (status, body) = if is_known { ("200 OK", "[]") } else { ("404 Not Found", "404 page not found\n") };
            let headers = format!("X-Etcd-Cluster-ID: {cluster_id:x}\r\nContent-Length: {}", body.len());
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\nX-Lockstep-Keep: 1\r\n{headers}\r\nConnection: close\r\n\r\n{body}"
            );
        }
    });
}

#[test]
fn an_older_release_is_refused_but_an_etcd_is_not() {
    const REFUSAL: &str = "runs a release of Lockstep before 0.7.0";
    let Some(etcd) = oracle::Etcd::V37.program("etcd") else { return };
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &[]).expect("lockstepd is built");
    cluster.members[1].run_as(&etcd);
    cluster.start_all();
    cluster.members[0].terminate();
    cluster.members[0].restart();
    let header = cluster.client(0).status(StatusRequest {}).expect("a status").header.expect("a header");
    assert!(!cluster.members[0].log().contains(REFUSAL));

    cluster.members[1].kill();
    serve_as_older_release(&cluster.members[1].peer_url(), header.cluster_id);
    eventually("the refusal", || cluster.members[0].log().contains(REFUSAL));
    cluster.members[0].kill();
    cluster.members[0].spawn();
    assert_eq!(cluster.members[0].wait_end().code(), Some(1));
    assert!(cluster.members[0].log().lines().any(|line| line.contains("fatal") && line.contains(REFUSAL)));
}
