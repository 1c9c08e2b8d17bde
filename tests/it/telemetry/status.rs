//! The status page, its JSON, and `lockstepctl top`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::process::Stdio;

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::base64;
use serde_json::Value;

use crate::auth::users::with_alice;
use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind, Member};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::process::Process;
use crate::util::wait::{PATIENCE, eventually};

/// Every request is a slow one.
const SLOW: [&str; 2] = ["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns"];
const SCRIPT: &str = "<script>alert(1)</script>";
const SECRET: &str = "a value that no page may have";

/// Opens a page with this value of the header `Authorization`. Returns the status, the head and the body.
fn open(member: &Member, path: &str, authorization: &str) -> (u16, String, String) {
    let url = member.client_url();
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the member accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket takes a time-out");
    let more = if authorization.is_empty() { String::new() } else { format!("Authorization: {authorization}\r\n") };
    write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n{more}\r\n").expect("the request is sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("a text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("an answer with a head");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, head.to_ascii_lowercase(), body.to_owned())
}

fn status(member: &Member) -> Value {
    let (code, body) = http_get(&member.client_url(), "/status.json").expect("an answer");
    assert_eq!(code, 200, "{body}");
    serde_json::from_str(&body).expect("JSON")
}

/// The paths of all fields, such as `members[].name`.
fn fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(map) => {
            let dot = if path.is_empty() { "" } else { "." };
            map.iter().for_each(|(name, value)| fields(value, &format!("{path}{dot}{name}"), found));
        }
        Value::Array(list) if list.iter().any(Value::is_object) => {
            list.iter().for_each(|value| fields(value, &format!("{path}[]"), found));
        }
        _ => {
            found.insert(path.to_owned());
        }
    }
}

/// The fields in the first cells of the table in the docs.
fn documented() -> BTreeSet<String> {
    let page = include_str!("../../../docs/reference/telemetry.md");
    let table = page.split("| field | meaning |").nth(1).expect("the table").split("\n\n").next().expect("its end");
    let cells = table.lines().filter_map(|row| row.split('|').nth(1));
    let names = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned);
    // The fields below these are in the table, too.
    names.filter(|name| name != "backups" && name != "archive").collect()
}

#[test]
fn the_page_labels_names_and_shows_that_the_archive_is_off() {
    let cluster = Cluster::lockstep(1, &[]);
    let (_, _, page) = open(&cluster.members[0], "/status", "");
    for text in ["Leader: <bdi>m0</bdi>", "This member: <bdi>m0</bdi>", "<h2>Archive</h2><p>Off"] {
        assert!(page.contains(text), "{text} is not in\n{page}");
    }
}

