//! `--config-file`: etcd's YAML file. A file gives the same configuration as the flags that mean the same, and a real
//! etcd 3.7.5 starts with the same files and refuses the same ones, except where the tables say otherwise.

use std::path::Path;
use std::time::{Duration, Instant};

use lockstep_server::config::flags::Status;
use lockstep_server::config::{self, Config, Loaded, Note, Stop};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::Value;

use crate::util::oracle::Etcd;
use crate::util::process::{Process, command, lockstepd, run_to_end, start};
use crate::util::soak;

/// The first lines of each file. They select free ports, so that a real etcd can start with the file.
const FREE: &str = "listen-client-urls: http://127.0.0.1:0\nlisten-peer-urls: http://127.0.0.1:0\n";
/// The flags that mean the same as [`FREE`].
const FREE_FLAGS: &str = "--listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 \
                          --advertise-client-urls=http://localhost:2379";
const FILE: &str = "c.yml";

/// Which servers do what the row of a table says.
#[derive(Clone, Copy, Debug, PartialEq)]
enum By {
    /// Both lockstepd and etcd.
    Both,
    /// Only lockstepd. etcd refuses a file that lockstepd accepts, or starts with one that lockstepd refuses.
    Ours,
}
use By::{Both, Ours};

/// Files with which a server starts, and the flags that mean the same.
#[rustfmt::skip]
const GOOD: &[(By, &str, &str)] = &[
    (Both, "", ""),
    (Both, "# comments only\n\n   # and spaces\n", ""),
    (Both, "name: m1", "--name=m1"),
    (Both, "name:\tm1\t# a tab before and after the value\t\n", "--name=m1"),
    (Both, "name: 'm1'   \ndata-dir: \"d 1\"\n", "--name=m1 --data-dir=d\u{a0}1"),
    (Both, "NAME: m1\n", "--name=m1"),
    (Both, "name: m1#2\n", "--name=m1#2"),
    (Both, "name: fü\n", "--name=fü"),
    (Both, "name: \"010\"\n", "--name=010"),
    (Both, "name: 2024-01-01\n", "--name=2024-01-01"),
    (Both, "name: ~\ndata-dir:\ninitial-cluster: null\n", ""),
    (Both, "name: !!str 010\n", "--name=010"),
    (Both, "{name: m1, heartbeat-interval: 50}\n", "--name=m1 --heartbeat-interval=50"),
    (Both, "---\nname: m1\n...\n", "--name=m1"),
    (Both, "%YAML 1.1\n---\nname: m1\n", "--name=m1"),
    (Both, "name: a\nname: b\n", "--name=b"),
    (Both, "name: a\n---\nname: b\n", "--name=a"),
    (Both, "x-name: &a m1\nname: *a\n", "--name=m1"),
    (Both, "x: &a {name: m1, heartbeat-interval: 50}\nname: z\n<<: *a\n", "--name=m1 --heartbeat-interval=50"),
    (Both, "x: &a {name: m1, heartbeat-interval: 50}\n<<: *a\nname: z\n", "--name=z --heartbeat-interval=50"),
    (Both, "x: &a {name: a}\ny: &b {name: b}\n<<: [*a, *b]\n", "--name=a"),
    (Both, "heartbeat-interval: x\nheartbeat-interval: 50\n", "--heartbeat-interval=50"),
    (Both, "x: &a {heartbeat-interval: x}\n<<: *a\nheartbeat-interval: 50\n", "--heartbeat-interval=50"),
    // What go-yaml reads, and YAML's specification forbids.
    (Both, "log-outputs: [\nstderr,\nlog.txt,\n]\n", "--log-outputs=stderr,log.txt"),
    (Both, "log-outputs: [\n\tstderr, # a tab\n\tlog.txt\n]\n", "--log-outputs=stderr,log.txt"),
    (Both, "socket-options: {\nreuse-port: true\n}\n", "--socket-reuse-port"),
    (Both, "advertise-client-urls: \"http://a:1,\nhttp://b:1\"\nname: 'm\n1'\n", "--advertise-client-urls=http://a:1,http://b:1 --name=m\u{a0}1"),
    (Both, "name: \"m\\\n1\"#x\nlog-outputs: [stderr]#y\n", "--name=m1 --log-outputs=stderr"),
    (Both, "name: \"\\x6d\\u0031\"\n", "--name=m1"),
    (Both, "name:\n>-\n m1\n", "--name=m1"),
    (Both, "x: [-, a]\nname: m1\n...\n}\n", "--name=m1"),
    (Both, "{name: m1}\n}\n", "--name=m1"),
    // Other styles of values.
    (Both, "name: |\n  m1", "--name=m1"),
    (Both, "name: >-\n  m\n  1\ndata-dir: |- # x\n  d\n", "--name=m\u{a0}1 --data-dir=d"),
    (Both, "advertise-client-urls: >\n  http://a:1,\n  http://b:1\n", "--advertise-client-urls=http://a:1,http://b:1"),
    (Both, "advertise-client-urls:\n  http://a:1,\n  http://b:1\n", "--advertise-client-urls=http://a:1,http://b:1"),
    (Both, "? name\n: 'm''1'\n", "--name=m'1"),
    (Both, "{\"name\":\"m1\",\"log-outputs\":[\"stderr\"]}", "--name=m1 --log-outputs=stderr"),
    (Both, "name: !!binary |\n  bTE=\ndata-dir: !!python/unicode 'd'\nwal-dir: !!null ''\n", "--name=m1 --data-dir=d"),
    // Numbers.
    (Both, "max-txn-ops: 18_446_744_073_709_551_615\nsnapshot-count: 1e19\n", "--max-txn-ops=18446744073709551615 --snapshot-count=10000000000000000000"),
    (Both, "self-signed-cert-validity: 0\n", ""),
    (Both, "heartbeat-interval: 50\nelection-timeout: 1_000\n", "--heartbeat-interval=50"),
    (Both, "heartbeat-interval: 0x32\n", "--heartbeat-interval=50"),
    (Both, "heartbeat-interval: 062\n", "--heartbeat-interval=50"),
    (Both, "heartbeat-interval: +50\n", "--heartbeat-interval=50"),
    (Both, "heartbeat-interval: 50.0\nquota-backend-bytes: 3e9\n", "--heartbeat-interval=50 --quota-backend-bytes=3000000000"),
    (Both, "quota-backend-bytes: -1\n", "--quota-backend-bytes=-1"),
    (Both, "log-level: Warning\nlog-level: INFO\nlog-format: ''\n", ""),
    // Booleans of YAML 1.1.
    (Both, "pre-vote: no\nstrict-reconfig-check: Off\n", "--pre-vote=false --strict-reconfig-check=false"),
    (Both, "pre-vote: FALSE\nenable-pprof: yes\n", "--pre-vote=false --enable-pprof"),
    // Durations.
    (Both, "grpc-keepalive-interval: 7200000000000\ncorrupt-check-time: 60_000_000_000\n", "--grpc-keepalive-interval=2h --corrupt-check-time=1m"),
    // Lists. An empty text means the default.
    (Both, "advertise-client-urls: http://127.0.0.1:7 , http://127.0.0.1:6\n", "--advertise-client-urls=http://127.0.0.1:6,http://127.0.0.1:7"),
    (Both, "advertise-client-urls: ''\nlisten-metrics-urls: ''\ninitial-cluster-state: ''\n", ""),
    (Both, "cors: http://a:1,http://b:2\nhost-whitelist: a,b\n", "--cors=http://a:1,http://b:2 --host-whitelist=a,b"),
    (Both, "cors: ''\nhost-whitelist: ''\nfeature-gates: ''\n", ""),
    (Both, "log-outputs: [stderr, log.txt]\n", "--log-outputs=stderr,log.txt"),
    (Both, "log-outputs:\n- stderr\n- log.txt\n", "--log-outputs=stderr,log.txt"),
    (Both, "log-outputs: []\n", ""),
    (Both, "feature-gates: InitialCorruptCheck=true\n", "--feature-gates=InitialCorruptCheck=true"),
    (Both, "auto-compaction-mode: periodic\nauto-compaction-retention: \"1\"\n", "--auto-compaction-retention=1"),
    // Sections.
    (Both, "socket-options: {reuse-port: true, reuse-address: true}\n", "--socket-reuse-port --socket-reuse-address"),
    (Both, "client-transport-security:\ndiscovery-config: {}\n", ""),
    (Both, "client-transport-security:\n  cert-file:\n  client-cert-auth: false\npeer-transport-security: {allowed-cn: }\n", ""),
    (Both, "socket-options: {reuse-port: true}\nsocket-options: {reuse-address: true}\n", "--socket-reuse-address"),
    (Both, "client-transport-security: {allowed-cn: []}\npeer-transport-security: {allowed-hostname: []}\n", ""),
    // Keys that etcd ignores.
    (Both, "cert-file: x\nsocket-reuse-port: true\nname: m1\n", "--name=m1"),
    (Both, "discovery-srv-name: x\n", ""),
    (Both, "enable-v2: ''\nproxy: false\nproxy-failure-wait: 5s\nlog-output: {a: b}\n", ""),
    (Both, "discovery-fallback: x\nv2-deprecation: x\nraft-read-timeout: x\ninitial-corrupt-check: x\n", ""),
    (Both, "experimental-compact-hash-check-time: 0\nexperimental-max-learners: -1\n", ""),
    (Both, "discovery: http://127.0.0.1:1/x\ninitial-cluster: default=http://localhost:2380,b=http://127.0.0.1:1\n", "--initial-cluster=default=http://localhost:2380,b=http://127.0.0.1:1"),
    (Both, "debug: true\nname: m1\n", "--name=m1"),
    (Both, "--name: x\nfoo: {bar: [1]}\n5: x\nconfig-file: y\nversion: true\n", ""),
    // What people write, and etcd refuses.
    (Ours, "name: 010\n", "--name=010"),
    (Ours, "name: on\n", "--name=on"),
    (Ours, "name: 1.10\n", "--name=1.10"),
    (Ours, "heartbeat-interval: \"50\"\n", "--heartbeat-interval=50"),
    (Ours, "pre-vote: \"false\"\nenable-pprof: 1\n", "--pre-vote=false --enable-pprof"),
    (Ours, "grpc-keepalive-interval: 1h30m\ncorrupt-check-time: '60000000000'\n", "--grpc-keepalive-interval=1h30m --corrupt-check-time=1m"),
    (Ours, "advertise-client-urls: [http://127.0.0.1:7, http://127.0.0.1:6]\n", "--advertise-client-urls=http://127.0.0.1:6,http://127.0.0.1:7"),
    (Ours, "log-outputs: stderr\n", "--log-outputs=stderr"),
    (Ours, "auto-compaction-retention: 1\n", "--auto-compaction-retention=1"),
    (Ours, "peer-transport-security:\n", ""),
    (Ours, "~: x\n", ""),
    (Ours, "name: m1\n\t\n\t# a comment\nlog-outputs:\n- stderr\n", "--name=m1 --log-outputs=stderr"),
    (Ours, "%YAML 1.2\n---\nx: &a \"m\\/1\"\ndata-dir: *a\n", "--data-dir=m/1"),
];

