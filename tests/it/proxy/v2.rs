//! `--proxy`: clients of the v2 API whose member fails, the pages of the proxy beside a real etcd 3.4, and its data
//! directory.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::tls::{Client, ClientSettings};
use serde_json::Value;

use crate::util::certificates::Authority;
use crate::util::cluster::Cluster;
use crate::util::http::{Connection, Response, http_get};
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{Process, command, lockstepd, start};
use crate::util::wait::eventually;
use crate::v2::client::ask;

const PAUSE: Duration = Duration::from_millis(5);
const LISTENING: &str = "v2 proxy started listening on client requests";

fn cluster(members: usize) -> Cluster {
    Cluster::lockstep(members, &["--enable-v2", "--unsafe-no-fsync"])
}

fn initial(cluster: &Cluster) -> String {
    let members: Vec<_> =
        cluster.members.iter().map(|member| format!("{}={}", member.name, member.peer_url())).collect();
    format!("--initial-cluster={}", members.join(","))
}

/// Starts a server in `dir` with the client port `port`. Its flags make it a proxy, or its data directory does.
fn server(program: &Path, dir: &Path, port: &Port, flags: &[&str]) -> Process {
    let url = port.url();
    let own = [
        "--name=p".to_owned(),
        "--data-dir=p.etcd".to_owned(),
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
    ];
    let args = [own.each_ref().map(String::as_str).as_slice(), flags].concat();
    start(command(program, dir, &args, &[]))
}

fn modified(event: &str) -> (u64, String) {
    let event: Value = serde_json::from_str(event).unwrap_or_else(|error| panic!("{error}: {event:?}"));
    (event["node"]["modifiedIndex"].as_u64().expect("an index"), event["node"]["value"].to_string())
}

/// The events of one client, until the value is `end`.
fn stream(url: &str) -> Vec<u64> {
    let mut client = Connection::open(url);
    client.send("GET", "/v2/keys/k?wait=true&stream=true", "", b"");
    assert_eq!(client.head().status, 200);
    let mut seen = Vec::new();
    loop {
        let event = client.chunk().expect("the stream goes on");
        let (index, value) = modified(std::str::from_utf8(&event).expect("a text"));
        seen.push(index);
        if value == "\"end\"" {
            return seen;
        }
    }
}

/// The same with a request for each event.
fn polls(url: &str, mut since: u64) -> Vec<u64> {
    let mut seen = Vec::new();
    loop {
        let answer = ask(url, "GET", &format!("/v2/keys/k?wait=true&waitIndex={since}"), "");
        assert_eq!(answer.status, 200, "{answer:?}");
        let (index, value) = modified(&answer.body);
        seen.push(index);
        since = index + 1;
        if value == "\"end\"" {
            return seen;
        }
    }
}

/// The member that gets the requests of the proxy.
fn used(cluster: &Cluster, url: &str) -> usize {
    eventually("a member", || {
        let (_, page) = http_get(url, "/v2/config/local/proxy")?;
        let page: Value = serde_json::from_str(&page).ok()?;
        cluster.members.iter().position(|member| page["endpoints"][0] == member.client_url())
    })
}

