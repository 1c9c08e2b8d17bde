//! The simulator with the deliberate bugs, and in `make soak` with madsim: fixed seeds pass, runs are deterministic,
//! and the checkers find bugs.
#![expect(clippy::disallowed_methods, reason = "the program reads real files")]

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use lockstep_testing::skip::skip;
use lockstep_testing::soak::fixed_or;

struct Sim {
    program: PathBuf,
    dir: tempfile::TempDir,
}

impl Sim {
    fn find() -> Option<Sim> {
        let Some(program) = std::env::var_os("LOCKSTEP_INSTRUMENTED_SIM") else {
            skip("the simulator with deliberate bugs is not built (run make sim-test)");
            return None;
        };
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_lockstep-sim"), dir.path().join("plain")).unwrap();
        Some(Sim { program: program.into(), dir })
    }

    /// Returns whether the command has succeeded, and its output.
    fn run(&self, line: &str) -> (bool, String) {
        let ended = Command::new(&self.program).args(line.split(' ')).current_dir(&self.dir).output().unwrap();
        eprint!("{}", String::from_utf8_lossy(&ended.stderr));
        (ended.status.success(), String::from_utf8(ended.stdout).unwrap())
    }

    #[track_caller]
    fn prints(&self, line: &str, is_expected: impl Fn(&str) -> bool) {
        let (_, output) = self.run(line);
        assert!(output.lines().any(is_expected), "{line}: {output}");
    }

    /// Copies a shipped scenario to `file`. The checkers that the mutation does not name take part, too.
    fn load(&self, scenario: &str, mutation: Option<&str>) {
        let text = fs::read_to_string(format!("scenarios/{scenario}.scenario")).unwrap();
        let setting = mutation.map(|mutation| format!("\nmutation {mutation}")).unwrap_or_default();
        fs::write(self.dir.path().join("file"), text.replace("\nuntil ", &format!("{setting}\nuntil "))).unwrap();
    }
}

#[track_caller]
fn succeeds(line: &str) {
    let Some(sim) = Sim::find() else { return };
    let (is_success, output) = sim.run(line);
    assert!(is_success, "{line}: {output}");
}

#[test]
fn a_seed_gives_one_trace_in_both_builds() {
    succeeds("check --seeds 1..4 --until 30s --other ./plain");
    succeeds("check --seeds 2..5 --other ./plain");
}

#[test]
fn fixed_seeds_pass() {
    succeeds(fixed_or("swarm --seeds 1..100", "swarm --seeds 1..600"));
    // A write that has waited for its check comes to an empty gate.
    succeeds("run --seed 319");
}

/// `make mutants` looks for all of them.
#[test]
fn mutants_are_found() {
    succeeds("mutants --id ack-before-fsync,torn-tail-refused,nonce-ignored --seeds 1..100");
    succeeds("mutants --id quota-without-reservation --seeds 1..100");
    succeeds("hunt --id txn-event-twice --starts 2");
}

#[test]
fn episodes_find_what_real_clients_have_met() {
    let Some(sim) = Sim::find() else { return };
    for (options, checker) in [
        ("--episode sessions --mutation no-leader-at-once --seeds 1..8", "no-leader"),
        ("--episode narrow-relays --mutation relay-overloads-link --seeds 1..4", "availability"),
    ] {
        sim.prints(&format!("swarm {options}"), |line| line.contains(&format!("fails: {checker}")));
    }
}

