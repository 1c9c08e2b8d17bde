//! Clients without rights cannot use up what others need: logs, the labels of metrics, the ids of leases.

use lockstep::proto::etcdserverpb::{AuthRoleAddRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use lockstep_core::base64;
use lockstep_core::member::jobs::defrag::TURN_LEASE;

use super::*;
use crate::api::gateway::ask;
use crate::util::client::Client;

const QUICK: [&str; 1] = ["--unsafe-no-fsync"];

#[test]
fn a_flood_of_denials_takes_a_bounded_part_of_both_logs() {
    const ROUNDS: usize = 150;
    let rotation = r#"--audit-log-rotation-config-json={"maxsize": 1, "maxbackups": 1}"#;
    let mut log = Audited::start(&[QUICK[0], "--enable-v2", rotation], |_| ());
    for line in ["user add root:root", "auth enable"] {
        log.ctl.clone().with("ETCDCTL_API", "2").ok(line);
    }
    let url = log.cluster.members[0].client_url();
    let floods = {
        let ((_, alice), nobody, long) = (with_alice(&log.cluster), log.cluster.client(0), "x".repeat(8_000));
        let success = (0..20).map(|nth| op(&[nth; 1_000])).collect();
        let txn = TxnRequest { success, ..Default::default() };
        let as_alice = format!("Authorization: Basic {}\r\n", base64::encode(b"alice:wrong"));
        let floods: [&dyn Fn(); 6] = [
            &|| drop(nobody.txn(txn.clone())),
            &|| drop(nobody.range(RangeRequest { key: long.clone().into(), ..Default::default() })),
            &|| drop(nobody.role_add(AuthRoleAddRequest { name: format!("\n{long}") })),
            &|| drop(ask(&url, "POST", &format!("/v2/{long}"), "", b"")),
            &|| drop(ask(&url, "PUT", &format!("/v2/keys/{long}"), &as_alice, b"")),
            &|| drop(ask(&url, "GET", "/lockstep/backups", "Authorization: expired.1\r\n", b"")),
        ];
        for _ in 0..ROUNDS {
            floods.iter().for_each(|send| send());
            ask(&url, "GET", &format!("/livez?exclude={long}"), "", b"");
            alice.put(put("a", "1")).expect("a put");
        }
        alice.put(put("of alice", "1")).expect_err("a denial");
        Client::connect_from(Some([127, 0, 0, 2].into()), &url).put(put("of another", "1")).expect_err("a denial");
        floods.len()
    };
    let (lines, server_log) = (log.lines(), log.cluster.members[0].log());
    let with_key = |key: &str| lines.iter().filter(|line| line["keys"][0]["key"] == key).count();
    assert_eq!(["a", "of alice", "of another"].map(with_key), [ROUNDS, 1, 1]);
    let logged = lines.iter().filter(|line| line["result"].as_str().is_some_and(|result| result != "ok")).count();
    let omitted: u64 = lines.iter().filter_map(|line| line["omitted_denials"].as_u64()).sum();
    assert_eq!(logged + omitted as usize, floods * ROUNDS + 2);
    assert!(lines.iter().any(|line| line["omitted_keys"].is_u64()));
    assert!(log.path.metadata().expect("the file").len() < 128 << 10);
    assert!(server_log.len() < 512 << 10 && server_log.contains("of alice"), "{} bytes", server_log.len());
}

#[test]
fn long_lines_leave_capacity_for_ordinary_ones() {
    let mut log = Audited::start(&QUICK, |path| symlink("/dev/full", path).expect("a link"));
    log.write_long_lines(9);
    log.ctl.ok("put ordinary v");
    fs::remove_file(&log.path).expect("the link");
    eventually("the log works", || log.metric("lockstep_audit_log_failing") == 0.0);
    assert!(log.lines().iter().any(|line| line["keys"][0]["key"] == "ordinary"));
}

#[test]
fn a_user_cannot_take_the_leases_of_others() {
    let cluster = Cluster::lockstep(1, &QUICK);
    let (root, alice) = with_alice(&cluster);
    let grant = |client: &Client, id| client.lease_grant(LeaseGrantRequest { id, ttl: 600 });
    let granted = grant(&alice, TURN_LEASE).map(drop);
    grant(&root, TURN_LEASE).expect("the lease");
    let revoked = alice.lease_revoke(LeaseRevokeRequest { id: TURN_LEASE }).map(drop);
    for result in [granted, revoked, alice.keep_alive(&[TURN_LEASE]).map(drop)] {
        assert_eq!(result.expect_err("a denial").message(), "etcdserver: permission denied");
    }
    alice.lease_leases(Default::default()).expect("the list");

    // Her own grants use up the ids before those that she takes. All clients of a thread share its ids.
    let [before, last] = [0, 0].map(|id| grant(&alice, id).expect("a lease").id);
    (21..41).for_each(|ahead| drop(grant(&alice, last + ahead * (last - before)).expect("a lease")));
    (0..30).for_each(|_| drop(grant(&alice, 0).expect("a lease with an unused id")));
}

#[test]
fn invented_client_versions_do_not_displace_real_ones() {
    let log = Audited::start(&QUICK, |_| ());
    for version in (0..40).map(|nth| format!("9.{nth}")).chain(["3.7.0".to_owned()]) {
        let header = format!("Grpc-Metadata-client-api-version: {version}\r\n");
        ask(&log.cluster.members[0].client_url(), "POST", "/v3/auth/status", &header, b"{}");
    }
    assert_eq!(log.metric(r#"etcd_server_client_requests_total{client_api_version="3.7.0",type="unary"}"#), 1.0);
}