/// Files that a server refuses, and the error.
#[rustfmt::skip]
const BAD: &[(By, &str, &str)] = &[
    // Not YAML, or not a configuration.
    (Both, "cors: [!a, b]\n", "c.yml:3: put a value that begins with ! in quotes"),
    (Both, "name:m1\n", "c.yml:3: could not find expected ':'…"),
    (Both, "name:m1\nlog-level: info\n", "c.yml:3: could not find expected ':'…"),
    (Both, "name=m1\n\n# x\nlog-level: info\n", "c.yml:3: could not find expected ':'…"),
    (Both, "name:\u{a0}m1\n", "c.yml:3: could not find expected ':'…(U+00A0 looks like a space but is not one: use a plain space)"),
    (Both, "name: a: b\n", "c.yml:3: mapping values are not allowed…"),
    (Both, "name: a\n  data-dir: b\n", "c.yml:4: mapping values are not allowed…"),
    (Both, "client-transport-security:\n\tcert-file:\n", "c.yml:4: found character that cannot start any token: indent with spaces…"),
    (Both, "name: \"m1\nlog-level: info\n", "c.yml:3: found unexpected end of stream…"),
    (Both, "name: \"m1\nlog-level: \"info\"\n", "c.yml:4: did not find expected key…"),
    (Both, "socket-options:\n  reuse-port:true\n  reuse-address: true\n", "c.yml:5: mapping values are not allowed…"),
    (Both, "socket-options:\n    reuse-port: true\n  reuse-address: true\n", "c.yml:5: did not find expected key…"),
    (Both, "name: \"a\\q\"\n", "c.yml:3: found unknown escape character…"),
    (Both, "cors: *\n", "c.yml:3: did not find expected alphabetic…"),
    (Both, "log-outputs: [stderr,,]\n", "c.yml:3: did not find expected node content…"),
    (Both, "log-outputs: [stderr,\n\n", "c.yml:4: did not find expected node content…"),
    (Both, "log-outputs: [stderr\nname: m1\n", "c.yml:4: did not find expected ',' or ']'…"),
    (Both, "name: *a\n", "c.yml:3: there is no anchor &a: put a value with * in quotes"),
    (Both, "x: &a [*a]\n", "c.yml:3: an alias must not be inside its own anchor"),
    (Both, "name: @a\n", "c.yml:3: found character that cannot start any token…"),
    (Both, "name: a\0b\n", "c.yml:3: found unprintable character"),
    (Both, "[a]: x\n", "c.yml:3: a list or a section cannot be a key"),
    (Both, "<<: x\n", "c.yml:3: expected lines of the form \"key: value\""),
    // Values.
    (Both, "heartbeat-interval: 5s\n", "c.yml:3: heartbeat-interval: invalid value \"5s\": parse error (expected a whole number)"),
    (Both, "heartbeat-interval: 1.5\n", "c.yml:3: heartbeat-interval: invalid value \"1.5\": parse error (expected a whole number)"),
    (Both, "heartbeat-interval: -1\n", "c.yml:3: heartbeat-interval: invalid value \"-1\": parse error (expected a whole number)"),
    (Both, "heartbeat-interval: ''\n", "c.yml:3: heartbeat-interval: invalid value \"\": parse error (expected a whole number)"),
    (Both, "heartbeat-interval: 99999999999999999999\n", "c.yml:3: heartbeat-interval: invalid value \"99999999999999999999\": value out of range (expected a whole number)"),
    (Both, "heartbeat-interval: [1]\n", "c.yml:3: heartbeat-interval: expected one value instead of a list"),
    (Both, "heartbeat-interval: {a: 1}\n", "c.yml:3: heartbeat-interval: expected a value instead of further keys"),
    (Both, "max-concurrent-streams: 4294967296\n", "c.yml:3: max-concurrent-streams: invalid value \"4294967296\": strconv.ParseUint: parsing \"4294967296\": value out of range (expected a whole number)"),
    (Both, "pre-vote: maybe\n", "c.yml:3: pre-vote: invalid value \"maybe\": parse error (expected true or false)"),
    (Both, "grpc-keepalive-interval: 5 seconds\n", "c.yml:3: grpc-keepalive-interval: invalid value \"5 seconds\": parse error (expected a duration such as 5s, or nanoseconds)"),
    (Both, "initial-cluster-state: bad\n", "c.yml:3: initial-cluster-state: invalid value \"bad\": invalid value"),
    (Both, "advertise-client-urls: foo\n", "c.yml:3: advertise-client-urls: invalid value \"foo\": URL scheme must be http, https, unix, or unixs: foo"),
    (Both, "feature-gates: Foo=true\n", "c.yml:3: feature-gates: invalid value \"Foo=true\": unrecognized feature gate: Foo"),
    (Both, "log-outputs: [{a: b}]\n", "c.yml:3: log-outputs: expected a list of texts"),
    (Both, "peer-transport-security: x\n", "c.yml:3: expected lines of the form \"key: value\""),
    // Values that do not fit together. The line is that of the cause, also if there are other faults.
    (Both, "listen-metrics-urls: http://example.com:1\n", "c.yml:3: listen-metrics-urls: expected IP in URL for binding (http://example.com:1)"),
    (Both, "name: m1\nheartbeat-interval: 0\n", "c.yml:4: heartbeat-interval: --heartbeat-interval must be >0 (set to 0ms)"),
    (Both, "name: m1\nelection-timeout: 400\n", "c.yml:4: election-timeout: --election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]"),
    (Both, "election-timeout: 1000\nheartbeat-interval: 500\n", "c.yml:4: heartbeat-interval: --election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[500ms]"),
    (Both, "heartbeat-interval: 500\nelection-timeout: 5000\nauto-compaction-mode: x\n", "c.yml:5: auto-compaction-mode: unknown auto-compaction-mode \"x\""),
    (Both, "name: m1\nlogger: x\n", "c.yml:4: logger: unknown logger option \"x\""),
    (Both, "name: m1\nlog-outputs: [default, stderr]\n", "c.yml:4: log-outputs: multi logoutput for \"default\" is not supported yet"),
    (Both, "tls-min-version: x\n", "c.yml:3: tls-min-version: unexpected TLS version \"x\" (must be one of: TLS1.2, TLS1.3)"),
    (Both, "cipher-suites: [X]\n", "c.yml:3: cipher-suites: unexpected TLS cipher suite \"X\""),
    (Both, "auto-compaction-retention: x\n", "c.yml:3: auto-compaction-retention: error parsing CompactionRetention: time: invalid duration \"x\""),
];

