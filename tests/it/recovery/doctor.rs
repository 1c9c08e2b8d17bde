//! `lockstepctl doctor` on running clusters and stopped members. Its unit tests have a case for each finding.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use lockstep::proto::etcdserverpb::CompactionRequest;
use serde_json::Value;

use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;
use crate::util::request::put;
use crate::util::search::positions;
use crate::util::wait::eventually;
use crate::util::{STEADY_WITHOUT_FSYNC, noise};

/// A command line that knows only member `i`.
fn ctl_at(cluster: &Cluster, i: usize) -> Ctl {
    Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.members[i].client_url())
}

/// Repeats a command until it has this exit code and this finding, such as `warning quorum m1`. Returns the finding.
#[track_caller]
fn finding(ctl: &Ctl, line: &str, code: i32, head: &str) -> Value {
    eventually(head, || {
        let ended = ctl.run(&format!("{line} -w json"));
        let report: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        let is_wanted = |finding: &&Value| {
            let parts = ["severity", "area", "member"].map(|field| finding[field].as_str().unwrap_or_default());
            parts.join(" ").trim() == head
        };
        let found = report["findings"].as_array().and_then(|findings| findings.iter().find(is_wanted)).cloned();
        found.filter(|_| ended.code == Some(code)).ok_or(ended.stdout + &ended.stderr)
    })
}

fn commands(finding: &Value) -> Vec<&str> {
    finding["cure"].as_array().expect("a list").iter().filter_map(|step| step["command"].as_str()).collect()
}

fn files(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path()) {
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.extend([(path.clone(), crc32fast::hash(&fs::read(&path).expect("a file")))]),
        }
    }
    found
}

#[test]
fn a_cluster_is_examined_from_one_endpoint_until_its_quorum_is_lost() {
    let mut cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let (ctl, id) = (ctl_at(&cluster, 0), cluster.member_id(2));
    let is_whole = |text: &String| text.ends_with("examined m0, m1, m2: no problems\n");
    eventually("all are healthy", || ctl.attempt("doctor").ok().filter(is_whole));
    let report: Value = serde_json::from_str(&eventually("JSON", || ctl.attempt("doctor -w json"))).expect("JSON");
    assert_eq!(report["severity"], "ok", "{report:#}");

    cluster.members[2].kill();
    let down = finding(&ctl, "doctor", 10, "warning quorum m2");
    assert!(commands(&down).iter().any(|command| command.ends_with(&format!(" member replace {id:x}"))), "{down:#}");

    // A frozen member accepts connections, and never answers.
    cluster.members[1].signal(libc::SIGSTOP);
    let hasty = ctl.clone().with("ETCDCTL_COMMAND_TIMEOUT", "3s");
    finding(&hasty, "doctor", 11, "critical quorum");
    cluster.members[1].kill();
    let recover = format!("ETCDCTL_ENDPOINTS={} lockstepctl cluster recover", cluster.members[0].client_url());
    eventually("the cure is a recovery", || ctl.run("doctor").stdout.contains(&recover));

    cluster.members[0].kill();
    let ended = ctl.run("doctor");
    assert!(ended.code == Some(1) && ended.stderr.contains("no member answers"), "{}", ended.stderr);
}

#[test]
fn writes_and_compactions_cause_no_false_alarm() {
    let cluster = Cluster::lockstep(3, &STEADY_WITHOUT_FSYNC);
    let (ctl, client) = (ctl_at(&cluster, 0), cluster.client(0));
    eventually("all are healthy", || ctl.attempt("doctor"));
    let compare = || eventually("hashes are compared", || ctl.json("doctor")["hash_revision"].as_i64());
    let compact = |revision| client.compact(CompactionRequest { revision, physical: true }).expect("a compaction");
    std::thread::scope(|scope| {
        let examinations = scope.spawn(|| [(); 3].map(|()| compare()));
        while !examinations.is_finished() {
            compact((0..20).map(|_| client.set("key", "value")).max().expect("a revision"));
        }
    });
    assert_eq!(compare(), ctl.revision());
}

#[test]
fn the_printed_commands_cure_a_space_alarm() {
    // Without the page, the facts come from the call `Status` and the metrics, as for an etcd.
    for page in ["--enable-status-page=true", "--enable-status-page=false"] {
        let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync", "--quota-backend-bytes=2000000", page]);
        let (ctl, client, value) = (ctl_at(&cluster, 0), cluster.client(0), noise(300_000));
        let is_refused = || client.put(put("key", &value)).is_err_and(|why| why.message().contains("space exceeded"));
        eventually("the quota is used up", is_refused);
        let alarm = finding(&ctl, "doctor", 11, "critical alarms m0");
        assert!(alarm.to_string().contains("the largest key, key, has "), "{alarm:#}");
        for command in commands(&alarm) {
            ctl.ok(command.split_once(" lockstepctl ").expect("a command of lockstepctl").1);
        }
        // The alarm can return until the compacted space is counted.
        eventually("the member is healthy", || ctl.attempt("alarm disarm").and_then(|_| ctl.attempt("doctor")));
    }
}

#[test]
fn a_user_without_the_role_root_learns_what_was_not_examined() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let ctl = ctl_at(&cluster, 0);
    for line in ["user add root:secret", "user grant-role root root", "user add alice:alice", "auth enable"] {
        ctl.ok(line);
    }
    finding(&ctl, "doctor --user=alice:alice", 10, "warning access m0");
    let text = ctl.ok("doctor --user=root:secret");
    assert!(text.contains("lockstepctl --user=root snapshot save") && !text.contains("secret"), "{text}");
}

#[test]
fn damage_of_a_stopped_member_is_found_and_nothing_changes() {
    let mut cluster = Cluster::lockstep(1, &[]);
    // Damage of the last record would look like a torn tail.
    ["the-damaged-key", "later", "last"].iter().for_each(|key| cluster.set(0, key, noise(2_000)));
    let (ctl, id, dir) = (Ctl::within(cluster.dir()), cluster.member_id(0), cluster.members[0].data_dir.clone());
    let line = "doctor --data-dir m0.etcd";
    finding(&ctl, line, 10, &format!("warning access {id:x}"));
    cluster.members[0].terminate();
    assert!(ctl.ok(line).ends_with("m0.etcd: no problems\n"));

    for file in ["member/snap/db", "member/wal/0000000000000001.seg"] {
        let whole = fs::read(dir.join(file)).expect("a file");
        let mut damaged = whole.clone();
        positions(&whole, b"the-damaged-key").into_iter().for_each(|at| damaged[at] ^= 0x10);
        fs::write(dir.join(file), damaged).expect("a file");
        let before = files(&dir);
        let damage = finding(&ctl, line, 11, &format!("critical damage {id:x}"));
        assert!(commands(&damage).iter().any(|command| command.starts_with("lockstepctl salvage ")), "{damage:#}");
        assert_eq!(files(&dir), before);
        fs::write(dir.join(file), whole).expect("a file");
    }

    fs::write(dir.join("member/damage.json"), r#"{"part":"store","reason":"a page"}"#).expect("a file");
    finding(&ctl, line, 11, &format!("critical damage {id:x}"));

    fs::create_dir(cluster.dir().join("empty")).expect("a folder");
    finding(&ctl, "doctor --data-dir empty", 10, "warning damage");
    for (line, code) in [("doctor --data-dir none", 1), ("doctor --data-dir=", 128), ("doctor --wal-dir empty", 128)] {
        assert_eq!(ctl.run(line).code, Some(code), "{line}");
    }
}
