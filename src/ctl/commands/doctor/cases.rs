//! Tables of facts, each with the findings that it must lead to. Every printed command must parse.

use lockstep_core::member::boot::Error::LogMissing;
use lockstep_core::member::life_cycle::recovery::Page;
use serde::Deserialize;
use serde_json::{Value, json};

use super::data::Data;
use super::facts::{Cluster, Member};
use super::finding::{Findings, Shell};
use super::inspect::{Directory, Fault};
use super::report::Report;
use super::{directory, judge_cluster, judge_directory};
use crate::flags::Flags;

const NOW_S: u64 = 1_000_000;

/// How the facts differ from healthy ones; severity, area and member of each finding; and a part of the output.
type Case<T> = (fn(&mut T), &'static str, &'static str);

/// What the members `a`, `b` and `c` answer. `a` leads. A page that is `null` is a member that does not answer.
struct Answers {
    pages: [Value; 3],
    metrics: [&'static str; 3],
    data: Data,
}

impl Answers {
    fn healthy() -> Answers {
        let listed = ["a", "b", "c"].map(|id| {
            let (client, peer) = ([format!("http://{id}")], [format!("http://{id}:1")]);
            json!({ "id": id, "name": id, "client_urls": client, "peer_urls": peer, "is_reachable": true })
        });
        let page = |id: &str| {
            json!({
                "version": "1", "cluster_id": "1", "member_id": id, "leader_id": "a", "members": listed,
                "quota_bytes": 1_000, "backups": {}, "archive_settings": {}, "data_dir": format!("/{id}"),
                "history": "1-1-0", "history_began": "empty", "last_term": 2, "last_index": 9, "revision": 7,
            })
        };
        Answers { pages: ["a", "b", "c"].map(page), metrics: ["etcd_server_has_leader 1"; 3], data: Data::default() }
    }

    /// Disconnects a member from its peers, and changes its fields.
    fn isolate(&mut self, at: usize, fields: Value) {
        let (mut page, boots) = (self.pages[at].clone(), fields["waiting"].is_null());
        self.kill(at);
        (0..3).for_each(|peer| page["members"][peer]["is_reachable"] = json!(peer == at && boots));
        page["leader_id"] = Value::Null;
        fields.as_object().expect("fields").iter().for_each(|(name, value)| page[name] = value.clone());
        self.pages[at] = page;
    }

    /// Leaves `a` as the only voter.
    fn make_replicas(&mut self) {
        for at in 1..3 {
            self.pages[at]["replica"] = json!(true);
            for listed in self.pages.iter_mut().map(|page| &mut page["members"][at]) {
                (listed["role"], listed["is_replica"], listed["lag_entries"]) =
                    (json!("learner"), json!(true), json!(0));
            }
        }
    }

    fn set_all(&mut self, field: &str, value: Value) {
        self.pages.iter_mut().filter(|page| !page.is_null()).for_each(|page| page[field] = value.clone());
    }

    fn kill(&mut self, at: usize) {
        self.pages[at] = Value::Null;
        for page in self.pages.iter_mut().filter(|page| !page.is_null()) {
            page["members"][at]["is_reachable"] = json!(false);
        }
    }

    fn report(&mut self, at: usize, code: Option<&str>, text: &str) {
        self.pages[at]["problems"] = json!([{ "severity": "warning", "code": code, "text": text }]);
    }

