//! Denied requests are counted, and logged with their user and keys, but without values.

use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::*;
use serde_json::Value;

use super::{add_user, cluster, error, get, txn, with_alice};
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::request::put;

const DENIED: &str = "etcdserver: permission denied";
const SECRET: &str = "a value that no log may have";

/// The lines about denied requests in the log of the first member: user, method, request and error.
fn logged(cluster: &Cluster) -> Vec<[String; 4]> {
    let log = cluster.members[0].log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let denied = lines.filter(|line| line["msg"] == "denied a request").inspect(|line| {
        let is_about_leases = line["method"].as_str().is_some_and(|method| method.contains(".Lease/"));
        assert!(!is_about_leases || line["remote-addr"] != "", "the client's address is missing: {line}");
    });
    let fields = ["user-name", "method", "request", "error"];
    denied.map(|line| fields.map(|name| line[name].as_str().expect("a text").to_owned())).collect()
}

/// The kind of a denied request, its user, its method, a part of what the log says about it, and how to send it.
type Case<'a> = (&'a str, &'a str, &'a str, &'a str, &'a dyn Fn() -> String);

#[test]
fn every_kind_of_denial_is_counted_and_logged() {
    let cluster = cluster(Kind::Lockstepd, 1).expect("a member");
    let (root, alice) = with_alice(&cluster);
    let nobody = cluster.client(0);
    let secret = |key: &str| put(key, SECRET);
    let lease = root.lease_grant(LeaseGrantRequest { ttl: 100, id: 9 }).expect("a lease").id;
    root.put(PutRequest { lease, ..secret("c") }).expect("a put");
    let watch = |key: &str| WatchCreateRequest { key: key.into(), ..Default::default() };
    let mut watched = alice.watch(watch("b"));
    assert!(!watched.next().expect("a response").canceled);

    let cases: [Case; 18] = [
        ("read", "alice", "KV/Range", "key:\"c\" range_end:\"d\"", &|| error(alice.range(get("c", "d")))),
        ("read", "", "KV/Range", "key:\"b\"", &|| error(nobody.range_stream(get("b", "")))),
        ("write", "alice", "KV/Put", "put:<key:\"c\" value_size:28>", &|| error(alice.put(secret("c")))),
        ("write", "", "KV/Put", "put:<key:\"a\"", &|| error(nobody.put(put("a", "1")))),
        ("write", "alice", "KV/DeleteRange", "delete_range:<key:\"c\">", &|| {
            error(alice.delete_range(DeleteRangeRequest { key: "c".into(), ..Default::default() }))
        }),
        ("txn", "alice", "KV/Txn", "request_range:<key:\"c\">", &|| {
            error(alice.txn(txn(Op::RequestRange(get("c", "")))))
        }),
        ("txn", "alice", "KV/Txn", "request_put:<key:\"c\" value_size:28>", &|| {
            error(alice.txn(txn(Op::RequestPut(secret("c")))))
        }),
        ("watch", "alice", "Watch/Watch", "create_request:<key:\"c\">", &|| {
            alice.watch(watch("c")).next().expect("a response").cancel_reason
        }),
        ("lease", "alice", "Lease/LeaseRevoke", "ID:9", &|| {
            error(alice.lease_revoke(LeaseRevokeRequest { id: lease }))
        }),
        ("lease", "alice", "Lease/LeaseKeepAlive", "ID:9", &|| error(alice.keep_alive(&[lease]))),
        ("lease", "alice", "Lease/LeaseTimeToLive", "ID:9", &|| {
            error(alice.lease_time_to_live(LeaseTimeToLiveRequest { id: lease, keys: true }))
        }),
        ("lease", "alice", "Lease/LeaseLeases", "", &|| error(alice.lease_leases(LeaseLeasesRequest {}))),
        ("administration", "alice", "KV/Compact", "revision:2", &|| {
            error(alice.compact(CompactionRequest { revision: 2, physical: false }))
        }),
        ("administration", "alice", "Auth/RoleAdd", "name:\"mine\"", &|| {
            error(alice.role_add(AuthRoleAddRequest { name: "mine".into() }))
        }),
        ("administration", "", "Maintenance/Status", "", &|| error(nobody.status(StatusRequest {}))),
        ("administration", "", "/lockstep/backups", "", &|| {
            http_get(&cluster.members[0].client_url(), "/lockstep/backups").expect("a response").1
        }),
        ("login", "", "Auth/Authenticate", "name:\"alice\"", &|| {
            error(nobody.authenticate(AuthenticateRequest { name: "alice".into(), password: SECRET.into() }))
        }),
        ("login", "", "Auth/Authenticate", "name:\"mallory\"", &|| {
            error(nobody.authenticate(AuthenticateRequest { name: "mallory".into(), password: SECRET.into() }))
        }),
    ];
    for (kind, user, method, request, send) in cases {
        let before = (logged(&cluster).len(), count(&cluster, kind));
        let error = send();
        let lines = logged(&cluster);
        assert_eq!((lines.len(), count(&cluster, kind)), (before.0 + 1, before.1 + 1.0), "{method} {request}");
        let [logged_user, logged_method, logged_request, logged_error] = lines.last().expect("a line");
        assert_eq!(logged_user, user, "{method} {request}");
        assert!(logged_method.ends_with(method) && logged_request.contains(request), "{request}: {lines:?}");
        assert!(!error.is_empty() && error.trim_end().ends_with(logged_error.as_str()), "{error}: {logged_error}");
    }

    // A watch that ends because its user has lost the right.
    let request = AuthRoleRevokePermissionRequest { role: "r".into(), key: "b".into(), range_end: vec![] };
    root.role_revoke_permission(request).expect("a change");
    assert_eq!(error(watched.next()), DENIED);
    let [user, .., request, _] = logged(&cluster).pop().expect("a line");
    assert_eq!((user.as_str(), request.as_str()), ("alice", "create_request:<key:\"b\">"));

    // A token that is not valid any more.
    let (name, password) = ("alice".to_owned(), "new".to_owned());
    root.user_change_password(AuthUserChangePasswordRequest { name, password, ..Default::default() })
        .expect("a change");
    assert_eq!(error(alice.range(get("a", ""))), "etcdserver: invalid auth token");
    assert_eq!(count(&cluster, "token"), 1.0);
    let log = cluster.members[0].log();
    assert!(!log.contains(SECRET), "{log}");
}