#[test]
fn page_and_json_tell_the_same_and_text_stays_text() {
    let backups = tempfile::tempdir().expect("a folder");
    let dir = format!("--backup-dir={}", backups.path().display());
    let archive = format!("--archive-url=file://{}/archive", backups.path().display());
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[&SLOW[..], &[&dir, &archive]].concat()).expect("a member");
    let member = &mut cluster.members[0];
    member.args_mut().iter_mut().for_each(|arg| {
        *arg = arg.replace("--name=m0", "--name=<i>m0").replace("--initial-cluster=m0", "--initial-cluster=<i>m0");
    });
    member.spawn();
    member.wait_ready();
    let client = cluster.client(0);
    let member = &cluster.members[0];
    let leader = status(member)["member_id"].clone();
    let id = client.status(StatusRequest {}).expect("a status").leader;
    assert_eq!(leader, format!("{id:x}"));
    let alarm = AlarmType::Nospace as i32;
    let alarm = AlarmRequest { action: AlarmAction::Activate as i32, member_id: id, alarm };
    client.set(SCRIPT, SECRET);
    client.alarm(alarm).expect("an alarm");

    let status = status(member);
    let mut found = BTreeSet::new();
    fields(&status, "", &mut found);
    // The table describes the rows of these lists in words.
    let list =
        |name: &String| name.split_once("[]").filter(|_| name.starts_with("callers.")).map(|(list, _)| list.into());
    assert_eq!(BTreeSet::from_iter(found.into_iter().map(|name| list(&name).unwrap_or(name))), documented());
    assert_eq!((&status["severity"], &status["leader_id"]), (&"critical".into(), &leader), "{status:#}");
    assert_eq!((&status["members"][0]["name"], &status["members"][0]["role"]), (&"<i>m0".into(), &"leader".into()));
    let slow = status["slow_requests"].as_array().expect("a list");
    let put = slow.iter().find(|slow| slow["method"] == "Put").expect("a slow put");
    assert_eq!(put["request"], format!("key:\"{SCRIPT}\" value_size:{}", SECRET.len()));
    assert!(put["took_ms"].as_f64().is_some_and(|took| took > 0.0), "{put}");
    let measured = |point: &Value| {
        let (p50, p99) = (point["fsync_p50_ms"].as_f64(), point["fsync_p99_ms"].as_f64());
        p50.is_some_and(|p50| p50 > 0.0) && p99 >= p50
    };
    assert!(status["latencies"].as_array().expect("a list").iter().any(measured), "{status:#}");

    let (code, head, page) = open(member, "/status", "");
    assert_eq!(code, 200, "{page}");
    assert!(head.contains("content-security-policy: default-src 'none'; style-src 'sha256-"), "{head}");
    for text in ["&lt;script&gt;alert(1)&lt;/script&gt;", "&lt;i&gt;m0", "NOSPACE", "<h2>Archive</h2>"] {
        assert!(page.contains(text), "{text} is not in\n{page}");
    }
    for text in ["<script", "<i>", SECRET, "--archive-url"] {
        assert!(!page.contains(text) && !status.to_string().contains(SECRET), "{text} is in\n{page}");
    }
    let table = Ctl::of(&cluster).ok("top");
    assert!(table.contains("<i>m0") && table.contains("leader") && table.contains(SCRIPT), "{table}");
    assert!(table.contains("leader   NOSPACE") && table.contains("\nlast backup: "), "{table}");
}

#[test]
fn the_heaviest_callers_are_found_among_many() {
    let cluster = Cluster::lockstep(1, &[SLOW[1]]);
    let ((root, alice), ctl) = (with_alice(&cluster), Ctl::of(&cluster).with("ETCDCTL_USER", "root:root"));
    let mut watch = alice.watch(WatchCreateRequest { key: "a".into(), ..Default::default() });
    watch.next().expect("it is created");
    alice.set("a", SECRET);
    watch.next().expect("its event");
    let table = ctl.ok("top");
    assert!(table.contains(" from alice 127.0.0.1:"), "{table}");

    (0..20).for_each(|nth| _ = root.set(format!("/registry/minions/{nth}"), SECRET));
    root.set("/<i>\x1b[2J/key", SECRET);
    for nth in 0..2_500 {
        root.range(RangeRequest { key: format!("/{nth}/").into(), serializable: true, ..Default::default() })
            .expect("a read");
    }
    let page = |path| open(&cluster.members[0], path, root.token().expect("a token")).2;
    eventually("the sizes are counted again", || {
        page("/status").rsplit("Largest prefixes").take(1).any(|rest| rest.contains("/&lt;i&gt;\\x1b[2J/</bdi>"))
    });
    let callers = &serde_json::from_str::<Value>(&page("/status.json")).expect("JSON")["callers"];
    let rows = |list: &str| callers[list].as_array().expect("a list");
    let row = |list, name: &str| rows(list).iter().find(|row| row["name"] == name).unwrap_or(&Value::Null);
    assert_eq!(row("users", "root")["requests"], 2_521);
    assert_eq!(row("users", "alice")["watch_events"], 1);
    assert_eq!(row("addresses", "127.0.0.1")["requests"], 2_523);
    assert_eq!(row("prefixes", "/registry/minions/")["requests"], 20);
    assert_eq!(row("largest", "/registry/minions/")["keys"], 20);
    assert!(rows("prefixes").len() <= 140);

    let table = ctl.ok("top --callers");
    assert!(
        table.contains("alice") && table.contains("/registry/minions/  (nodes)") && !table.contains('\x1b'),
        "{table}"
    );
    assert!(!Ctl::of(&cluster).run("--user alice:alice top --callers").stdout.contains("minions"));
}