/// Writes a file that begins with [`FREE`].
fn write(dir: &Path, text: &str) {
    // A file in braces cannot have other lines around it, so it gets the same keys in braces.
    let text = match text.strip_prefix('{') {
        Some(rest) => format!("{{{}{rest}", FREE.replace('\n', ", ")),
        None if text.starts_with("---") || text.starts_with('%') => text.replacen("---\n", &format!("---\n{FREE}"), 1),
        None => format!("{FREE}{text}"),
    };
    std::fs::write(dir.join(FILE), text).unwrap();
}

/// Loads the file in `dir`. In errors and notes, the path is [`FILE`].
fn load_file(dir: &Path) -> Result<Loaded, String> {
    let path = dir.join(FILE).to_str().unwrap().to_owned();
    let short = |text: String| text.replace(&path, FILE);
    match config::load(&["--config-file".to_owned(), path.clone()], &[]) {
        Ok(Loaded { config, notes }) => {
            let notes = notes.into_iter().map(|note| match note {
                Note::IgnoredKey { place, key, reason } => Note::IgnoredKey { place: short(place), key, reason },
                note => note,
            });
            Ok(Loaded { config, notes: notes.collect() })
        }
        Err(failed) => match failed.stop {
            Stop::Refused(error) => Err(short(error)),
            stop => panic!("{stop:?}"),
        },
    }
}

