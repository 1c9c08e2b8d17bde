//! Unusual flags and variables with which a real etcd 3.7.5 starts. `lockstepd` and its proxies start with them, too.

use std::path::Path;

use lockstep_server::config::{self, Note};

use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{command, lockstepd, start};
use crate::util::wait::eventually;

/// `URL` is the URL that the test asks for `/metrics`, and `DIR` the working directory.
const MEMBER: &str = "--listen-client-urls=URL --advertise-client-urls=URL --listen-peer-urls=http://127.0.0.1:0 \
                      --heartbeat-interval=10 --election-timeout=100";
const PROXY: &str = "grpc-proxy start --listen-addr=127.0.0.1:0 --endpoints=127.0.0.1:1 --metrics-addr=URL";

/// The usual arguments, and further ones. Words without a dash are variables.
#[rustfmt::skip]
const CASES: &[(&str, &str)] = &[
    (MEMBER, "--log-level=warning --pre-vote=T --enable-pprof=0 --auto-tls=False"),
    (MEMBER, "ETCD_LOG_LEVEL=WARNING ETCD_PRE_VOTE=FALSE"),
    (MEMBER, "--log-level=DPanic --log-format= --log-outputs=file://DIR/log,file://localhostDIR/other"),
    (MEMBER, "--advertise-client-urls=unix:relative --name= --initial-cluster==http://localhost:2380"),
    (MEMBER, "ETCD_ENABLE_V2=yes ETCD_PROXY=false ETCD_DEBUG=x ETCD_PROXY_READ_TIMEOUT=5s ETCD_INITIAL_CORRUPT_CHECK=on"),
    (MEMBER, "ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_TIME=0 ETCD_EXPERIMENTAL_MAX_LEARNERS=-1 ETCD_LOG_OUTPUT=default,stderr"),
    (MEMBER, "ETCD_DISCOVERY=http://127.0.0.1:1/token ETCD_INITIAL_CLUSTER=default=http://localhost:2380"),
    (MEMBER, "ETCD_BACKUP_INTERVAL=daily ETCD_BACKUP_RETENTION=7"),
    (PROXY, "--debug=T --metrics-addr=URL/metrics"),
];

#[test]
fn what_starts_etcd_starts_lockstepd() {
    for program in [Some(lockstepd()), Etcd::V37.program("etcd")].into_iter().flatten() {
        CASES.iter().for_each(|(usual, more)| check(&program, &format!("{usual} {more}")));
    }
}

fn check(program: &Path, line: &str) {
    let (dir, port) = (tempfile::tempdir().unwrap(), Port::reserve());
    let line = line.replace("=URL", &format!("={}", port.url()));
    let line = line.replace("DIR/", &format!("{}/", dir.path().display()));
    let (env, args): (Vec<&str>, Vec<&str>) = line.split_whitespace().partition(|word| word.starts_with("ETCD_"));
    let env: Vec<(&str, &str)> = env.iter().filter_map(|word| word.split_once('=')).collect();
    let mut running = start(command(program, dir.path(), &args, &env));
    eventually(&line, || {
        if running.exit_status().is_some() {
            running.read_to_end();
            panic!("{} {line}: {:?}", program.display(), running.seen.last());
        }
        http_get(&port.url(), "/metrics")
    });
}

#[test]
fn only_the_leftovers_that_would_stop_the_start_are_ignored() {
    let env = ["ETCD_ENABLE_V2=true", "ETCD_PROXY=no", "ETCD_EXPERIMENTAL_MAX_LEARNERS=-1"];
    let env = env.map(|pair| pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).unwrap());
    let loaded = config::load(&[], &env).expect("a configuration");
    let ignored = loaded.notes.iter().filter_map(|note| match note {
        Note::IgnoredEnv { name, reason } => Some(format!("{name}: {reason}")),
        _ => None,
    });
    let expected = [
        "ETCD_PROXY: invalid value \"no\": invalid value",
        "ETCD_EXPERIMENTAL_MAX_LEARNERS: membership: too many learner members in cluster",
    ];
    assert_eq!(ignored.collect::<Vec<_>>(), expected);
    assert!(loaded.config.enable_v2);
    // etcd 3.7 does not know these flags, so nothing depends on their being ignored.
    assert!(config::load(&["--proxy=no".to_owned()], &[]).is_err());
}

/// The gate is from etcd 3.8.
#[test]
fn the_gate_for_defragmentations_is_accepted() {
    for value in [true, false] {
        check(&lockstepd(), &format!("{MEMBER} --feature-gates=NonBlockingDefrag={value}"));
    }
}
