//! Runs with a command: `--run`.

use std::fs;

use lockstep_testing::wait::eventually;

use super::{Bench, etcd, lockstepd, send};

const SHORT: &str = "members 1; until 1s; load put every 100ms";
/// Leaves its process group, and has the run's folder in its command line, by which `Bench` finds it.
const DAEMON: &str =
    r#"(setsid sh -c 'touch runs; while sleep 1; do :; done' "$PWD" &); until [ -e runs ]; do sleep 0.1; done"#;

fn bench(lines: &str, command: &str) -> Bench {
    let mut bench = Bench::new(lines);
    bench.1 = Some(format!("PATH='{}':$PATH; {command}", lockstepd().parent().unwrap().display()));
    bench
}

fn read(bench: &Bench, path: &str) -> String {
    fs::read_to_string(bench.0.path().join(path)).unwrap()
}

#[test]
fn each_end_of_a_command_has_its_verdict_and_leaves_nothing() {
    let daemon_hangs = format!("trap '' TERM; {DAEMON}; sleep 1000");
    for (command, args, code, part) in [
        ("true", "file", 0, "verdict     ok"),
        ("echo why >&2; exit 3", "file", 1, "exit status: 3\n            > why"),
        ("kill -9 0", "file", 1, "signal: 9"),
        ("no-such-program", "file", 1, "fail: command: cannot be started"),
        ("no-such-program", "--seeds 1..1000", 1, "seeds       1: 0 passed, 1 failed"),
        (DAEMON, "file", 1, "fail: command: leaves children"),
        (&daemon_hangs, "file --run-limit 1s", 1, "fail: command: hangs"),
        ("yes", "file --run-limit 1s --ready go", 1, "fail: command: never ready"),
        ("true", "file --ready go", 1, "fail: command: never ready"),
    ] {
        bench(SHORT, command).check(&[lockstepd()], args, code, part);
    }
    let late = "members 1; until 9s; load get every 1s; 8s pause 1 for 100ms";
    bench(late, "echo go").check(&[lockstepd()], "file --ready go", 1, "fail: command: ends early");
}

#[test]
fn a_command_finds_the_cluster_and_its_output_stays_text() {
    // The compaction and the strange keys must not confuse the checkers. A login has only the time of a dial.
    let command = r#"set -e; export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s; echo '<b>go</b>'
        lockstepctl put "$(printf '\377\n.')" v
        lockstepctl put a b; ETCDCTL_USER=root lockstepctl compact 3; lockstepctl del a; echo "$LOCKSTEP_SECONDS s""#;
    let bench = bench("members 3; until 2s; load put every 100ms", command);
    bench.check(&[lockstepd()], "file --tls --users --ready go --save out", 0, "verdict     ok");
    assert_eq!(read(&bench, "out/command.log"), "<b>go</b>\nOK\nOK\ncompacted revision 3\n1\n2 s\n");
    let page = read(&bench, "out/run.html");
    assert!(page.contains("<td>&lt;b&gt;go&lt;/b&gt;") && !page.contains("<b>"));
}

#[test]
fn a_command_is_cut_off_like_other_clients() {
    let command = "lockstepctl --command-timeout=60s put a b && echo go; \
                   while lockstepctl --command-timeout=3s put a b; do :; done; echo cut off; exit 7";
    let bench = bench("members 1; until 900s; load get every 1s; 0s cut-clients 1 for 900s", command);
    bench.check(&[lockstepd()], "file --ready go", 1, "> cut off");
}

#[test]
fn a_failed_seed_is_saved_with_the_command_that_repeats_it() {
    let bench = bench("", "exit 1");
    bench.check(&[lockstepd()], "--seeds 5", 1, "again       lockstep-sim real failures/seed-5/run.scenario --server");
    bench.check(&[lockstepd()], "failures/seed-5/run.scenario", 1, "fail: command: fails");
}

#[test]
fn no_signal_leaves_a_command_behind() {
    for signal in [libc::SIGTERM, libc::SIGKILL] {
        let bench = bench("members 1; until 900s", &format!("{DAEMON}; sleep 1000"));
        let mut lab = bench.command(&[lockstepd()], "file").spawn().unwrap();
        eventually("the daemon runs", || bench.0.path().join("runs").exists());
        send(&lab, signal);
        assert!(!lab.wait().unwrap().success());
        eventually("nothing runs", || bench.processes() == 0);
    }
}

#[test]
fn an_etcd_that_exits_on_a_full_disk_returns_afterwards() {
    let Some(etcd) = etcd("3.7.5") else { return };
    let bench = Bench::new("members 1; until 5s; load put every 50ms; 0.5s full 1 after 0 for 4s; expect gap above 1s");
    bench.check(&[etcd], "file --save out", 0, "verdict     ok");
    assert!(read(&bench, "out/member-1.log").contains("no space left on device"));
}

#[test]
fn a_paused_command_loses_its_lease_and_the_verdict_names_the_fault() {
    let command = "id=$(lockstepctl lease grant 2 | cut -d' ' -f2); lockstepctl put --lease $id held v; echo go; \
                   lockstepctl lease keep-alive $id; exit 3";
    let lines = "members 1; until 900s; load get every 1s; 0s pause-command for 6s; 1s slow-disk 1 by 1ms for 899s";
    let bench = bench(lines, command);
    let said = "with exit status: 3, during `slow-disk 1 by 1ms for 899s`";
    bench.check(&[lockstepd()], "file --ready go --save out", 1, said);
    assert!(read(&bench, "out/run.trace").contains("1 has let 1 leases expire"));
    let page = read(&bench, "out/run.html");
    assert!(page.contains("put held v at revision 2") && page.contains(" holds held") && !page.contains(r#","read","#));
}

#[test]
fn watches_that_a_compaction_cancels_are_counted() {
    let watch = r#"{"create_request":{"key":"YQ==","start_revision":1}}"#;
    let command = format!(
        "export ETCDCTL_COMMAND_TIMEOUT=60s; lockstepctl put a 1; lockstepctl put a 2; echo go; \
         while lockstepctl get a --rev 2; do sleep 0.2; done; lockstepctl watch a --rev 1; \
         python3 -c 'import sys, urllib.request as r; any(b\"compact\" in it for it in r.urlopen(sys.argv[1], \
         sys.argv[2].encode()))' $ETCDCTL_ENDPOINTS/v3/watch '{watch}'"
    );
    let bench = bench("members 1; until 3s; load get every 1s; 2s compact 1", &command);
    bench.check(&[lockstepd()], "file --ready go", 0, "command     cancelled watches: 2, expired leases: 0");
}
