//! Flags, environment variables and URLs. With the same invalid command line, `lockstepd` and a real etcd 3.7.5
//! exit with the same code and error.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use lockstep_core::member::membership::ids::{cluster_id, member_id};
use lockstep_server::auth::tokens::Settings;
use lockstep_server::config::{self, Config, Note, Stop};
use lockstep_server::telemetry::log::{LogFormat, LogLevel, LogOutput};
use serde_json::Value;

use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{command, lockstepd, run_to_end, start};
use crate::util::wait::eventually;

/// Flags that select free ports, for command lines with which a server gets as far as binding its ports.
const FREE: &str = "--listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 \
                    --advertise-client-urls=http://127.0.0.1:1";

/// Which servers must refuse a command line with the given exit code and error.
#[derive(PartialEq)]
enum By {
    /// Both lockstepd and etcd, with the same text.
    Both,
    /// Only lockstepd: etcd 3.7.5 does not have the flag, supports the feature, or panics.
    Ours,
}
use By::{Both, Ours};

/// Who refuses, the arguments (`$FREE` stands for [`FREE`], `''` for an empty argument), the environment variables,
/// the exit code, and the error.
type Refusal = (By, &'static str, &'static [(&'static str, &'static str)], i32, &'static str);

#[rustfmt::skip]
const REFUSALS: &[Refusal] = &[
    // Go's flag syntax.
    (Both, "-foo", &[], 2, "flag provided but not defined: -foo"),
    (Both, "--foo=x", &[], 2, "flag provided but not defined: -foo"),
    (Both, "--foo --help", &[], 2, "flag provided but not defined: -foo"),
    (Both, "---foo", &[], 2, "bad flag syntax: ---foo"),
    (Both, "--=x", &[], 2, "bad flag syntax: --=x"),
    (Both, "--name", &[], 2, "flag needs an argument: -name"),
    (Both, "--version=false --name", &[], 2, "flag needs an argument: -name"),
    (Both, "--heartbeat-interval x", &[], 2, "invalid value \"x\" for flag -heartbeat-interval: parse error"),
    (Both, "--heartbeat-interval=-5", &[], 2, "invalid value \"-5\" for flag -heartbeat-interval: parse error"),
    (Both, "--cors=", &[], 2, "invalid value \"\" for flag -cors: URL scheme must be http, https, unix, or unixs: "),
    (Both, "--heartbeat-interval ''", &[], 2, "invalid value \"\" for flag -heartbeat-interval: parse error"),
    (Both, "--heartbeat-interval 09", &[], 2, "invalid value \"09\" for flag -heartbeat-interval: parse error"),
    (Both, "--heartbeat-interval 1__0", &[], 2, "invalid value \"1__0\" for flag -heartbeat-interval: parse error"),
    (Both, "--heartbeat-interval 99999999999999999999", &[], 2, "invalid value \"99999999999999999999\" for flag -heartbeat-interval: value out of range"),
    (Both, "--pre-vote=maybe", &[], 2, "invalid boolean value \"maybe\" for -pre-vote: parse error"),
    (Both, "--version=x", &[], 2, "invalid boolean value \"x\" for -version: parse error"),
    (Both, "--pre-vote false", &[], 1, "\"false\" is not a valid flag"),
    (Both, "positional", &[], 1, "\"positional\" is not a valid flag"),
    (Both, "-- x", &[], 1, "\"x\" is not a valid flag"),
    (Both, "-", &[], 1, "\"-\" is not a valid flag"),
    (Both, "--version extra", &[], 1, "\"extra\" is not a valid flag"),
    (Both, "--peer-heartbeat-interval 3", &[], 1, "\"3\" is not a valid flag"),
    (Both, "--grpc-keepalive-interval 5", &[], 2, "invalid value \"5\" for flag -grpc-keepalive-interval: parse error"),
    (Both, "--grpc-keepalive-interval 5q", &[], 2, "invalid value \"5q\" for flag -grpc-keepalive-interval: parse error"),
    (Both, "--quota-backend-bytes 1.5", &[], 2, "invalid value \"1.5\" for flag -quota-backend-bytes: parse error"),
    (Both, "--initial-cluster-state bad", &[], 2, "invalid value \"bad\" for flag -initial-cluster-state: invalid value"),
    (Ours, "--proxy x", &[], 2, "invalid value \"x\" for flag -proxy: invalid value"),
    (Both, "--snapshot-count x", &[], 2, "invalid value \"x\" for flag -snapshot-count: parse error"),
    (Both, "--max-txn-ops=-1", &[], 2, "invalid value \"-1\" for flag -max-txn-ops: parse error"),
    // URLs.
    (Both, "--listen-client-urls foo", &[], 2, "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo"),
    (Both, "--listen-client-urls ftp://127.0.0.1:1", &[], 2, "invalid value \"ftp://127.0.0.1:1\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: ftp://127.0.0.1:1"),
    (Both, "--listen-client-urls localhost:2379", &[], 2, "invalid value \"localhost:2379\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: localhost:2379"),
    (Both, "--listen-client-urls 127.0.0.1:2379", &[], 2, "invalid value \"127.0.0.1:2379\" for flag -listen-client-urls: parse \"127.0.0.1:2379\": first path segment in URL cannot contain colon"),
    (Both, "--listen-client-urls http://127.0.0.1:1/path", &[], 2, "invalid value \"http://127.0.0.1:1/path\" for flag -listen-client-urls: URL must not contain a path: http://127.0.0.1:1/path"),
    (Both, "--listen-client-urls http://127.0.0.1:1/", &[], 2, "invalid value \"http://127.0.0.1:1/\" for flag -listen-client-urls: URL must not contain a path: http://127.0.0.1:1/"),
    (Both, "--listen-client-urls http://127.0.0.1", &[], 2, "invalid value \"http://127.0.0.1\" for flag -listen-client-urls: URL address does not have the form \"host:port\": http://127.0.0.1"),
    (Both, "--listen-client-urls http://::1:1", &[], 2, "invalid value \"http://::1:1\" for flag -listen-client-urls: parse \"http://::1:1\": invalid port \"::1:1\" after host"),
    (Both, "--listen-client-urls http:127.0.0.1:1", &[], 2, "invalid value \"http:127.0.0.1:1\" for flag -listen-client-urls: URL address does not have the form \"host:port\": http:127.0.0.1:1"),
    (Both, "--listen-client-urls http://127.0.0.1:x", &[], 2, "invalid value \"http://127.0.0.1:x\" for flag -listen-client-urls: parse \"http://127.0.0.1:x\": invalid port \":x\" after host"),
    (Both, "--listen-client-urls http://127.0.0.1:%zz", &[], 2, "invalid value \"http://127.0.0.1:%zz\" for flag -listen-client-urls: parse \"http://127.0.0.1:%zz\": invalid port \":%zz\" after host"),
    (Both, "--listen-client-urls http://%zz:1", &[], 2, "invalid value \"http://%zz:1\" for flag -listen-client-urls: parse \"http://%zz:1\": invalid URL escape \"%zz\""),
    (Both, "--listen-client-urls http://a|b:1", &[], 2, "invalid value \"http://a|b:1\" for flag -listen-client-urls: parse \"http://a|b:1\": invalid character \"|\" in host name"),
    (Both, "--listen-client-urls http://[::1:1", &[], 2, "invalid value \"http://[::1:1\" for flag -listen-client-urls: parse \"http://[::1:1\": missing ']' in host"),
    (Both, "--listen-client-urls ://", &[], 2, "invalid value \"://\" for flag -listen-client-urls: parse \"://\": missing protocol scheme"),
    (Both, "--listen-client-urls http://127.0.0.1:1,", &[], 2, "invalid value \"http://127.0.0.1:1,\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: "),
    (Both, "--advertise-client-urls http://foo:1/x", &[], 2, "invalid value \"http://foo:1/x\" for flag -advertise-client-urls: URL must not contain a path: http://foo:1/x"),
    (Both, "--listen-client-urls http://example.com:1 --advertise-client-urls http://h:1", &[], 1, "expected IP in URL for binding (http://example.com:1)"),
    (Both, "--listen-client-urls http://:1 --advertise-client-urls http://h:1", &[], 1, "expected IP in URL for binding (http://:1)"),
    (Both, "--listen-peer-urls http://example.com:1", &[], 1, "expected IP in URL for binding (http://example.com:1)"),
    (Both, "--listen-metrics-urls http://example.com:2", &[], 1, "expected IP in URL for binding (http://example.com:2)"),
    (Both, "--listen-client-urls http://127.0.0.1:0", &[], 1, "--advertise-client-urls is required when --listen-client-urls is set explicitly"),
    (Both, "--listen-client-urls ''", &[], 1, "--advertise-client-urls is required when --listen-client-urls is set explicitly"),
    (Both, "--initial-advertise-peer-urls http://:1", &[], 1, "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))"),
    (Both, "--advertise-client-urls http://:1", &[], 1, "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:1))"),
    (Both, "--listen-client-urls http://127.0.0.1:99999 --advertise-client-urls http://h:1 --listen-peer-urls http://127.0.0.1:0", &[], 1, "listen tcp: address 99999: invalid port"),
    (Both, "--listen-client-urls https://127.0.0.1:0 --advertise-client-urls http://h:1 --listen-peer-urls http://127.0.0.1:0", &[], 1, "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:0 with HTTPS scheme"),
    (Both, "--listen-client-urls http://198.51.100.7:1 --advertise-client-urls http://h:1 --listen-peer-urls http://127.0.0.1:0", &[], 1, "listen tcp 198.51.100.7:1: bind: cannot assign requested address"),
    // Intervals, timeouts and automatic compaction.
    (Both, "--heartbeat-interval 0", &[], 1, "--heartbeat-interval must be >0 (set to 0ms)"),
    (Both, "--election-timeout 0", &[], 1, "--election-timeout must be >0 (set to 0ms)"),
    (Both, "--election-timeout 499", &[], 1, "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]"),
    (Both, "--election-timeout 50001", &[], 1, "--election-timeout[50001ms] is too long, and should be set less than 50000ms"),
    (Both, "--auto-compaction-mode x", &[], 1, "unknown auto-compaction-mode \"x\""),
    (Both, "--auto-compaction-mode= --auto-compaction-retention x", &[], 1, "undefined auto-compaction-mode"),
    (Both, "--compact-hash-check-time 0", &[], 1, "--compact-hash-check-time must be >0 (set to 0s)"),
    (Both, "--compact-hash-check-time=-1s", &[], 1, "--compact-hash-check-time must be >0 (set to -1s)"),
    // Durations in which a number without a unit means hours. Their errors say what is wrong with the value.
    (Both, "$FREE --auto-compaction-retention x", &[], 1, "error parsing CompactionRetention: time: invalid duration \"x\""),
    (Both, "$FREE --auto-compaction-retention 1d", &[], 1, "error parsing CompactionRetention: time: unknown unit \"d\" in duration \"1d\""),
    (Both, "$FREE --auto-compaction-retention 1h1x", &[], 1, "error parsing CompactionRetention: time: unknown unit \"x\" in duration \"1h1x\""),
    (Both, "$FREE --auto-compaction-retention 1h1", &[], 1, "error parsing CompactionRetention: time: missing unit in duration \"1h1\""),
    (Both, "$FREE --auto-compaction-retention 1.5", &[], 1, "error parsing CompactionRetention: time: missing unit in duration \"1.5\""),
    (Both, "$FREE --auto-compaction-retention=-1", &[], 1, "error parsing CompactionRetention: time: missing unit in duration \"-1\""),
    (Both, "$FREE --auto-compaction-retention 1.5.5h", &[], 1, "error parsing CompactionRetention: time: missing unit in duration \"1.5.5h\""),
    (Both, "$FREE --auto-compaction-retention 1\u{b5}", &[], 1, "error parsing CompactionRetention: time: unknown unit \"\\xc2\\xb5\" in duration \"1\\xc2\\xb5\""),
    (Both, "$FREE --auto-compaction-retention 2562048h", &[], 1, "error parsing CompactionRetention: time: invalid duration \"2562048h\""),
    (Both, "$FREE --auto-compaction-retention 99999999999999999999", &[], 1, "error parsing CompactionRetention: time: invalid duration \"99999999999999999999\""),
    (Both, "$FREE --auto-compaction-mode revision --auto-compaction-retention 1w", &[], 1, "error parsing CompactionRetention: time: unknown unit \"w\" in duration \"1w\""),
    // Feature gates.
    (Both, "--feature-gates InitialCorruptCheck", &[], 2, "invalid value \"InitialCorruptCheck\" for flag -feature-gates: missing bool value for InitialCorruptCheck"),
    (Both, "--feature-gates LeaseCheckpoint=1,InitialCorruptCheck=maybe", &[], 2, "invalid value \"LeaseCheckpoint=1,InitialCorruptCheck=maybe\" for flag -feature-gates: invalid value of InitialCorruptCheck=maybe, err: strconv.ParseBool: parsing \"maybe\": invalid syntax"),
    (Both, "--feature-gates initialcorruptcheck=true", &[], 2, "invalid value \"initialcorruptcheck=true\" for flag -feature-gates: unrecognized feature gate: initialcorruptcheck"),
    (Both, "", &[("ETCD_FEATURE_GATES", "Nothing=true")], 1, "invalid value \"Nothing=true\" for ETCD_FEATURE_GATES: unrecognized feature gate: Nothing"),
    (Both, "--feature-gates LeaseCheckpointPersist=true", &[], 1, "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"),
    // Values of other flags.
    (Both, "--max-concurrent-streams x", &[], 2, "invalid value \"x\" for flag -max-concurrent-streams: strconv.ParseUint: parsing \"x\": invalid syntax"),
    (Both, "--max-concurrent-streams 4294967296", &[], 2, "invalid value \"4294967296\" for flag -max-concurrent-streams: strconv.ParseUint: parsing \"4294967296\": value out of range"),
    (Both, "--v2-deprecation gone,bad", &[], 2, "invalid value \"gone,bad\" for flag -v2-deprecation: invalid value \"bad\""),
    (Both, "--tls-min-version bad", &[], 1, "unexpected TLS version \"bad\" (must be one of: TLS1.2, TLS1.3)"),
    (Both, "--tls-min-version TLS1.3 --tls-max-version TLS1.2", &[], 1, "min version (TLS1.3) is greater than max version (TLS1.2)"),
    (Both, "$FREE --max-learners=-1", &[], 1, "membership: too many learner members in cluster"),
    // Tokens. `tests/it/auth/tokens.rs` has the errors about keys.
    (Both, "$FREE --auth-token x", &[], 1, "auth: invalid auth options"),
    (Both, "$FREE --auth-token simple,", &[], 1, "auth: invalid auth options"),
    (Both, "$FREE --auth-token jwt,ttl=1s=2s", &[], 1, "auth: invalid auth options"),
    (Both, "$FREE --auth-token jwt,ttl=1s,ttl=1s", &[], 1, "auth: invalid auth options"),
    (Both, "$FREE --auth-token jwt,sign-method=RS256,ttl=1", &[], 1, "auth: invalid auth options"),
    (Both, "$FREE --auth-token jwt", &[], 1, "auth: invalid auth options"),
    (Both, "$FREE --auth-token jwt,sign-method=none", &[], 1, "unsupported signing method: *jwt.signingMethodNone"),
    (Both, "--auth-token-ttl x", &[], 2, "invalid value \"x\" for flag -auth-token-ttl: parse error"),
    // Logging.
    (Both, "--logger capnslog", &[], 1, "--logger=capnslog is removed in v3.5"),
    (Both, "--logger bad", &[], 1, "unknown logger option \"bad\""),
    (Both, "--log-outputs default,stderr", &[], 1, "multi logoutput for \"default\" is not supported yet"),
    (Both, "--log-outputs ''", &[], 1, "open sink \"\": open : no such file or directory"),
    (Both, "--log-outputs /nonexistent/x", &[], 1, "open sink \"/nonexistent/x\": open /nonexistent/x: no such file or directory"),
    (Ours, "--log-level bad", &[], 1, "unrecognized level: \"bad\""),
    (Ours, "--log-format bad", &[], 1, "unknown log format: bad, supported values json, console"),
    // Environment variables.
    (Both, "--name a", &[("ETCD_NAME", "a")], 1, "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag)) ETCD_NAME"),
    (Both, "-name=a", &[("ETCD_NAME", "")], 1, "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag)) ETCD_NAME"),
    (Both, "", &[("ETCD_HEARTBEAT_INTERVAL", "x")], 1, "invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: parse error"),
    (Both, "", &[("ETCD_PRE_VOTE", "maybe")], 1, "invalid value \"maybe\" for ETCD_PRE_VOTE: parse error"),
    (Both, "", &[("ETCD_INITIAL_CLUSTER_STATE", "bad")], 1, "invalid value \"bad\" for ETCD_INITIAL_CLUSTER_STATE: invalid value"),
    (Both, "", &[("ETCD_PRE_VOTE", "x"), ("ETCD_ELECTION_TIMEOUT", "x")], 1, "invalid value \"x\" for ETCD_PRE_VOTE: parse error"),
    (Both, "--name a", &[("ETCD_FOO", "a"), ("ETCD_LISTEN_CLIENT_URLS", "foo")], 1, "invalid value \"foo\" for ETCD_LISTEN_CLIENT_URLS: URL scheme must be http, https, unix, or unixs: foo"),
    // The initial cluster.
    (Both, "$FREE --name x --initial-cluster y=http://127.0.0.1:1", &[], 1, "couldn't find local name \"x\" in the initial cluster configuration"),
    (Both, "$FREE --initial-cluster ''", &[], 1, "couldn't find local name \"default\" in the initial cluster configuration"),
    (Both, "$FREE --initial-cluster =http://127.0.0.1:1", &[], 1, "couldn't find local name \"default\" in the initial cluster configuration"),
    (Both, "$FREE --initial-cluster foo", &[], 1, "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: "),
    (Both, "$FREE --initial-cluster default=", &[], 1, "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: "),
    (Both, "$FREE --initial-cluster default=http://127.0.0.1", &[], 1, "error setting up initial cluster: URL address does not have the form \"host:port\": http://127.0.0.1"),
    (Both, "$FREE --initial-cluster default=http://127.0.0.1:1", &[], 1, "--initial-cluster has default=http://127.0.0.1:1 but missing from --initial-advertise-peer-urls=http://localhost:2380 (resolved urls: \"http://localhost:2380\" != \"http://127.0.0.1:1\")"),
    (Both, "$FREE --initial-advertise-peer-urls http://127.0.0.1:2", &[], 1, "--initial-cluster has default=http://localhost:2380 but missing from --initial-advertise-peer-urls=http://127.0.0.1:2 (resolved urls: \"http://127.0.0.1:2\" != \"http://localhost:2380\")"),
    (Both, "$FREE --initial-advertise-peer-urls http://127.0.0.1:1 --initial-cluster default=http://127.0.0.1:1,default=http://127.0.0.1:2", &[], 1, "--initial-cluster has default=http://127.0.0.1:2 but missing from --initial-advertise-peer-urls=http://127.0.0.1:1 (len([\"http://127.0.0.1:1\"]) != len([\"http://127.0.0.1:1\" \"http://127.0.0.1:2\"]))"),
    (Both, "$FREE --initial-advertise-peer-urls http://127.0.0.1:1,http://127.0.0.1:3 --initial-cluster default=http://127.0.0.1:1", &[], 1, "--initial-advertise-peer-urls has http://127.0.0.1:3 but missing from --initial-cluster=default=http://127.0.0.1:1,default=http://127.0.0.1:3"),
    (Both, "$FREE --initial-advertise-peer-urls http://127.0.0.1:1 --initial-cluster default=http://127.0.0.1:1,b=http://127.0.0.1:1", &[], 1, "initial cluster b=http://127.0.0.1:1,default=http://127.0.0.1:1 has duplicate url"),
    (Both, "$FREE --initial-cluster-state existing --name x --initial-cluster y=http://127.0.0.1:1", &[], 1, "couldn't find local name \"x\" in the initial cluster configuration"),
    // Other flags.
    (Ours, "--strict-reconfig-check=maybe", &[], 2, "invalid boolean value \"maybe\" for -strict-reconfig-check: parse error"),
    (Both, "--config-file x --name", &[], 2, "flag needs an argument: -name"),
    (Both, "--config-file x", &[], 1, "open x: no such file or directory"),
    (Both, "", &[("ETCD_CONFIG_FILE", "x"), ("ETCD_PRE_VOTE", "maybe")], 1, "open x: no such file or directory"),
    (Ours, "--debug", &[], 1, "\"--debug\" was removed from etcd, use --log-level=debug"),
];

#[test]
fn refusals_are_worded_as_by_etcd() {
    let etcd = Etcd::V37.program("etcd");
    let mut wrong = Vec::new();
    for (by, words, env, code, says) in REFUSALS {
        let expected = (Some(*code), says.to_string());
        let ours = complaint(&lockstepd(), words, env);
        if ours != expected {
            wrong.push(format!("{words} {env:?}\n  ours {ours:?}\n  want {expected:?}"));
        }
        if let (Both, Some(etcd)) = (by, &etcd) {
            let theirs = complaint(etcd, words, env);
            if theirs != expected {
                wrong.push(format!("{words} {env:?}\n  etcd {theirs:?}\n  want {expected:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), REFUSALS.len(), wrong.join("\n"));
}

/// Relative directories are resolved against the working directory, with or without a path separator.
#[test]
fn relative_directories_are_in_the_working_directory() {
    for (data, log) in [("data", "log"), ("./data", "./log"), ("a/data", "a/b/log")] {
        let dir = tempfile::tempdir().unwrap();
        let text = format!("$FREE --data-dir {data} --wal-dir {log}");
        let words = words(&text);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        for _ in ["new", "restarted"] {
            let mut running = start(command(&lockstepd(), dir.path(), &words, &[]));
            running.client_address();
            running.stop();
        }
        let segments = std::fs::read_dir(dir.path().join(log)).unwrap();
        assert!(segments.flatten().any(|e| e.path().extension().is_some_and(|x| x == "seg")), "{text}");
        assert!(!dir.path().join(data).join("member/wal").exists(), "{text}");
    }
}

#[test]
fn a_port_in_use_is_named() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let words = format!(
        "--listen-client-urls http://{address} --advertise-client-urls http://h:1 --listen-peer-urls http://127.0.0.1:0"
    );
    let expected = (Some(1), format!("listen tcp {address}: bind: address already in use"));
    assert_eq!(complaint(&lockstepd(), &words, &[]), expected);
    if let Some(etcd) = Etcd::V37.program("etcd") {
        assert_eq!(complaint(&etcd, &words, &[]), expected);
    }
}

#[test]
fn help_and_version() {
    let dir = tempfile::tempdir().unwrap();
    for words in [&["--version"][..], &["-version=true"], &["--name", "a", "--version"]] {
        let ended = run_to_end(command(&lockstepd(), dir.path(), words, &[("ETCD_NAME", "b")]));
        let first: Vec<&str> = ended.stdout.lines().map(|l| l.split(':').next().unwrap()).collect();
        assert_eq!(first, ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch", "lockstepd Version"]);
        assert!(ended.stdout.starts_with("etcd Version: 3.7.5\n"), "{}", ended.stdout);
        assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""));
    }
    for words in [&["--help"][..], &["-h"], &["-h=1"], &["--help=false", "x"], &["--name", "a", "--help", "--foo"]] {
        let ended = run_to_end(command(&lockstepd(), dir.path(), words, &[]));
        assert_eq!(ended.code, Some(0));
        assert!(ended.stderr.starts_with("A cluster of three members"), "{}", ended.stderr);
        assert!(ended.stderr.contains(" put greeting hello\n\nUsage:\n\n  lockstepd [flags]\n"), "{}", ended.stderr);
        assert!(ended.stdout.contains("  --snapshot-count '10000'\n"), "{}", ended.stdout);
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "help and version create no files");
}

/// A shell expands the example to command lines, which run with other ports.
#[test]
fn the_cluster_in_the_help_works() {
    let dir = tempfile::tempdir().unwrap();
    let help = run_to_end(command(&lockstepd(), dir.path(), &["--help"], &[])).stderr;
    let example = help.split("\n\n").nth(1).unwrap();
    let script = format!("lockstepd() {{ echo \"$*\"; }}; lockstepctl() {{ wait; echo \"$*\"; }}\n{example}");
    let expanded = run_to_end(command("/bin/sh".as_ref(), dir.path(), &["-c", &script], &[])).stdout;
    let mut ports = BTreeMap::new();
    let mut parts = expanded.split("127.0.0.1:");
    let mut text = parts.next().unwrap().to_owned();
    for (port, rest) in parts.map(|part| part.split_at(5)) {
        text += &(ports.entry(port).or_insert_with(Port::reserve).address() + rest);
    }
    let (members, put) = text.trim_end().rsplit_once('\n').unwrap();
    let member = |line: &str| start(command(&lockstepd(), dir.path(), &Vec::from_iter(line.split(' ')), &[]));
    let mut members = Vec::from_iter(members.lines().map(member));
    assert_eq!(BTreeSet::from_iter(members.iter_mut().map(|member| member.client_address())).len(), 3);
    assert_eq!(eventually("the put succeeds", || Ctl::within(dir.path()).attempt(put).ok()).trim(), "OK");
}

/// `lockstepd` accepts every flag that a real etcd lists in its help.
#[test]
fn every_flag_of_etcds_help_is_known() {
    let mut unknown = Vec::new();
    for (etcd, gone) in [(Etcd::V34, &["--debug"][..]), (Etcd::V35, &[]), (Etcd::V37, &[])] {
        let Some(program) = etcd.program("etcd") else { continue };
        let dir = tempfile::tempdir().unwrap();
        let help = run_to_end(command(&program, dir.path(), &["--help"], &[])).stdout;
        let flags: Vec<&str> =
            help.lines().filter_map(|l| l.strip_prefix("  --")).filter_map(|l| l.split(' ').next()).collect();
        assert!(flags.len() > 70, "{help}");
        for flag in flags {
            let Err(failed) = config::load(&words(&format!("--{flag}=\u{1}")), &[]) else { continue };
            if let Stop::Usage(text) = &failed.stop
                && text.contains("not defined")
                && !gone.contains(&flag)
            {
                unknown.push(flag.to_string());
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:?}");
}

#[test]
fn values() {
    let check = |words_: &str, env: &[(&str, &str)], expect: &dyn Fn(&Config) -> bool| {
        let config = load(words_, env).0;
        assert!(expect(&config), "{words_} {env:?}: {config:#?}");
    };
    check("", &[], &|c| c.name == "default" && c.data_dir.as_os_str() == "default.etcd" && c.wal_dir.is_none());
    check("", &[], &|c| (c.heartbeat_ms, c.election_ms, c.snapshot_count) == (100, 1000, 10_000));
    check("", &[], &|c| (c.max_request_bytes, c.max_txn_ops) == (1_572_864, 128) && c.pre_vote && !c.unsafe_no_fsync);
    check("", &[], &|c| (c.grpc_keepalive_interval_ms, c.grpc_keepalive_timeout_ms) == (7_200_000, 20_000));
    check("", &[], &|c| c.max_concurrent_streams == u32::MAX && c.initial_cluster_token == "etcd-cluster");
    check("", &[], &|c| texts(&c.listen_client_urls) == ["http://localhost:2379"]);
    check("-name x", &[], &|c| c.name == "x" && c.data_dir.as_os_str() == "x.etcd");
    check("-name x", &[], &|c| c.initial_cluster == "x=http://localhost:2380");
    check("--name=x=y --name z", &[], &|c| c.name == "z");
    check("--name=x=y", &[], &|c| c.name == "x=y");
    check("", &[("ETCD_NAME", "e"), ("ETCD_DATA_DIR", "d"), ("ETCD_PRE_VOTE", "f")], &|c| {
        c.name == "e" && c.data_dir.as_os_str() == "d" && !c.pre_vote
    });
    check("--data-dir d --wal-dir w", &[], &|c| {
        c.wal_path().as_os_str() == "w" && c.db_path().as_os_str() == "d/member/snap/db"
    });
    check("--data-dir d", &[], &|c| c.wal_path().as_os_str() == "d/member/wal");
    check("--heartbeat-interval 0x10", &[], &|c| c.heartbeat_ms == 16);
    check("--heartbeat-interval 1_00", &[], &|c| c.heartbeat_ms == 100);
    check("--heartbeat-interval 0144", &[], &|c| c.heartbeat_ms == 100);
    check("--pre-vote=T --pre-vote=0 --unsafe-no-fsync", &[], &|c| !c.pre_vote && c.unsafe_no_fsync);
    check("--grpc-keepalive-interval 1.5h30m2ms", &[], &|c| c.grpc_keepalive_interval_ms == 7_200_002);
    check("--grpc-keepalive-interval=-1s", &[], &|c| c.grpc_keepalive_interval_ms == 0);
    check("--advertise-client-urls https://a:1,http://z:1,http://b:1,http://z:1", &[], &|c| {
        texts(&c.advertise_client_urls) == ["http://b:1", "http://z:1", "https://a:1"]
    });
    check("--advertise-client-urls HTTP://Host:80", &[], &|c| texts(&c.advertise_client_urls) == ["http://Host:80"]);
    check("--advertise-client-urls unix:///run/x.sock", &[], &|c| {
        c.advertise_client_urls[0].socket_path() == "/run/x.sock"
    });
    check("--listen-client-urls unix://localhost:1 --advertise-client-urls unix://localhost:1", &[], &|c| {
        c.listen_client_urls[0].socket_path() == "localhost:1"
    });
    check("--advertise-client-urls ''", &[], &|c| texts(&c.advertise_client_urls) == ["http://localhost:2379"]);
    check("--listen-peer-urls http://[::1]:0", &[], &|c| c.listen_peer_urls[0].host_port() == ("::1", "0"));
    check("--log-level WARN --log-format console --log-outputs stdout,stderr,f,f", &[], &|c| {
        c.log.level == LogLevel::Warn
            && c.log.format == LogFormat::Console
            && c.log.outputs == [LogOutput::File("f".to_string()), LogOutput::Stderr, LogOutput::Stdout]
    });
    check("--auto-compaction-mode revision --auto-compaction-retention 0", &[], &|c| c.auto_compaction.is_none());
    check("", &[], &|c| (c.auth_token_ttl, c.bcrypt_cost) == (Duration::from_secs(300), 10));
    check("--auth-token-ttl 60 --bcrypt-cost 31", &[], &|c| {
        (c.auth_token_ttl, c.bcrypt_cost) == (Duration::from_secs(60), 31)
    });
    check("--auth-token-ttl 0 --bcrypt-cost 32", &[], &|c| {
        (c.auth_token_ttl, c.bcrypt_cost) == (Duration::from_secs(300), 10)
    });
    check("--auth-token simple,ttl=1s", &[], &|c| c.auth_token == Settings::Simple);
    check("--auth-token ''", &[], &|c| c.auth_token == Settings::Off);
    // The flags that kubeadm uses.
    check("--feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s", &[], &|c| {
        c.initial_corrupt_check && c.watch_progress_interval_ms == 5000
    });
    check("--feature-gates=AllAlpha=false,LeaseCheckpoint=true", &[], &|c| !c.initial_corrupt_check);
    check("--feature-gates=InitialCorruptCheck=true --feature-gates=LeaseCheckpoint=true", &[], &|c| {
        c.initial_corrupt_check && c.feature_gates.is_on("LeaseCheckpoint")
    });
    check("--feature-gates=InitialCorruptCheck=1,InitialCorruptCheck=0", &[], &|c| !c.initial_corrupt_check);
    check("", &[("ETCD_FEATURE_GATES", " InitialCorruptCheck = T ,,")], &|c| c.initial_corrupt_check);
    let harmless = "PriorityRequest=true,LeaseCheckpoint=true,LeaseCheckpointPersist=true,AllBeta=false,\
                    CompactHashCheck=false,SetMemberLocalAddr=true,StopGRPCServiceOnDefrag=false";
    check(&format!("--feature-gates={harmless}"), &[], &|_| true);
    // An unsupported flag is accepted if it has its default value, in any spelling. A flag without effect is
    // accepted with any value.
    check("--enable-v2=false --quota-backend-bytes 2147483648 --auto-compaction-retention 0h --cors=*", &[], &|_| true);
    check("--corrupt-check-time=0 --max-wals 7 --snapshot=x --vv", &[], &|_| true);
}

#[test]
fn warnings_about_the_configuration() {
    let check = |words_: &str, env: &[(&str, &str)], expected: &[Note]| {
        let notes = load(words_, env).1;
        assert_eq!(notes, expected, "{words_} {env:?}");
    };
    let default_name = || Note::DefaultName("default".to_string());
    let default_dir = || Note::DataDirDefault("default.etcd".to_string());
    let unknown = |text: &str| Note::UnrecognizedEnv(text.to_string());
    check("--name a --data-dir d --max-request-bytes 10485760", &[], &[]);
    check("--name a --data-dir d --max-request-bytes 10485761", &[], &[Note::LargeRequests(10_485_761)]);
    check("--name a --data-dir d --bcrypt-cost 3", &[], &[Note::BcryptCost(3)]);
    check("", &[], &[default_name(), default_dir()]);
    check(
        "",
        &[("ETCD_FOO", "a=b"), ("ETCDCTL_API", "3"), ("ETCD_", "x"), ("HOME", "/")],
        &[unknown("ETCD_FOO=***"), unknown("ETCD_=***"), default_name(), default_dir()],
    );
    check(
        "",
        &[("ETCD_HEARTBEAT_INTERVAL", ""), ("ETCD_VERSION", "1")],
        &[
            Note::SpecialEnv { key: "ETCD_VERSION".to_string(), value: "1".to_string() },
            unknown("ETCD_HEARTBEAT_INTERVAL="),
            default_name(),
            default_dir(),
        ],
    );
    check(
        "--name a --data-dir d --max-wals 7 --force",
        &[],
        &[Note::Ignored("force".to_string()), Note::NoEffect("max-wals".to_string())],
    );
    check(
        "",
        &[("ETCD_DATA_DIR", "d"), ("ETCD_DISCOVERY_PASSWORD", "secret"), ("ETCD_NAME", "a")],
        &[
            Note::UsedEnv { name: "ETCD_DATA_DIR".to_string(), value: "d".to_string() },
            Note::UsedEnv { name: "ETCD_DISCOVERY_PASSWORD".to_string(), value: "***".to_string() },
            Note::UsedEnv { name: "ETCD_NAME".to_string(), value: "a".to_string() },
        ],
    );
}

/// A systemd unit may be written for an older etcd. Variables of removed flags cause a warning and do not prevent
/// the start.
#[test]
fn variables_of_removed_flags_are_warned_about_as_by_etcd() {
    let names = config::defs::by_name().into_iter().map(|def| config::flags::env_name(def.name));
    let names: Vec<String> = names.filter(|name| name != "ETCD_CONFIG_FILE").collect();
    let env: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "x")).collect();
    let unknown_to = |program: &std::path::Path| -> BTreeSet<String> {
        let dir = tempfile::tempdir().unwrap();
        // Most values are invalid, so the start fails after the warnings.
        let ended = run_to_end(command(program, dir.path(), &[], &env));
        assert_eq!(ended.code, Some(1), "{}", ended.stderr);
        let lines = ended.stderr.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let warnings = lines.filter(|line| line["msg"] == "unrecognized environment variable");
        warnings.map(|line| line["environment-variable"].as_str().unwrap().to_owned()).collect()
    };
    let ours = unknown_to(&lockstepd());
    for variable in ["ETCD_DEBUG=x", "ETCD_LOG_PACKAGE_LEVELS=x"] {
        assert!(ours.contains(variable), "{variable}: {ours:?}");
    }
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    let theirs = unknown_to(&etcd);
    assert!(ours.is_subset(&theirs), "{:?}", ours.difference(&theirs));
    // The variables that only etcd warns about belong to flags that lockstepd supports.
    for variable in theirs.difference(&ours) {
        let name = variable.trim_start_matches("ETCD_").trim_end_matches("=x").to_lowercase().replace('_', "-");
        let def = config::defs::find(&name).expect("it is in the table");
        assert_eq!(def.status, config::flags::Status::Works, "{variable}");
    }
}

#[test]
fn flags_that_etcd_is_about_to_remove_are_warned_about_in_its_words() {
    let flags = "--max-snapshots=5 --v2-deprecation=gone --name m";
    let warnings = |program: &std::path::Path| -> BTreeSet<String> {
        let dir = tempfile::tempdir().unwrap();
        // The server exits because --advertise-client-urls is missing.
        let words = words(&format!("{flags} --listen-client-urls=http://127.0.0.1:0"));
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let ended = run_to_end(command(program, dir.path(), &words, &[]));
        let lines = ended.stderr.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let texts = lines.filter(|line| line["level"] == "warn").map(|line| line["msg"].as_str().unwrap().to_owned());
        texts.filter(|text| text.contains("deprecat")).collect()
    };
    let ours = warnings(&lockstepd());
    assert_eq!(ours.len(), 2, "{ours:?}");
    if let Some(etcd) = Etcd::V37.program("etcd") {
        assert_eq!(ours, warnings(&etcd));
    }
}

/// The expected ids are those of real clusters.
#[test]
fn ids_are_computed_as_by_etcd() {
    let first = member_id(&["https://192.168.116.15:2380".to_string()], "etcd-cluster");
    let second = member_id(&["https://192.168.116.16:2380".to_string()], "etcd-cluster");
    assert_eq!((first, second), (0xb577_9181_c59c_3700, 0x38e6_77eb_51b6_e690));
    assert_eq!(cluster_id(&[first, second]), 0x9082_02c1_add7_82e4);
    assert_eq!(cluster_id(&[second, first]), 0x9082_02c1_add7_82e4);

    let alone = load("", &[]).0.bootstrap().unwrap();
    assert_eq!((alone.local_id, alone.cluster_id), (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32));

    let words = "--name b --initial-advertise-peer-urls https://192.168.116.16:2380 \
                 --initial-cluster a=https://192.168.116.15:2380,b=https://192.168.116.16:2380";
    let two = load(words, &[]).0.bootstrap().unwrap();
    assert_eq!((two.local_id, two.cluster_id), (second, 0x9082_02c1_add7_82e4));
    assert_eq!(two.members.iter().map(|m| (m.id, m.name.as_str())).collect::<Vec<_>>(), [(second, "b"), (first, "a")]);
}

/// The ids of members with several URLs, other tokens and unusual spellings must equal the ids that a real etcd
/// logs.
#[test]
fn ids_agree_with_a_running_etcd() {
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    for words in [
        "--name x --initial-cluster-token other",
        "--initial-advertise-peer-urls http://127.0.0.2:2,HTTP://127.0.0.1:80 \
         --initial-cluster default=http://127.0.0.2:2,default=http://127.0.0.1:80",
        "--name n --initial-advertise-peer-urls https://[::1]:1 --initial-cluster m=unix://h:1,n=https://[::1]:1",
    ] {
        let words = format!("{FREE} {words}");
        let ours = load(&words, &[]).0.bootstrap().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let split = self::words(&words);
        let split: Vec<&str> = split.iter().map(String::as_str).collect();
        let line = start(command(&etcd, dir.path(), &split, &[])).line("starting local member");
        let expected = (format!("{:x}", ours.local_id), format!("{:x}", ours.cluster_id));
        let theirs = (line["local-member-id"].as_str().unwrap(), line["cluster-id"].as_str().unwrap());
        assert_eq!((expected.0.as_str(), expected.1.as_str()), theirs, "{words}");
    }
}

/// The default advertised URLs use the host's address when a member listens on `0.0.0.0`, as in a real etcd.
#[test]
fn default_urls_use_the_host_address() {
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    let words = "--name x --listen-peer-urls http://0.0.0.0:0 --listen-client-urls http://0.0.0.0:0 \
                 --advertise-client-urls http://localhost:2379";
    let (ours, _) = load(words, &[]);
    let dir = tempfile::tempdir().unwrap();
    let split = self::words(words);
    let split: Vec<&str> = split.iter().map(String::as_str).collect();
    let line = start(command(&etcd, dir.path(), &split, &[])).line("starting an etcd server");
    let theirs = (&line["initial-advertise-peer-urls"], &line["advertise-client-urls"], &line["initial-cluster"]);
    let peers = serde_json::json!(texts(&ours.initial_advertise_peer_urls));
    let clients = serde_json::json!(texts(&ours.advertise_client_urls));
    assert_eq!((&peers, &clients, &Value::from(ours.initial_cluster)), theirs);
}

/// A server that is configured only by environment variables works, logs in zap's JSON format, and stops on
/// SIGTERM.
#[test]
fn a_start_with_environment_variables_only() {
    let dir = tempfile::tempdir().unwrap();
    let env = [
        ("ETCD_NAME", "by-env"),
        ("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:0,http://localhost:0"),
        ("ETCD_ADVERTISE_CLIENT_URLS", "http://127.0.0.1:1"),
        ("ETCD_LISTEN_PEER_URLS", "http://127.0.0.1:0"),
        ("ETCD_LOG_OUTPUTS", "stderr,log.txt"),
        ("ETCD_UNSAFE_NO_FSYNC", "true"),
    ];
    let mut running = start(command(&lockstepd(), dir.path(), &[], &env));
    let line = running.line("Running: ");
    let keys: Vec<&String> = line.as_object().unwrap().keys().collect();
    assert_eq!(keys, ["level", "ts", "caller", "msg", "args"]);
    assert!(line["args"].is_array(), "{line}");
    let ts = line["ts"].as_str().unwrap();
    assert!(ts.len() == 24 && ts.starts_with("20") && ts.ends_with('Z'), "{ts}");
    let used = running.line("recognized and used environment variable");
    assert_eq!(used["variable-name"], "ETCD_ADVERTISE_CLIENT_URLS");
    assert_ne!(running.client_address(), running.client_address(), "two listeners, two ports");
    let began = Instant::now();
    let status = running.stop();
    assert!(began.elapsed() < Duration::from_secs(2), "an idle member has nothing to wait for");
    assert_eq!(status.signal(), Some(15), "it ends by the signal, as etcd does");
    let file = std::fs::read_to_string(dir.path().join("log.txt")).unwrap();
    assert!(file.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{file}");
    assert!(file.contains("received signal; shutting down"), "{file}");
}

#[test]
fn console_lines_and_levels() {
    let dir = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let url = format!("http://{address}");
    let listen = ["--listen-client-urls", &url, "--advertise-client-urls", "http://h:1"];
    for (level, lines) in [("info", None), ("warn", Some(3)), ("fatal", Some(1))] {
        let mut words = vec!["--log-format=console", "--listen-peer-urls=http://127.0.0.1:0", "--log-level", level];
        words.extend(listen);
        let ended = run_to_end(command(&lockstepd(), dir.path(), &words, &[]));
        let last: Vec<&str> = ended.stderr.lines().last().unwrap().split('\t').collect();
        assert_eq!((last[1], last[3]), ("fatal", "failed to start etcd"), "{}", ended.stderr);
        assert_eq!(last[4], format!("{{\"error\": \"listen tcp {address}: bind: address already in use\"}}"));
        assert!(lines.is_none_or(|n| ended.stderr.lines().count() == n), "{level}: {}", ended.stderr);
    }
}

/// Arbitrary values of a flag or variable never cause a panic.
#[test]
fn no_value_of_a_flag_panics() {
    let long = "9".repeat(10_000);
    let nasty = [
        "",
        "\0",
        "%",
        "%4",
        "[",
        "]",
        "[]",
        "[]:",
        "http://",
        "http://[",
        "http://@:",
        "unix:",
        "unix://%zz/%",
        "http://\u{e9}:1",
        "http://a:1#%",
        "=",
        ",",
        ",,,",
        "a=,b",
        "\u{1F600}",
        "-9223372036854775809",
        "0x",
        "0_",
        "1h1",
        ".",
        ".s",
        "1.2.3s",
        "9999999999999999999999999999h",
        "é",
        "0.000000000000000000000000000001s",
        &long,
    ];
    for def in config::defs::by_name() {
        for value in nasty {
            let word = format!("--{}={value}", def.name);
            if let Ok(loaded) = config::load(&[word], &[])
                && def.name == "initial-cluster"
            {
                let _ = loaded.config.bootstrap();
            }
            let _ = config::load(&[], &[(config::flags::env_name(def.name), value.to_string())]);
        }
    }
}

/// Runs a program until it exits. Returns the exit code and the error, which is the first output line that is not a
/// log line, or else the last logged error.
pub fn complaint(program: &std::path::Path, words_: &str, env: &[(&str, &str)]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let words = words(words_);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let ended = run_to_end(command(program, dir.path(), &words, env));
    let mut text = String::new();
    for line in ended.stderr.lines() {
        let Ok(line) = serde_json::from_str::<Value>(line) else {
            text = line.to_string();
            break;
        };
        match (&line["error"], &line["environment-variable"], line["level"] == "fatal") {
            (Value::String(error), _, _) => text = error.clone(),
            (_, Value::String(variable), true) => text = format!("{} {variable}", line["msg"].as_str().unwrap()),
            _ => {}
        }
    }
    (ended.code, text)
}

fn load(words_: &str, env: &[(&str, &str)]) -> (Config, Vec<Note>) {
    let env: Vec<(String, String)> = env.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
    match config::load(&words(words_), &env) {
        Ok(loaded) => (loaded.config, loaded.notes),
        Err(failed) => panic!("{words_} {env:?}: {failed:?}"),
    }
}

fn words(text: &str) -> Vec<String> {
    let text = text.replace("$FREE", FREE);
    text.split_whitespace().map(|word| if word == "''" { String::new() } else { word.to_string() }).collect()
}

fn texts(urls: &[config::Url]) -> Vec<&str> {
    urls.iter().map(config::Url::as_str).collect()
}
