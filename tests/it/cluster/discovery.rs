//! Discovery: the members of a new cluster, and the endpoints of a client, from DNS; and the members of a new cluster
//! from the store of another one. Real etcds take part in the same clusters, and report the same errors.

mod by_url;
pub mod network;

use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use lockstep::proto::etcdserverpb::RangeRequest;
use lockstep_server::config;

use self::network::{FIRST_SERVER, in_private_network, respond};
use crate::config::flags::complaint;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{Ended, Process, command, lockstepctl, lockstepd, run_to_end, start};
use crate::util::wait::eventually;

const V37: Kind = Kind::Etcd(Etcd::V37);

/// Makes member `i` find the others with these flags, and not with `--initial-cluster`.
fn discover_with(cluster: &mut Cluster, i: usize, flags: &[String]) {
    let args = cluster.members[i].args_mut();
    args.retain(|arg| !arg.starts_with("--initial-cluster="));
    args.extend_from_slice(flags);
}

/// Makes member `i` an etcd, if there is one.
fn make_etcd(cluster: &mut Cluster, i: usize) {
    if Etcd::V37.program("etcd").is_some() {
        let data_dir = cluster.members[i].data_dir.clone();
        cluster.members[i].switch_to(V37, &data_dir);
    }
}

/// Checks that all members have the same keys, and so are in the same cluster.
fn check_cluster(cluster: &Cluster) {
    cluster.set(0, "a", "1");
    for i in 0..cluster.members.len() {
        let found = eventually("a", || cluster.client(i).range(RangeRequest { key: "a".into(), ..Default::default() }));
        assert_eq!(found.count, 1, "member {i}");
    }
}

fn ctl(program: &Path, args: &[&str]) -> Ended {
    let dir = tempfile::tempdir().unwrap();
    run_to_end(command(program, dir.path(), &[&["--command-timeout=30s", "--dial-timeout=30s"], args].concat(), &[]))
}

fn both_ctls() -> impl Iterator<Item = std::path::PathBuf> {
    [Some(lockstepctl()), Etcd::V37.program("etcdctl")].into_iter().flatten()
}

fn both_servers() -> impl Iterator<Item = std::path::PathBuf> {
    [Some(lockstepd()), Etcd::V37.program("etcd")].into_iter().flatten()
}

#[test]
fn members_and_clients_use_dns() {
    in_private_network(|dns| {
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("our program");
        let (mut hosts, mut records) = (String::new(), String::new());
        for i in 0..3 {
            let port = |url: String| url.rsplit(':').next().unwrap().to_owned();
            let (client, peer) = (port(cluster.members[i].client_url()), port(cluster.members[i].peer_url()));
            hosts += &format!("m{i}.example.test A 127.0.0.1\n");
            records += &format!("_etcd-server-x._tcp.example.test SRV 0 0 {peer} m{i}.example.test\n");
            records += &format!("_etcd-client-x._tcp.example.test SRV 0 0 {client} m{i}.example.test\n");
            let flags = ["--discovery-srv=example.test", "--discovery-srv-name=x"].map(str::to_owned);
            discover_with(&mut cluster, i, &flags);
            let url = format!("--initial-advertise-peer-urls=http://m{i}.example.test:{peer}");
            cluster.members[i].args_mut().push(url);
        }
        dns.set_zone(&format!("{hosts}{records}"));
        make_etcd(&mut cluster, 1);
        cluster.start_all();
        check_cluster(&cluster);

        // The domain is found in the search list, too. An odd entry there is passed over.
        dns.configure("search nowhere.test odd.test\\032one.test example.test\n");
        let short = records.replace(".example.test SRV", ".short.example.test SRV");
        dns.set_zone(&format!("{hosts}{records}{short}"));
        for program in both_ctls() {
            for domain in ["example.test", "short"] {
                let got = ctl(&program, &["-d", domain, "--discovery-srv-name=x", "get", "a"]);
                assert_eq!((got.code, got.stdout.as_str()), (Some(0), "a\n1\n"), "{domain}: {}", got.stderr);
            }
        }
        let health = ctl(&lockstepctl(), &["-d=example.test", "--discovery-srv-name=x", "endpoint", "health"]);
        assert_eq!(health.stdout.matches(" is healthy").count(), 3, "{}", health.stdout);

        // A member that knows its cluster does not look for the records again.
        dns.set_zone(&hosts);
        cluster.members[0].restart();
        check_cluster(&cluster);
    });
}

