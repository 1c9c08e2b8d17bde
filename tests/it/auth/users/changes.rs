//! Clients with a simple token notice nothing while other users change. Those with a certificate are in `tls::server`.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::api::gateway::ask;
use crate::util::steady;

/// Runs `work` while `change` is called again and again, with a new number each time.
pub fn while_users_change(change: impl Fn(usize) + Sync, work: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    let worked = std::thread::scope(|scope| {
        scope.spawn(|| (0..).take_while(|_| !is_over.load(Ordering::Relaxed)).for_each(&change));
        let worked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_over.store(true, Ordering::Relaxed);
        worked
    });
    worked.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// Better than etcd, which answers `revision of auth store is old` and leaves it to the client to repeat the request.
#[test]
fn requests_succeed_while_other_users_change() {
    let cluster = steady::three_members(&FLAGS);
    let (root, alice) = with_alice(&cluster);
    let change = |n: usize| assert_eq!(error(root.role_add(AuthRoleAddRequest { name: format!("role{n}") })), "");
    while_users_change(change, || {
        for lease in 1..=30 {
            alice.lease_grant(LeaseGrantRequest { id: lease, ttl: 100 }).expect("a lease");
            let before =
                alice.put(PutRequest { lease, ..put("a", "1") }).expect("a put").header.expect("a header").revision;
            let after = alice.txn(txn(Op::RequestPut(PutRequest { lease, ..put("a", "1") }))).expect("a txn");
            assert_eq!(after.header.expect("a header").revision, before + 1, "each write is carried out once");
            alice.range(get("a", "")).expect("a range");
            alice.txn(txn(Op::RequestRange(get("b", "")))).expect("a txn that reads");
            alice.keep_alive(&[lease]).expect("a keep-alive");
            alice.lease_time_to_live(LeaseTimeToLiveRequest { id: lease, keys: true }).expect("the keys");
            alice.lease_revoke(LeaseRevokeRequest { id: lease }).expect("a revocation");
            alice.delete_range(DeleteRangeRequest { key: "a".into(), ..Default::default() }).expect("a deletion");
            assert_eq!(error(alice.put(put("b", "1"))), "etcdserver: permission denied");
        }
        logged_in(&cluster.members[2].client_url(), "alice");
    });
}

/// The v2 API has users of its own. Members stay out of its reach, as in etcd.
#[test]
fn the_v2_api_writes_while_the_v3_api_has_users() {
    let cluster = Cluster::lockstep(1, &[&FLAGS[..], &["--enable-v2"]].concat());
    with_alice(&cluster);
    let url = cluster.members[0].client_url();
    let json = "Content-Type: application/json\r\n";
    let send = |method, path: &str, body: &str| ask(&url, method, &format!("/v2/{path}"), json, body.as_bytes());
    for (method, path, body, status) in [
        ("PUT", "keys/a?value=1", "", 201),
        ("PUT", "keys/a?value=2&prevValue=1", "", 200),
        ("POST", "keys/queue?value=1", "", 201),
        ("GET", "keys/a?quorum=true", "", 200),
        ("DELETE", "keys/a", "", 200),
        ("PUT", "keys/brief?value=1&ttl=1", "", 201),
        ("PUT", "auth/users/root", r#"{"user":"root","password":"other"}"#, 201),
        ("PUT", "auth/roles/r", r#"{"role":"r"}"#, 201),
    ] {
        let answer = send(method, path, body);
        assert_eq!(answer.status, status, "{method} {path}: {answer:?}");
    }
    crate::util::wait::eventually("the key has expired", || send("GET", "keys/brief", "").status == 404);
    let added = send("POST", "members", r#"{"peerURLs":["http://127.0.0.1:1"]}"#);
    assert!(added.status >= 400, "{added:?}");
}

/// etcd accepts such a grant, and the role keeps its right.
#[test]
fn a_narrower_permission_takes_effect_or_is_refused() {
    use permission::Type::{Read, Readwrite, Write};
    let cluster = Cluster::lockstep(1, &FLAGS);
    let (root, alice) = with_alice(&cluster);
    for (kind, is_refused) in
        [(Read, false), (Read, false), (Write, true), (Readwrite, false), (Read, true), (Write, true)]
    {
        let refusal = error(allow(&root, "r", kind, "b", "c"));
        assert!(if is_refused { refusal.contains("revoke-permission") } else { refusal.is_empty() }, "{kind:?}");
    }
    assert_eq!(error(allow(&alice, "r", Read, "b", "c")), "etcdserver: permission denied");
    let revoke = AuthRoleRevokePermissionRequest { role: "r".into(), key: "b".into(), range_end: "c".into() };
    root.role_revoke_permission(revoke).expect("a revocation");
    for (key, end) in [("b", "c"), ("a", "")] {
        allow(&root, "r", Read, key, end).expect("a permission");
        assert_eq!(error(alice.put(put(key, ""))), "etcdserver: permission denied");
    }
}
