//! The gRPC proxy and its flags: what clients get through it, and what they must not get. Where a real etcd is
//! installed, its proxy must give the same.

use std::path::Path;
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::*;

use super::{Proxy, ctl, ctl_command, ctl_ok};
use crate::util::certificates::Authority;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::oracle::Etcd;
use crate::util::parallel::side_by_side;
use crate::util::port::Port;
use crate::util::process::{Process, command, lockstepd, start};
use crate::util::request::{get, put, watch_of};
use crate::util::wait::eventually;

fn one_member() -> Cluster {
    Cluster::lockstep(1, &["--unsafe-no-fsync"])
}

/// etcd's own proxy. `None`: it is not installed.
fn etcds_proxy(cluster: &Cluster, flags: &[&str]) -> Option<(Port, Process)> {
    let (etcd, port) = (Etcd::V37.program("etcd")?, Port::reserve());
    let own = [
        format!("--listen-addr={}", port.address()),
        format!("--advertise-client-url={}", port.address()),
        format!("--endpoints={}", cluster.endpoints()),
    ];
    let own: Vec<&str> = own.iter().map(String::as_str).collect();
    let args = [&["grpc-proxy", "start"], own.as_slice(), flags].concat();
    let mut proxy = start(command(&etcd, &std::env::temp_dir(), &args, &[]));
    proxy.line("started gRPC proxy");
    Some((port, proxy))
}

/// What etcdctl does through a proxy with a namespace.
const COMMANDS: &[&str] = &[
    "put a 1",
    "put b 2 --prev-kv",
    "put a 3 --prev-kv",
    "get a",
    "get a --consistency=s",
    "get --prefix=true \"\"",
    "get --from-key b",
    "get a z --keys-only",
    "get a --count-only -w fields",
    "del b --prev-kv",
    "del missing",
    "del --from-key c",
    "lock l echo held",
    "elect -l e --command-timeout=1s",
    "lease revoke 1",
    "lease timetolive 1 --keys",
    "compaction 1",
    "compaction 9999",
    "auth status",
    "user list",
    "role get missing",
    "alarm list",
    "member list",
    "endpoint health -w simple",
    "put \"\" 1",
    "get \"\"",
];