/// Records for errors. The member's peer URL is always `http://m0.test:1`.
const ZONE: &str = "
m0.test A 127.0.0.1
m1.test A 127.0.0.1
_etcd-server._tcp.others.test SRV 0 0 2 m0.test
_etcd-server-ssl._tcp.secure.test SRV 0 0 1 m0.test
_etcd-server._tcp.twice.test SRV 0 0 1 m0.test
_etcd-server._tcp.twice.test SRV 0 0 1 m1.test
_etcd-server._tcp.broken.test CODE 2
_etcd-client._tcp.broken.test CODE 2
_etcd-client._tcp.refused.test CODE 5
_etcd-client._tcp.empty.test A 127.0.0.1
_etcd-client._tcp.invalid.test SRV 0 0 1 a/b.test
_etcd-client._tcp.silent.test SILENT
";

#[test]
fn errors_of_dns_name_the_record_and_the_cause() {
    const SSL: &str = "error querying DNS SRV records for _etcd-server-ssl";
    const PLAIN: &str = "error querying DNS SRV records for _etcd-server";
    in_private_network(|dns| {
        dns.set_zone(ZONE);
        let unknown = |domain: &str| format!("{SSL} lookup _etcd-server-ssl._tcp.{domain}: no such host\n");
        let cases = [
            (
                "--discovery-srv=none.test",
                format!(
                    "error setting up initial cluster: {}{PLAIN} lookup _etcd-server._tcp.none.test: no such host",
                    unknown("none.test")
                ),
            ),
            (
                "--discovery-srv=others.test",
                "error setting up initial cluster: cannot find local etcd member \"m0\" in SRV records".to_owned(),
            ),
            (
                "--discovery-srv=secure.test",
                format!(
                    "error setting up initial cluster: {SSL} bootstrap at https://m0.test:1 from DNS for \
                     etcd-server-ssl has scheme mismatch with expected peer http://m0.test:1\n{PLAIN} lookup \
                     _etcd-server._tcp.secure.test: no such host"
                ),
            ),
            (
                "--discovery-srv=twice.test",
                "--initial-cluster has m0=http://m1.test:1 but missing from \
                 --initial-advertise-peer-urls=http://m0.test:1 (len([\"http://m0.test:1\"]) != \
                 len([\"http://m0.test:1\" \"http://m1.test:1\"]))"
                    .to_owned(),
            ),
            (
                "--discovery-srv-name=x",
                "couldn't find local name \"m0\" in the initial cluster configuration".to_owned(),
            ),
        ];
        for (flag, expected) in cases {
            let words = format!("$FREE --name m0 --initial-advertise-peer-urls http://m0.test:1 {flag}");
            for program in both_servers() {
                let (code, said) = complaint(&program, &words, &[]);
                assert_eq!((code, &said.replace(" on 127.0.0.1:53", "")), (Some(1), &expected), "{program:?} {flag}");
            }
        }
        for (domain, expected) in [
            ("none.test", "_etcd-client._tcp.none.test: no such host"),
            ("broken.test", "_etcd-client._tcp.broken.test: "),
            ("refused.test", "_etcd-client._tcp.refused.test: "),
            ("empty.test", "_etcd-client._tcp.empty.test: no such host"),
            ("invalid.test", "invalid.test: DNS response contained records which contain invalid names"),
            ("a b", "_etcd-client._tcp.a b: no such host"),
            ("silent.test", "timed out"),
        ] {
            // After a failure of the second server, the dead first one is awaited.
            dns.configure(if domain == "empty.test" { "" } else { "options timeout:1 attempts:1\n" });
            let ended = ctl(&lockstepctl(), &["--discovery-srv", domain, "get", "a"]);
            let first = format!("Error: dns lookup errors: lookup _etcd-client-ssl._tcp.{domain}");
            let error = ended.stderr.trim_end();
            let is_expected = error.starts_with(&first) && error.contains(expected);
            assert!(ended.code == Some(1) && is_expected, "{domain}: {error}");
        }
    });
}