/// A write that a member was processing when it crashed is the only request that can fail.
#[test]
fn members_that_crash_cause_no_errors() {
    let mut cluster = cluster(3);
    let (dir, port) = (tempfile::tempdir().expect("a folder"), Port::reserve());
    let flags = ["--proxy=on", &initial(&cluster), "--proxy-failure-wait=500", "--proxy-refresh-interval=1000"];
    let mut proxy = server(&lockstepd(), dir.path(), &port, &flags);
    proxy.line(LISTENING);
    let url = port.url();
    let first = ask(&url, "PUT", "/v2/keys/k", "value=0");
    assert_eq!(first.status, 201, "{first:?}");
    let (is_over, puts) = (AtomicBool::new(false), AtomicUsize::new(0));
    let (put, failed, reads, seen) = std::thread::scope(|scope| {
        let watchers = [scope.spawn(|| stream(&url)), scope.spawn(|| polls(&url, first.index() + 1))];
        let writer = scope.spawn(|| {
            let (mut put, mut failed) = (Vec::new(), Vec::new());
            while !is_over.load(Ordering::Relaxed) {
                let answer = ask(&url, "PUT", "/v2/keys/k", "value=1");
                match answer.status {
                    200 => {
                        put.push(modified(&answer.body).0);
                        puts.fetch_add(1, Ordering::Relaxed);
                    }
                    _ => failed.push(answer),
                }
                std::thread::sleep(PAUSE);
            }
            (put, failed)
        });
        let reader = scope.spawn(|| {
            let (mut client, mut reads) = (Connection::open(&url), 0);
            while !is_over.load(Ordering::Relaxed) {
                let answer = client.ask("GET", "/v2/keys/k", "", b"");
                assert_eq!(answer.status, 200, "{answer:?}");
                reads += 1;
                std::thread::sleep(PAUSE);
            }
            reads
        });
        let progress = |count: usize| {
            let wanted = puts.load(Ordering::Relaxed) + count;
            eventually("the puts go on", || puts.load(Ordering::Relaxed) >= wanted || reader.is_finished());
        };
        progress(10);
        for _ in 0..2 {
            let member = used(&cluster, &url);
            cluster.members[member].kill();
            progress(10);
            cluster.members[member].restart();
            progress(10);
        }
        is_over.store(true, Ordering::Relaxed);
        let (put, failed) = writer.join().expect("the writer has ended");
        eventually("the last put", || ask(&url, "PUT", "/v2/keys/k", "value=end").status == 200);
        let seen = watchers.map(|watcher| watcher.join().expect("no watch fails"));
        (put, failed, reader.join().expect("no read fails"), seen)
    });
    assert!(reads > 0);
    assert!(failed.len() <= 4, "{failed:?}");
    for seen in seen {
        assert!(seen.is_sorted_by(|a, b| a < b), "events were repeated: {seen:?}");
        // The watches may have begun after the first puts.
        let missing: Vec<_> = put.iter().filter(|put| **put > seen[0] && !seen.contains(put)).collect();
        assert!(missing.is_empty(), "events were lost: {missing:?}");
    }
}

/// A member that hangs keeps its connections open.
#[test]
fn a_member_that_hangs_is_left() {
    let cluster = cluster(3);
    let (dir, port) = (tempfile::tempdir().expect("a folder"), Port::reserve());
    let mut proxy = server(&lockstepd(), dir.path(), &port, &["--proxy=on", &initial(&cluster)]);
    proxy.line(LISTENING);
    let url = port.url();
    assert_eq!(ask(&url, "PUT", "/v2/keys/k", "value=0").status, 201);
    let mut watcher = Connection::open(&url);
    watcher.send("GET", "/v2/keys/k?wait=true", "", b"");
    assert_eq!(watcher.head().status, 200);
    let member = &cluster.members[used(&cluster, &url)];
    member.signal(libc::SIGSTOP);
    assert_eq!(ask(&url, "GET", "/v2/keys/k", "").status, 200);
    eventually("a put", || ask(&url, "PUT", "/v2/keys/k", "value=1").status == 200);
    let event = watcher.chunk().expect("an event");
    assert_eq!(modified(std::str::from_utf8(&event).expect("a text")).1, "\"1\"");
    member.signal(libc::SIGCONT);
}

/// Without `--advertise-client-urls`, members of etcd 3.4 advertise `localhost`. A proxy on another machine can listen
/// there.
#[test]
fn a_proxy_does_not_call_itself_without_end() {
    let port = Port::reserve();
    let advertised = format!("--advertise-client-urls={}", port.url());
    let cluster = Cluster::lockstep(1, &["--enable-v2", &advertised]);
    let dir = tempfile::tempdir().expect("a folder");
    let mut proxy = server(&lockstepd(), dir.path(), &port, &["--proxy=on", &initial(&cluster)]);
    proxy.line(LISTENING);
    for method in ["GET", "PUT"] {
        let answer = ask(&port.url(), method, "/v2/keys/a", "value=1");
        assert!(answer.status == 508 && answer.body.contains("leads to this proxy itself"), "{method}: {answer:?}");
    }
}