    fn facts(self) -> Cluster {
        let mut facts = Cluster { data: self.data, ..Cluster::default() };
        for ((page, metrics), id) in self.pages.into_iter().zip(self.metrics).zip(["a", "b", "c"]) {
            let endpoint = format!("http://{id}");
            if page.is_null() {
                facts.silent.push((endpoint, "refused".to_owned()));
                continue;
            }
            let (status, mut recovery) = (Deserialize::deserialize(&page).expect("a status"), json!(Page::default()));
            for name in ["last_term", "last_index", "revision", "waiting"].into_iter().filter(|it| !page[it].is_null())
            {
                recovery[name] = page[name].clone();
            }
            recovery["archive"] = page["archive_settings"].clone();
            let page = serde_json::from_value(recovery).expect("a page");
            facts.members.push(Member { endpoint, status, page, metrics: metrics.to_owned(), ..Member::default() });
        }
        facts
    }
}

#[rustfmt::skip]
const CLUSTERS: &[Case<Answers>] = &[
    (|_| {}, "", ""),
    (|c| c.kill(2), "warning quorum c", "lockstepctl --endpoints=http://a member replace --yes --wait=0 c"),
    (|c| c.pages[2] = Value::Null, "warning access c", "Its peers reach it"),
    (|c| { c.kill(1); c.kill(2); c.set_all("leader_id", Value::Null) }, "critical quorum, warning quorum b, warning quorum c", "cluster recover"),
    (|c| c.set_all("leader_id", Value::Null), "critical quorum", "running: 3 of 3"),
    (|c| c.pages[1]["leader_id"] = Value::Null, "critical quorum b", "member list"),
    (|c| c.pages[1]["members"][2]["relayed_by"] = json!("a"), "warning quorum b", "link to c is dead, and a relays"),
    (|c| c.pages[2] = json!({ "cluster_id": "2", "member_id": "x" }), "critical quorum, warning access c", "Correct the endpoints"),
    (|c| c.isolate(2, json!({ "history": "7-0-0", "history_began": "restored", "revision": 99 })), "critical history", "UNDOES THE RESTORE OF c"),
    (|c| c.isolate(2, json!({ "history": "7-0-0", "history_began": "restored" })), "critical history", "finish the restore of c instead: Make a new cluster of c"),
    (|c| c.set_all("strangers", json!([{ "member_id": "d" }])), "warning history d", "calls this cluster"),
    (|c| { c.set_all("files_lost", json!("x")); c.set_all("are_files_replaced", json!(true)) }, "critical damage a, critical damage b, critical damage c", "older copy: Make a new cluster"),
    (|c| c.pages[1]["files_lost"] = json!("x"), "critical damage b", "The first step saves it.\n  1. On the machine of b: Save the data of b"),
    (|c| c.isolate(2, json!({ "history": "1-3-0", "applied_index": 8, "files_lost": "x" })), "critical history, critical damage c", "1. On the machine of c: Save the data of c"),
    (|c| { c.kill(2); c.isolate(1, json!({ "waiting": { "kind": "log", "is_log_missing": true, "reason": LogMissing("w".into()).to_string() } })) }, "critical quorum, critical damage b, warning quorum c", "next step: Find its log"),
    (|c| c.set_all("revision", json!(1)), "info backups", "began empty"),
    (|c| c.kill(2), "warning quorum c", "add `--endpoints=http://a,http://b,http://c`"),
    (|c| c.isolate(2, json!({ "history": "1-3-0", "applied_index": 8 })), "critical history", "data of c was given up on purpose: Replace c"),
    (|c| { c.kill(2); c.set_all("strangers", json!([{ "member_id": "c" }])) }, "critical history c", "--endpoints has its client URL"),
    (|c| { c.kill(2); c.isolate(1, json!({ "waiting": { "kind": "log" }, "last_index": 10 })) }, "critical quorum, critical damage b, warning quorum c", "lost for good: Salvage a new cluster from b"),
    (|c| { c.kill(2); c.isolate(1, json!({ "waiting": { "kind": "old-copy" } })) }, "critical quorum, critical damage b, warning quorum c", "after revision 7 that only b, c had"),
    (|c| (1..3).for_each(|at| c.isolate(at, json!({ "waiting": { "kind": "log" }, "last_index": 0 }))), "critical quorum, critical damage b, critical damage c", "next step: Let b find out"),
    (|c| { c.kill(1); c.kill(2); c.pages[0]["members"] = json!([{ "id": "a" }]); c.set_all("history_began", json!("recovered")) }, "warning quorum", "Voters: 1"),
    (|c| c.data.failed_reads = vec![("http://b".into(), "late".into())], "critical quorum b", "a read fails: late"),
    (|c| c.data.different = vec![("http://b".into(), "x".into())], "critical damage b", "Lost: Whatever only b has"),
    (|c| c.data.obstacle = Some("late".into()), "warning access", "not examined: hashes (late)"),
    (|c| c.pages[0]["members"][2]["role"] = json!("learner"), "warning quorum c", "member replace --yes c"),
    (|c| { c.make_replicas(); c.set_all("auto_rejoin", json!(true)); c.set_all("max_learners", json!(1)) }, "info replicas b, info replicas c", "0 log entries behind"),
    (|c| { c.make_replicas(); c.pages[0]["members"][2]["is_replica"] = json!(false) }, "info replicas b, info replicas c", "no problems"),
    (|c| { c.make_replicas(); c.kill(2) }, "warning replicas c, info replicas b", "--replica=true\n\nThen examine"),
    (|c| { c.make_replicas(); c.pages[2]["leader_id"] = Value::Null }, "warning replicas c, info replicas b, info replicas c", "lag is not known"),
    (|c| { c.make_replicas(); c.isolate(2, json!({ "history": "1-1-100000005", "history_began": "recovered", "leader_id": "c", "members": [{ "id": "c" }], "revision": 6 })) }, "critical history, warning quorum, warning replicas c", "history of c (recovered, revision 6, has a quorum) goes on"),
    (|c| { c.make_replicas(); c.isolate(2, json!({ "history": "1-1-100000005", "history_began": "recovered", "leader_id": "c", "members": [{ "id": "c" }], "revision": 6 })) }, "critical history, warning quorum, warning replicas c", "member add --replica --peer-urls=http://a:1 a"),
    (|c| { c.make_replicas(); c.data.different = vec![("http://b".into(), "x".into())] }, "critical damage b, info replicas b, info replicas c", "next step: Replace b"),
    (|c| c.pages[1]["replica"] = json!(true), "warning replicas b", "still has --replica"),
    (|c| c.pages[1]["disk_free_bytes"] = json!(0), "critical space b", "0 B free"),
    (|c| { c.set_all("memory_limit_bytes", json!(1 << 30)); c.set_all("heap_bytes", json!(500 << 20)); c.pages[1]["heap_bytes"] = json!(600 << 20) }, "warning memory b", "Raise the limit"),
    (|c| c.pages[1]["log_damage"] = json!("x"), "critical damage b", "mv /b/member /b/aside-19700112T134640Z"),
    (|c| c.pages[1]["log_verified_age_ms"] = json!(9_000), "", "not examined: b: log"),
    (|c| { c.set_all("auto_repair", json!(true)); c.pages[1]["damaged_rows"] = json!(1) }, "critical damage b", "next step: Let b fetch"),
    (|c| { c.set_all("auto_repair", json!(true)); c.pages[1]["damaged_rows"] = json!(1); c.set_all("repairs_refused", json!("x")) }, "critical damage b, warning repairs", "next step: Replace b"),
    (|c| c.pages[0]["members"][1]["lag_entries"] = json!(5_000), "", ""),
    (|c| c.pages[0]["members"][1]["lag_entries"] = json!(5_001), "warning lag b", "5001 log entries"),
    (|c| c.pages[0]["lag_reason"] = json!("log"), "critical lag a", "move-leader b"),
    (|c| c.pages[1]["full_disk"] = json!("/d"), "critical disks b", "--endpoints=http://b endpoint health"),
    (|c| c.pages[1]["latencies"] = json!([{ "fsync_p99_ms": 900 }, { "fsync_p99_ms": 2 }]), "", ""),
    (|c| c.pages[1]["latencies"] = json!([{ "fsync_p99_ms": 900 }, {}]), "warning disks b", "900 ms"),
    (|c| c.pages[0]["damaged_rows"] = json!(1), "critical damage a", "--endpoints=http://c member replace --yes --wait=0 a"),
    (|c| { c.pages[0]["damaged_rows"] = json!(1); c.kill(2) }, "critical damage a, warning quorum c", "next step: Start c"),
    (|c| c.set_all("damaged_rows", json!(1)), "critical damage a, critical damage b, critical damage c", "lockstepctl salvage"),
    (|c| c.metrics[1] = "lockstep_last_repair_timestamp_seconds{kind=\"rows\"} 999000", "warning damage b", "(rows)"),
    (|c| c.metrics[1] = "lockstep_last_repair_timestamp_seconds{kind=\"rows\"} 9e5", "", ""),
    (|c| { c.pages[0]["db_size_bytes"] = json!(800); c.metrics[0] = "etcd_debugging_mvcc_current_revision 7" }, "warning space a", "compaction --physical 7"),
    (|c| c.metrics[1] = "lockstep_store_file_bytes 2e9\nlockstep_store_packed_bytes 1", "info space b", "http://b defrag"),
    (|c| c.set_all("alarms", json!([{ "alarm": "NOSPACE", "member_id": "b" }])), "critical alarms b", "alarm disarm"),
    (|c| c.set_all("alarms", json!([{ "alarm": "CORRUPT", "member_id": "b" }])), "critical alarms b", "member replace --yes --wait=0 b"),
    (|c| { c.kill(2); c.set_all("alarms", json!([{ "alarm": "CORRUPT", "member_id": "b" }])) }, "critical alarms b, warning quorum c", "next step: Start c"),
    (|c| c.set_all("members", json!([])), "warning access", "No answer lists the members"),
    (|c| { c.set_all("members", json!([])); c.set_all("leader_id", Value::Null) }, "critical quorum", "URL of a voter"),
    (|c| c.pages[1]["repair_age_ms"] = json!(1), "warning damage b", "smartctl"),
    (|c| { c.pages[1]["version"] = Value::Null; c.report(1, None, "memberID:11 alarm:NOSPACE ") }, "critical alarms b", "status page is off"),
    (|c| c.metrics[0] = r#"lockstep_certificate_expiry_timestamp_seconds{file="a\"; b"} 1000001"#, "warning certificates a", "pki renew -- 'a\"; b'"),
    (|c| c.metrics[0] = r#"lockstep_certificate_expiry_timestamp_seconds{file="a\nb"} 1"#, "critical certificates a", r"renew -- $'a\nb'"),
    (|c| c.metrics[0] = r#"lockstep_certificate_expiry_timestamp_seconds{file="a"} 3e6"#, "", ""),
    (|c| c.metrics[0] = "lockstep_peer_port_admits_clients 1", "warning certificates a", "--peer-cert-allowed-hostname=localhost"),
    (|c| c.pages[2]["version"] = json!("2"), "warning versions", "c runs Lockstep 2"),
    (|c| { c.pages[2]["version"] = Value::Null; c.metrics[2] = "etcd_server_version{server_version=\"3.5.1\"} 1" }, "warning versions", "import --check"),
    (|c| c.report(0, Some("backup_fails"), "x"), "warning backups a", "backups now"),
    (|c| c.report(0, Some("archive_fails"), "x"), "warning backups a", "archive verify"),
    (|c| { c.pages[0]["version"] = Value::Null; c.metrics[0] = "etcd_server_version{server_version=\"3.7.5\"} 1"; c.report(1, Some("archive_behind"), "x") }, "warning backups b, warning versions", "--endpoints=http://a move-leader b"),
    (|c| c.report(0, Some("slow_watcher"), "x"), "warning clients a", "top --callers"),
    (|c| c.report(0, Some("of_a_later_release"), "x"), "warning versions a", "of its release"),
    (|c| { c.set_all("alarms", json!([{ "alarm": "NOSPACE", "member_id": "b" }])); c.set_all("callers", json!({ "largest": [{ "name": "/x/", "total_bytes": 9, "history_bytes": 8 }] })) }, "critical alarms b", "/x/ has 9 B, of which 8 B are history"),
    (|c| c.set_all("backups", Value::Null), "info backups", "snapshot save"),
    (|c| { c.pages[1]["member_name"] = json!("\x1b[2J"); c.metrics[1] = "" }, r"warning access \x1b[2J", "/metrics"),
];

#[rustfmt::skip]
const DIRECTORIES: &[Case<Directory>] = &[
    (|_| {}, "", ""),
    (|d| d.faults = vec![Fault::Running], "warning access a", "running server"),
    (|d| (d.faults, d.member_id) = (vec![Fault::Empty], None), "warning damage", "snapshot restore FILE"),
    (|d| d.faults = vec![Fault::Unfinished("x".into())], "critical damage a", "Repeat the command"),
    (|d| d.faults = vec![Fault::Etcd], "critical versions a", "import --from-etcd /d --data-dir /d.lockstep"),
    (|d| d.faults = vec![Fault::DamagedEtcd("x".into())], "critical damage a", "next step: Examine its peers"),
    (|d| d.faults = vec![Fault::OldCopy("x".into())], "critical damage a", "next step: Examine its peers"),
    (|d| d.faults = vec![Fault::Store("x".into())], "critical damage a", "little is left: Restore a backup"),
    (|d| d.faults = vec![Fault::Format("x".into())], "critical versions a", "Install the release"),
    (|d| d.faults = vec![Fault::NoStore], "warning damage a", "rebuilds"),
    (|d| d.faults = vec![Fault::TornTail("x".into())], "info damage a", "cuts it off"),
    (|d| d.is_left_out = true, "critical history a", "mv /d/member/left-out "),
    (|d| d.faults = vec![Fault::Removed], "critical quorum a", "was removed"),
    (|d| d.faults = vec![Fault::NoLog("x".into())], "critical damage a", "next step: Find its log"),
    (|d| d.faults = vec![Fault::Mixed("x".into())], "critical history a", "belong together"),
    (|d| d.faults = vec![Fault::Store("x".into())], "critical damage a", "next step: Salvage"),
    (|d| (d.faults, d.peer_urls) = (vec![Fault::OldCopy("x".into())], vec!["http://b".into()]), "critical damage a", "next step: Start http://b"),
    (|d| (d.faults, d.wal_dir) = (vec![Fault::Log("x".into())], Some("/w".into())), "critical damage a", "--wal-dir /w --output /d/new-"),
    (|d| d.faults = vec![Fault::Store("x".into())], "critical damage a", "Z --allow-auth-off"),
    (|d| d.alarms = vec!["NOSPACE"], "critical alarms a", "NOSPACE"),
    (|d| d.free_bytes = vec![("/d".into(), 1)], "critical space a", "1 B free"),
    (|d| (d.free_bytes, d.store_bytes) = (vec![("/d".into(), 1 << 30), ("/w".into(), 1 << 30)], 1 << 30), "warning space a", "disk of /d"),
    (|d| d.exposed = vec!["/it's".into()], "warning permissions a", r"chmod o= '/it'\''s'"),
    (|d| d.unwritable = Some(("/d/member".into(), 7)), "warning permissions a", "chown -R 7 /d"),
    (|d| d.aside_age_s = Some(60), "warning damage a", "aside in /d/damaged"),
    (|d| (d.faults, d.aside) = (vec![Fault::Empty], Some("damaged".into())), "warning damage a", "salvage --data-dir /d/damaged --output"),
    (|d| d.aside_age_s = Some(100_000), "info damage a", "27 h ago"),
];

#[test]
fn clusters_are_judged() {
    for (change, expected, part) in CLUSTERS {
        let mut answers = Answers::healthy();
        change(&mut answers);
        check(&judge_cluster(&answers.facts(), &Shell::default(), NOW_S), expected, part);
    }
}

#[test]
fn directories_are_judged() {
    for (change, expected, part) in DIRECTORIES {
        let mut facts = Directory { data_dir: "/d".into(), member_id: Some(10), ..Directory::default() };
        facts.remains.member_id = 10;
        change(&mut facts);
        let (own, shell) = (directory::member(&facts, String::new(), Vec::new()), Shell::default());
        check(&judge_directory(&facts, own, Cluster::default(), Findings::default(), &shell, NOW_S), expected, part);
    }
}

#[test]
fn the_copy_of_a_running_member_is_left_alone() {
    let mut facts = Directory { data_dir: "/d".into(), faults: vec![Fault::Log("x".into())], ..Directory::default() };
    (facts.remains.member_id, facts.remains.cluster_id) = (10, 1);
    let (own, peers) = (directory::member(&facts, String::new(), Vec::new()), Answers::healthy().facts());
    let report = judge_directory(&facts, own, peers, Findings::default(), &Shell::default(), NOW_S);
    check(&report, "critical damage", "next step: Do not start this copy");
}

#[test]
fn peers_that_refuse_the_client_are_not_given_up() {
    let facts = Directory { data_dir: "/d".into(), faults: vec![Fault::Log("x".into())], ..Directory::default() };
    let peers =
        Cluster { silent: vec![("https://b".into(), "tls: certificate required".into())], ..Cluster::default() };
    let own = directory::member(&facts, String::new(), Vec::new());
    let report = judge_directory(&facts, own, peers, Findings::default(), &Shell::default(), NOW_S);
    check(&report, "critical damage", "next step: Examine its peers");
}

fn check(report: &Report, expected: &str, part: &str) {
    let (findings, output) = (&report.findings, report.text());
    let heads: Vec<String> = findings.iter().map(|finding| finding.row()[..3].join(" ").trim().to_owned()).collect();
    assert_eq!(heads.join(", "), expected, "{output}");
    assert!(output.contains(part), "{part} is not in:\n{output}");
    assert!(output.chars().all(|c| c == '\n' || !c.is_control()), "{output:?}");
    assert!(findings.iter().all(|finding| !finding.cure.is_empty()), "{output}");
    for line in output.lines().filter_map(|line| line.strip_prefix("    lockstepctl ")) {
        let words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let found = crate::tree::find(crate::root(), "lockstepctl", &words).expect(line);
        assert!(found.command().action.is_some(), "{line}");
        Flags::new(&found.tables()).parse(&found.rest).expect(line);
    }
}