/// The error names the endpoint that was found, and so the record.
#[test]
fn the_first_server_and_the_later_line_decide() {
    in_private_network(|dns| {
        let found = |domain: &str| {
            let flags = ["--discovery-srv", domain, "--insecure-discovery=false", "--endpoints=", "get", "a"];
            ctl(&lockstepctl(), &flags).stderr
        };
        dns.set_zone("_etcd-client._tcp.x.a.test SRV 0 0 1 a.test\n_etcd-client._tcp.x.b.test SRV 0 0 1 b.test");
        std::fs::write("/etc/resolv.conf", "nameserver 127.0.0.1\ndomain a.test\nsearch b.test").expect("a file");
        assert!(found("x").contains("http://b.test.:1"));

        // The first server answers only after the second one has denied the name.
        let private = UdpSocket::bind(FIRST_SERVER).expect("a network without other servers");
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, client)) = private.recv_from(&mut query) {
                let response = respond(&query[..length], "_etcd-client._tcp.c.test SRV 0 0 1 c.test", false);
                let socket = private.try_clone().expect("a socket");
                std::thread::spawn(move || {
                    std::thread::sleep(Duration::from_millis(1_300));
                    response.map(|response| socket.send_to(&response, client))
                });
            }
        });
        dns.configure("options timeout:10\n");
        assert!(found("c.test").contains("http://c.test.:1"));
    });
}

#[test]
fn long_responses_come_by_tcp_and_insecure_endpoints_can_be_ignored() {
    in_private_network(|dns| {
        let cluster = Cluster::lockstep(1, &[]);
        cluster.set(0, "a", "1");
        let port = cluster.members[0].client_url().rsplit(':').next().unwrap().to_owned();
        dns.set_zone(&format!(
            "m0.test A 127.0.0.1\n_etcd-client._tcp.long.test TRUNCATED\n\
             _etcd-client._tcp.long.test SRV 0 0 {port} m0.test\n"
        ));
        for program in both_ctls() {
            let got = ctl(&program, &["--discovery-srv=long.test", "get", "a"]);
            assert_eq!(got.stdout, "a\n1\n", "{}", got.stderr);
            let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
            let got =
                ctl(&program, &["--discovery-srv=long.test", "--insecure-discovery=false", &endpoint, "get", "a"]);
            let expected = format!("ignoring discovered insecure endpoint \"http://m0.test.:{port}\"\n");
            assert_eq!((got.stderr, got.stdout.as_str()), (expected, "a\n1\n"));
        }
    });
}

/// Starts two members with one self-signed certificate for these hosts, which the operating system trusts.
fn start_with_certificate(dir: &Path, hosts: &[&str], ports: &[Port; 2]) -> [Process; 2] {
    let hosts: Vec<String> = hosts.iter().map(|host| host.to_string()).collect();
    let made = rcgen::generate_simple_self_signed(hosts).expect("a certificate");
    std::fs::write(dir.join("cert.pem"), made.cert.pem()).unwrap();
    std::fs::write(dir.join("key.pem"), made.signing_key.serialize_pem()).unwrap();
    let file = dir.join("cert.pem");
    let env = [("SSL_CERT_FILE", file.to_str().unwrap())];
    let member = |i: usize, program: &Path| {
        let port = ports[i].number();
        let args = [
            format!("--name=m{i}"),
            format!("--listen-peer-urls=https://127.0.0.1:{port}"),
            format!("--initial-advertise-peer-urls=https://m{i}.example.test:{port}"),
            "--listen-client-urls=http://127.0.0.1:0".to_owned(),
            "--advertise-client-urls=http://127.0.0.1:1".to_owned(),
            "--peer-cert-file=cert.pem".to_owned(),
            "--peer-key-file=key.pem".to_owned(),
            "--discovery-srv=example.test".to_owned(),
        ];
        start(command(program, dir, &args.each_ref().map(String::as_str), &env))
    };
    let mut first = member(0, &Etcd::V37.program("etcd").unwrap_or_else(lockstepd));
    first.line("serving peer traffic");
    [first, member(1, &lockstepd())]
}