#[test]
fn users_need_the_role_root_and_wrong_passwords_are_limited() {
    let flags = ["--unsafe-no-fsync"];
    let cluster = Cluster::lockstep(1, &flags);
    let member = &cluster.members[0];
    assert_eq!(open(member, "/status", "").0, 200);
    let (root, alice) = with_alice(&cluster);
    let basic = |user: &str| format!("Basic {}", base64::encode(user.as_bytes()));
    let token = |client: &crate::util::client::Client| client.token().expect("a token").to_owned();
    let cases = [
        (String::new(), 401),
        (basic("alice:alice"), 401),
        (basic("root:alice"), 401),
        (basic("nobody:x"), 401),
        (token(&alice), 401),
        (basic("root:root"), 200),
        (token(&root), 200),
        (format!("Bearer {}", token(&root)), 200),
    ];
    for path in ["/status", "/status.json"] {
        for (authorization, expected) in &cases {
            let (code, head, body) = open(member, path, authorization);
            assert_eq!(code, *expected, "{path}, {authorization}: {body}");
            assert_eq!(head.contains("www-authenticate: basic realm="), code == 401, "{head}");
            assert!(code == 200 || body.starts_with("etcdserver: "), "{body}");
        }
    }
    let ctl = Ctl::of(&cluster);
    let table = ctl.ok("top --user=root:root");
    assert!(table.contains("m0") && table.contains("FSYNC"), "{table}");
    let table = ctl.ok("top --user=alice:alice");
    assert!(table.contains("not shown: use --user with a user that has the role root"), "{table}");
    assert!(ctl.attempt("top").is_err(), "nobody gets a status");

    let wrong = (0..20).map(|n| open(member, "/status", &basic(&format!("root:wrong{n}"))).0).find(|code| *code != 401);
    assert_eq!(wrong, Some(429));
    // The limit does not tell the password that was correct before. A token needs no password.
    assert_eq!(open(member, "/status", &basic("root:root")).0, 429);
    assert_eq!(open(member, "/status", &token(&root)).0, 200);
}

#[test]
fn without_the_flag_there_is_no_page_and_top_asks_otherwise() {
    let cluster = Cluster::lockstep(1, &["--enable-status-page=false"]);
    let url = cluster.members[0].client_url();
    for path in ["/status", "/status.json"] {
        assert_eq!(http_get(&url, path).map(|(code, _)| code), Some(404), "{path}");
    }
    let table = Ctl::of(&cluster).ok("top --once");
    let row = table.lines().find(|line| line.starts_with("m0 ")).unwrap_or_else(|| panic!("no row in\n{table}"));
    assert_eq!(row.split_whitespace().nth(1), Some("leader"), "{table}");
}

#[test]
fn a_member_that_waits_for_a_quorum_has_a_page() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("members");
    cluster.members[0].spawn();
    let member = &cluster.members[0];
    eventually("the member serves", || http_get(&member.client_url(), "/version"));
    // The member applies the first membership after it has begun to serve.
    let has_all = |status: &Value| status["members"].as_array().is_some_and(|members| members.len() == 3);
    let status = eventually("three members", || Some(status(member)).filter(has_all));
    assert!(status["leader_id"].is_null() && status["severity"] == "critical", "{status:#}");
    assert!(status["leader_age_ms"].is_u64());
    let reachable = |member: &Value| (member["name"].clone(), member["is_reachable"].clone());
    let members: BTreeSet<String> =
        status["members"].as_array().expect("a list").iter().map(|one| format!("{:?}", reachable(one))).collect();
    let expected = [("m0", true), ("m1", false), ("m2", false)];
    assert_eq!(members, expected.map(|(name, is)| format!("{:?}", (Value::from(name), Value::from(is)))).into());
    let text = status["problems"][0]["text"].as_str().expect("a problem");
    assert!(text.starts_with("No leader for ") && text.contains("reaches 1 of 3 voting members, and 2 are needed."));
    assert!(text.ends_with("`lockstepctl doctor`."), "{text}");
    let (code, _, page) = open(member, "/status", "");
    assert!(code == 200 && page.contains("<h1>No leader</h1>"), "{page}");
}

