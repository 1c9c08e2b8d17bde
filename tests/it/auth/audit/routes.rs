//! Every route has its line in the audit log. A new method fails here until it has one, or is listed as a read.

use lockstep::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use lockstep::proto::schema::METHODS;

use super::*;
use crate::api::gateway::ask;
use crate::util::client::Client;

/// The methods that have a line only if they are denied.
const READS: &str = "Range RangeStream Watch LeaseKeepAlive LeaseTimeToLive LeaseLeases MemberList Status Hash HashKV \
                     AuthStatus Authenticate UserGet UserList RoleGet RoleList Leader Observe List Sizes";
const TENANCY: [&str; 3] = ["/locksteppb.Tenancy/Change", "/locksteppb.Tenancy/List", "/locksteppb.Tenancy/Sizes"];
const PAGES: [&str; 6] = [
    "POST /lockstep/recovery",
    "POST /lockstep/backups",
    "GET /lockstep/backups",
    "GET /lockstep/moments",
    "PUT /config/local/log",
    "GET /debug/pprof/cmdline",
];
const INVALID: &str = "etcdserver: invalid auth token";

/// A request that passes the validation of its method.
fn message(name: &str) -> &'static [u8] {
    match name {
        "Range" | "RangeStream" | "Put" | "DeleteRange" | "Lock" | "Unlock" => b"\x0a\x01k",
        "UserGet" | "Campaign" | "Leader" | "Observe" => b"\x0a\x01e",
        "Watch" => b"\x0a\x03\x0a\x01k",
        "Txn" => b"\x12\x05\x12\x03\x0a\x01k",
        "Proclaim" | "Resign" => b"\x0a\x06\x0a\x01e\x12\x01e",
        "LeaseGrant" => b"\x08\x7f",
        "Alarm" => b"\x08\x02",
        "Sizes" => b"\x18\x01",
        _ => b"",
    }
}

impl Audited {
    /// The lines that `send` causes. A write of `root` marks their end.
    fn lines_of<T>(&self, root: &Client, send: impl FnOnce() -> T) -> Vec<Value> {
        let read = || fs::read_to_string(&self.path).expect("the audit log");
        let start = read().len();
        send();
        root.set("the end", "");
        eventually("the line of the put", || {
            Some(read()).is_some_and(|all| all[start..].contains("the end") && all.ends_with('\n'))
        });
        let parse = |line: &str| serde_json::from_str(line).expect("JSON");
        read()[start..].lines().filter(|line| !line.contains("the end")).map(parse).collect()
    }
}

fn has(lines: &[Value], user: &str, method: &str, result: &str) -> bool {
    let ends = |field: &Value, end| field.as_str().is_some_and(|text| text.ends_with::<&str>(end));
    lines.iter().any(|line| line["user"] == user && ends(&line["method"], method) && ends(&line["result"], result))
}

#[test]
fn every_method_logs_its_changes_and_its_denials() {
    let log = Audited::start(&["--unsafe-no-fsync"], |_| ());
    let (root, _) = with_alice(&log.cluster);
    let (nobody, expired) = (log.cluster.client(0), log.cluster.client(0).with_token("expired.1"));
    log.lines_of(&root, || ());
    let mut paths: Vec<_> = METHODS.iter().map(|method| method.path).chain(TENANCY).collect();
    paths.sort_by_key(|path| path.ends_with("AuthDisable"));
    let mut wrong = Vec::new();
    for path in paths {
        let name = path.rsplit('/').next().expect("a name");
        // A stream of `Observe` that is denied ends without a message.
        let call = |client: &Client| {
            log.lines_of(&root, || client.call_raw(path, message(name), usize::from(name != "Observe")))
        };
        let (of_nobody, of_expired, of_root) = (call(&nobody), call(&expired), call(&root));
        let is_read = READS.split(' ').any(|read| read == name);
        let holds = [
            has(&of_nobody, "", "", "") || ["AuthStatus", "Observe"].contains(&name),
            has(&of_expired, "", name, if name == "Authenticate" { "password" } else { INVALID }),
            has(&of_root, "root", "", "") != is_read,
        ];
        if holds.contains(&false) {
            wrong.push(format!("{path}: {holds:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn pages_the_gateway_and_the_v2_api_are_logged() {
    let log = Audited::start(&["--unsafe-no-fsync", "--enable-pprof", "--enable-v2"], |_| ());
    let ((root, alice), url) = (with_alice(&log.cluster), log.cluster.members[0].client_url());
    let send = |route: &str, token: Option<&str>| {
        let (verb, path) = route.split_once(' ').expect("a route");
        let header = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        log.lines_of(&root, || ask(&url, verb, path, &header, b""))
    };
    let pages = PAGES.map(|route| (route, route.split_once(' ').expect("a route").1));
    let calls = [("POST /v3/maintenance/snapshot", "Snapshot"), ("POST /v3beta/maintenance/defragment", "Defragment")];
    for (route, method) in pages.into_iter().chain(calls) {
        assert!(has(&send(route, root.token()), "root", method, ""), "{route}");
        assert!(has(&send(route, alice.token()), "alice", method, "permission denied"), "{route}");
        assert!(has(&send(route, Some("expired.1")), "", method, INVALID), "{route}");
    }
    assert!(has(&send("GET /status", Some("expired.1")), "", "/status", INVALID));
    for route in ["PUT /v2/keys/a", "DELETE /v2/members/1", "PUT /v2/auth/enable", "DELETE /v2/auth/users/u"] {
        assert!(has(&send(route, None), "", route, ""), "{route}");
    }
}

#[test]
fn a_revocation_names_its_keys() {
    let mut log = Audited::start(&["--audit-log-exclude-prefixes=b"], |_| ());
    let client = log.cluster.client(0);
    client.lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).expect("a lease");
    for key in ["a", "b"] {
        client.set_leased(key, "", 7);
    }
    client.lease_revoke(LeaseRevokeRequest { id: 7 }).expect("a revocation");
    drop(client);
    let line = log.lines().pop().expect("a line");
    assert_eq!((&line["request"], &line["keys"]), (&json!("ID:7"), &json!([{"op": "delete", "key": "a"}])));
}
