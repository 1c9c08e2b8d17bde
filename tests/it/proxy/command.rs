//! Command lines that both programs refuse or answer at once, with the same output and exit code.

use super::servers;
use crate::cluster::discovery::network::in_private_network;
use crate::util::port::Port;
use crate::util::process::{command, run_to_end};

/// `PORT` is a free port of the local host.
const GATEWAY: &[&str] = &[
    "gateway",
    "gateway --help",
    "gateway unknown",
    "gateway unknown --unknown",
    "gateway --unknown start",
    "gateway --help start",
    "gateway -- start",
    "gateway start -h",
    "gateway start argument --help",
    "gateway start --unknown",
    "gateway start -x",
    "gateway start --listen-addr",
    "gateway start --listen-addr=unknown",
    "gateway start --listen-addr=unknown.invalid:1",
    "gateway --listen-addr unknown start",
    "gateway start --listen-addr=:PORT",
    "gateway start --listen-addr=192.0.2.1:PORT",
    "gateway start --listen-addr=127.0.0.1:PORT --retry-delay=soon",
    "gateway start --listen-addr=127.0.0.1:PORT --endpoints=unknown",
    "gateway start --listen-addr=127.0.0.1:PORT --endpoints=http://unknown",
    "gateway start --listen-addr=127.0.0.1:PORT --endpoints=unknown.invalid:1",
    "gateway start --listen-addr=127.0.0.1:PORT --endpoints=",
    "gateway start --listen-addr=127.0.0.1:PORT --endpoints=\"",
    "gateway start --listen-addr=127.0.0.1:PORT --endpoints=127.0.0.1:1,http://127.0.0.1:PORT",
    "gateway start --insecure-discovery=perhaps",
];

/// These flags come first. Without them, the proxy would use the default ports.
const OWN_PORTS: &str =
    "grpc-proxy start --listen-addr=127.0.0.1:PORT --advertise-client-url=127.0.0.1:PORT --endpoints=127.0.0.1:1";

const GRPC_PROXY: &[&str] = &[
    "--resolver-prefix=/proxies",
    "--resolver-ttl=5",
    "--resolver-prefix=/proxies --resolver-ttl=5 --advertise-client-url=",
    "--resolver-ttl=soon",
    "--auto-tls --self-signed-cert-validity=0",
    "--self-signed-cert-validity=-1",
    "--tls-min-version=TLS1.1",
    "--tls-max-version=unknown",
    "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
    "--tls-min-version=TLS1.3 --listen-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "--max-concurrent-streams=-1",
    "--max-concurrent-streams=4294967296",
    "--max-send-bytes=9223372036854775808",
    "--max-recv-bytes=many",
    "--endpoints=\"",
    "--endpoints-auto-sync-interval=often",
    "--dial-keepalive-time=often",
    "--dial-keepalive-timeout=late",
    "--grpc-keepalive-min-time=1",
    "--grpc-keepalive-interval=1",
    "--grpc-keepalive-timeout=1",
    "--permit-without-stream=perhaps",
    "--enable-pprof=perhaps",
    "--debug=perhaps",
    "--insecure-discovery=perhaps",
    "--insecure-skip-tls-verify=perhaps",
    "--experimental-serializable-ordering=perhaps",
    "--experimental-enable-grpc-logging=perhaps",
    "--metrics-addr=127.0.0.1:1",
    "--metrics-addr=https://127.0.0.1:PORT1",
    "--listen-addr=192.0.2.1:1",
    "--discovery-srv=unknown.invalid",
    "--cert=/missing.pem",
    "--cert=/missing.pem --key=/missing-key.pem",
    "--cacert=/missing-ca.pem",
    "--namespace",
    "--unknown",
    "--help",
];

#[test]
fn the_grpc_proxy_refuses_what_etcd_refuses() {
    let lines: Vec<String> = GRPC_PROXY.iter().map(|flags| format!("{OWN_PORTS} {flags}")).collect();
    let lines: Vec<&str> = ["grpc-proxy", "grpc-proxy unknown"].into_iter().chain(lines.iter().map(|l| &**l)).collect();
    compare(&lines);
}

#[test]
fn the_gateway_refuses_what_etcd_refuses() {
    compare(GATEWAY);
}

/// Each connection would open the next one, without end.
#[test]
fn cve_2020_15114_a_gateway_does_not_connect_to_itself() {
    compare(&["gateway start --listen-addr=localhost:PORT --endpoints=127.0.0.1:PORT"]);
}

#[test]
fn a_log_record_is_removed_wherever_it_begins() {
    let record = "{\"level\":\"info\",\"msg\":\"ListenSocket created\"}\n";
    for message in ["cannot parse \"127.0.0.1:1\"", "Error: unknown flag\nUsage: {flags}\n"] {
        assert_eq!(without_log(&format!("{record}{message}{record}{record}")), message);
    }
}

/// Both programs log their start, with different fields. Some of etcd's refusals have no line end, and another of its
/// threads may log after them. So a record can begin in the middle of a line.
fn without_log(stderr: &str) -> String {
    stderr.split_inclusive('\n').map(|line| line.split_once("{\"level\":").map_or(line, |(text, _)| text)).collect()
}

/// Some host names do not exist, and the queries for them must not leave this machine.
fn compare(lines: &[&str]) {
    in_private_network(|_| compare_here(lines));
}

fn compare_here(lines: &[&str]) {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let (ours, etcd) = servers(dir.path());
    let port = Port::reserve().number().to_string();
    let other = Port::reserve();
    let other_port = other.number().to_string();
    let mut differences = Vec::new();
    for line in lines {
        let line = line.replace("PORT1", &other_port).replace("PORT", &port);
        let args: Vec<&str> = line.split(' ').collect();
        let run = |program| {
            let ended = run_to_end(command(program, dir.path(), &args, &[]));
            // Only Go names the server of DNS.
            let said = without_log(&ended.stderr);
            let server = said.split_once("_tcp.unknown.invalid").and_then(|(_, rest)| Some(rest.split_once(": ")?.0));
            (ended.code, ended.stdout, said.replace(server.unwrap_or_default(), ""))
        };
        let got = run(&ours);
        assert!(got.0.is_some_and(|code| code == 0 || !(got.1.is_empty() && got.2.is_empty())), "{line}: {got:?}");
        if let Some(wanted) = etcd.as_deref().map(run).filter(|wanted| *wanted != got) {
            differences.push(format!("{line}\n  etcd: {wanted:?}\n  ours: {got:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