/// Without `--peer-trusted-ca-file`, any CA can issue certificates for the hosts that DNS names. So the certificates
/// must name the domain.
#[test]
fn certificates_of_members_must_name_the_domain() {
    in_private_network(|dns| {
        let ports = [Port::reserve(), Port::reserve()];
        let record = |i: usize| {
            let port = ports[i].number();
            format!(
                "m{i}.example.test A 127.0.0.1\n_etcd-server-ssl._tcp.example.test SRV 0 0 {port} m{i}.example.test\n"
            )
        };
        dns.set_zone(&[record(0), record(1)].concat());
        let dir = tempfile::tempdir().unwrap();
        let mut members = start_with_certificate(dir.path(), &["example.test"], &ports);
        members.iter_mut().for_each(|member| drop(member.client_address()));
        drop(members);
        let dir = tempfile::tempdir().unwrap();
        let [_first, mut member] = start_with_certificate(dir.path(), &["m0.example.test", "m1.example.test"], &ports);
        let error = member.line("failed to get cluster information")["error"].to_string();
        assert!(
            error.contains("certificate is valid for m0.example.test, m1.example.test, not example.test"),
            "{error}"
        );
    });
}

fn write_size(service: &Cluster, token: &str, size: &str) {
    service.set(0, format!("/_etcd/registry/{token}/_config/size"), size);
}

/// An etcd and two Lockstep members form a cluster. Another Lockstep cluster is their discovery service.
#[test]
fn members_find_each_other_through_another_cluster() {
    let service = Cluster::lockstep(1, &[]);
    write_size(&service, "t", "3");
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 4, &[]).expect("our program");
    for i in 0..4 {
        let flags = [
            "--discovery-token=t".to_owned(),
            format!("--discovery-endpoints={}", service.endpoints()),
            "--discovery-dial-timeout=10s".to_owned(),
            "--discovery-request-timeout=20s".to_owned(),
            "--discovery-keepalive-time=30s".to_owned(),
            "--discovery-keepalive-timeout=30s".to_owned(),
            "--discovery-fallback=exit".to_owned(),
        ];
        discover_with(&mut cluster, i, &flags);
    }
    make_etcd(&mut cluster, 1);
    let mut late = cluster.members.pop().expect("the fourth member");
    cluster.start_all();
    check_cluster(&cluster);

    // There is no place for a fourth member, whichever program it runs.
    for kind in [Kind::Lockstepd, V37] {
        if kind.program().is_some() {
            let data_dir = late.data_dir.with_file_name(format!("late-{kind:?}.etcd"));
            late.switch_to(kind, &data_dir);
            late.log_file = data_dir.with_extension("log");
            late.spawn();
            assert!(!late.wait_end().success());
            let log = late.log();
            assert!(log.contains("failed to join discovery cluster (discovery: cluster is full)"), "{log}");
        }
    }
    // The members do not need the service any more.
    drop(service);
    cluster.members[0].restart();
    check_cluster(&cluster);
}

#[test]
fn errors_of_the_registry_are_those_of_etcd() {
    let service = Cluster::lockstep(1, &[]);
    for (token, size) in [("text", "three"), ("zero", "0"), ("space", " 1"), ("url", "2"), ("name", "2")] {
        write_size(&service, token, size);
    }
    service.set(0, "/_etcd/registry/url/members/1", "b=nonsense");
    service.set(0, "/_etcd/registry/name/members/1", "m0=http://127.0.0.1:2");
    let endpoints = service.endpoints();
    let cases = [
        ("none", "discovery: size key not found"),
        ("text", "discovery: size key is bad"),
        ("zero", "discovery: size key is bad"),
        ("space", "discovery: size key is bad"),
        ("url", "discovery: invalid peer URL"),
        ("t --discovery-cacert=none", "open none: no such file or directory"),
        ("t --discovery-cert=none", "KeyFile and CertFile must both be present[key: , cert: none]"),
        ("t --discovery-key=none", "KeyFile and CertFile must both be present[key: none, cert: ]"),
    ];
    // With a shorter interval, etcd prints a warning that is not a log line.
    let words = |flags: &str| {
        format!(
            "$FREE --name m0 --initial-advertise-peer-urls http://127.0.0.1:1 --discovery-endpoints {endpoints} \
             --discovery-keepalive-time 10s --discovery-dial-timeout 30s --discovery-token {flags}"
        )
    };
    for (flags, expected) in cases {
        for program in both_servers() {
            let expected = (Some(1), format!("failed to join discovery cluster ({expected})"));
            assert_eq!(complaint(&program, &words(flags), &[]), expected, "{program:?} {flags}");
        }
    }
    // With etcd, both members would start, and stop after some seconds.
    let expected = "failed to join discovery cluster (discovery: two members have the name \"m0\"; start each with its \
                    own --name)";
    assert_eq!(complaint(&lockstepd(), &words("name"), &[]), (Some(1), expected.to_owned()));
}