/// Splits flags at spaces. A no-break space stands for a space within a value.
fn words(flags: &str) -> Vec<String> {
    format!("{FREE_FLAGS} {flags}").split(' ').filter(|w| !w.is_empty()).map(|w| w.replace('\u{a0}', " ")).collect()
}

fn load_flags(flags: &[String]) -> Config {
    config::load(flags, &[]).unwrap_or_else(|failed| panic!("{flags:?}: {failed:?}")).config
}

/// What a real etcd logs about its configuration. `None` if it exits before.
fn configuration(etcd: &Path, dir: &Path, args: &[&str]) -> Option<Value> {
    let mut running: Process = start(command(etcd, dir, args, &[]));
    let mut line = running.find_line("starting an etcd server")?;
    let fields = line.as_object_mut().unwrap();
    fields.retain(|name, _| !["ts", "caller"].contains(&name.as_str()));
    Some(line)
}

#[test]
fn a_file_means_the_same_as_flags() {
    let etcd = Etcd::V37.program("etcd");
    let mut wrong = Vec::new();
    for (by, text, flags) in GOOD {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), text);
        let flags = words(flags);
        match load_file(dir.path()) {
            Ok(loaded) if loaded.config == load_flags(&flags) => {}
            other => wrong.push(format!("{text:?}\n  ours {other:?}")),
        }
        let Some(etcd) = &etcd else { continue };
        let by_file = configuration(etcd, dir.path(), &["--config-file", FILE]);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let other = tempfile::tempdir().unwrap();
        let expected = if *by == Both { configuration(etcd, other.path(), &flags) } else { None };
        if by_file != expected {
            wrong.push(format!("{text:?}\n  etcd {by_file:?}\n  want {expected:?}"));
        }
    }
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), GOOD.len(), wrong.join("\n"));
}

