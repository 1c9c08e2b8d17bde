//! Random requests through all members of clusters of etcds and `lockstepd`s. After each round the members have the
//! same state, and another one leads.
//!
//! `LOCKSTEP_MIXED_ROUNDS` sets the number of rounds for each cluster. With `LOCKSTEP_MIXED_EACH=1`, the members are
//! compared after each request, to find the one that they apply differently.

use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::*;

use super::nested;
use super::start::{agree, clients, lead, mixed};
use crate::auth::users::{self, Draw, Users, What};
use crate::util::client::Client;
use crate::util::generator::{self, LEASES, Position};
use crate::util::oracle::Etcd;
use crate::util::soak::{self, number};
use crate::util::target::{LEASE_TTL_S, Request, send};

/// Requests in each half of a round: without authentication, and with users.
const STEPS: u64 = 120;
const FLAGS: [&str; 1] = ["--unsafe-no-fsync"];

#[test]
fn etcd_3_7_and_lockstepd_agree_after_random_requests() {
    run(Etcd::V37, &[2]);
    run(Etcd::V37, &[1, 2]);
}

#[test]
fn etcd_3_6_and_lockstepd_agree_after_random_requests() {
    for ours in soak::cases([&[2][..]], [&[0, 1][..]]) {
        run(Etcd::V36, ours);
    }
}

#[test]
fn etcd_3_5_and_lockstepd_agree_after_random_requests() {
    for ours in soak::cases([&[0, 2][..]], [&[1][..]]) {
        run(Etcd::V35Newest, ours);
    }
}

/// Runs all rounds on a cluster of three etcds, of which those in `ours` have been replaced by a `lockstepd`.
fn run(release: Etcd, ours: &[usize]) {
    let Some(cluster) = mixed(release, ours, &FLAGS, |_| ()) else { return };
    let (seed, rounds) = (soak::seed(1), number("LOCKSTEP_MIXED_ROUNDS", soak::fixed_or(2, 6)));
    let mut clients = clients(&cluster);
    for id in LEASES {
        clients[0].lease_grant(LeaseGrantRequest { id, ttl: LEASE_TTL_S }).expect("a lease");
    }
    let mut all_allowed = 0;
    for round in 0..rounds {
        let leader = round as usize % clients.len();
        lead(&clients, leader);
        let what = format!("{release:?} and lockstepd as {ours:?}, {leader} leads, seed {seed}, round {round}");
        let mut draw = Draw::new(seed << 32 | round);
        let succeeded = change_keys(&clients, (seed, round), release, &mut draw, &what);
        agree(&clients, &what);
        let allowed = change_users(&cluster.endpoints(), &mut clients, release, &mut draw, &what);
        assert!(succeeded > STEPS / 2, "{what}: only {succeeded} requests succeeded");
        println!("{what}: {succeeded} and {allowed} requests succeeded");
        all_allowed += allowed;
    }
    assert!(all_allowed > rounds * STEPS / 10, "only {all_allowed} requests of users succeeded");
}

/// Requests of the differential tests, leases that expire, and deeply nested txns. Returns how many have succeeded.
fn change_keys(clients: &[Client], round: (u64, u64), release: Etcd, draw: &mut Draw, what: &str) -> u64 {
    let mut at = Position { leases: true, ..Default::default() };
    let mut succeeded = 0;
    for step in 0..STEPS {
        let client = &clients[draw.below(clients.len())];
        if step % 40 == 20 {
            // The client of these tests cannot decode the answer.
            let _ = client.txn(nested(draw.below(50)));
            let lease = client.lease_grant(LeaseGrantRequest { id: 0, ttl: draw.below(4) as i64 }).expect("a lease").id;
            let put = PutRequest { key: format!("short{step}").into(), lease, ..Default::default() };
            // A lease of 2 seconds may have expired on a slow machine.
            let _ = client.put(put);
        }
        let mut request = generator::request(round.0, round.1, step, at);
        if let (Request::Txn(txn), true) = (&mut request, release != Etcd::V37) {
            read_newest(txn);
        }
        let answer = send(client, &request);
        if let Ok(response) = &answer {
            succeeded += 1;
            at.advance(&request, response);
        }
        if is_each() {
            agree(clients, &format!("{what}, step {step}: {request:?} was answered with {answer:?}"));
        }
    }
    succeeded
}

/// Before 3.7, etcds differ from each other after a txn that writes, and then fails to read a compacted revision.
fn read_newest(txn: &mut TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Op::RequestRange(range)) => range.revision = 0,
            Some(Op::RequestTxn(txn)) => read_newest(txn),
            _ => {}
        }
    }
}

/// Whether a txn reads keys. Before 3.7, only the etcd that has proposed a txn checks the permissions for its reads, so
/// etcds differ from each other after a txn with a forbidden one.
fn reads(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestRange(_)) => true,
        Some(Op::RequestTxn(txn)) => reads(txn),
        _ => false,
    })
}

/// Requests of several users, who also change users and roles, and enable and disable authentication. Returns how many
/// have succeeded.
fn change_users(endpoints: &str, clients: &mut [Client], release: Etcd, draw: &mut Draw, what: &str) -> u64 {
    let urls: Vec<&str> = endpoints.split(',').collect();
    // They may be there since the last round.
    let _ = users::add_user(&clients[0], "root");
    let _ = users::grant(&clients[0], "root", "root");
    let mut users = Users { clients: [(); 4].map(|()| Client::connect(urls[draw.below(urls.len())])) };
    let (mut succeeded, mut asked) = (0, String::new());
    for step in 0..STEPS {
        let request = users::Request::random(draw);
        // Nobody could log in as a `root` without a password.
        if matches!(&request.what, What::AddUser(name, true) if name == "root") {
            continue;
        }
        if matches!(&request.what, What::Txn(txn) if release != Etcd::V37 && reads(txn)) {
            continue;
        }
        let answer = users.send(&request);
        succeeded += u64::from(answer.is_ok());
        asked += &format!("\n{step}: {request:?}: {answer:?}");
        if is_each() {
            log_in(clients);
            agree(clients, &format!("{what}, step {step} with users: {request:?} was answered with {answer:?}"));
        }
    }
    log_in(clients);
    agree(clients, &format!("{what}, with users, after these requests: {asked}\n"));
    let _ = clients[0].auth_disable(AuthDisableRequest {});
    for client in clients.iter_mut() {
        client.log_out();
    }
    agree(clients, &format!("{what}, without authentication again"));
    succeeded
}

/// Makes each client `root`, if authentication is enabled.
fn log_in(clients: &mut [Client]) {
    for client in clients {
        let _ = client.log_in("root", "root");
    }
}

fn is_each() -> bool {
    number("LOCKSTEP_MIXED_EACH", 0) > 0
}