#[test]
fn top_shows_a_cluster_of_three_with_one_member_stopped() {
    let mut cluster = Cluster::lockstep(3, &STEADY_WITHOUT_FSYNC);
    let lost = cluster.members[2].client_url();
    cluster.members[2].kill();
    let is_settled = |status: &Value| {
        let leader = status["leader_id"].as_str().unwrap_or_default();
        let members = status["members"].as_array().expect("a list");
        let leads = |member: &Value| member["id"] == leader && member["name"] != "m2";
        members.iter().any(leads) && members.iter().any(|one| one["name"] == "m2" && one["is_reachable"] == false)
    };
    let status =
        eventually("a leader beside an unreachable member", || Some(status(&cluster.members[0])).filter(is_settled));
    assert_eq!(status["severity"], "warning", "{status:#}");

    let ctl = Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.members[0].client_url());
    // `top` may wait this long for the stopped member.
    let ctl = ctl.with("ETCDCTL_COMMAND_TIMEOUT", "5s");
    let table = ctl.ok("top --cluster --once");
    assert!(!table.contains('\x1b'), "{table}");
    let row = |name: &str| table.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{table}"));
    let roles: BTreeSet<&str> = ["m0 ", "m1 "].iter().filter_map(|name| row(name).split_whitespace().nth(1)).collect();
    assert_eq!(roles, ["follower", "leader"].into(), "{table}");
    assert!(row("m2 ").contains("follower unreachable") && table.contains("2 of 3 members answer"), "{table}");
    let is_whole = |line: &str| line.contains("m2 has been unreachable for ") && line.contains("stop.");
    assert!(table.lines().any(is_whole), "{table}");

    let json: Value = serde_json::from_str(&ctl.ok("top --cluster -w=json")).expect("JSON");
    let answers = json.as_array().expect("a list");
    assert_eq!(answers.iter().filter(|answer| answer["status"].is_object()).count(), 2, "{json:#}");
    let failed = answers.iter().find(|answer| answer["error"].is_string()).expect("an error");
    assert_eq!(failed["endpoint"], lost);
}

#[test]
fn requests_whose_client_gives_up_are_among_the_slow_ones() {
    let mut cluster = Cluster::lockstep(2, &STEADY_WITHOUT_FSYNC);
    cluster.members[1].kill();
    let member = &cluster.members[0];
    let ctl = Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &member.client_url());
    let mut put = ctl.clone().with("ETCDCTL_COMMAND_TIMEOUT", "3s").command("put key");
    assert!(!put.arg(SECRET).output().expect("it runs").status.success(), "there is no quorum");
    let given_up = |slow: &Value| slow["method"] == "Put" && slow["error"] == "the client has given up";
    let has_it = |status: &Value| status["slow_requests"].as_array().expect("a list").iter().any(given_up);
    let status = eventually("the put is among the slow requests", || Some(status(member)).filter(has_it));
    let table = ctl.ok("top");
    assert!(table.contains("Put (the client has given up)"), "{table}");
    assert!(!status.to_string().contains(SECRET), "{status:#}");
}

/// A terminal of 80 columns: the end of the user, and that of the program.
pub fn terminal() -> (File, OwnedFd) {
    let (mut user, mut program) = (0, 0);
    let size = libc::winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the call writes both descriptors, and reads the size. The descriptors belong to nobody else.
    unsafe {
        let (name, settings) = (std::ptr::null_mut(), std::ptr::null_mut());
        assert_eq!(libc::openpty(&mut user, &mut program, name, settings, &raw const size as *mut _), 0);
        (File::from_raw_fd(user), OwnedFd::from_raw_fd(program))
    }
}