/// etcd has no flag for this key.
#[test]
fn the_names_of_clients_are_restricted() {
    let dir = tempfile::tempdir().unwrap();
    write(
        dir.path(),
        "client-transport-security: {allowed-cn: [a, b], cert-file: c}\nlisten-client-http-urls: https://127.0.0.1:1\n",
    );
    let loaded = load_file(dir.path()).expect("a configuration").config;
    assert_eq!(loaded.client_tls.allowed_common_names, ["a", "b"]);
    assert_eq!(
        loaded,
        load_flags(&words("--client-cert-allowed-cn=a,b --cert-file=c --listen-client-http-urls=https://127.0.0.1:1"))
    );
}

#[test]
fn an_entry_of_a_list_may_contain_a_comma() {
    let dir = tempfile::tempdir().unwrap();
    write(
        dir.path(),
        "peer-transport-security: {allowed-cn: ['Example, Inc.', b], cert-file: c}\n\
         listen-peer-urls: https://127.0.0.1:1\n",
    );
    let loaded = load_file(dir.path()).expect("a configuration").config;
    assert_eq!(loaded.peer_tls.allowed_common_names, ["Example, Inc.", "b"]);
}

/// Such a key is the start of a text, so the parser stops only at the next key.
#[test]
fn a_special_space_after_the_first_key_is_blamed_on_its_line() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(FILE), "# a: b\nname:\u{a0}m1\n\ndata-dir: d\n").unwrap();
    let error = load_file(dir.path()).expect_err("an error");
    assert!(error.starts_with("c.yml:2: ") && error.contains("U+00A0"), "{error}");
}

/// The member would start with all defaults, in another data directory than before.
#[test]
fn a_file_that_sets_nothing_gets_a_warning() {
    for (text, is_empty) in
        [("", true), ("# x\n", true), ("---\n", true), ("{}", true), ("name:", true), ("name: a", false)]
    {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), text).unwrap();
        let notes = load_file(dir.path()).unwrap().notes;
        assert_eq!(notes.iter().any(|note| matches!(note, Note::EmptyFile(_))), is_empty, "{text:?}");
    }
}

/// The member served an empty store from the default directory.
#[test]
fn a_file_does_not_hide_a_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let [file, used, new] = [FILE, "used", "new"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    std::fs::create_dir_all(dir.path().join("used/member")).unwrap();
    for (text, ignored, is_refused) in
        [("", &used, true), ("name: a", &used, true), ("", &new, false), (&format!("data-dir: {new}"), &used, false)]
    {
        std::fs::write(&file, text).unwrap();
        let args = [format!("--config-file={file}"), format!("--data-dir={ignored}")];
        for loaded in [config::load(&args, &[]), config::load(&args[..1], &[("ETCD_DATA_DIR".into(), ignored.clone())])]
        {
            let refusal = loaded.err().map(|failed| format!("{:?}", failed.stop));
            assert_eq!(
                refusal.map(|why| why.contains("set data-dir in that file")),
                is_refused.then_some(true),
                "{text:?}"
            );
        }
    }
}

/// etcd ignores the rest of such a file silently.
#[test]
fn lines_behind_the_document_get_a_warning() {
    let mut notes = Vec::new();
    let flags = config::file::parse(FILE, b" name: a\ndata-dir: d\n", &mut notes).unwrap();
    let [Note::IgnoredKey { place, key, reason }] = notes.as_slice() else { panic!("{notes:?}") };
    assert_eq!((flags.text("name"), place.as_str(), key.as_str()), ("a", "c.yml:2", "data-dir"));
    assert!(reason.ends_with("check the indentation"), "{reason}");
}

#[test]
fn refusals_name_the_line_and_the_key() {
    let etcd = Etcd::V37.program("etcd");
    let mut wrong = Vec::new();
    for (by, text, expected) in BAD {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), text);
        match load_file(dir.path()) {
            Err(error)
                if expected
                    .split_once('…')
                    .map_or(error == *expected, |(a, z)| error.starts_with(a) && error.ends_with(z)) => {}
            other => wrong.push(format!("{text:?}\n  ours {other:?}\n  want {expected:?}")),
        }
        let Some(etcd) = &etcd else { continue };
        let is_refused = match by {
            Both => run_to_end(command(etcd, dir.path(), &["--config-file", FILE], &[])).code.is_some(),
            Ours => configuration(etcd, dir.path(), &["--config-file", FILE]).is_none(),
        };
        if is_refused != (*by == Both) {
            wrong.push(format!("{text:?}\n  refused by etcd: {is_refused}"));
        }
    }
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), BAD.len(), wrong.join("\n"));
}

