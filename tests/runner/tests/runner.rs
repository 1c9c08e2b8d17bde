//! The runner, with a shell script in place of a test program.

use std::fs;
use std::process::{Command, Stdio};

use lockstep_testing::wait::eventually;
use serde_json::json;

/// What a test does depends on the beginning of its name. Each test notes its start and its end in `events`.
const PROGRAM: &str = r#"#!/bin/sh
if [ "$1" = --list ]; then printf '%s: test\n' $TESTS; exit; fi
echo "+$2" >>events
case $2 in
fails) echo "thread panicked at here"; echo "the cause"; exit 101 ;;
exits) exit 0 ;;
quick*) echo "$2=$LOCKSTEP_FIRST_TIER" >>tier ;;
skips) echo "SKIPPED skips: a reason" ;;
hangs) mkdir "$TMPDIR/cluster"; echo "last words" >"$TMPDIR/cluster/m0.log"; sleep 600 & echo $! >server; wait ;;
leaks) sleep 600 & echo $! >server ;;
meets*) : >"$2"; until [ -e meets1 ] && [ -e meets2 ]; do sleep 0.01; done ;;
*) sleep 0.1 ;;
esac
echo "-$2" >>events
echo "test result: ok. 1 passed"
"#;

struct Suite {
    dir: tempfile::TempDir,
    runner: Command,
}

impl Suite {
    fn new(tests: &str, weights: &str) -> Suite {
        let dir = tempfile::tempdir().unwrap();
        let built = json!({
            "profile": { "test": true },
            "target": { "name": "fake", "kind": ["test"] },
            "executable": dir.path().join("fake"),
            "manifest_path": dir.path().join("Cargo.toml"),
        });
        let files = [
            ("script", PROGRAM),
            ("Cargo.toml", ""),
            ("weights", weights),
            ("tiers", ""),
            ("built", &built.to_string()),
        ];
        files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
        // A file that this process has written could still be open in a child of another test, and would not run.
        assert!(Command::new("install").args(["script", "fake"]).current_dir(&dir).status().unwrap().success());
        let mut runner = Command::new(env!("CARGO_BIN_EXE_test-runner"));
        runner.args(["--built=built", "--weights=weights", "--tiers=tiers", "--permits=4"]);
        runner.current_dir(&dir).env("TESTS", tests).env("TMPDIR", dir.path());
        Suite { dir, runner }
    }

    #[track_caller]
    fn run(&mut self, args: &[&str], code: i32, expected: &[&str]) {
        let ended = self.runner.args(args).output().unwrap();
        let output = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
        assert_eq!(ended.status.code(), Some(code), "{output}");
        expected.iter().for_each(|text| assert!(output.contains(text), "no {text:?} in {output}"));
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    fn assert_server_ends(&self) {
        let stat = format!("/proc/{}/stat", self.file("server").trim().parse::<u32>().unwrap());
        eventually("the server ends", || fs::read_to_string(&stat).ok().is_none_or(|stat| stat.contains(") Z")));
    }
}

#[test]
fn tests_never_hold_more_permits_than_there_are() {
    let tests = "meets1 meets2 a b c flood1 d big1 big2 e flood2 f";
    let mut suite = Suite::new(tests, "fake = { alone = ['flood'], heavy = ['big'] }");
    suite.run(&[], 0, &["12 passed; 0 failed"]);
    let events = suite.file("events");
    let mut held = 0;
    for (sign, name) in events.lines().map(|line| line.split_at(1)) {
        let permits = match name {
            "flood1" | "flood2" => 4,
            "big1" | "big2" => 3,
            _ => 1,
        };
        held += if sign == "+" { permits } else { -permits };
        assert!(held <= 4, "{events}");
    }
    assert_eq!(events.lines().count(), 24);
}

#[test]
fn a_failed_test_is_named_at_the_end_and_not_repeated() {
    let mut suite = Suite::new("fails passes skips", "");
    let end = "the cause\n    the test's files are in";
    suite.run(&[], 1, &[end, "failures:\n    fails\n\n1 of the tests were skipped", "1 passed; 1 failed; 1 ignored"]);
    assert_eq!(suite.file("events").matches("+fails").count(), 1);
}

#[test]
fn a_skipped_test_neither_passes_nor_fails() {
    Suite::new("skips", "").run(&[], 0, &["test skips ... ignored", "ok. 0 passed; 0 failed; 1 ignored", "  fake\n"]);
}

#[test]
fn each_test_is_in_one_tier() {
    for (tier, tests, variable) in
        [("first", &["quick1"][..], "quick1=1\n"), ("rest", &["quick2", "slow"], "quick2=\n")]
    {
        let mut suite = Suite::new("quick1 quick2 slow", "");
        fs::write(suite.dir.path().join("tiers"), "fake = { first = ['quick'], except = ['quick2'] }").unwrap();
        suite.run(&["--tier", tier], 0, &[&format!("ok. {} passed", tests.len())]);
        assert!(tests.iter().all(|test| suite.file("events").contains(test)));
        assert_eq!(suite.file("tier"), variable);
    }
}

#[test]
fn a_tier_needs_all_its_programs() {
    let mut suite = Suite::new("a", "");
    fs::write(suite.dir.path().join("tiers"), "fake.first = ['']\nother.first = ['']").unwrap();
    suite.run(&["--tier=first"], 2, &["other was not built"]);
}

#[test]
fn an_exit_in_the_middle_of_a_test_is_a_failure() {
    Suite::new("exits", "").run(&[], 1, &["exits has ended without a verdict"]);
}

#[test]
fn a_program_without_a_harness_is_one_test() {
    let mut suite = Suite::new("a b", "");
    fs::write(suite.dir.path().join("Cargo.toml"), "test = [{ name = 'fake', harness = false }]").unwrap();
    suite.run(&[], 0, &["test fake ... ok", " 1 passed"]);
}

#[test]
fn a_hung_test_fails_with_the_logs_of_its_servers() {
    let mut suite = Suite::new("hangs", "");
    suite.run(&["--time-limit=10"], 1, &["hangs has not ended within 10s", "m0.log:\n    last words"]);
    suite.assert_server_ends();
}

#[test]
fn no_server_outlives_its_test() {
    let mut suite = Suite::new("leaks", "");
    suite.run(&[], 0, &[]);
    suite.assert_server_ends();
}

#[test]
fn an_interrupted_run_fails_and_ends_its_tests() {
    for (signal, code) in [(libc::SIGTERM, Some(1)), (libc::SIGKILL, None)] {
        let mut suite = Suite::new("hangs", "");
        let mut runner = suite.runner.stdout(Stdio::null()).spawn().unwrap();
        eventually("the server runs", || !suite.file("server").is_empty());
        // SAFETY: kill(2) accesses no memory of this process.
        unsafe { libc::kill(runner.id() as libc::pid_t, signal) };
        assert_eq!(runner.wait().unwrap().code(), code);
        suite.assert_server_ends();
    }
}

#[test]
fn weights_and_filters_must_match_a_test() {
    Suite::new("a", "fake.alone = ['renamed']").run(&[], 2, &["fake has no test renamed"]);
    Suite::new("a", "fake.lonely = ['a']").run(&[], 2, &["unknown field `lonely`"]);
    Suite::new("a", "").run(&["a", "b"], 2, &["no test matches \"b\""]);
    Suite::new("a b", "").run(&["b"], 0, &["test b ... ok", "1 filtered out"]);
}
