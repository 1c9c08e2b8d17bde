//! `--audit-log`.

mod routes;
mod strangers;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{RequestOp, TxnRequest};
use serde_json::{Value, json};

use crate::auth::users::with_alice;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::metrics::Page;
use crate::util::process;
use crate::util::request::put;
use crate::util::wait::eventually;

const SECRET: &str = "hunter2";

struct Audited {
    cluster: Cluster,
    ctl: Ctl,
    path: PathBuf,
}

impl Audited {
    fn start(flags: &[&str], prepare: impl FnOnce(&PathBuf)) -> Audited {
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, flags).expect("lockstepd is built");
        let path = cluster.dir().join("audit.log");
        prepare(&path);
        cluster.members[0].args_mut().push(format!("--audit-log={}", path.display()));
        cluster.members[0].restart();
        Audited { ctl: Ctl::of(&cluster), cluster, path }
    }

    fn metric(&self, name: &str) -> f64 {
        Page::of(&self.cluster.members[0].client_url()).value(name)
    }

    /// Writes lines of about 800 KB.
    fn write_long_lines(&self, count: usize) {
        let success = (0..100).map(|nth| op(format!("{nth:8000}").as_bytes())).collect();
        let (client, txn) = (self.cluster.client(0), TxnRequest { success, ..Default::default() });
        (0..count).for_each(|_| _ = client.txn(txn.clone()).expect("a txn"));
    }

    /// Stops the member, and returns its lines.
    fn lines(&mut self) -> Vec<Value> {
        self.cluster.members[0].terminate();
        let text = fs::read_to_string(&self.path).expect("the audit log");
        assert!(!text.contains(SECRET) && !text.contains("$2") && !text.contains(['\x1b', '\u{202e}']), "{text}");
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }
}

fn op(key: &[u8]) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(put(key, SECRET))) }
}

#[test]
fn each_change_and_denial_has_one_line_without_secrets() {
    let mut log = Audited::start(&["--enable-v2"], |_| ());
    log.ctl.clone().with("ETCDCTL_API", "2").ok(&format!("set /old {SECRET}"));
    let (root, _) = with_alice(&log.cluster);
    let [alice, admin] = ["alice:alice", "root:root"].map(|user| log.ctl.clone().with("ETCDCTL_USER", user));
    let odd = "\"\n\x1b[2J\u{202e}";
    alice.ok(&format!("put a {SECRET}"));
    alice.ok("get a");
    for line in [&*format!("put b {SECRET}"), "get c", "role add mine", "member remove 1"] {
        alice.fails(line, "permission denied");
    }
    let txn = TxnRequest { success: vec![op(odd.as_bytes()), op(b"\xff")], failure: vec![op(b"no")], compare: vec![] };
    root.txn(txn).expect("a txn");
    admin.ok("del --prefix a");
    admin.ok(&format!("user add bob:{SECRET}"));
    admin.ok("tenant add t --prefix t");
    log.ctl.fails(&format!("--user root:{SECRET} get a"), "authentication failed");

    let lines = log.lines();
    assert_eq!(lines[0]["method"], "PUT /v2/keys/old");
    let denied = "etcdserver: permission denied";
    let expected = [
        json!({"user": "alice", "keys": [{"op": "put", "key": "a"}], "revision": 2, "result": "ok"}),
        json!({"user": "alice", "keys": [{"op": "put", "key": "b"}], "revision": null, "result": denied}),
        json!({"user": "alice", "method": "KV/Range", "request": "key:\"c\"", "result": denied}),
        json!({"user": "alice", "method": "Auth/RoleAdd", "result": denied}),
        json!({"user": "alice", "method": "Cluster/MemberRemove", "result": denied}),
        json!({"keys": [{"op": "put", "key": odd}, {"op": "put", "key_base64": "/w=="}], "revision": 3}),
        json!({"user": "root", "keys": [{"op": "delete", "key": "a", "end": "b", "deleted": 1}], "revision": 4}),
        json!({"user": "root", "method": "Auth/UserAdd", "result": "ok"}),
        json!({"user": "root", "method": "Tenancy/Change", "result": "ok"}),
        json!({"method": "Auth/Authenticate"}),
    ];
    let lines: Vec<_> = lines.iter().skip_while(|line| line["method"] != "Auth/AuthEnable").skip(1).collect();
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, expected) in lines.iter().zip(&expected) {
        assert!(expected.as_object().expect("fields").iter().all(|(name, value)| line[name] == *value), "{line}");
        assert!(line["address"].as_str().is_some_and(|address| address.starts_with("127.0.0.1:")), "{line}");
    }
}