/// The keys and values of the file that etcd distributes as an example, in their order.
const EXAMPLE: &str = "\
name: 'default'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
proxy-refresh-interval: 30000
proxy-dial-timeout: 1000
proxy-write-timeout: 5000
proxy-read-timeout: 0
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
  allowed-cn:
  allowed-hostname:
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: \"1\"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
";

/// Both servers start with etcd's example and serve clients.
#[test]
fn the_example_of_etcd_starts() {
    // The example listens on fixed ports, which may be in use.
    let text = EXAMPLE.replace("listen-peer-urls: http://localhost:2380", "listen-peer-urls: http://127.0.0.1:0");
    let text = text.replace("listen-client-urls: http://localhost:2379", "listen-client-urls: http://127.0.0.1:0");
    for program in [Some(lockstepd()), Etcd::V37.program("etcd")].into_iter().flatten() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), &text).unwrap();
        let mut running = start(command(&program, dir.path(), &["--config-file", FILE], &[]));
        running.client_address();
    }
}

/// All keys of the example in the reference have an effect.
#[test]
fn the_example_of_the_reference_is_valid() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/configuration.md"));
    let page = page.unwrap();
    let example = page.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("an example");
    let mut notes = Vec::new();
    let flags = config::file::parse(FILE, example.as_bytes(), &mut notes).unwrap();
    assert_eq!((notes, flags.text("name"), flags.bool("socket-reuse-port")), (Vec::new(), "infra0", true));
}

#[test]
fn ignored_keys_are_in_the_log() {
    let text = "name: m1\nname: m2\nfoo: 1\n--data-dir: d\nwal_dir: w\nETCD_NAME: m3\ncert-file: c\ndebug: on\n\
                discovery:\nclient-transport-security:\n  cert_file: c\n  name: m4\n  \
                peer-client-cert-auth: true\n---\nname: m5\n";
    let expected = [
        (3, "name", "set again in line 4"),
        (5, "foo", "unknown"),
        (6, "--data-dir", "unknown; write data-dir"),
        (7, "wal_dir", "unknown; write wal-dir"),
        (8, "ETCD_NAME", "unknown; write name"),
        (9, "cert-file", "unknown; write client-transport-security.cert-file"),
        (10, "debug", "removed from etcd"),
        (13, "client-transport-security.cert_file", "unknown; write client-transport-security.cert-file"),
        (14, "client-transport-security.name", "unknown; write name outside of this section"),
        (
            15,
            "client-transport-security.peer-client-cert-auth",
            "unknown; write peer-transport-security.client-cert-auth",
        ),
        (16, "---", "only the first YAML document counts"),
    ];
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), text);
    let expected = expected.map(|(line, key, reason)| (format!("{FILE}:{line}"), key.to_owned(), reason.to_owned()));
    let Loaded { config, notes } = load_file(dir.path()).unwrap();
    let ignored = notes.into_iter().filter_map(|note| match note {
        Note::IgnoredKey { place, key, reason } => Some((place, key, reason)),
        _ => None,
    });
    assert_eq!(ignored.collect::<Vec<_>>(), expected);
    assert_eq!(config.name, "m2");

    let mut running = start(command(&lockstepd(), dir.path(), &["--config-file", FILE], &[]));
    let line = running.line("ignored a key of the configuration file");
    assert_eq!((&line["place"], &line["key"], &line["level"]), (&"c.yml:3".into(), &"name".into(), &"warn".into()));
}

#[test]
fn typing_errors_in_keys_are_recognised() {
    let cases = [
        ("log-levl: debug", "unknown; write log-level"),
        ("nam: m1", "unknown; write name"),
        ("LISTEN_CLIENT_URL: x", "unknown; write listen-client-urls"),
        ("client-transport-securty: {cert-file: c}", "unknown; write client-transport-security"),
        ("client-transport-security: {cert-fiel: c}", "unknown; write client-transport-security.cert-file"),
        ("discovery-config: {clint: {endpoints: e}}", "unknown; write discovery-config.client"),
        // Keys that people use for anchors.
        ("x-name: &a m1", "unknown"),
        ("defaults: {name: m1}", "unknown"),
    ];
    for (text, expected) in cases {
        let mut notes = Vec::new();
        config::file::parse(FILE, text.as_bytes(), &mut notes).unwrap();
        let [Note::IgnoredKey { reason, .. }] = notes.as_slice() else { panic!("{text}: {notes:?}") };
        assert_eq!(reason, expected, "{text}");
    }
}