/// Whether the terminal shows what is typed, and waits for whole lines.
fn modes(terminal: &File) -> libc::tcflag_t {
    // SAFETY: a `termios` consists of numbers, so zeros are valid, and `tcgetattr` sets them.
    unsafe {
        let mut modes: libc::termios = std::mem::zeroed();
        assert_eq!(libc::tcgetattr(terminal.as_raw_fd(), &mut modes), 0);
        modes.c_lflag
    }
}

#[test]
fn top_fills_a_terminal_until_q_is_typed() {
    let cluster = Cluster::lockstep(1, &[]);
    let (mut user, program) = terminal();
    let before = modes(&user);
    let mut child = {
        let stdio = || Stdio::from(program.try_clone().expect("a descriptor"));
        let mut command = Ctl::of(&cluster).command("top");
        command.stdin(stdio()).stdout(stdio()).stderr(stdio());
        Process::without_log(command)
    };
    // If the program ends, reading fails from now on.
    drop(program);
    let mut shown = String::new();
    let mut read_until = |end: &str| {
        while !shown.contains(end) {
            let mut bytes = [0; 4096];
            let count = user.read(&mut bytes).expect("the program draws");
            shown.push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
    };
    read_until("\x1b[?1049h");
    read_until("APPLY P99");
    read_until("m0 ");
    user.write_all(b"xq").expect("keys");
    assert!(child.wait_end().success());
    assert_eq!(modes(&user), before);
    let mut rest = Vec::new();
    let _ = user.read_to_end(&mut rest);
    assert!(rest.ends_with(b"\x1b[?1049l"), "{}", String::from_utf8_lossy(&rest));
}

#[test]
fn a_watcher_that_stays_behind_is_named_and_one_that_reads_is_not() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let (member, ctl, client) = (&cluster.members[0], Ctl::of(&cluster), cluster.client(0));
    let [stuck, mut sound] = [(); 2].map(|()| {
        let mut socket = TcpStream::connect(member.client_url().trim_start_matches("http://")).expect("a connection");
        let body = r#"{"create_request":{"key":"aw=="}}"#;
        write!(socket, "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            .expect("a request");
        socket
    });
    std::thread::spawn(move || std::io::copy(&mut sound, &mut std::io::sink()));
    eventually("both watch", || status(member)["callers"]["addresses"][0]["watches"] == 2);
    (0..150).for_each(|_| _ = client.set("k", "v".repeat(100_000)));
    eventually("a problem", || status(member)["severity"] == "warning");
    let (report, address) = (status(member), stuck.local_addr().expect("an address").to_string());
    let [problem] = &report["problems"].as_array().expect("a list")[..] else { panic!("{report}") };
    assert_eq!((problem["code"].as_str(), problem["subject"].as_str()), (Some("slow_watcher"), Some(&*address)));
    let caller = &report["callers"]["addresses"][0];
    assert!(caller["unread_bytes"].as_u64() > Some(0) && caller["written_bytes"] == 150 * 100_001, "{caller}");
    ctl.fails("doctor", &address);
    drop(stuck);
    eventually("no problem", || status(member)["severity"] == "ok");
}

#[test]
fn an_expired_certificate_is_called_that() {
    let authority = Authority::new();
    let valid = authority.issue("valid", &["127.0.0.1"]);
    let expired = authority.issue_with("old", &["127.0.0.1"], |it| it.not_after = rcgen::date_time_ymd(2020, 1, 1));
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("lockstepd is built");
    cluster.members.iter_mut().zip([&valid, &valid, &expired]).for_each(|(member, files)| member.secure(files));
    cluster.members.iter_mut().for_each(Member::spawn);
    let ctl = Ctl::of(&cluster).with("ETCDCTL_CACERT", &valid.trusted_ca_file);
    let ctl = ctl.with("ETCDCTL_CERT", &valid.cert_file).with("ETCDCTL_KEY", &valid.key_file);
    eventually("a leader", || ctl.attempt("put k v").is_ok());
    eventually("top tells it", || ctl.run("top --cluster").stdout.contains("its certificate has expired"));
    let next = || ctl.run("doctor").stdout.split_once("next step:").map(|(_, next)| next.to_owned());
    eventually("doctor advises a renewal", || next().is_some_and(|next| next.contains("pki renew")));
}
