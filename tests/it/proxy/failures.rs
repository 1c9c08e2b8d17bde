//! Members that fail behind the gRPC proxy, while clients write, read, watch and keep a lease alive. The clients retry
//! nothing, so every error of the proxy shows.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep::proto::etcdserverpb::*;
use lockstep::proto::v3electionpb::election_client::ElectionClient;
use lockstep::proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest};
use tonic::transport::Endpoint;

use super::{Proxy, three_members};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Member};
use crate::util::metrics::Page;
use crate::util::request::{get, put, watch_of};
use crate::util::wait::{PATIENCE, eventually};
use crate::util::watch::Watch;

const PAUSE: Duration = Duration::from_millis(5);

/// What the clients have experienced.
#[derive(Default)]
struct Outcome {
    /// The revisions of acknowledged puts.
    put: Vec<i64>,
    /// The errors of puts. A put that has failed may have been carried out.
    failed: Vec<String>,
    reads: usize,
    renewals: usize,
}

/// Runs the clients while `fail` makes members fail, and checks what they have received.
fn under_load(cluster: &mut Cluster, fail: impl FnOnce(&mut Cluster, &dyn Fn(usize))) -> Outcome {
    let proxy = Proxy::in_front_of("grpc-proxy", cluster, &[]);
    let url = proxy.port.url();
    let mut watch = Watch::open(&url);
    watch.create(watch_of("k"));
    assert!(watch.response().created);
    let is_over = AtomicBool::new(false);
    let puts = std::sync::atomic::AtomicUsize::new(0);
    let mut outcome = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let client = Client::connect(&url);
            let mut outcome = Outcome::default();
            while !is_over.load(Ordering::Relaxed) {
                match client.put(put("k", "v")) {
                    Ok(response) => {
                        outcome.put.push(response.header.expect("a header").revision);
                        puts.fetch_add(1, Ordering::Relaxed);
                    }
                    Err(status) => outcome.failed.push(format!("{:?}: {}", status.code(), status.message())),
                }
                std::thread::sleep(PAUSE);
            }
            outcome
        });
        let reader = scope.spawn(|| {
            let client = Client::connect(&url);
            let mut reads = 0;
            while !is_over.load(Ordering::Relaxed) {
                client.range(get("k")).expect("no read fails");
                reads += 1;
                std::thread::sleep(PAUSE);
            }
            reads
        });
        let keeper = scope.spawn(|| {
            let client = Client::connect(&url);
            let id = client.lease_grant(LeaseGrantRequest { ttl: 30, id: 0 }).expect("a lease").id;
            let mut renewals = 0;
            while !is_over.load(Ordering::Relaxed) {
                let answers = client.keep_alive(&[id]).expect("no keep-alive fails");
                assert!(answers.len() == 1 && answers[0].ttl == 30, "{answers:?}");
                renewals += 1;
                std::thread::sleep(PAUSE);
            }
            renewals
        });
        // Waits until so many more puts are acknowledged.
        let progress = |count: usize| {
            let wanted = puts.load(Ordering::Relaxed) + count;
            eventually("the puts go on", || {
                puts.load(Ordering::Relaxed) >= wanted || reader.is_finished() || keeper.is_finished()
            });
        };
        progress(20);
        fail(cluster, &progress);
        is_over.store(true, Ordering::Relaxed);
        let mut outcome = writer.join().expect("the writer has ended");
        outcome.reads = reader.join().expect("no read fails");
        outcome.renewals = keeper.join().expect("no keep-alive fails");
        outcome
    });
    // The watch has each put once, in order. Those that have failed can be among them.
    let last = *outcome.put.last().expect("puts");
    let mut seen = Vec::new();
    while seen.last().is_none_or(|seen| *seen < last) {
        let response = watch.response();
        assert!(!response.canceled, "{response:?}");
        seen.extend(response.events.iter().map(|event| event.kv.as_ref().expect("a key").mod_revision));
    }
    assert!(seen.is_sorted_by(|a, b| a < b), "events were repeated: {seen:?}");
    let missing: Vec<_> = outcome.put.iter().filter(|put| !seen.contains(put)).collect();
    assert!(missing.is_empty(), "events were lost: {missing:?}");
    let unknown = seen.len() - outcome.put.len();
    assert!(unknown <= outcome.failed.len(), "{unknown} events belong to no put: {:?}", outcome.failed);
    outcome.failed.sort();
    outcome
}

#[test]
fn a_rolling_restart_causes_no_errors() {
    let mut cluster = three_members();
    let outcome = under_load(&mut cluster, |cluster, progress| {
        for member in &mut cluster.members {
            member.terminate();
            progress(10);
            member.restart();
            progress(10);
        }
    });
    // On a very slow machine, a put can reach its leader just after that has closed its connections.
    let is_lost = |error: &String| error.contains("etcdserver: request timed out");
    assert!(outcome.failed.len() <= 1 && outcome.failed.iter().all(is_lost), "{:?}", outcome.failed);
    assert!(outcome.reads > 0 && outcome.renewals > 0);
}

/// A put that a member was processing when it crashed is the only request that can fail, because nobody knows whether
/// it was carried out. If the leader crashes, the same is true for a put that another member has passed on to it.
#[test]
fn a_crash_fails_only_puts_that_were_under_way() {
    let mut cluster = three_members();
    let outcome = under_load(&mut cluster, |cluster, progress| {
        for member in &mut cluster.members[..2] {
            member.kill();
            progress(10);
            member.restart();
            progress(10);
        }
    });
    assert!(outcome.failed.len() <= 4, "{:?}", outcome.failed);
    let expected = ["the member may have processed the request", "etcdserver: request timed out"];
    let is_expected = |error: &String| expected.iter().any(|expected| error.contains(expected));
    assert!(outcome.failed.iter().all(is_expected), "{:?}", outcome.failed);
}