/// Requests whose answers must be those of etcd's proxy.
const REQUESTS: &[(&str, &str, &str)] = &[
    ("GET", "/v2/config/local/proxy", ""),
    ("POST", "/v2/config/local/proxy", "a=b"),
    ("HEAD", "/v2/config/local/proxy", ""),
    ("PUT", "/v2/keys/a", "value=1"),
    ("PUT", "/v2/keys/a?prevExist=false", "value=2"),
    ("GET", "/v2/keys/a", ""),
    ("HEAD", "/v2/keys/a", ""),
    ("GET", "/v2/keys/none", ""),
    ("GET", "/v2/keys/a?wait=true&waitIndex=1", ""),
    ("OPTIONS", "/v2/keys/a", ""),
    ("DELETE", "/v2/keys/a", ""),
    ("GET", "/v2/members", ""),
    ("GET", "/health", ""),
    ("GET", "/nothing", ""),
];

#[test]
fn answers_are_those_of_etcds_proxy() {
    let mut cluster = cluster(1);
    let initial = initial(&cluster);
    for mode in ["on", "readonly"] {
        let answers = [Some(lockstepd()), Etcd::V34.program("etcd")].map(|program| {
            let program = program?;
            let (dir, port) = (tempfile::tempdir().expect("a folder"), Port::reserve());
            let mode = format!("--proxy={mode}");
            let log = ["--logger=zap", "--log-outputs=stderr"];
            let flags = [&log[..], &[&mode, &initial, "--cors=*"]].concat();
            let mut proxy = server(&program, dir.path(), &port, &flags);
            proxy.line(LISTENING);
            eventually("an answer", || http_get(&port.url(), "/v2/config/local/proxy"));
            // Both proxies must find the same tree.
            ask(&cluster.members[0].client_url(), "DELETE", "/v2/keys/a", "");
            let answers = REQUESTS.iter().map(|(method, target, form)| shown(ask(&port.url(), method, target, form)));
            Some(answers.collect::<Vec<_>>())
        });
        let [Some(ours), theirs] = answers else { panic!("our program answers") };
        assert_eq!(ours[3].status, if mode == "on" { 201 } else { 501 });
        for (at, theirs) in theirs.iter().flatten().enumerate() {
            assert_eq!(ours[at], *theirs, "{mode}: {:?}", REQUESTS[at]);
        }
    }
    // Without a member, the proxy itself answers.
    let (dir, port) = (tempfile::tempdir().expect("a folder"), Port::reserve());
    let mut proxy = server(&lockstepd(), dir.path(), &port, &["--proxy=on", &initial]);
    proxy.line(LISTENING);
    cluster.members[0].kill();
    let answer = ask(&port.url(), "PUT", "/v2/keys/a", "value=1");
    let expected = r#"{"message":"httpproxy: unable to get response from 1 endpoint(s)"}"#;
    assert_eq!((answer.status, answer.body.as_str()), (502, expected));
    let (_, page) = http_get(&port.url(), "/v2/config/local/proxy").expect("a page");
    assert_eq!(page, "{\"endpoints\":[]}\n");
    let (_, metrics) = http_get(&port.url(), "/metrics").expect("a page");
    assert!(metrics.contains("etcd_proxy_requests_total{method=\"PUT\"} 1\n"), "{metrics}");
}

/// The parts of a response that do not depend on the time. Indexes differ because the servers are asked one after the
/// other.
fn shown(mut answer: Response) -> Response {
    // An answer has its length, or comes in chunks. Clients see no difference.
    const VARYING: [&str; 6] =
        ["date", "x-raft-index", "x-raft-term", "x-etcd-index", "content-length", "transfer-encoding"];
    answer.headers.retain(|name, _| !VARYING.contains(&name.as_str()));
    // etcd's proxy adds its own CORS headers to those of the member.
    for (_, value) in answer.headers.iter_mut().filter(|(name, _)| name.starts_with("access-control-")) {
        *value = value.lines().last().unwrap_or_default().to_owned();
    }
    let mut body = String::new();
    for part in answer.body.split_inclusive(['"', ',', '}']) {
        let is_number = part.trim_matches([':', ',', '}']).parse::<u64>().is_ok();
        body.push_str(if is_number { "N" } else { part });
    }
    Response { body, ..answer }
}