#[test]
fn etcdctl_gets_the_same_from_both_proxies() {
    let flags = ["--namespace=ns/"];
    let clusters = [one_member(), one_member()];
    let ours = Proxy::in_front_of("grpc-proxy", &clusters[0], &flags);
    let Some((port, _etcds)) = etcds_proxy(&clusters[1], &flags) else { return };
    let mut differences = Vec::new();
    for line in COMMANDS {
        let args: Vec<&str> = line.split(' ').map(|word| if word == "\"\"" { "" } else { word }).collect();
        let run = |port: &Port| {
            let ended = ctl(&port.address(), &args);
            let error = ended.stderr.lines().rfind(|line| !line.starts_with('{')).unwrap_or_default().to_owned();
            let hide = |text: String| text.replace(&port.address(), "PROXY");
            // The durations of `endpoint health` and the ids in headers differ.
            let is_same = |line: &&str| !line.contains("took") && !line.contains("ID\"") && !line.contains("RaftTerm");
            let shown = ended.stdout.lines().filter(is_same).collect::<Vec<_>>().join("\n");
            (ended.code, hide(shown), hide(error))
        };
        let (got, wanted) = side_by_side(|| run(&ours.port), || run(&port));
        if got != wanted {
            differences.push(format!("{line}\n  etcd: {wanted:?}\n  ours: {got:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(ctl_ok(&clusters[0].endpoints(), &["get", "--prefix", "", "--keys-only"]), "ns/a\n\n");
}

#[test]
fn nobody_gets_what_belongs_to_another_user() {
    let cluster = one_member();
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let at = proxy.port.address();
    ctl_ok(&at, &["put", "a", "secret"]);
    let request = RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
    let nobody = Client::connect(&proxy.port.url());
    // Now this answer is in the cache. It must not be used any more when there are users.
    assert_eq!(nobody.range(request.clone()).expect("there are no users yet").count, 1);
    for line in [
        "user add root:r",
        "user grant-role root root",
        "role add reader",
        "role grant-permission reader read a",
        "user add alice:a",
        "user grant-role alice reader",
        "user add bob:b",
        "auth enable",
    ] {
        ctl_ok(&at, &line.split(' ').collect::<Vec<_>>());
    }
    let connect = |user: &str| {
        let mut client = Client::connect(&proxy.port.url());
        client.log_in(user, &user[..1]).expect("a login");
        client
    };
    let (alice, bob) = (connect("alice"), connect("bob"));
    let watch = watch_of("a");
    let mut watching = alice.watch(watch.clone());
    assert!(watching.next().expect("a watch").created);
    for _ in 0..3 {
        assert_eq!(alice.range(request.clone()).expect("her key").count, 1);
        assert_eq!(bob.range(request.clone()).expect_err("not his").message(), "etcdserver: permission denied");
        assert_eq!(nobody.range(request.clone()).expect_err("no user").message(), "etcdserver: user name is empty");
        let refused = bob.watch(watch.clone()).next().expect("an answer");
        assert!(refused.canceled && refused.cancel_reason.contains("permission denied"), "{refused:?}");
    }
    ctl_ok(&at, &["--user=root:r", "put", "a", "new"]);
    let event = watching.next().expect("an event");
    assert_eq!(event.events[0].kv.as_ref().expect("a key").value, "new");
    // The proxy gives the member only a second for this check. Only that timeout may fail it.
    eventually("the proxy is healthy", || {
        let began = Instant::now();
        let (status, page) = http_get(&proxy.port.url(), "/health").expect("a page");
        assert!(status == 200 || began.elapsed() >= Duration::from_secs(1), "{status}: {page}");
        status == 200
    });
}

#[test]
fn serializable_reads_come_from_the_cache_until_a_write() {
    let cluster = one_member();
    let metrics_port = Port::reserve();
    let metrics = format!("--metrics-addr={}", metrics_port.url());
    let flags = [metrics.as_str(), "--enable-pprof", "--experimental-serializable-ordering"];
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &flags);
    let (client, direct) = (Client::connect(&proxy.port.url()), cluster.client(0));
    let read = || {
        let request = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        String::from_utf8_lossy(&client.range(request).expect("a read").kvs[0].value).into_owned()
    };
    for value in ["1", "2", "3"] {
        client.set("k", value);
        assert_eq!([read(), read()], [value, value]);
    }
    // The proxy does not see this write, but it does not keep its answer for long.
    direct.set("k", "4");
    eventually("the cache drops the old value", || read() == "4");
    let page = |path: &str| http_get(&metrics_port.url(), path).expect("a page");
    let (_, metrics) = page("/proxy/metrics");
    let hits = metrics.lines().find_map(|line| line.strip_prefix("etcd_grpc_proxy_cache_hits_total "));
    assert!(hits.is_some_and(|hits| hits.parse::<u32>().expect("a number") >= 3), "{hits:?}");
    assert!(page("/metrics").1.contains("etcd_server_has_leader 1"));
    assert_eq!(page("/proxy/health"), (200, r#"{"health":"true","reason":""}"#.to_owned()));
    assert_eq!(page("/debug/pprof/cmdline").0, 200);
    assert_eq!(page("/unknown"), (404, "404 page not found\n".to_owned()));
}

/// A key with an owner is read without a member, and a write through another proxy is visible at once. The other proxy
/// is etcd's, if it is installed.
#[test]
fn leased_keys_are_never_stale() {
    let cluster = one_member();
    let flags = ["--experimental-leasing-prefix=/owners/"];
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &flags);
    let etcds = etcds_proxy(&cluster, &flags);
    let second = Proxy::in_front_of("grpc-proxy", &cluster, &flags);
    let other = etcds.as_ref().map_or(&second.port, |(port, _)| port);
    let (client, other, direct) =
        (Client::connect(&proxy.port.url()), Client::connect(&other.url()), cluster.client(0));
    let read = |client: &Client, key: &str| {
        client.range(RangeRequest { key: key.to_owned().into(), ..Default::default() }).expect("a read")
    };
    other.put(put("k", "0")).expect("a put");
    eventually("the proxy becomes the owner", || {
        read(&client, "k");
        read(&direct, "/owners/k").count == 1
    });
    // The proxy answers from its memory: the header keeps the old revision.
    let before = read(&client, "k").header;
    direct.put(put("unrelated", "")).expect("a put");
    assert_eq!(read(&client, "k").header, before);
    for round in 1..=10 {
        let value = round.to_string();
        let writer = if round % 2 == 0 { &client } else { &other };
        let put = PutRequest { key: "k".into(), value: value.clone().into(), prev_kv: true, ..Default::default() };
        let response = writer.put(put).expect("a put");
        // etcd's proxy writes twice if it does not own the key.
        if round % 2 == 0 {
            assert_eq!(response.prev_kv.expect("a value").value, (round - 1).to_string());
        }
        for reader in [&client, &other] {
            assert_eq!(read(reader, "k").kvs[0].value, value, "round {round}");
        }
    }
    let deleted = other.delete_range(DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false });
    assert_eq!(deleted.expect("a deletion").deleted, 2);
    assert_eq!(read(&client, "k").count, 0);
}

#[test]
fn registered_proxies_are_the_members() {
    let cluster = one_member();
    let flags = ["--resolver-prefix=/proxies", "--resolver-ttl=60", "--endpoints-auto-sync-interval=50ms"];
    let mut proxies = [(); 2].map(|()| Proxy::in_front_of("grpc-proxy", &cluster, &flags));
    let members = |at: &Proxy| {
        let found = Client::connect(&at.port.url()).member_list(MemberListRequest::default()).expect("members");
        let mut urls: Vec<String> = found.members.into_iter().flat_map(|member| member.client_ur_ls).collect();
        urls.sort();
        urls
    };
    let mut both = proxies.each_ref().map(|proxy| proxy.port.address());
    both.sort();
    eventually("both proxies are registered", || members(&proxies[0]) == both);
    // A proxy that ends takes itself from the list.
    let signalled = proxies[1].process.stop();
    assert!(!signalled.success(), "it ends by the signal");
    assert_eq!(members(&proxies[0]), [proxies[0].port.address()]);
}

#[test]
fn tls_works_on_both_sides() {
    let authority = Authority::new();
    let server = authority.issue("server", &["127.0.0.1", "localhost"]);
    // The certificate of the proxy has no name, because members would take it for that of a user.
    let nameless = authority.issue("", &["127.0.0.1"]);
    // As at a member, a client may come from another address than its certificate has.
    let client = authority.issue("client", &["127.0.0.9"]);
    let member_flags = [
        format!("--cert-file={}", server.cert_file),
        format!("--key-file={}", server.key_file),
        format!("--trusted-ca-file={}", server.trusted_ca_file),
        "--client-cert-auth".to_owned(),
    ];
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &member_flags.each_ref().map(|flag| &**flag)).expect("ours");
    let member = &mut cluster.members[0];
    let endpoint = member.client_url().replace("http", "https");
    for flag in ["--listen-client-urls", "--advertise-client-urls"] {
        member.args_mut().push(format!("{flag}={endpoint}"));
    }
    member.spawn();
    member.process().line("serving client traffic securely");
    let own = |cert: &str, key: &str| {
        [
            format!("--endpoints={endpoint}"),
            format!("--cacert={}", authority.dir.path().join("ca.pem").display()),
            format!("--cert={cert}"),
            format!("--key={key}"),
            format!("--cert-file={}", server.cert_file),
            format!("--key-file={}", server.key_file),
            format!("--trusted-ca-file={}", server.trusted_ca_file),
        ]
    };
    let flags = own(&nameless.cert_file, &nameless.key_file);
    let metrics = Port::reserve();
    let metrics_flag = format!("--metrics-addr=https://{}", metrics.address());
    let mut proxy = Proxy::start("grpc-proxy", &[&flags.each_ref().map(|flag| &**flag)[..], &[&metrics_flag]].concat());
    let at = format!("https://{}", proxy.port.address());
    let identity = [
        format!("--cert={}", client.cert_file),
        format!("--key={}", client.key_file),
        format!("--cacert={}", client.trusted_ca_file),
    ];
    let identity: Vec<&str> = identity.iter().map(String::as_str).collect();
    assert_eq!(ctl_ok(&at, &[&identity[..], &["put", "a", "1"]].concat()), "OK\n");
    assert_ne!(
        ctl(&at, &["--dial-timeout=2s", "--command-timeout=500ms", "--insecure-skip-tls-verify", "get", "a"]).code,
        Some(0)
    );
    // The port for metrics does compare the address.
    let _rejected =
        start(ctl_command(&format!("https://{}", metrics.address()), &[&identity[..], &["get", "a"]].concat()));
    let is_about_address = |line: serde_json::Value| line.to_string().contains("valid for 127.0.0.9, not 127.0.0.1");
    while !is_about_address(proxy.process.line("rejected connection on client endpoint")) {}

    std::fs::copy(&client.cert_file, &nameless.cert_file).expect("a certificate");
    std::fs::copy(&client.key_file, &nameless.key_file).expect("a key");
    let refusal = "cannot reload certificates; the old ones stay in use";
    while !proxy.process.line(refusal).to_string().contains("Common Name") {}

    let named = own(&client.cert_file, &client.key_file);
    let named = named.each_ref().map(|flag| &**flag);
    let args = [&["grpc-proxy", "start", "--listen-addr=127.0.0.1:0"], &named[..]].concat();
    let refused = crate::util::process::run_to_end(command(&lockstepd(), Path::new("/"), &args, &[]));
    let reason = format!("cert has non empty Common Name (client): {}\n", client.cert_file);
    assert!(refused.stderr.ends_with(&reason), "{}", refused.stderr);
}

#[test]
fn a_proxy_can_make_its_own_certificate() {
    let cluster = one_member();
    let data_dir = format!("--data-dir={}", cluster.dir().join("proxy").display());
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &["--auto-tls", &data_dir]);
    let at = format!("https://{}", proxy.port.address());
    assert_eq!(ctl_ok(&at, &["--insecure-skip-tls-verify", "put", "a", "1"]), "OK\n");
    assert!(cluster.dir().join("proxy/fixtures/proxy").is_dir());
}

#[test]
fn messages_have_limits_and_are_logged_without_values() {
    let cluster = one_member();
    let flags = ["--max-send-bytes=1000", "--max-recv-bytes=2000", "--experimental-enable-grpc-logging", "--debug"];
    let mut proxy = Proxy::in_front_of("grpc-proxy", &cluster, &flags);
    let client = Client::connect(&proxy.port.url());
    let put = |client: &Client, bytes: usize| {
        client.put(PutRequest { key: "k".into(), value: "secret!".repeat(bytes / 7).into(), ..Default::default() })
    };
    put(&client, 700).expect("a short put");
    let logged = proxy.process.line("received payload logged as grpc.request.content field");
    assert_eq!(logged["grpc.request.content"], "key:\"k\" value_size:700");
    let refused = put(&client, 1_400).expect_err("a long put");
    assert_eq!(refused.message(), "trying to send message larger than max (1406 vs. 1000)");
    put(&cluster.client(0), 2_800).expect("members accept it");
    let refused = client.range(get("k")).expect_err("a long answer");
    assert!(refused.message().starts_with("grpc: received message larger than max ("), "{refused}");
    assert!(!proxy.process.seen.join("\n").contains("secret!"));
}

/// The member carries out a write although its client has given up, so the proxy must forget what it has read before.
#[test]
fn a_write_whose_client_has_gone_away_clears_the_cache() {
    let cluster = one_member();
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let url = proxy.port.url();
    let read = ["get", "k", "--consistency=s", "--print-value-only"];
    for write in [&["put", "k", "new"][..], &["del", "k"]] {
        ctl_ok(&url, &["put", "k", "old"]);
        assert_eq!(ctl_ok(&url, &read), "old\n");
        cluster.members[0].signal(libc::SIGSTOP);
        let ended = ctl(&url, &[&["--command-timeout=1s"], write].concat());
        cluster.members[0].signal(libc::SIGCONT);
        assert_ne!(ended.code, Some(0));
        let hits = || Page::of(&url).value("etcd_grpc_proxy_cache_hits_total");
        let before = hits();
        ctl_ok(&url, &read);
        assert_eq!(hits(), before, "{write:?}");
    }
}