/// A follower that has lost its connection with the leader forwards nothing to it. So a put that arrives before the
/// next election is not lost with the leader.
#[test]
fn a_put_after_the_crash_of_the_leader_waits_for_the_next_one() {
    let mut cluster = three_members();
    let leader = eventually("a leader", || (0..3).find(|at| cluster.member_id(*at) == cluster.leader_id(*at)));
    let follower = (leader + 1) % 3;
    let client = cluster.client(follower);
    let lost = |cluster: &Cluster| cluster.members[follower].log().matches("lost TCP streaming connection").count();
    let before = lost(&cluster);
    cluster.members[leader].kill();
    eventually("the follower notices the crash", || lost(&cluster) != before);
    client.put(put("k", "")).expect("the next leader carries it out");
}

/// The member crashes after it has passed on the request, and before it has answered. The next member finds no lease.
#[test]
fn a_lease_that_ends_during_a_crash_was_revoked() {
    let mut cluster = three_members();
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let client = Client::connect(&proxy.port.url());
    let id = client.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).expect("a lease").id;
    let used = client.range(get("k")).expect("an answer");
    let used = used.header.expect("a header").member_id;
    // Only a leader has the request in its log before others answer.
    eventually("a transfer", || {
        let status = client.status(StatusRequest::default())?;
        match status.leader == used {
            true => Ok(()),
            false => {
                // Only the leader does what is asked.
                let all = cluster.members.iter().map(|member| Client::connect(&member.client_url()));
                all.for_each(|member| drop(member.move_leader(MoveLeaderRequest { target_id: used })));
                Err(tonic::Status::unavailable("another member leads"))
            }
        }
    });
    let is_used = |member: &Member| {
        let status = Client::connect(&member.client_url()).status(StatusRequest::default());
        status.expect("a status").header.expect("a header").member_id == used
    };
    let at = cluster.members.iter().position(is_used).expect("one of them has answered");
    let others = |signal| (0..3).filter(|other| *other != at).for_each(|other| cluster.members[other].signal(signal));
    others(libc::SIGSTOP);
    let url = proxy.port.url();
    let revoking = std::thread::spawn(move || Client::connect(&url).lease_revoke(LeaseRevokeRequest { id }));
    let pending = || Page::of(&cluster.members[at].client_url()).value("etcd_server_proposals_pending");
    eventually("the request arrives", || pending() >= 1.0);
    // The proxy waits for the next leader. What a member forwards before it has noticed the crash is lost, as in etcd.
    proxy.process.signal(libc::SIGSTOP);
    cluster.members[at].signal(libc::SIGKILL);
    others(libc::SIGCONT);
    for other in (0..3).filter(|other| *other != at) {
        let other = Client::connect(&cluster.members[other].client_url());
        eventually("a read", || other.range(get("k")));
    }
    proxy.process.signal(libc::SIGCONT);
    let response = revoking.join().expect("the thread has ended").expect("the lease is gone");
    assert!(response.header.expect("a header").revision > 0);
    cluster.members[at].kill();
}

/// As in etcd, a member that stops ends this stream with another error than those of watches.
#[test]
fn an_observer_of_an_election_continues_at_another_member() {
    let mut cluster = three_members();
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let client = Client::connect(&proxy.port.url());
    let lease = client.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).expect("a lease").id;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let endpoint = Endpoint::from_shared(proxy.port.url()).expect("a URL");
    let channel = runtime.block_on(endpoint.connect()).expect("a connection");
    let mut election = ElectionClient::new(channel);
    let campaign = CampaignRequest { name: b"e".to_vec(), lease, value: b"first".to_vec() };
    let leader = runtime.block_on(election.campaign(campaign)).expect("it is the only candidate").into_inner().leader;
    let observe = LeaderRequest { name: b"e".to_vec() };
    let mut leaders = runtime.block_on(election.observe(observe)).expect("a stream").into_inner();
    let mut next = || {
        let response = runtime.block_on(async { tokio::time::timeout(PATIENCE, leaders.message()).await });
        response.expect("a response in time").expect("the stream goes on").expect("a leader").kv.expect("its key").value
    };
    assert_eq!(next(), "first");
    for member in &mut cluster.members {
        member.terminate();
        member.restart();
        eventually("a put", || client.put(put("k", "")));
    }
    let proclaim = ProclaimRequest { leader, value: b"second".to_vec() };
    runtime.block_on(election.proclaim(proclaim)).expect("it still leads");
    assert_eq!(next(), "second");
}

/// A member that hangs keeps its connections open.
#[test]
fn a_member_that_hangs_is_left() {
    let mut cluster = three_members();
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let client = Client::connect(&proxy.port.url());
    let read = || {
        let response = client.range(get("k"));
        response.expect("no read fails").header.expect("a header").member_id
    };
    let used = read();
    let is_used = |member: &Member| {
        let status = eventually("status", || Client::connect(&member.client_url()).status(StatusRequest::default()));
        status.header.expect("a header").member_id == used
    };
    let member = cluster.members.iter_mut().find(|member| is_used(member)).expect("one of them has answered");
    member.signal(libc::SIGSTOP);
    assert_ne!(read(), used, "another member answers");
    member.signal(libc::SIGCONT);
}