#[test]
fn flags_that_do_not_fit_together_are_refused_as_by_etcd() {
    const SEVERAL: &str = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                           \"discovery-endpoints\" or \"discovery-srv\"";
    const BOTH: &str = "both --discovery-token and --discovery-endpoints must be set";
    let invalid = |value: &str, flag: &str| format!("invalid value {value:?} for flag -{flag}: parse error");
    let cases = [
        ("--discovery-srv x --initial-cluster default=http://h:1", 1, SEVERAL.to_owned()),
        ("--discovery-srv x --discovery-endpoints h:1 --discovery-token t", 1, SEVERAL.to_owned()),
        ("--discovery-endpoints h:1 --discovery-token t --initial-cluster a=http://h:1", 1, SEVERAL.to_owned()),
        ("--discovery-endpoints h:1", 1, BOTH.to_owned()),
        ("--discovery-token t --heartbeat-interval 0", 1, BOTH.to_owned()),
        (
            "--discovery-token t --discovery-endpoints h:1,",
            1,
            "--discovery-endpoints must not contain empty endpoints".to_owned(),
        ),
        (
            "--discovery-token t --discovery-endpoints h:1 --initial-cluster-state existing",
            1,
            "discovery URL should not be set when joining existing initial cluster".to_owned(),
        ),
        (
            "--discovery-fallback proxy --discovery-token t",
            1,
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"".to_owned(),
        ),
        ("--discovery-fallback x", 2, "invalid value \"x\" for flag -discovery-fallback: invalid value".to_owned()),
        ("--discovery-dial-timeout x", 2, invalid("x", "discovery-dial-timeout")),
        ("--discovery-request-timeout 5", 2, invalid("5", "discovery-request-timeout")),
        ("--discovery-keepalive-time x", 2, invalid("x", "discovery-keepalive-time")),
        ("--discovery-keepalive-timeout x", 2, invalid("x", "discovery-keepalive-timeout")),
        (
            "--discovery-insecure-transport=x",
            2,
            "invalid boolean value \"x\" for -discovery-insecure-transport: parse error".to_owned(),
        ),
        (
            "--discovery-insecure-skip-tls-verify=x",
            2,
            "invalid boolean value \"x\" for -discovery-insecure-skip-tls-verify: parse error".to_owned(),
        ),
    ];
    for (flags, code, expected) in cases {
        for program in both_servers() {
            let found = complaint(&program, &format!("$FREE {flags}"), &[]);
            assert_eq!(found, (Some(code), expected.clone()), "{program:?} {flags}");
        }
    }
}

#[test]
fn a_configuration_file_sets_the_same_flags() {
    let file = "\
discovery-config:
  token: t
  client:
    endpoints: [http://h:1, h:2]
    dial-timeout: 1000000000
    request-timeout: 2s
    keepalive-time: 3s
    keepalive-timeout: 4s
    secure: {insecure-transport: false, insecure-skip-tls-verify: true, cert: a, key: b, cacert: c}
    auth: {username: u, password: p}
";
    let flags = "--discovery-token=t --discovery-endpoints=http://h:1,h:2 --discovery-dial-timeout=1s \
                 --discovery-request-timeout=2s --discovery-keepalive-time=3s --discovery-keepalive-timeout=4s \
                 --discovery-insecure-transport=false --discovery-insecure-skip-tls-verify --discovery-cert=a \
                 --discovery-key=b --discovery-cacert=c --discovery-user=u --discovery-password=p";
    let load = |text: &str, flags: &str| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.yml");
        std::fs::write(&path, text).unwrap();
        let mut words: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        if !text.is_empty() {
            words.push(format!("--config-file={}", path.display()));
        }
        config::load(&words, &[]).unwrap_or_else(|failed| panic!("{text}{flags}: {failed:?}")).config
    };
    assert_eq!(load(file, ""), load("", flags));
    assert_eq!(
        load("", &flags.replace("--discovery-user=u --discovery-password=p", "--discovery-user=u:p")),
        load(file, "")
    );
    assert_eq!(
        load("discovery-srv: d\ndiscovery-srv-name: n\n", ""),
        load("", "--discovery-srv=d --discovery-srv-name=n")
    );
    // etcd's example has this value, which is refused on the command line.
    assert_eq!(load("discovery-fallback: proxy\n", ""), load("", ""));
}