fn count(cluster: &Cluster, kind: &str) -> f64 {
    let page = Page::of(&cluster.members[0].client_url());
    page.value(&format!("lockstep_denied_requests_total{{type=\"{kind}\"}}"))
}

/// A client that is denied all the time does not fill the log, and does not hide the denials of others. The name of a
/// user is a text in the log, even if it looks like JSON.
#[test]
fn few_denials_of_a_user_are_logged() {
    let cluster = cluster(Kind::Lockstepd, 1).expect("a member");
    let (root, alice) = with_alice(&cluster);
    for _ in 0..50 {
        assert_eq!(error(alice.range(get("c", ""))), DENIED);
    }
    assert_eq!(logged(&cluster).len(), 10);
    assert_eq!(count(&cluster, "read"), 50.0);

    let odd = "\u{1}{\"x\":\"\n";
    add_user(&root, odd).expect("a user");
    let mut other = cluster.client(0);
    other.log_in(odd, odd).expect("a login");
    assert_eq!(error(other.range(get("c", ""))), DENIED);
    assert_eq!(logged(&cluster).pop().expect("a line")[0], odd);
}

#[test]
fn commands_log_in_before_they_ask() {
    let cluster = Cluster::lockstep(1, &[]);
    with_alice(&cluster);
    let ctl = Ctl::of(&cluster).with("ETCDCTL_USER", "root:root");
    for command in ["endpoint health", "endpoint status", "endpoint hashkv", "defrag", "top --once"] {
        let ended = ctl.run(&format!("{command} --cluster"));
        assert!(ended.code == Some(0) && !ended.stderr.contains("warn"), "{command}: {}", ended.stderr);
        assert_eq!(Page::of(&cluster.members[0].client_url()).sum("lockstep_denied_requests_total"), 0.0, "{command}");
    }
}