#[test]
fn a_data_directory_decides_who_uses_it() {
    let mut cluster = cluster(1);
    let initial = initial(&cluster);
    // If the proxy did not remember its cluster, it would look for it here.
    let nobody = Port::reserve();
    let wrong = format!("--initial-cluster=x={}", nobody.url());
    let file = format!("{{\"PeerURLs\":[\"{}\"]}}", cluster.members[0].peer_url());
    let log = ["--logger=zap", "--log-outputs=stderr"];
    for program in [Some(lockstepd()), Etcd::V34.program("etcd")].into_iter().flatten() {
        let (dir, port) = (tempfile::tempdir().expect("a folder"), Port::reserve());
        let mut first = server(&program, dir.path(), &port, &[&log[..], &["--proxy=on", &initial]].concat());
        first.line(LISTENING);
        first.stop();
        let path = dir.path().join("p.etcd/proxy/cluster");
        assert_eq!(std::fs::read_to_string(&path).expect("a file"), file, "{program:?}");
        // Without --proxy, too, the directory is that of a proxy.
        for flags in [&["--proxy=on", &wrong][..], &[&wrong]] {
            let mut again = server(&lockstepd(), dir.path(), &port, flags);
            assert_eq!(again.line("server has been already initialized")["dir-type"], "proxy");
            again.line(LISTENING);
            assert_eq!(ask(&port.url(), "GET", "/v2/keys", "").status, 200);
            again.stop();
        }
        // etcd leaves a store of a member when it becomes a proxy, and does not start again. A log shows a member.
        std::fs::create_dir_all(dir.path().join("p.etcd/member/wal")).expect("a folder");
        let mut both = server(&lockstepd(), dir.path(), &port, &["--proxy=on", &wrong]);
        let error = both.line("failed to start etcd")["error"].to_string();
        assert_eq!(error, "\"invalid datadir; both member and proxy directories exist\"");
    }
    let member = &mut cluster.members[0];
    member.args_mut().push("--proxy=on".to_owned());
    member.restart();
    assert!(member.log().contains("server has been already initialized"), "{}", member.log());
}

#[test]
fn both_sides_can_use_tls() {
    let authority = Authority::new();
    let files = authority.issue("server", &["127.0.0.1"]);
    let (client, peer, port) = (Port::reserve(), Port::reserve(), Port::reserve());
    let tls = [
        format!("--cert-file={}", files.cert_file),
        format!("--key-file={}", files.key_file),
        format!("--trusted-ca-file={}", files.trusted_ca_file),
        "--client-cert-auth".to_owned(),
    ];
    let start_with = |name: &str, port: &Port, flags: &[String]| {
        let url = format!("https://{}", port.address());
        let own = [
            format!("--name={name}"),
            format!("--data-dir={name}.etcd"),
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--initial-cluster=m={}", peer.url()),
        ];
        let args = [&own[..], &tls, flags].concat();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        start(command(&lockstepd(), authority.dir.path(), &args, &[]))
    };
    let peers = [
        "--enable-v2".to_owned(),
        format!("--listen-peer-urls={}", peer.url()),
        format!("--initial-advertise-peer-urls={}", peer.url()),
    ];
    let mut member = start_with("m", &client, &peers);
    member.line("serving client traffic securely");
    let mut proxy = start_with("p", &port, &["--proxy=on".to_owned()]);
    proxy.line(LISTENING);
    let ask = |settings| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = Client::new(ClientSettings { common: settings, ..ClientSettings::default() }).expect("files");
        let dialer = Dialer { tls: Some(client.into()), ..Dialer::default() };
        let address = Address::of(&format!("https://{}", port.address()), false);
        runtime.block_on(dialer.request(&address, "GET", "/v2/keys"))
    };
    assert_eq!(ask(files.clone()).expect("an answer").0, 200);
    // The proxy wants a certificate, too.
    let without = lockstep_host::net::tls::Settings { cert_file: String::new(), key_file: String::new(), ..files };
    assert!(ask(without).is_err_and(|error| error.contains("certificate")));
}