#[test]
fn filters_keep_every_write_that_may_touch_an_audited_key() {
    let mut log = Audited::start(&["--audit-log-prefixes=/a/,/b/", "--audit-log-exclude-prefixes=/a/x/"], |_| ());
    for line in ["put /a/1 v", "put /c/1 v", "put /a/x/1 v", "del --prefix /a/x/", "del /a/x/2 /a/z", "del --prefix /"]
    {
        log.ctl.ok(line);
    }
    assert_eq!(Vec::from_iter(log.lines().iter().map(|line| line["keys"][0]["key"].clone())), ["/a/1", "/a/x/2", "/"]);
}

#[test]
fn the_file_is_rotated_between_lines() {
    let mut log = Audited::start(&[r#"--audit-log-rotation-config-json={"maxsize": 1}"#], |_| ());
    log.write_long_lines(3);
    assert_eq!(log.lines().len(), 1);
    let names = log.cluster.dir().read_dir().expect("the folder").flatten().map(|entry| entry.file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with("audit-")).count(), 2);
}

#[test]
fn a_full_disk_refuses_writes_or_counts_the_lost_lines() {
    for mode in ["refuse", "count"] {
        let flag = format!("--audit-log-on-failure={mode}");
        let mut log = Audited::start(&[&flag], |path| symlink("/dev/full", path).expect("a link"));
        log.ctl.ok("put first v");
        eventually("the log fails", || log.metric("lockstep_audit_log_failing") == 1.0);
        match mode {
            "refuse" => drop(log.ctl.fails("put refused v", "--audit-log")),
            _ => log.write_long_lines(8),
        }
        assert_eq!(log.ctl.ok("get first z"), "first\nv\n");
        fs::remove_file(&log.path).expect("the link");
        eventually("the log works", || log.metric("lockstep_audit_log_failing") == 0.0);
        log.ctl.ok("put last v");
        let (lost, lines) = (log.metric("lockstep_audit_lines_lost_total"), log.lines());
        assert_eq!((lost, lines.len()), if mode == "refuse" { (0.0, 2) } else { (2.0, 9) });
        assert_eq!(lines.iter().filter_map(|line| line["lost_lines"].as_f64()).sum::<f64>(), lost);
    }
}

#[test]
fn bad_flags_stop_the_start() {
    let dir = tempfile::tempdir().expect("a folder");
    for (flags, says) in [
        (&["--audit-log=."][..], "--audit-log .: is a directory"),
        (&["--audit-log-prefixes=/a"], "needs --audit-log"),
        (&["--audit-log=a", "--audit-log-on-failure=stop"], "count or refuse"),
        (&["--audit-log=a", "--log-outputs=a"], "a file of its own"),
    ] {
        let ports = ["--listen-peer-urls", "--listen-client-urls", "--advertise-client-urls"];
        let mut command = process::command(&process::lockstepd(), dir.path(), flags, &[]);
        command.args(ports.map(|flag| format!("{flag}=http://127.0.0.1:0")));
        let ended = process::run_to_end(command);
        assert!(ended.code != Some(0) && ended.stderr.contains(says), "{flags:?}: {}", ended.stderr);
    }
}
