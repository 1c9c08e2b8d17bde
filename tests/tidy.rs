//! Checks that the repository follows `docs/internals/architecture.md`: which modules each module may use, what the
//! deterministic modules must not use, and some conventions that readers rely on.
//!
//! [`RULES`] lists the rules. Each rule is a function that takes the files and returns its findings. Rules about
//! code read its text, with comments and strings blanked. They find the paths that the code names, with `use` trees
//! expanded, but do not know the types of expressions. (`clippy.toml` bans some of the same items by type.) The
//! test [`every_rule_can_fail`] has examples that each rule must report, and examples that it must accept.

use std::collections::BTreeSet;
use std::path::Path;

/// The name of a rule and its function.
type Rule = (&'static str, fn(&Tree) -> Vec<String>);

const RULES: &[Rule] = &[
    ("dependencies go one way", direction),
    ("a crate is named in one place", owners),
    ("the deterministic modules are closed", closed_modules),
    ("asynchronous crates are optional", optional_crates),
    ("files are short", short_files),
    ("files say why they exist", heads),
    ("lines fit", narrow_lines),
    ("nothing is unfinished", finished),
    ("tests are in tests/", tests_apart),
    ("every file is compiled", no_orphans),
    ("references exist", names_exist),
    ("nothing names a machine", no_machine),
    ("flags are in the reference", flags_listed),
    ("errors in the docs exist", errors_exist),
    ("every mark is listed", marks_listed),
    ("every mutation is made", mutations_made),
];

/// For each file or directory, the modules of `src/` that its code may use besides its own module.
const DIRECTION: &[(&str, &[&str])] = &[
    ("src/bin/lockstepd.rs", &["proxy", "server"]),
    ("src/bin/lockstepctl.rs", &["ctl"]),
    ("src/proxy/", &["server", "client", "net", "os", "pflag", "golang", "member", "mvcc"]),
    ("src/server/", &["client", "net", "os", "golang", "member", "interop", "mvcc", "wal", "ports"]),
    ("src/ctl/", &["offline", "client", "net", "os", "pflag", "golang", "member", "interop", "mvcc", "wal", "ports"]),
    ("src/offline/", &["net", "os", "golang", "member", "interop", "mvcc", "wal", "ports"]),
    ("src/client/", &["net", "os", "golang", "mvcc"]),
    ("src/net/", &["os", "member"]),
    ("src/os/", &["interop", "ports"]),
    ("src/golang/", &["member"]),
    ("src/member/", &["interop", "mvcc", "wal", "ports"]),
    ("src/interop/", &["mvcc", "ports"]),
    ("src/mvcc/", &["ports"]),
    ("src/wal/", &["ports"]),
    ("src/ports/", &[]),
    ("sim/src/", &["member", "interop", "mvcc", "wal", "ports"]),
];
const MODULES: &[&str] = &[
    "proxy", "server", "ctl", "offline", "client", "net", "os", "pflag", "golang", "member", "interop", "mvcc", "wal",
    "ports",
];

/// For each of these crates, the only directory whose code may use it.
const OWNERS: &[(&str, &str)] = &[
    ("raft", "src/member/raft/"),
    ("eraftpb", "src/member/raft/"),
    ("protobuf", "src/member/raft/"),
    ("slog", "src/member/raft/"),
    ("redb", "src/mvcc/"),
    ("rustls", "src/net/tls/"),
    ("tokio_rustls", "src/net/tls/"),
    ("x509_parser", "src/net/tls/"),
];

/// The deterministic modules: their behaviour depends only on their inputs.
const CLOSED: &[&str] =
    &["src/calendar.rs", "src/member/", "src/interop/", "src/mvcc/", "src/wal/", "src/ports/", "sim/src/"];
/// Parts of the simulator that need not be deterministic: they start simulations and report on them.
const NOT_CLOSED: &[&str] = &["sim/src/bin/", "sim/src/program/", "sim/src/runner.rs"];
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

const MAX_LINES: usize = 1_000;
const MAX_COLUMNS: usize = 120;
/// Files that may have lines of any width, because they are generated or because their line breaks matter.
const ANY_WIDTH: &[&str] = &["proto/src/generated/", "tests/it/ctl_conformance/sessions.rs", "tests/released/a536095/"];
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
    let tree = Tree::read(Path::new(env!("CARGO_MANIFEST_DIR")));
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
        ("dependencies", "src/server/a.rs", "use crate::ctl::exec;", 1),
        ("dependencies", "src/ctl/a.rs", "fn a() { crate::server::run() }", 1),
        ("dependencies", "src/server/a.rs", "use crate::proxy::gateway;", 1),
        ("dependencies", "src/member/a.rs", "use crate::{mvcc, server::{node, disk as d}};", 2),
        ("dependencies", "src/member/apply/a.rs", "use super::super::super::server::disk;", 1),
        ("dependencies", "src/wal/a.rs", "use crate::mvcc;\nuse crate::member;", 2),
        ("dependencies", "src/mvcc/mod.rs", "use super::wal::Wal;", 1),
        ("dependencies", "src/mvcc/a.rs", "use crate::interop::bbolt;", 1),
        ("dependencies", "src/ports/a.rs", "type A = crate::wal::Wal;", 1),
        ("dependencies", "sim/src/a.rs", "use lockstep::server::disk;", 1),
        ("dependencies", "src/bin/lockstepd.rs", "fn main() { lockstep::ctl::run() }", 1),
        (
            "dependencies",
            "src/wal/a.rs",
            "use super::writer;\nuse crate::wal::index;\nuse crate::ports::disk::Disk;",
            0,
        ),
        ("dependencies", "src/member/a.rs", "// crate::server\nconst A: &str = \"crate::server\";", 0),
        ("a crate", "src/member/apply/a.rs", "use raft::{RawNode, eraftpb};", 2),
        ("a crate", "sim/src/a.rs", "fn a(_: raft::eraftpb::Entry) {}", 1),
        ("a crate", "src/server/a.rs", "use redb::Database;", 1),
        ("a crate", "src/net/dialer.rs", "use rustls::ClientConfig;", 1),
        ("a crate", "src/member/boot.rs", "use super::raft::Consensus;\nuse crate::member::raft;", 0),
        ("a crate", "src/member/raft/a.rs", "use raft::eraftpb;", 0),
        ("the deterministic", "src/member/a.rs", "use std::{fs, io, time::Instant};", 2),
        ("the deterministic", "src/mvcc/a.rs", "fn a() { std::thread::yield_now() }", 1),
        ("the deterministic", "src/interop/a.rs", "use std::fs::File;", 1),
        ("the deterministic", "src/wal/a.rs", "use std::collections::{BTreeMap, HashMap};", 1),
        ("the deterministic", "src/ports/a.rs", "use std::net::TcpStream;\nuse tokio::net;", 2),
        ("the deterministic", "sim/src/a.rs", "fn a() { rand::thread_rng(); }", 1),
        ("the deterministic", "sim/src/fault/program.rs", "use std::fs;", 1),
        ("the deterministic", "sim/src/program/a.rs", "use std::{fs, thread, time::Instant};", 0),
        ("the deterministic", "src/member/a.rs", "fn a() { println!(\"a\") }", 1),
        ("the deterministic", "src/member/a.rs", "use std::{io, sync::Arc};\nuse crate::ports::clock::Instant;", 0),
        ("the deterministic", "src/server/a.rs", "use std::{fs, time, thread, collections::HashMap};", 0),
        ("asynchronous", "Cargo.toml", "[dependencies]\ntokio = { version = \"1\" }\nbytes = \"1\"\n", 1),
        ("asynchronous", "Cargo.toml", "[dependencies]\nhyper-util = \"1\"\n", 1),
        ("asynchronous", "Cargo.toml", "[dependencies]\ntokio = { version = \"1\", optional = true }\n", 0),
        ("asynchronous", "sim/Cargo.toml", "[dependencies]\nlockstep = { path = \"..\" }\n", 1),
        ("files are short", "src/wal/a.rs", &long, 1),
        ("files say", "src/wal/a.rs", "// x\n//! y\n", 1),
        ("files say", "src/wal/a.rs", "//!\n", 1),
        ("lines fit", "src/wal/a.rs", &wide, 1),
        ("lines fit", "src/wal/a.rs", &skipped, 0),
        ("lines fit", "src/wal/a.rs", &format!("{skipped}{wide}"), 1),
        ("nothing is unfinished", "src/wal/a.rs", "fn a() { todo!() }", 1),
        ("nothing is unfinished", "tests/it/a.rs", "#[ignore = \"slow\"]\nfn a() {}", 1),
        ("nothing is unfinished", "tests/it/a.rs", "const A: &str = r#\"todo!()\"#; // todo!()", 0),
        ("tests are in", "src/wal/a.rs", "#[cfg(test)]\nmod tests {}", 1),
        ("tests are in", "sim/src/a.rs", "#[test]\nfn a() {}", 1),
        ("every file", "src/wal/a.rs", "//! x", 1),
        ("every file", "tests/it/a.rs", "//! x", 1),
        ("every file", "src/lib.rs", "//! x\nmod wal;", 0),
        ("references", "README.md", "[a](docs/NONE.md) and `src/none/`", 2),
        ("references", "README.md", "make none\n`make run`", 1),
        ("references", "src/wal/a.rs", "//! See `docs/NONE.md`.", 1),
        ("references", "docs/A.md", "[a](../README.md), `src/wal/`, [b](https://example.com/x), `docs/<x>.md`", 0),
        ("every mark", "src/wal/a.rs", "fn a() { sometimes!(b, \"a torn c\"); sometimes!(\n    \"another\"\n); }", 2),
        ("every mark", "sim/src/marks.rs", "pub const OTHERS: &[&str] = &[\n    \"nowhere\",\n    \"nowhere\",\n];", 2),
        ("every mark", "src/wal/a.rs", "/// `sometimes!(\"a\")`\nfn a() {}", 0),
        ("every mutation", "src/mutation.rs", "//! x\n    Unmade \"unmade\" {\n    }\n", 1),
        ("every mutation", "src/wal/a.rs", "fn a() -> bool { mutation!(Unmade) }", 0),
        ("flags are in", "src/server/config/defs.rs", "//! x\n    flag(\"name\", Text, \"\", Works, \"x\"),\n", 1),
        ("errors in", "docs/operating/troubleshooting.md", "| `disk is full` | x |\n| `none` of them | x |", 2),
        ("nothing names", "docs/A.md", "see /home/me/x", 1),
        ("nothing names", ".cargo/config.toml", "[source.crates-io]\nreplace-with = \"mirror\"\n", 2),
    ];
    for (name, path, text, count) in cases {
        let mut tree = Tree::default();
        tree.add("README.md", "x");
        tree.add("Makefile", "run: build ## x\n");
        tree.add("src/wal/mod.rs", "//! x");
        tree.add("src/lib.rs", "//! x\nmod wal;");
        tree.add("tests/it/main.rs", "//! x");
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

fn direction(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust() {
        let Some((folder, allowed)) = DIRECTION.iter().find(|(folder, _)| file.path.starts_with(folder)) else {
            continue;
        };
        let own = folder.strip_prefix("src/").map_or("", |rest| rest.trim_end_matches('/'));
        for (line, path) in file.paths() {
            let Some(module) = file.resolve(&path).and_then(|inside| inside.first().cloned()) else { continue };
            if MODULES.contains(&module.as_str()) && module != own && !allowed.contains(&module.as_str()) {
                found.push(format!("{}:{line} names {module}: {}", file.path, path.join("::")));
            }
        }
    }
    found
}

fn owners(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust().filter(|f| f.path.starts_with("src/") || f.path.starts_with("sim/")) {
        for (line, path) in file.paths().into_iter().filter(|(_, path)| path.len() > 1 && file.resolve(path).is_none())
        {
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
        for (line, path) in file.paths() {
            let text = path.join("::");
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

fn optional_crates(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in &tree.files {
        let mut is_wanted = false;
        for (line, text) in (1..).zip(file.text.lines()) {
            if text.starts_with('[') {
                is_wanted = text == "[dependencies]";
            }
            let Some((name, value)) = text.split_once(" = ").filter(|_| is_wanted) else { continue };
            let is_async = ASYNCHRONOUS.contains(&name.replace('-', "_").as_str());
            if file.path == "Cargo.toml" && is_async && !value.contains("optional = true") {
                found.push(format!("{}:{line} {name} is not optional", file.path));
            }
            if file.path == "sim/Cargo.toml"
                && value.contains("path = \"..\"")
                && !value.contains("default-features = false")
            {
                found.push(format!("{}:{line} the simulator must not take the library's default features", file.path));
            }
            if file.path == "sim/Cargo.toml" && is_async {
                found.push(format!("{}:{line} {name} must not be a dependency of the simulator", file.path));
            }
        }
    }
    found
}

fn short_files(tree: &Tree) -> Vec<String> {
    let lines = |file: &File| file.text.lines().count();
    let is_generated = |path: &str| path.starts_with(GENERATED) || path.starts_with("tests/released/6714f38/");
    let long = tree.rust().filter(|f| !is_generated(&f.path) && lines(f) > MAX_LINES);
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

fn tests_apart(tree: &Tree) -> Vec<String> {
    let product = ["src/", "sim/src/", "proto/src/", "tests/bench/src/", "tests/clients/"];
    let files = tree.rust().filter(|f| product.iter().any(|folder| f.path.starts_with(folder)));
    files.flat_map(|file| file.code_with(&["#[cfg(test)]", "#[test]", "#[tokio::test"])).collect()
}

/// Reports source files without a `mod` declaration: they are not compiled, and their tests do not run.
fn no_orphans(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree.rust() {
        let parts: Vec<&str> = file.path.trim_end_matches(".rs").split('/').collect();
        let is_declared = match parts.as_slice() {
            ["src" | "sim", .., "lib"] | ["src", "bin", _] | ["sim", "src", "bin", _] | ["tests", "it", "main"] => true,
            ["tests", rest @ ..] if !["bench", "clients"].contains(&rest[0]) => {
                let path = format!("#[path = \"../{}.rs\"]", rest.join("/"));
                let rest = rest.strip_suffix(&["mod"]).unwrap_or(rest);
                let (name, folder) = rest.split_last().expect("a file in tests/");
                let name = format!("mod {name};");
                let parents = ["/main.rs", "/mod.rs", ".rs"].map(|end| format!("tests/{}{end}", folder.join("/")));
                let target = format!("path = \"{}\"", file.path);
                tree.rust().any(|f| f.text.contains(&path))
                    || tree.rust().any(|f| parents.contains(&f.path) && f.code.contains(&name))
                    || tree.files.iter().any(|f| f.path == "Cargo.toml" && f.text.contains(&target))
            }
            ["src", folder @ .., name] | ["sim", "src", folder @ .., name] => {
                let (folder, name) = if *name == "mod" {
                    folder.split_last().map_or((folder, *name), |(l, f)| (f, *l))
                } else {
                    (folder, *name)
                };
                let root = if parts[0] == "sim" { "sim/src" } else { "src" };
                let folder = [root].iter().chain(folder).copied().collect::<Vec<_>>().join("/");
                let declared = format!("mod {name};");
                let parents = [format!("{folder}/mod.rs"), format!("{folder}/lib.rs")];
                tree.rust().any(|f| parents.contains(&f.path) && f.code.contains(&declared))
            }
            _ => true,
        };
        if !is_declared {
            found.push(format!("{} is in no mod", file.path));
        }
    }
    found
}

/// Checks that links, paths in backticks and make targets refer to something that exists.
fn names_exist(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let targets: BTreeSet<&str> = tree
        .files
        .iter()
        .filter(|f| f.path == "Makefile")
        .flat_map(|f| f.text.lines().filter_map(|l| l.split_once(':')).map(|(target, _)| target))
        .collect();
    for file in &tree.files {
        let is_page = file.path.ends_with(".md");
        let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        for (line, text) in (1..).zip(file.text.lines()) {
            let mut named = Vec::new();
            if is_page {
                for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
                    if !link.contains("://") && !link.starts_with('#') {
                        named.push(join(folder, link.split('#').next().unwrap_or_default()));
                    }
                }
            }
            if is_page || text.trim_start().starts_with("//") {
                for word in text.split('`').skip(1).step_by(2) {
                    let is_ours = ["src/", "sim/", "tests/", "docs/", "proto/", "fuzz/", ".ci/"]
                        .iter()
                        .any(|f| word.starts_with(f));
                    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
                    if is_ours && word.chars().all(plain) {
                        named.push(word.trim_end_matches('/').to_owned());
                    }
                }
            }
            for name in named.iter().filter(|name| !tree.has(name)) {
                found.push(format!("{}:{line} names {name}, which does not exist", file.path));
            }
            let command = text.trim_start_matches('`').strip_prefix("make ").filter(|_| file.path == "README.md");
            let target = command.and_then(|rest| rest.split([' ', '`']).next());
            if let Some(target) = target.filter(|t| !t.is_empty() && !t.starts_with('#') && !targets.contains(t)) {
                found.push(format!("{}:{line} names make {target}, which the Makefile lacks", file.path));
            }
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

/// Checks that `docs/reference/configuration.md` lists each flag of the server in the section for the flag's
/// status, and in no other section.
fn flags_listed(tree: &Tree) -> Vec<String> {
    const SECTIONS: &[(&str, &str)] = &[
        ("Works", "Flags that work\n"),
        ("SafeNoOp", "Flags without effect\n"),
        ("Removed", "Flags that etcd has removed\n"),
    ];
    /// Flags whose default the page describes in words.
    const IN_WORDS: &[&str] = &["data-dir", "wal-dir", "version", "log-rotation-config-json"];
    let page = tree.text("docs/reference/configuration.md");
    let mut found = Vec::new();
    let rows = tree.text("src/server/config/defs.rs").lines();
    let rows = rows.filter_map(|row| row.trim_start().strip_prefix("flag(\""));
    for (name, rest) in rows.filter_map(|row| row.split_once('"')) {
        for (status, head) in SECTIONS {
            let has_status = rest.contains(&format!(", {status},")) || rest.contains(&format!(", {status}("));
            let listed = page.split("\n## ").filter(|part| part.starts_with(head));
            let is_listed = listed.flat_map(str::split_whitespace).any(|word| word == format!("`--{name}`"));
            if has_status != is_listed {
                let head = head.trim_end();
                found.push(format!("--{name}: {status} is {has_status}, under {head} is {is_listed}"));
            }
        }
        let row = page.lines().find_map(|line| line.strip_prefix(&format!("| `--{name}` |")));
        let shown = row.and_then(|row| row.split('|').next()).map(|cell| cell.trim().trim_matches('`'));
        let default = rest.split('"').nth(1).unwrap_or_default();
        // The page writes `24h0m0s` as `24h`.
        let short = default.strip_suffix("m0s").map_or(default.to_owned(), |start| format!("{start}m"));
        let short = short.strip_suffix("h0m").map_or(short.clone(), |start| format!("{start}h"));
        if let Some(shown) = shown.filter(|shown| rest.contains(", Works,") && *shown != short)
            && !IN_WORDS.contains(&name)
        {
            found.push(format!("--{name}: the default is {short:?}, and the page says {shown:?}"));
        }
    }
    found
}

/// Checks that the errors in the tables of some pages are texts in the product's source. Each error is in the first
/// cell of its row.
fn errors_exist(tree: &Tree) -> Vec<String> {
    const PAGES: [&str; 2] = ["docs/operating/troubleshooting.md", "docs/operating/tls.md"];
    let product = tree.rust().filter(|f| f.path.starts_with("src/"));
    // A string literal can continue on the next line after a backslash. Such lines are joined first.
    let texts: Vec<String> = product.map(|f| f.text.split("\\\n").map(str::trim_start).collect()).collect();
    let rows =
        PAGES.iter().flat_map(|page| (1..).zip(tree.text(page).lines()).map(move |(line, row)| (page, line, row)));
    let errors = rows.filter_map(|(page, line, row)| Some((page, line, row.strip_prefix("| `")?.split('`').next()?)));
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

/// Reports deliberate bugs of `src/mutation.rs` that no `mutation!` uses. The opposite error, an unknown name in a
/// `mutation!`, is found by the compiler.
fn mutations_made(tree: &Tree) -> Vec<String> {
    let zoo = tree.files.iter().find(|f| f.path == "src/mutation.rs").map_or("", |f| f.text.as_str());
    let heads = zoo.lines().filter_map(|line| line.strip_prefix("    ")?.strip_suffix("\" {")?.split_once(" \""));
    let product = || tree.rust().filter(|f| f.path.starts_with("src/") || f.path.starts_with("sim/src/"));
    let unmade = heads.filter(|(variant, _)| !product().any(|f| f.code.contains(&format!("mutation!({variant})"))));
    unmade
        .map(|(variant, name)| format!("src/mutation.rs names {variant} ({name}), which is not used anywhere"))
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

/// The text files of the repository.
#[derive(Default)]
struct Tree {
    files: Vec<File>,
}

struct File {
    /// The path from the repository's root, with `/` as the separator.
    path: String,
    text: String,
    /// The text of a Rust file with comments and literals blanked. Line numbers stay the same.
    code: String,
}

impl Tree {
    fn read(root: &Path) -> Tree {
        let mut tree = Tree::default();
        let mut folders = vec![root.to_path_buf()];
        while let Some(folder) = folders.pop() {
            let mut entries: Vec<_> =
                std::fs::read_dir(&folder).expect("a folder").map(|e| e.expect("an entry").path()).collect();
            entries.sort();
            for path in entries {
                let name = path.file_name().expect("it has one").to_string_lossy().into_owned();
                if path.is_dir() {
                    // These directories hold no source, but the output of cargo and the fuzzer, or the data of
                    // running members.
                    if ![".git", "target", "corpus", "artifacts", "tour"].contains(&name.as_str())
                        && !name.ends_with(".etcd")
                    {
                        folders.push(path);
                    }
                } else if let Ok(text) = std::fs::read_to_string(&path) {
                    let path = path.strip_prefix(root).expect("below the root").to_string_lossy().replace('\\', "/");
                    if !path.ends_with(".log") && path != ".git" {
                        tree.add(&path, &text);
                    }
                }
            }
        }
        tree
    }

    fn add(&mut self, path: &str, text: &str) {
        let code = if path.ends_with(".rs") { blank(text) } else { String::new() };
        self.files.push(File { path: path.to_owned(), text: text.to_owned(), code });
    }

    /// The text of the file at `path`. It is empty if the file does not exist.
    fn text(&self, path: &str) -> &str {
        self.files.iter().find(|file| file.path == path).map_or("", |file| file.text.as_str())
    }

    fn rust(&self) -> impl Iterator<Item = &File> {
        self.files.iter().filter(|file| file.path.ends_with(".rs"))
    }

    /// Whether `path` is a file or a directory with files.
    fn has(&self, path: &str) -> bool {
        self.files
            .iter()
            .any(|f| f.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    }
}

impl File {
    fn code_with(&self, words: &[&str]) -> Vec<String> {
        let lines = (1..).zip(self.code.lines());
        let hits = lines.filter_map(|(line, code)| Some((line, words.iter().find(|word| code.contains(**word))?)));
        hits.map(|(line, word)| format!("{}:{line} has {word}", self.path)).collect()
    }

    /// Every Rust path in the code, such as `std::fs::File`, with the number of its line. `use` trees are expanded.
    fn paths(&self) -> Vec<(usize, Vec<String>)> {
        let tokens = tokens(&self.code);
        let mut paths = Vec::new();
        let mut at = 0;
        while at < tokens.len() {
            let (line, token) = &tokens[at];
            if token == "use" {
                at = use_tree(&tokens, at + 1, &[], &mut paths);
            } else if is_name(token) {
                let mut path = vec![token.clone()];
                let line = *line;
                at += 1;
                while at + 1 < tokens.len() && tokens[at].1 == "::" && is_name(&tokens[at + 1].1) {
                    path.push(tokens[at + 1].1.clone());
                    at += 2;
                }
                paths.push((line, path));
            } else {
                at += 1;
            }
        }
        paths
    }

    /// Converts a Rust path that refers to an item of the library to one that begins at the library's root. Returns
    /// `None` for any other path.
    fn resolve(&self, path: &[String]) -> Option<Vec<String>> {
        let inside = self.path.strip_prefix("src/");
        let mut module: Vec<&str> = inside.unwrap_or_default().trim_end_matches(".rs").split('/').collect();
        if matches!(module.last(), Some(&"mod" | &"lib")) {
            module.pop();
        }
        let mut rest = path;
        match path[0].as_str() {
            "lockstep" => return Some(path[1..].to_vec()),
            "crate" => return inside.map(|_| path[1..].to_vec()),
            "super" | "self" => {}
            _ => return None,
        }
        while let Some("super" | "self") = rest.first().map(String::as_str) {
            if rest[0] == "super" {
                module.pop();
            }
            rest = &rest[1..];
        }
        Some(module.into_iter().map(str::to_owned).chain(rest.iter().cloned()).collect())
    }
}

/// Reads the `use` tree that begins at the token `at`, and adds its paths to `paths`. Returns the index of the
/// token after the tree.
fn use_tree(
    tokens: &[(usize, String)],
    mut at: usize,
    base: &[String],
    paths: &mut Vec<(usize, Vec<String>)>,
) -> usize {
    let mut path = base.to_vec();
    while let Some((line, token)) = tokens.get(at) {
        match token.as_str() {
            "::" => at += 1,
            "{" => {
                at += 1;
                while tokens.get(at).is_some_and(|(_, t)| t != "}") {
                    at = use_tree(tokens, at, &path, paths);
                    at += usize::from(tokens.get(at).is_some_and(|(_, t)| t == ","));
                }
                return at + 1;
            }
            "as" => at += 2,
            name if is_name(name) || name == "*" => {
                if name != "self" || path.is_empty() {
                    path.push(name.to_owned());
                }
                at += 1;
                if tokens.get(at).is_none_or(|(_, t)| t != "::") {
                    paths.push((*line, path.clone()));
                }
            }
            _ => return at,
        }
    }
    at
}

/// Splits code into tokens: identifiers, `::` and single characters, each with the number of its line.
fn tokens(code: &str) -> Vec<(usize, String)> {
    let mut tokens = Vec::new();
    for (line, text) in (1..).zip(code.lines()) {
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            let mut token = c.to_string();
            if is_name(&token) {
                while let Some(more) = chars.next_if(|c| c.is_alphanumeric() || *c == '_') {
                    token.push(more);
                }
            } else if c == ':' && chars.next_if_eq(&':').is_some() {
                token.push(':');
            }
            if c != ' ' {
                tokens.push((line, token));
            }
        }
    }
    tokens
}

fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// Replaces comments, string literals and character literals with spaces. Every line keeps its number.
fn blank(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    // Writes a space for each character from `from` to `end`, but keeps line ends. Returns where to continue.
    let hide = |out: &mut String, from: usize, end: usize| {
        out.extend(chars[from..end.min(chars.len())].iter().map(|c| if *c == '\n' { '\n' } else { ' ' }));
        end.min(chars.len())
    };
    let find = |from: usize, what: &str| {
        let what: Vec<char> = what.chars().collect();
        (from..chars.len()).find(|i| chars[*i..].starts_with(&what)).map_or(chars.len(), |i| i + what.len())
    };
    while at < chars.len() {
        let rest = &chars[at..];
        let is_word = at > 0 && (chars[at - 1].is_alphanumeric() || chars[at - 1] == '_');
        let hashes = rest.iter().skip(1).take_while(|c| **c == '#').count();
        if rest.starts_with(&['/', '/']) {
            let end = rest.iter().position(|c| *c == '\n').map_or(chars.len(), |n| at + n);
            at = hide(&mut out, at, end);
        } else if rest.starts_with(&['/', '*']) {
            at = hide(&mut out, at, find(at + 2, "*/"));
        } else if rest[0] == 'r' && rest.get(1 + hashes) == Some(&'"') && (!is_word || chars[at - 1] == 'b') {
            at = hide(&mut out, at, find(at + hashes + 2, &format!("\"{}", "#".repeat(hashes))));
        } else if rest[0] == '"' {
            let mut end = at + 1;
            while end < chars.len() && chars[end] != '"' {
                end += if chars[end] == '\\' { 2 } else { 1 };
            }
            at = hide(&mut out, at, end + 1);
        } else if rest.starts_with(&['\'', '\\']) {
            at = hide(&mut out, at, find(at + 3, "'"));
        } else if rest[0] == '\'' && rest.get(2) == Some(&'\'') {
            at = hide(&mut out, at, at + 3);
        } else {
            out.push(rest[0]);
            at += 1;
        }
    }
    out
}

/// Resolves a relative link in a file of `folder` to a path from the repository's root.
fn join(folder: &str, link: &str) -> String {
    let mut parts: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}