/// A discovery service with TLS and users. Lockstep has no users yet, so the service is an etcd.
#[test]
fn the_service_may_need_certificates_and_a_user() {
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    let Some(etcdctl) = Etcd::V37.program("etcdctl") else { return };
    let dir = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&cert, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let tls = [format!("--cert-file={cert}"), format!("--key-file={key}")];
    let client = Port::reserve();
    let urls = ["listen", "advertise"].map(|kind| format!("--{kind}-client-urls=https://{}", client.address()));
    let args = [&tls[0], &tls[1], &urls[0], &urls[1], "--listen-peer-urls=http://127.0.0.1:0", "--bcrypt-cost=4"];
    let mut service = start(command(&etcd, dir.path(), &args, &[]));
    service.line("serving client traffic securely");
    let (endpoint, trusted) = (format!("--endpoints={}", client.address()), format!("--cacert={cert}"));
    for line in
        ["put /_etcd/registry/t/_config/size 1", "user add root:secret", "user grant-role root root", "auth enable"]
    {
        let words: Vec<&str> = [endpoint.as_str(), &trusted].into_iter().chain(line.split(' ')).collect();
        let ended = ctl(&etcdctl, &words);
        assert_eq!(ended.code, Some(0), "{line}: {}", ended.stderr);
    }

    let words = format!(
        "--name m0 --initial-advertise-peer-urls http://127.0.0.1:1 --discovery-endpoints {} --discovery-token t \
         --discovery-keepalive-time 10s --discovery-dial-timeout 30s",
        client.address()
    );
    let ca = format!("--discovery-cacert={cert}");
    let both = format!("--discovery-cert={cert} --discovery-key={key} {ca}");
    for (program, flags) in [
        (&etcd, format!("{ca} --discovery-user=root --discovery-password=secret")),
        (&lockstepd(), format!("{ca} --discovery-user=root --discovery-password=secret")),
        // This form is in etcd's help, but does not work there.
        (&lockstepd(), format!("{both} --discovery-user=root:secret")),
        (&lockstepd(), "--discovery-insecure-skip-tls-verify --discovery-user=root:secret".to_owned()),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let free = "--listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 \
                    --advertise-client-urls=http://127.0.0.1:1";
        let words = format!("{free} {words} {flags}");
        let words: Vec<&str> = words.split_whitespace().collect();
        start(command(program, dir.path(), &words, &[])).client_address();
    }
    let wrong = format!("$FREE {words} {ca} --discovery-user=root --discovery-password=wrong");
    let expected = "failed to join discovery cluster (etcdserver: authentication failed, invalid user ID or password)";
    for program in both_servers() {
        assert_eq!(complaint(&program, &wrong, &[]), (Some(1), expected.to_owned()), "{program:?}");
    }
    // etcd tries this for ever.
    let expected = "failed to join discovery cluster (etcdserver: user name is empty)";
    assert_eq!(complaint(&lockstepd(), &format!("$FREE {words} {ca}"), &[]), (Some(1), expected.to_owned()));
}

/// A member waits for a discovery service that does not answer, says why, and continues when it does.
#[test]
fn a_member_waits_for_the_discovery_service() {
    let mut service = Cluster::lockstep(1, &[]);
    write_size(&service, "t", "1");
    service.members[0].terminate();
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("our program");
    let endpoints = format!("--discovery-endpoints={}", service.endpoints());
    let flags = [endpoints, "--discovery-token=t".to_owned(), "--discovery-request-timeout=1s".to_owned()];
    discover_with(&mut cluster, 0, &flags);
    cluster.members[0].spawn();
    cluster.members[0].wait_for_log("\"failed to get cluster size from discovery service\"");
    let log = cluster.members[0].log();
    assert!(log.contains("\"error\":\"context deadline exceeded\""), "{log}");
    assert!(log.contains("connect: connection refused"), "{log}");
    service.start_all();
    cluster.members[0].wait_ready();
    check_cluster(&cluster);
}