/// The member opens these files after it has read the configuration.
#[test]
fn a_missing_certificate_is_reported_with_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let section = "client-transport-security:\n  cert-file: none.pem\n  key-file: none-key.pem\n";
    write(dir.path(), &format!("listen-client-urls: https://127.0.0.1:0\n{section}"));
    let ended = run_to_end(command(&lockstepd(), dir.path(), &["--config-file", FILE], &[]));
    let error = "c.yml:5: client-transport-security.cert-file: open none.pem: no such file or directory";
    assert!(ended.stderr.contains(&format!("\"error\":\"{error}\"")), "{}", ended.stderr);
    assert_eq!(ended.code, Some(1));
}

/// Other flags and variables have no effect, and both servers log the same line about that.
#[test]
fn a_file_replaces_flags_and_variables() {
    let flag = ["--config-file", FILE, "--name", "by-flag", "--heartbeat-interval=0"];
    let variables = [("ETCD_NAME", "by-variable"), ("ETCD_PRE_VOTE", "maybe"), ("ETCD_FOO", "x")];
    let with_file: Vec<(&str, &str)> = variables.into_iter().chain([("ETCD_CONFIG_FILE", FILE)]).collect();
    for program in [Some(lockstepd()), Etcd::V37.program("etcd")].into_iter().flatten() {
        for (args, env) in [(&flag[..], &variables[..]), (&[], &with_file), (&["--config-file="], &with_file)] {
            let dir = tempfile::tempdir().unwrap();
            write(dir.path(), "name: by-file\n");
            let mut running = start(command(&program, dir.path(), args, env));
            let line = running.line(
                "loaded server configuration, other configuration command line flags and environment variables will \
                 be ignored if provided",
            );
            assert_eq!((&line["level"], &line["path"]), (&"info".into(), &FILE.into()));
            running.client_address();
            assert!(dir.path().join("by-file.etcd").is_dir(), "{args:?}");
        }
        for (path, error) in [("none", "open none: no such file or directory"), (".", "read .: is a directory")] {
            let dir = tempfile::tempdir().unwrap();
            let ended = run_to_end(command(&program, dir.path(), &["--config-file", path], &[]));
            assert!(ended.stderr.contains(&format!("\"error\":\"{error}\"")), "{}", ended.stderr);
            assert_eq!(ended.code, Some(1));
        }
    }
}

#[test]
fn a_file_may_have_any_encoding_and_line_ends() {
    let text = format!("{FREE}name: fü # comment\nlog-outputs:\n- stderr\nheartbeat-interval: 50");
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { text.encode_utf16().flat_map(bytes).collect() };
    let marked = format!("\u{feff}{text}");
    let forms: [(By, Vec<u8>); 7] = [
        (Both, text.clone().into()),
        (Both, format!("{text}\n").into()),
        (Both, marked.clone().into()),
        (Both, text.replace('\n', "\r\n").into()),
        (Both, text.replace('\n', "\r").into()),
        (Both, utf16(&marked, u16::to_le_bytes)),
        (Both, utf16(&marked.replace('\n', "\r\n"), u16::to_be_bytes)),
    ];
    let expected = load_flags(&words("--name=fü --heartbeat-interval=50"));
    let etcd = Etcd::V37.program("etcd");
    let dir = tempfile::tempdir().unwrap();
    for (number, (by, bytes)) in forms.iter().enumerate() {
        std::fs::write(dir.path().join(FILE), bytes).unwrap();
        assert_eq!(load_file(dir.path()).unwrap().config, expected, "form {number}");
        if let Some(etcd) = &etcd {
            let starts = configuration(etcd, dir.path(), &["--config-file", FILE]).is_some();
            assert_eq!(starts, *by == Both, "form {number}");
        }
    }
    std::fs::write(dir.path().join(FILE), utf16(&text, u16::to_le_bytes)).unwrap();
    assert!(load_file(dir.path()).unwrap_err().contains("UTF-16 without a byte-order mark"));
    std::fs::write(dir.path().join(FILE), b"# x\nname: f\xfc\n").unwrap();
    let error = "c.yml: line 2 is neither valid UTF-8 nor valid UTF-16: save the text as UTF-8";
    assert_eq!(load_file(dir.path()).unwrap_err(), error);
}

