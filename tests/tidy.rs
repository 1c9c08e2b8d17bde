//! Checks that the repository follows `docs/internals/architecture.md`: which modules each module may use, what the
//! deterministic modules must not use, and some conventions that readers rely on.
//!
//! [`RULES`] lists the rules. Each rule is a function that takes the files and returns its findings. Rules about
//! code read its text, with comments and strings blanked. They find the paths that the code names, with `use` trees
//! expanded, but do not know the types of expressions. (`clippy.toml` bans some of the same items by type.) The
//! test [`every_rule_can_fail`] has examples that each rule must report, and examples that it must accept.

#[path = "tidy/generated.rs"]
mod generated;
#[path = "tidy/links.rs"]
mod links;
#[path = "tidy/tree.rs"]
mod tree;

use std::collections::BTreeSet;
use std::path::Path;

use self::links::names_exist;
use self::tree::{File, Tree};

/// The name of a rule and its function.
type Rule = (&'static str, fn(&Tree) -> Vec<String>);

const RULES: &[Rule] = &[
    ("dependencies go one way", direction),
    ("folders depend on those below them", orders),
    ("no circle of files in the world", world_is_acyclic),
    ("only node/ adds methods to Node", node_methods),
    ("services read only with a right", cleared_views),
    ("a crate is named in one place", owners),
    ("the deterministic modules are closed", closed_modules),
    ("simulated tasks poll in a fixed order", ordered_selects),
    ("manifests keep the core closed", closed_crates),
    ("a member owns its state", no_shared_state),
    ("tests use the harness", one_harness),
    ("files are short", short_files),
    ("files say why they exist", heads),
    ("lines fit", narrow_lines),
    ("nothing is unfinished", finished),
    ("unit tests run", unit_tests_run),
    ("every file is compiled", no_orphans),
    ("references exist", names_exist),
    ("nothing names a machine", no_machine),
    ("errors in the docs exist", errors_exist),
    ("every mark is listed", marks_listed),
    ("every mutation is made", mutations_made),
];

/// For each file or directory, the modules of `src/` that its code may use besides its own module.
const DIRECTION: &[(&str, &[&str])] = &[
    ("src/bin/lockstepd.rs", &["proxy", "server"]),
    ("src/bin/lockstepctl.rs", &["ctl"]),
    ("src/proxy/", &["server", "client", "net", "os", "text", "pflag", "golang", "member", "mvcc"]),
    (
        "src/server/",
        &["datadir", "archive", "client", "net", "os", "text", "golang", "member", "interop", "mvcc", "wal", "ports"],
    ),
    (
        "src/ctl/offline/",
        &["datadir", "archive", "net", "os", "text", "golang", "member", "interop", "mvcc", "wal", "ports"],
    ),
    (
        "src/ctl/",
        &[
            "archive", "command", "client", "net", "os", "text", "pflag", "golang", "member", "interop", "mvcc", "wal",
            "ports",
        ],
    ),
    ("src/host/archive/", &["os", "text", "ports"]),
    ("src/host/datadir/", &["os", "golang", "member", "interop", "mvcc", "wal", "ports"]),
    ("src/host/command/", &["client", "os", "text", "pflag", "golang"]),
    ("src/host/client/", &["net", "os", "golang", "mvcc"]),
    ("src/host/net/", &["os", "member"]),
    ("src/host/os/", &["interop", "ports"]),
    ("src/host/text/", &["golang"]),
    ("src/host/golang/", &["member"]),
    ("src/core/member/", &["interop", "mvcc", "wal", "ports"]),
    ("src/core/interop/", &["mvcc", "ports"]),
    ("src/core/mvcc/", &["ports"]),
    ("src/core/wal/", &["ports"]),
    ("src/core/ports/", &[]),
    ("sim/src/", &["server", "member", "interop", "mvcc", "wal", "ports"]),
];
const MODULES: &[&str] = &[
    "proxy", "server", "ctl", "command", "client", "net", "os", "pflag", "golang", "member", "interop", "mvcc", "wal",
    "ports", "archive", "text", "datadir",
];

/// The modules of a crate from top to bottom. A module uses only modules that come later, or stand in the same string.
#[rustfmt::skip]
const ORDERS: &[(&str, &[&str])] = &[
    ("server", &[
        "simulated", "start", "discovery", "config", "status", "v2", "http", "api", "cluster", "jobs", "node", "auth",
        "connection", "peer", "telemetry", "pool", "wire", "environment",
    ]),
    ("sim", &[
        "program", "runner", "sandbox", "shrink", "explain", "export",
        // The director's lines contain lines of a scenario.
        "world", "report", "scenario director", "fault", "machine", "figures",
        "check", "restored", "requests",  "quiet_cluster", "member", "grpc", "facts",
        "bucket", "network", "choices", "knobs", "workload", "timeline", "history ops", "links", "words", "notation", "disk",
        "clock", "limits", "health", "trace", "profiler", "random", "marks",
    ]),
    ("lab", &[
        "main", "chaos", "gallery", "args", "play", "action", "command", "client", "watch", "relay", "client_relay",
        "expiries", "caller", "cluster", "grpc", "lab", "member", "wire", "judge", "application", "record", "security",
        "setup", "cancellations", "keeper", "output", "process", "disk", "jobs",
    ]),
];

/// For each of these crates, the only directory whose code may use it.
const OWNERS: &[(&str, &str)] = &[
    ("raft", "src/core/member/raft/"),
    ("eraftpb", "src/core/member/raft/"),
    ("protobuf", "src/core/member/raft/"),
    ("slog", "src/core/member/raft/"),
    ("object_store", "src/host/archive/"),
    ("redb", "src/core/mvcc/"),
    ("rustls", "src/host/net/tls/"),
    ("tokio_rustls", "src/host/net/tls/"),
    ("x509_parser", "src/host/net/tls/"),
];

/// The deterministic modules: their behaviour depends only on their inputs.
const CLOSED: &[&str] = &["src/core/", "sim/src/"];
/// Parts of the simulator that need not be deterministic: they start simulations and report on them.
const NOT_CLOSED: &[&str] = &["sim/src/bin/", "sim/src/program/", "sim/src/runner.rs", "sim/src/sandbox.rs"];
/// The files of the simulator that run the server's tasks, or speak gRPC with them. They may use [`ASYNCHRONOUS`]
/// crates, and `Duration`.
const BESIDE_THE_SERVER: &[&str] =
    &["sim/src/member/", "sim/src/grpc.rs", "sim/src/world/events.rs", "sim/src/world/clients/calls.rs"];
/// The parts of the server that run in the simulator. Without `biased`, a `select!` polls in a random order.
const SIMULATED: &[&str] = &["src/server/api/", "src/server/auth/", "src/server/jobs/", "src/server/node/"];
/// Paths that give access to the environment. The deterministic modules must not use them.
const OUTSIDE: &[&str] = &[
    "std::env",
    "std::fs",
    "std::net",
    "std::os",
    "std::process",
    "std::thread",
    "std::time",
    "std::io::stdin",
    "std::io::stdout",
    "std::io::stderr",
    "rand",
    "getrandom",
    "libc",
    "rustix",
];
/// Names that the deterministic modules must not use, however they are imported. They give an order, a time or
/// random numbers that differ from run to run.
const UNSTEADY: &[&str] =
    &["HashMap", "HashSet", "RandomState", "DefaultHasher", "SystemTime", "thread_rng", "ThreadRng", "OsRng"];
const ASYNCHRONOUS: &[&str] = &[
    "axum",
    "futures_util",
    "http",
    "http_body_util",
    "hyper",
    "hyper_util",
    "tokio",
    "tokio_rustls",
    "tokio_stream",
    "tokio_tungstenite",
    "tonic",
    "tower",
    "tracing",
    "tracing_subscriber",
];

/// The statics of the server. None of them holds the state of an embedded member.
#[rustfmt::skip]
const STATICS: &[&str] = &[
    // Constants.
    "FIRST_BEAT", "METHODS", "POLICY",
    // Of a thread or a task.
    "ATTEMPTS", "CALL", "ENVIRONMENT", "FOLLOWED", "HERE", "POOL", "SHARD", "START", "THREADS",
    // The log, the profiler and the allocator of the process.
    "IN_HANDLER", "IS_ON", "ONE_AT_A_TIME", "OUTPUTS", "RECORDING", "RELEASES", "STATE", "SWITCH",
    // Of the program `lockstepd`, and of released functions that take no member.
    "FLUSHED_AT_EXIT", "IS_LISTENING", "LIMITS", "METRICS", "RECEIVED", "TRACER",
];

const MAX_LINES: usize = 1_000;
const MAX_COLUMNS: usize = 120;
/// Files that may have lines of any width, because they are generated or because their line breaks matter.
const ANY_WIDTH: &[&str] = &["proto/src/generated/", "tests/it/ctl/conformance/sessions.rs"];
const GENERATED: &str = "proto/src/generated/";
const UNFINISHED: &[&str] = &["todo!(", "unimplemented!(", "#[ignore", "dbg!("];
/// Texts that no file may contain: directories of a particular machine, and settings that replace the public
/// registry of a package manager.
const MACHINE: &[&str] = &[
    "/home/",
    "/root/",
    "/work/",
    "/Users/",
    "/mnt/",
    "index-url",
    "extra-index",
    "artifactory",
    "replace-with",
    "[source.",
    "[registries.",
];

#[test]
fn the_tree_is_tidy() {
    let tree = Tree::read(root());
    assert!(tree.files.len() > 100, "only {} files were found", tree.files.len());
    let findings: Vec<String> =
        RULES.iter().flat_map(|(name, rule)| rule(&tree).into_iter().map(move |f| format!("{name}: {f}"))).collect();
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

#[test]
fn every_rule_can_fail() {
    let long = format!("//! x\n{}", "\n".repeat(MAX_LINES));
    let wide = format!("//! x\n// {}\n", "é".repeat(MAX_COLUMNS));
    let skipped = format!("//! x\n#[rustfmt::skip]\nconst A: &[u8] = &[\n    {}\n];\n", "0, ".repeat(50));
    // Each case has the beginning of a rule's name, the path of a file, its text, and the expected number of
    // findings.
    let cases: &[(&str, &str, &str, usize)] = &[
        ("dependencies", "src/server/a.rs", "use lockstep_ctl::exec;", 1),
        ("dependencies", "src/ctl/a.rs", "fn a() { lockstep_server::start::run() }", 1),
        ("dependencies", "src/server/a.rs", "use lockstep_proxy::gateway;", 1),
        ("dependencies", "src/ctl/offline/a.rs", "use crate::exec;\npub(crate) use crate::offline::file;", 1),
        ("dependencies", "src/host/net/a.rs", "use crate::client;\nuse lockstep_core::{member, wal};", 2),
        ("folders", "src/server/node/a.rs", "use crate::{api::kv, peer};\nuse super::super::jobs;", 2),
        ("folders", "src/server/loose.rs", "//! x", 1),
        ("folders", "sim/src/network.rs", "use crate::fault::Kind;\nuse crate::links::Links;", 1),
        ("folders", "sim/src/fault/a.rs", "use crate::world::Simulation;", 1),
        ("no circle", "sim/src/world/a.rs", "use super::b::B;", 2),
        ("no circle", "sim/src/world/a.rs", "use super::Simulation;", 0),
        ("a member owns", "src/server/api/a.rs", "static A: AtomicU64 = x;\nstatic B: HeaderName = y;", 1),
        ("tests use", "tests/it/api/a.rs", "fn put() {}\nlet deadline = Instant::now() + LIMIT;", 2),
        ("tests use", "tests/it/util/a.rs", "fn put() {}", 0),
        ("only node/", "src/server/api/a.rs", "impl Node {}\nimpl Health for Node {}", 1),
        ("services read", "src/server/api/a.rs", "a.local_view();\na.newest(Clearance::MEMBER);\na.newest(b);", 2),
        ("only node/", "src/server/node/a.rs", "impl Node {}", 0),
        ("dependencies", "src/core/member/a.rs", "use crate::{mvcc, server::{node, disk as d}};", 2),
        ("dependencies", "src/core/mvcc/blocks/a.rs", "use super::super::super::wal::Wal;", 1),
        ("dependencies", "src/core/wal/a.rs", "use crate::mvcc;\nuse crate::member;", 2),
        ("dependencies", "src/core/mvcc/mod.rs", "use super::wal::Wal;", 1),
        ("dependencies", "src/core/mvcc/a.rs", "use crate::interop::bbolt;", 1),
        ("dependencies", "src/core/ports/a.rs", "type A = crate::wal::Wal;", 1),
        ("dependencies", "sim/src/a.rs", "use lockstep_host::os::disk;", 1),
        ("dependencies", "src/bin/lockstepd.rs", "fn main() { lockstep_ctl::run() }", 1),
        (
            "dependencies",
            "src/core/wal/a.rs",
            "use super::writer;\nuse crate::wal::index;\nuse crate::ports::disk::Disk;",
            0,
        ),
        ("dependencies", "src/core/member/a.rs", "// crate::server\nconst A: &str = \"crate::server\";", 0),
        ("a crate", "src/core/member/apply/a.rs", "use raft::{RawNode, eraftpb};", 2),
        ("a crate", "sim/src/a.rs", "fn a(_: raft::eraftpb::Entry) {}", 1),
        ("a crate", "src/server/a.rs", "use redb::Database;", 1),
        ("a crate", "src/host/net/dialer.rs", "use rustls::ClientConfig;", 1),
        ("a crate", "src/core/member/boot.rs", "use super::raft::Consensus;\nuse crate::member::raft;", 0),
        ("a crate", "src/core/member/raft/a.rs", "use raft::eraftpb;", 0),
        ("the deterministic", "src/core/member/a.rs", "use std::{fs, io, time::Instant};", 2),
        ("the deterministic", "src/core/mvcc/a.rs", "fn a() { std::thread::yield_now() }", 1),
        ("the deterministic", "src/core/interop/a.rs", "use std::fs::File;", 1),
        ("the deterministic", "src/core/wal/a.rs", "use std::collections::{BTreeMap, HashMap};", 1),
        ("the deterministic", "src/core/ports/a.rs", "use std::net::TcpStream;\nuse tokio::net;", 2),
        ("the deterministic", "sim/src/a.rs", "fn a() { rand::thread_rng(); }", 1),
        ("the deterministic", "sim/src/fault/program.rs", "use std::fs;", 1),
        ("the deterministic", "sim/src/program/a.rs", "use std::{fs, thread, time::Instant};", 0),
        ("the deterministic", "src/core/member/a.rs", "fn a() { println!(\"a\") }", 1),
        (
            "the deterministic",
            "src/core/member/a.rs",
            "use std::{io, sync::Arc};\nuse crate::ports::clock::Instant;",
            0,
        ),
        ("the deterministic", "sim/src/member/a.rs", "use std::time::{Duration, Instant};\nuse tokio::sync;", 1),
        ("the deterministic", "sim/src/check/a.rs", "use tokio::sync;", 1),
        ("simulated tasks", "src/server/api/a.rs", "select! {\n a = b => {} }\nselect! {\n biased; }", 1),
        ("the deterministic", "src/server/a.rs", "use std::{fs, time, thread, collections::HashMap};", 0),
        ("manifests", "src/core/Cargo.toml", "[dependencies]\ntokio = { version = \"1\" }\nbytes = \"1\"\n", 1),
        ("manifests", "src/core/Cargo.toml", "[dependencies]\nhyper-util = \"1\"\nlibc = \"0.2\"\n", 2),
        ("manifests", "src/core/Cargo.toml", "[dependencies]\nlockstep-host = {}\nlockstep-proto = {}\n", 1),
        ("manifests", "Cargo.toml", "[dependencies]\ntokio = \"1\"\nhttp = { optional = true }\n", 1),
        ("files are short", "src/core/wal/a.rs", &long, 1),
        ("files say", "src/core/wal/a.rs", "// x\n//! y\n", 1),
        ("files say", "src/core/wal/a.rs", "//!\n", 1),
        ("lines fit", "src/core/wal/a.rs", &wide, 1),
        ("lines fit", "src/core/wal/a.rs", &skipped, 0),
        ("lines fit", "src/core/wal/a.rs", &format!("{skipped}{wide}"), 1),
        ("nothing is unfinished", "src/core/wal/a.rs", "fn a() { todo!() }", 1),
        ("nothing is unfinished", "tests/it/a.rs", "#[ignore = \"slow\"]\nfn a() {}", 1),
        ("nothing is unfinished", "tests/it/a.rs", "const A: &str = r#\"todo!()\"#; // todo!()", 0),
        ("unit tests", "src/core/wal/a.rs", "#[test]\nfn a() {}", 1),
        ("unit tests", "src/host/os/a.rs", "#[test]\nfn a() {}", 0),
        ("every file", "src/core/wal/a.rs", "//! x", 1),
        ("every file", "tests/it/a.rs", "//! x", 1),
        ("every file", "src/core/lib.rs", "//! x\nmod wal;", 0),
        ("references", "README.md", "[a](docs/NONE.md) and `src/none/`", 2),
        ("references", "docs/A.md", "[a](../README.md#a-b-c_d-e) [b](../README.md#a-b-c_d-e-1)\n# G\n[c](#g)", 0),
        ("references", "docs/A.md", "[a](../README.md#f) [b](#a-b-c_d-e) <img src=\"none.png\">", 3),
        ("references", "README.md", "make none\n`make run`", 1),
        ("references", "src/core/wal/a.rs", "//! See `docs/NONE.md`.", 1),
        ("references", "docs/A.md", "[a](../README.md), `src/core/wal/`, [b](https://example.com/x), `docs/<x>.md`", 0),
        (
            "every mark",
            "src/core/wal/a.rs",
            "fn a() { sometimes!(b, \"a torn c\"); sometimes!(\n    \"another\"\n); }",
            2,
        ),
        ("every mark", "sim/src/marks.rs", "pub const OTHERS: &[&str] = &[\n    \"nowhere\",\n    \"nowhere\",\n];", 2),
        ("every mark", "src/core/wal/a.rs", "/// `sometimes!(\"a\")`\nfn a() {}", 0),
        ("every mutation", "src/core/mutation/a.rs", "//! x\n    Unmade \"unmade\" {\n    }\n", 1),
        ("every mutation", "src/core/wal/a.rs", "fn a() -> bool { mutation!(Unmade) }", 0),
        ("errors in", "docs/operating/troubleshooting.md", "| `disk is full` | x |\n| `none` of them | x |", 2),
        ("nothing names", "docs/A.md", "see /home/me/x", 1),
        ("nothing names", ".cargo/config.toml", "[source.crates-io]\nreplace-with = \"mirror\"\n", 2),
    ];
    for (name, path, text, count) in cases {
        let mut tree = Tree::default();
        tree.add("README.md", "# A `b`, c_d-e\n```sh\n# f\n```\n## A b c_d-e\n");
        tree.add("Makefile", "run: build ## x\n");
        tree.add("src/core/wal/mod.rs", "//! x");
        tree.add("src/core/lib.rs", "//! x\nmod wal;");
        tree.add("src/core/Cargo.toml", "[lib]\ntest = false\n");
        tree.add("tests/it/main.rs", "//! x");
        if name.starts_with("no circle") {
            tree.add("sim/src/world/b.rs", "use super::a::A;");
        }
        tree.files.retain(|file| file.path != *path);
        tree.add(path, text);
        let (_, rule) = RULES.iter().find(|(rule, _)| rule.starts_with(name)).expect("a rule of this name");
        let findings = rule(&tree);
        assert_eq!(findings.len(), *count, "{name} of {path}: {text:.300}\n{findings:#?}");
    }
    for (rule, _) in RULES {
        assert!(
            cases.iter().any(|case| rule.starts_with(case.0) && case.3 > 0),
            "{rule}: nothing shows that it can fail"
        );
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the root")
}

fn direction(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust() {
        let Some((folder, allowed)) = DIRECTION.iter().find(|(folder, _)| file.path.starts_with(folder)) else {
            continue;
        };
        let own = folder.split_terminator('/').skip(1).filter(|name| !["core", "host"].contains(name));
        let own: Vec<String> = own.map(str::to_owned).collect();
        for (line, path) in &file.paths {
            let Some(inside) = file.resolve(path).filter(|inside| !inside.starts_with(&own)) else { continue };
            let module = inside.first().map_or("", String::as_str);
            if MODULES.contains(&module) && !allowed.contains(&module) {
                found.push(format!("{}:{line} names {module}: {}", file.path, path.join("::")));
            }
        }
    }
    found
}

fn orders(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust() {
        let module = file.module();
        let [root, own, ..] = module.as_slice() else { continue };
        let is_ordered = own != "bin";
        let Some((_, order)) = ORDERS.iter().find(|(name, _)| name == root && is_ordered) else { continue };
        let rank = |name: &str| order.iter().position(|names| names.split(' ').any(|known| known == name));
        let Some(own_rank) = rank(own) else {
            found.push(format!("{} has no place in the order of {root}", file.path));
            continue;
        };
        for (line, path) in &file.paths {
            let inside = file.resolve(path).unwrap_or_default();
            // A line for the director is a `Fault`, too.
            let is_step = file.path == "sim/src/fault/mod.rs" && inside.last().is_some_and(|name| name == "Step");
            if let [other_root, other, ..] = inside.as_slice()
                && !is_step
                && other_root == root
                && rank(other).is_some_and(|rank| rank < own_rank)
            {
                found.push(format!("{}:{line} names {other}, which is above {own}", file.path));
            }
        }
    }
    found
}

/// It sees the paths that files name, but not the methods that they call.
fn world_is_acyclic(tree: &Tree) -> Vec<String> {
    let is_inside = |file: &&File| file.path.starts_with("sim/src/world/") && file.path != "sim/src/world/mod.rs";
    let mut files = Vec::from_iter(tree.rust().filter(is_inside).map(|file| (file.module(), file)));
    let modules = Vec::from_iter(files.iter().map(|(module, _)| module.clone()));
    let owner = |path: Vec<String>| modules.iter().filter(|module| path.starts_with(module)).max_by_key(|it| it.len());
    let used = |file: &File| {
        // `pub(super)` uses nothing.
        let paths = file.paths.iter().filter(|(_, path)| path.len() > 1);
        BTreeSet::from_iter(paths.filter_map(|(_, path)| owner(file.resolve(path)?)))
    };
    // A file that uses none of those that are left is in no circle.
    while let Some(lowest) = files.iter().position(|(own, file)| {
        let used = used(file);
        files.iter().all(|(other, _)| other == own || !used.contains(other))
    }) {
        files.remove(lowest);
    }
    files.iter().map(|(_, file)| format!("{} is in a circle, or uses one", file.path)).collect()
}

fn node_methods(tree: &Tree) -> Vec<String> {
    // The discovery by URL has a `Node` of its own.
    let allowed = ["src/server/node/", "src/server/discovery/v2.rs"];
    let may = |path: &str| allowed.iter().any(|start| path.starts_with(start));
    let others = tree.rust().filter(|f| f.path.starts_with("src/server/") && !may(&f.path));
    others.flat_map(|file| file.code_with(&["impl Node "])).collect()
}

/// The ways to a view that check no rights: that of the member itself, and those of earlier releases.
fn cleared_views(tree: &Tree) -> Vec<String> {
    let services = tree.rust().filter(|f| ["src/server/api/", "src/server/v2/"].iter().any(|s| f.path.starts_with(s)));
    services.flat_map(|file| file.code_with(&["Clearance::MEMBER", "local_view(", "node.view("])).collect()
}

/// Reports statics of the server that could hold state, which the members of one process would share.
fn no_shared_state(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust().filter(|f| f.path.starts_with("src/server/")) {
        for (line, code) in (1..).zip(file.code.lines()) {
            let mut words = code.split_whitespace().skip_while(|word| *word != "static").skip(1);
            if let (Some(name), Some(kind)) = (words.next(), words.next())
                && kind != "HeaderName"
                && !STATICS.contains(&name.trim_end_matches(':'))
            {
                found.push(format!("{}:{line} has a static: give the value to the member", file.path));
            }
        }
    }
    found
}

fn one_harness(tree: &Tree) -> Vec<String> {
    let tests = tree.rust().filter(|f| f.path.starts_with("tests/it/") && !f.path.starts_with("tests/it/util/"));
    tests.flat_map(|file| file.code_with(&["fn put(", "fn until", "fn wait_until", "Instant::now() +"])).collect()
}

fn owners(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust().filter(|f| f.path.starts_with("src/") || f.path.starts_with("sim/")) {
        for (line, path) in file.paths.iter().filter(|(_, path)| path.len() > 1 && file.resolve(path).is_none()) {
            let is_ours = |name: &str| file.code.contains(&format!("mod {name};"));
            let owner = OWNERS.iter().find(|(name, _)| path[0] == *name && !is_ours(name));
            if let Some((name, folder)) = owner.filter(|(_, folder)| !file.path.starts_with(folder)) {
                found.push(format!("{}:{line} names {name}, which is {folder}'s: {}", file.path, path.join("::")));
            }
        }
    }
    found
}

fn closed_modules(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let is_closed = |path: &str| {
        CLOSED.iter().any(|module| path.starts_with(module))
            && !NOT_CLOSED.iter().any(|module| path.starts_with(module))
    };
    for file in tree.rust().filter(|f| is_closed(&f.path)) {
        for (line, path) in &file.paths {
            let text = path.join("::");
            let is_beside_the_server = BESIDE_THE_SERVER.iter().any(|start| file.path.starts_with(start));
            if is_beside_the_server && (text == "std::time::Duration" || ASYNCHRONOUS.contains(&path[0].as_str())) {
                continue;
            }
            let is_outside = OUTSIDE.iter().chain(ASYNCHRONOUS).any(|p| {
                text.strip_prefix(p).is_some_and(|rest| rest.is_empty() && p.contains("::") || rest.starts_with("::"))
            });
            if is_outside || path.iter().any(|name| UNSTEADY.contains(&name.as_str())) {
                found.push(format!("{}:{line} reaches out: {text}", file.path));
            }
        }
        for (line, code) in (1..).zip(file.code.lines()) {
            if ["print!(", "println!("].iter().any(|p| code.contains(p)) {
                found.push(format!("{}:{line} prints", file.path));
            }
        }
    }
    found
}

fn ordered_selects(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust().filter(|f| SIMULATED.iter().any(|folder| f.path.starts_with(folder))) {
        for (at, call) in file.code.match_indices("select! {") {
            if !file.code[at + call.len()..].trim_start().starts_with("biased;") {
                found.push(format!("{}:{} lacks `biased;`", file.path, file.code[..at].split('\n').count()));
            }
        }
    }
    found
}

/// Checks that the core depends on nothing asynchronous, and the library only through its features.
fn closed_crates(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for manifest in ["Cargo.toml", "src/core/Cargo.toml"] {
        let mut is_wanted = false;
        for (line, text) in (1..).zip(tree.text(manifest).lines()) {
            if text.starts_with('[') {
                is_wanted = text == "[dependencies]";
            }
            let Some((name, value)) = text.split_once(" = ").filter(|_| is_wanted) else { continue };
            let is_shell = name.starts_with("lockstep") && !["lockstep-core", "lockstep-proto"].contains(&name);
            let is_outside = is_shell
                || ASYNCHRONOUS.contains(&name.replace('-', "_").as_str())
                || manifest.starts_with("src/") && OUTSIDE.contains(&name);
            if is_outside && !(manifest == "Cargo.toml" && value.contains("optional = true")) {
                found.push(format!("{manifest}:{line} must not depend on {name}"));
            }
        }
    }
    found
}

fn short_files(tree: &Tree) -> Vec<String> {
    let lines = |file: &File| file.text.lines().count();
    let long = tree.rust().filter(|f| !f.path.starts_with(GENERATED) && lines(f) > MAX_LINES);
    long.map(|f| format!("{} has {} lines: split it", f.path, lines(f))).collect()
}

fn heads(tree: &Tree) -> Vec<String> {
    let says_why = |file: &&File| file.text.strip_prefix("//! ").is_some_and(|rest| !rest.trim().is_empty());
    let silent = tree.rust().filter(|f| !f.path.starts_with(GENERATED) && !says_why(f));
    silent.map(|f| format!("{} does not open with a //! paragraph", f.path)).collect()
}

fn narrow_lines(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust().filter(|f| !ANY_WIDTH.iter().any(|free| f.path.starts_with(free))) {
        let mut is_table = false;
        for (line, text) in (1..).zip(file.text.lines()) {
            is_table = text == "#[rustfmt::skip]" || is_table && !text.starts_with("];");
            let columns = text.chars().count();
            if columns > MAX_COLUMNS && !is_table {
                found.push(format!("{}:{line} is {columns} columns wide", file.path));
            }
        }
    }
    found
}

fn finished(tree: &Tree) -> Vec<String> {
    tree.rust().flat_map(|file| file.code_with(UNFINISHED)).collect()
}

/// Reports unit tests in a crate whose manifest switches them off.
fn unit_tests_run(tree: &Tree) -> Vec<String> {
    let is_off = |path: &str| {
        let mut manifests = Path::new(path).ancestors().map(|folder| folder.join("Cargo.toml"));
        let nearest = manifests.find_map(|path| Some(tree.text(path.to_str()?)).filter(|text| !text.is_empty()));
        nearest.is_some_and(|text| text.contains("\ntest = false"))
    };
    let product =
        ["src/", "sim/src/", "proto/src/", "tests/bench/src/", "tests/conformance/clients/", "tests/core/util/"];
    let files = tree.rust().filter(|f| product.iter().any(|folder| f.path.starts_with(folder)));
    let tests = files.map(|file| (file, file.code_with(&["#[cfg(test)]", "#[test]", "#[tokio::test"])));
    tests.filter(|(file, tests)| !tests.is_empty() && is_off(&file.path)).flat_map(|(_, tests)| tests).collect()
}

/// Reports source files without a `mod` declaration: they are not compiled, and their tests do not run.
fn no_orphans(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let manifests = || tree.files.iter().filter(|f| f.path.ends_with("Cargo.toml"));
    let roots = ["tests/it/main.rs", "tests/tidy.rs"].map(|root| tree.text(root));
    let ours = ["src/", "sim/", "tests/"];
    for file in tree.rust().filter(|f| ours.iter().any(|folder| f.path.starts_with(folder))) {
        let path = file.path.trim_end_matches(".rs").trim_end_matches("/mod");
        let (folder, name) = path.rsplit_once('/').expect("it is in a folder");
        let declared = format!("mod {name};");
        let parents = ["/main.rs", "/lib.rs", "/mod.rs", ".rs"].map(|end| format!("{folder}{end}"));
        let by_path = format!("{}\"", file.path.trim_start_matches("tests/"));
        let is_declared = ["lib", "main"].contains(&name)
            || ["/bin", "/examples", "/tests"].iter().any(|end| folder.ends_with(end))
            || tree.rust().any(|f| parents.contains(&f.path) && f.code.contains(&declared))
            || roots.iter().any(|root| root.contains(&by_path))
            || manifests().any(|f| f.text.contains(&by_path));
        if !is_declared {
            found.push(format!("{} is in no mod", file.path));
        }
    }
    found
}

fn no_machine(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.files.iter().filter(|f| f.path != "tests/tidy.rs" && f.path != "Cargo.lock") {
        for (line, text) in (1..).zip(file.text.lines()) {
            if let Some(name) = MACHINE.iter().find(|name| text.contains(**name)) {
                found.push(format!("{}:{line} names {name}", file.path));
            }
        }
    }
    found
}

/// Checks that the errors in the tables of some pages are texts in the product's source. The errors are in the first
/// cell of their row.
fn errors_exist(tree: &Tree) -> Vec<String> {
    const PAGES: [&str; 2] = ["docs/operating/troubleshooting.md", "docs/operating/tls.md"];
    let product = tree.rust().filter(|f| f.path.starts_with("src/"));
    // A string literal can continue on the next line after a backslash. Such lines are joined first.
    let texts: Vec<String> = product.map(|f| f.text.split("\\\n").map(str::trim_start).collect()).collect();
    let rows =
        PAGES.iter().flat_map(|page| (1..).zip(tree.text(page).lines()).map(move |(line, row)| (page, line, row)));
    let cells = rows.filter_map(|(page, line, row)| Some((page, line, row.strip_prefix("| `")?.split(" | ").next()?)));
    let errors = cells.flat_map(|(page, line, cell)| cell.split('`').step_by(2).map(move |error| (page, line, error)));
    let unknown = errors.filter(|(_, _, error)| !texts.iter().any(|text| text.contains(error)));
    unknown
        .map(|(page, line, error)| format!("{page}:{line} explains {error:?}, which the program does not say"))
        .collect()
}

/// Checks that `sim/src/marks.rs` lists the name of every `sometimes!` in the product and the simulator, lists no
/// name twice, and has no name without a `sometimes!`.
fn marks_listed(tree: &Tree) -> Vec<String> {
    const LIST: &str = "sim/src/marks.rs";
    let list = tree.files.iter().find(|f| f.path == LIST).map_or("", |f| f.text.as_str());
    let lines = list.lines().filter_map(|line| line.trim().strip_prefix('"')?.strip_suffix("\","));
    let listed: Vec<&str> = lines.collect();
    let mut found = Vec::new();
    let mut used = BTreeSet::new();
    for file in tree.rust().filter(|f| f.path.starts_with("src/") || f.path.starts_with("sim/src/")) {
        // A `sometimes!` in a comment or a string is no call, so calls are searched in `code`, where both are
        // blanked. The name of the mark is blanked there, too. So it is read from `text`: it is the first string
        // literal after the call's position.
        for ((line, code), (from, _)) in (1..).zip(file.code.lines()).zip(line_starts(&file.text)) {
            for (column, _) in code.match_indices("sometimes!(") {
                let column = code[..column].chars().count();
                let rest: String = file.text[from..].chars().skip(column).take(400).collect();
                let Some(name) = rest.split('"').nth(1).map(str::to_owned) else { continue };
                if !listed.contains(&name.as_str()) {
                    found.push(format!("{}:{line} marks {name:?}, which {LIST} does not list", file.path));
                }
                used.insert(name);
            }
        }
    }
    for (at, name) in listed.iter().enumerate() {
        if listed[..at].contains(name) {
            found.push(format!("{LIST} lists {name:?} twice"));
        } else if !used.contains(*name) {
            found.push(format!("{LIST} lists {name:?}, which nothing marks"));
        }
    }
    found
}

/// Reports deliberate bugs of `src/core/mutation/` that no `mutation!` uses. The opposite error, an unknown name in a
/// `mutation!`, is found by the compiler.
fn mutations_made(tree: &Tree) -> Vec<String> {
    let rows = tree.rust().filter(|f| f.path.starts_with("src/core/mutation/")).flat_map(|f| f.text.lines());
    let heads = rows.filter_map(|line| line.strip_prefix("    ")?.strip_suffix("\" {")?.split_once(" \""));
    let product = || tree.rust().filter(|f| f.path.starts_with("src/") || f.path.starts_with("sim/src/"));
    let unmade = heads.filter(|(variant, _)| !product().any(|f| f.code.contains(&format!("mutation!({variant})"))));
    unmade
        .map(|(variant, name)| format!("src/core/mutation/ names {variant} ({name}), which is not used anywhere"))
        .collect()
}

/// The lines of a text, each with the offset in bytes at which it begins.
fn line_starts(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.split_inclusive('\n').scan(0, |at, line| {
        let from = *at;
        *at += line.len();
        Some((from, line))
    })
}