#[test]
fn operators_expose_careless_automation() {
    succeeds("hunt --id histories-mixed,damaged-members-suffice,foreign-caller-ignored,old-copy-forgotten --starts 1");
    let Some(sim) = Sim::find() else { return };
    for (mutation, acts, failure) in [
        ("former-log-replayed", "4s save 3; 4s wal-dir 1,2,3; 9s restore 1,2,3 from 3", "a restore is undone"),
        ("salvage-mixes-histories", "4s save 1; 4s restore 1,2,3 from 1; 12s salvage 1 from 1", "without a cause"),
        ("waiting-counts-as-dead", "4s stop 3; 7s damage-log 1,2; 7s start 3; 11s recover 3", "write is lost"),
        ("stranger-removes", "4s save 1; 4s stop 1,2; 4s force 3; 7s restore 1,2 from 1; 7s start 1,2", "a member"),
        ("stranger-sponsors", "4s save 1; 5s restore 1,2 from 1; 9s damage-log 3", "for another history"),
        (
            "reused-term-unnoticed",
            "4s image 1,2; 4s crash 1,2,3; 9s stop 3; 9s roll-back 1,2; 15s start 3",
            "its leader",
        ),
        // The usual checkers of the restored history find this one.
        ("inherited-lease-stays", "7s save 1; 7s restore 1,2,3 from 1", "expire"),
    ] {
        let lines = String::from_iter(acts.split("; ").map(|act| act.replacen(' ', " operator ", 1) + "\n"));
        // The data check would stop a member with other data, too.
        let head = "members 3\nuntil 37s\ndefaults server\nknob auto_rejoin 1\nknob data_check_ms 0\n";
        fs::write(sim.dir.path().join("file"), head.to_owned() + &lines).unwrap();
        assert!(sim.run("replay file").0, "{acts}");
        sim.prints(&format!("replay file --mutation {mutation}"), |line| {
            line.contains(" fail: ") && line.ends_with(failure)
        });
    }
}

#[test]
fn the_record_of_an_episode_has_its_trace() {
    let Some(sim) = Sim::find() else { return };
    for subject in ["failover", "relays", "repair", "rejoin", "limits", "archive", "operators", "sessions --replicas 2"]
    {
        let (_, run) = sim.run(&format!("run --seed 3 --episode {subject} --record file"));
        let trace = run.lines().find(|line| line.starts_with("trace")).unwrap();
        sim.prints("replay file", |line| line == trace);
    }
}

#[test]
fn coverage_names_the_rules_that_seldom_judge() {
    let Some(sim) = Sim::find() else { return };
    let (is_success, output) = sim.run("coverage --seeds 1..2 --episode failover --knob fault_every_ms=0");
    let is_seldom = |rule: &str| output.contains(&format!("seldom      judged: {rule}"));
    assert!(!is_success && is_seldom("write outlives its leader") && !is_seldom("write answered"), "{output}");
}

#[test]
fn the_mutants_of_the_gallery_fail_as_its_page_says() {
    let Some(sim) = Sim::find() else { return };
    std::os::unix::fs::symlink(fs::canonicalize("../docs/gallery").unwrap(), sim.dir.path().join("gallery")).unwrap();
    let (is_success, output) = sim.run("gallery gallery --check");
    assert!(is_success && output.lines().count() >= 8, "{output}");
}

#[test]
fn a_gallery_keeps_other_rows_and_objects_to_a_mutant_that_passes() {
    let Some(sim) = Sim::find() else { return };
    let page = sim.dir.path().join("README.md");
    for (file, head) in [("a.scenario", "Mutant: `lease-reads`"), ("b.scenario", "Calm")] {
        fs::write(sim.dir.path().join(file), format!("# {head}\nmembers 1\nuntil 2s\nload put every 1s")).unwrap();
    }
    assert!(!sim.run("gallery .").0 && !sim.run("gallery . --check").0);
    let text = format!("Introduction\n{}| etcd | 1.0 | 99 | 0 | ok |\n", fs::read_to_string(&page).unwrap());
    fs::write(&page, &text).unwrap();
    assert!(sim.run("gallery . --only b").0);
    assert_eq!((text.matches("| simulator").count(), fs::read_to_string(&page).unwrap()), (3, text));
}