/// Nested and repeated nodes, and syntax errors on which parsers are known to hang, are refused or read quickly.
#[test]
fn hostile_files_end_quickly() {
    const DEEP: &str = "nested more than 16 levels deep";
    let repeat = |text: &str| text.repeat(250_000 / text.len());
    // Each level has ten aliases of the level above.
    let laughs = |first: &str, level: &dyn Fn(usize) -> String, count: usize| {
        (1..count).fold(format!("a0: &a0 {first}\n"), |text, n| format!("{text}a{n}: &a{n} {}\n", level(n - 1)))
    };
    let ten = |n: usize| vec![format!("*a{n}"); 10].join(", ");
    let list = |n: usize| format!("[{}]", ten(n));
    let merged = |n: usize| format!("{{<<: [{}]}}", ten(n));
    let chain = |n: usize| format!("{{<<: *a{n}}}");
    let long = "x".repeat(100_000);
    let cases: &[(String, Option<&str>)] = &[
        (laughs("x", &list, 10), None),
        (laughs("x", &list, 30), Some(DEEP)),
        (laughs("{}", &merged, 7) + "<<: *a6\n", Some("too many keys, with those that << inserts")),
        (laughs("{}", &chain, 8_000), Some(DEEP)),
        (
            format!("x: &a {long}\nlog-outputs: [{}]\n", "*a, ".repeat(30_000)),
            Some("log-outputs: the list is too long"),
        ),
        (repeat("["), Some(DEEP)),
        (repeat("{a: "), Some(DEEP)),
        (repeat("- "), Some(DEEP)),
        (repeat("? "), Some(DEEP)),
        (format!("x:\n{}", (0..700).map(|n| format!("{}a:\n", " ".repeat(n + 1))).collect::<String>()), Some(DEEP)),
        (format!("x: [{}]", repeat("a,")), None),
        (format!("x: {{{}}}", repeat("a,")), None),
        (repeat("a: 1\n"), Some("too many keys")),
        (repeat("&a ").replacen("&a ", "x: ", 1), Some("")),
        (repeat("x"), Some("")),
        (repeat("\""), Some("")),
        ("{---".to_owned(), Some("")),
        ("x: {---\n".to_owned(), Some("")),
        (repeat("a: 1\n").repeat(2), Some("is larger than 256 KiB")),
    ];
    let dir = tempfile::tempdir().unwrap();
    let mut wrong = Vec::new();
    for (text, error) in cases {
        std::fs::write(dir.path().join(FILE), text).unwrap();
        let began = Instant::now();
        let found = load_file(dir.path()).map(|_| ());
        let took = began.elapsed();
        let is_expected = match (&found, error) {
            (Ok(()), None) => true,
            (Err(found), Some(error)) => found.contains(error),
            _ => false,
        };
        if !is_expected || took > Duration::from_secs(60) {
            wrong.push(format!("{text:.40?}: {found:.300?} after {took:?}, want {error:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

proptest! {
    #![proptest_config(soak::property(500, 1))]

    /// Text that resembles YAML never causes a panic, and each error names the file. Other line ends and encodings do
    /// not change the result.
    #[test]
    fn arbitrary_text_is_read_or_refused(parts in vec(select(PARTS), 0..40)) {
        let text = parts.concat();
        let read = |bytes: &[u8]| {
            let mut notes = Vec::new();
            (config::file::parse(FILE, bytes, &mut notes).map(|flags| format!("{flags:?}")), notes)
        };
        let found = read(text.as_bytes());
        if let Err(error) = &found.0 {
            prop_assert!(error.starts_with(FILE), "{error}");
        }
        if !text.contains(['\r', '\0', '\u{feff}']) {
            let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            prop_assert_eq!(&read(text.replace('\n', "\r\n").as_bytes()), &found);
            prop_assert_eq!(&read(&utf16), &found);
        }
    }

    /// Flags with which a member could start have the same effect as keys of these names.
    #[test]
    fn keys_and_flags_have_the_same_effect(chosen in vec((0..1_000_usize, select(VALUES)), 1..4)) {
        let defs: Vec<_> = config::defs::by_name().into_iter().filter(|def| def.status == Status::Works).collect();
        let flags = chosen.iter().map(|(number, value)| (defs[number % defs.len()].name, value));
        // As in etcd, the file cannot tell this key's 0 from a missing key.
        prop_assume!(flags.clone().all(|flag| flag != ("self-signed-cert-validity", &"0")));
        let args: Vec<String> = flags.clone().map(|(name, value)| format!("--{name}={value}")).collect();
        let Ok(loaded) = config::load(&args, &[]) else { return Ok(()) };
        let text: String = flags.map(|(name, value)| format!("{name}: \"{value}\"\n")).collect();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), &text).unwrap();
        let by_file = load_file(dir.path()).unwrap();
        // Some flags have a key within a section, and gates add up when their flag is repeated.
        let is_ignored = by_file.notes.iter().any(|note| matches!(note, Note::IgnoredKey { .. }));
        prop_assert!(is_ignored || by_file.config == loaded.config, "{text}");
    }
}

#[rustfmt::skip]
const PARTS: &[&str] = &[
    "\n", "\n", "\n  ", " ", "\t", ": ", ":", "- ", "-", "? ", "[", "]", "{", "}", ", ", "#", " #", "&a ", "*a", "!!str ",
    "!", "|\n", ">-\n", "'", "\"", "\\", "%", "@", "`", "---\n", "...\n", "<<: ", "~", "name", "name: ", "x", "1", "true",
    "log-outputs: ", "heartbeat-interval: ", "peer-transport-security: ", "cert-file: ", "\r", "\0", "\u{feff}", "ü",
];

#[rustfmt::skip]
const VALUES: &[&str] = &[
    "1", "7", "100", "0x10", "-1", "true", "false", "T", "5s", "1h", "0", "x", "stderr", "info", "json", "basic", "new",
    "existing", "revision", "http://127.0.0.1:7", "http://127.0.0.1:7,http://127.0.0.1:8", "InitialCorruptCheck=true",
];