#[test]
fn scenarios_fail_with_the_bugs_that_they_are_about() {
    let Some(sim) = Sim::find() else { return };
    for (scenario, mutation, checker) in [
        ("cloudflare-2020", "no-pre-vote", "availability: needless elections"),
        ("crash-between-append-and-fsync", "ack-before-fsync", "state-machine-safety"),
        ("etcd-19179", "lone-tombstone-compacted", "watch-streams"),
        ("figure-8", "commit-of-old-term", "leader-completeness"),
        ("appends-lost-heartbeats-pass", "idle-leader-stays", "availability"),
        ("replica-beside-old-leader", "replica-confirms-read", "stale-reads"),
        ("members-rejoin", "twin-replaces-member", "healing"),
        ("first-helper-is-down", "only-first-peer-asked", "healing"),
        ("first-helper-is-down", "sound-log-given-up", "healing"),
        ("two-empty-members", "silence-founds", "healing"),
        ("failed-fsync-is-no-damage", "any-error-is-damage", "healing"),
        ("hung-leader-disk", "stalled-leader-stays", "availability"),
        ("hung-leader-disk-loses-leases", "stalled-leader-stays", "availability"),
        ("hung-leader-disk-stops-writes", "stalled-leader-stays", "availability"),
    ] {
        sim.load(scenario, Some(mutation));
        sim.prints("replay file", |line| line.starts_with("verdict") && line.contains(&format!(" fail: {checker}")));
    }
    sim.load("etcd-20418", None);
    sim.prints("replay file", |line| line.contains("expected ") && line.ends_with(": it does"));
}

#[test]
fn the_tutorial_finds_its_stale_read() {
    let Some(sim) = Sim::find() else { return };
    let page = fs::read_to_string("../docs/internals/simulator.md").unwrap();
    let scenario = page.split("```").filter_map(|it| it.strip_prefix("text\n")).find(|it| it.contains("\nuntil "));
    fs::write(sim.dir.path().join("file"), scenario.unwrap()).unwrap();
    sim.prints("replay file", |line| line == "verdict     ok");
    sim.prints("replay file --mutation lease-reads", |line| line.ends_with("fail: stale-reads: stale read"));
}

/// The first scenario once shrank to two members and a wipe, which needed no bug to break a rule.
#[test]
fn a_shrunk_scenario_needs_its_bug() {
    let Some(sim) = Sim::find() else { return };
    let small = sim.dir.path().join("small");
    sim.load("wiped-member", None);
    for (checkers, failure) in [("all", "admission: a member takes part twice"), ("clients", "stale-reads: stale read")]
    {
        let options = format!("file --mutation wiped-member-unguarded --checkers {checkers}");
        sim.prints(&format!("replay {options}"), |line| line.ends_with(&format!("fail: {failure}")));
        assert!(sim.run(&format!("explain {options} --pictures pictures")).0);
        assert!(fs::read_to_string(sim.dir.path().join("pictures/summary.svg")).unwrap().contains(failure));
        sim.prints(&format!("shrink {options} -o small --budget 10s"), |line| line.ends_with(failure));
        sim.prints("replay small", |line| line.ends_with(&format!("fail: {failure}")));
        fs::write(&small, fs::read_to_string(&small).unwrap().replace("mutation ", "# mutation ")).unwrap();
        sim.prints("replay small", |line| line == "verdict     ok");
    }
}

#[test]
fn an_explanation_shows_the_cause() {
    let Some(sim) = Sim::find() else { return };
    sim.load("appends-lost-heartbeats-pass", Some("idle-leader-stays"));
    sim.prints("explain file --text", |line| line.contains("at 3: put ") && line.contains("timed out"));
    sim.load("figure-8", Some("commit-of-old-term"));
    let (is_success, output) = sim.run("explain file --pictures pictures");
    assert!(is_success, "{output}");
    let picture = fs::read_to_string(sim.dir.path().join("pictures/cause.svg")).unwrap();
    assert!(picture.contains("3-&gt;1 MsgAppResp Term:4"));
}

#[test]
fn porcupine_agrees_with_the_checkers() {
    let Some(sim) = Sim::find() else { return };
    match Command::new("python3").arg("../tests/conformance/porcupine.py").arg(&sim.program).status() {
        Ok(status) => assert!(status.success()),
        Err(_) => skip("python3 is missing (run .ci/oracles)"),
    }
}
