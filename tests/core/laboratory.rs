//! Loads, roles, conditions and expectations in scenarios, with their figures, pictures and exports.

use lockstep_sim::explain::{focus, paper};
use lockstep_sim::export;
use lockstep_sim::program::main_with;
use lockstep_sim::report::{Run, Verdict};
use lockstep_sim::scenario::Scenario;
use lockstep_sim::world::{Options, Plugins, Script, run_with};
use lockstep_testing::soak;
use proptest::prelude::*;

/// The lines of scenarios, separated by `;`, which state what must come of them.
#[rustfmt::skip]
const PASSING: &[&str] = &[
    "load put every 100ms at 3; 1s rolling-restart leader,followers down 1s up 2s; expect elections above 0",
    "load put every 100ms; expect gap below 10ms; expect answered above 99.9%; expect elections below 1; 1s expect 1 leads",
    "load put every 100ms; 1s isolate leader for 9s; expect gap above 900ms; expect gap below 5s; expect gap above 8s at 1",
    "load put every 100ms at 1 failover; 1s isolate 1 for 9s; expect gap below 5s",
    "load put every 100ms at 1 failover; 1s cut-clients 1 for 9s; expect gap above 2s; expect gap below 2.2s; expect elections below 1",
    "load put every 100ms; load get every 100ms; 1s drop 1->* MsgApp for 1s; expect gap above 900ms",
    "load put every 100ms; 1s move-leader 2; when 2 leads wait 1s move-leader follower2; 1.5s expect 2 leads; 3s expect 3 leads",
    "load put every 100ms; 1s kill 1 for 8s; when leader changes isolate leader for 4s; expect gap above 5s",
    "load put every 100ms; 1s move-leader 3; 1s after MsgVote to 2 pause receiver for 4s; expect gap above 3s at 2",
    "load put every 100ms; 1s flap follower down 1s up 1s for 8s; expect answered below 80% at 2; expect gap below 1.3s at 2",
    "load put every 100ms at 1 bytes 1000; 1s bandwidth 1->* 20000 bytes/s for 5s; expect p99 above 50ms; expect p99 below 100ms",
    "knob election_ms 4000; load put every 100ms; 1s crash 1 for 9s; expect gap above 3.5s",
    "knob heartbeat_ms 10; knob election_ms 100; load put every 20ms; 1s crash 1 for 9s; expect gap below 600ms",
    "knob pre_vote 0; load put every 100ms; 1s isolate 3 for 7s; expect elections above 2",
    "knob pre_vote 0 at 3; load put every 100ms; 1s isolate 3 for 7s; expect elections above 2",
    "knob pre_vote 0 at 2; 1s knob pre_vote 0 at 3; load put every 100ms; 2s isolate 3 for 7s; expect elections below 1",
    "1s knob pre_vote 0 at follower2; 1.5s restart 3 for 100ms; load put every 100ms; 2s isolate 3 for 7s; expect elections above 2",
    "knob election_ms 4000 at 2,3; load put every 100ms; 1s isolate 1 for 9s; expect gap above 3.5s",
    "load kubernetes every 20ms failover; 1s kill leader for 1s; 5s isolate follower for 2s; expect answered above 80%",
];

#[rustfmt::skip]
const REFUSED: &[(&str, &str)] = &[
    ("expect reached the moon", "is no message like MsgSnap"),
    ("1s rolling-restart 1,4 down 1s up 1s", "4"),
    ("load frogs every 1s", "line 3: there is no workload \"frogs\"; there are: put get kubernetes"),
    ("load put every 1us", "at most every 1ms"),
    ("load put every 1ms bytes 60000", "the loads may send 200000 requests"),
    ("load put every 1s at 4", "4 is not from 1 to 3"),
    ("isolate leader for 1s", "say when, like `3s isolate"),
    ("1s isolate follower3 for 1s", "this cluster has no follower3"),
    ("1s kill sender for 1s", "sender needs a condition"),
    ("when 2 leads when 3 leads kill 1 for 1s", "at most one condition"),
    ("when it rains kill 1 for 1s", "say `when 2 leads`"),
    ("1s flap 1 down 1us up 1us for 9s", "flaps at most"),
    ("expect answered above 0.9", "a share is like 90%"),
    ("load put every 1s; 11s expect 3 leads", "the time for faults ends at 10s"),
    ("load put every 1s; 11s isolate 1 for 1s", "the time for faults ends at 10s"),
    ("1s kill followers for 1s", "\"2,3\" are several: name one"),
    ("load put every 1s at followers bytes x", "\"x\" is not a number"),
    ("1s add 4 by 1", "need `knob spares`"),
    ("1s kill 1 for 1s #now", "a comment needs a blank"),
    ("knob election_ms 100 at 2", "`knob election_ms 100 at 2`: election_ms (100) must be at least"),
    ("knob clients 2 at 1", "members cannot differ in \"clients\", only in: election_ms"),
    ("knob pre_vote 2 at 1", "line 3: pre_vote is from 0 to 1"),
    ("knob pre_vote 0 at 4", "4 is not from 1 to 3"),
    ("knob pre_vote 0 at leader", "no roles before their first start"),
    ("knob election_ms 100", "must be at least 5 times heartbeat_ms"),
];

fn parse(lines: &str) -> Result<Scenario, String> {
    Scenario::parse(&format!("members 3\nuntil 10s\n{}", lines.replace(';', "\n")))
}

fn play(scenario: Scenario) -> Run {
    run_with(Script::Scenario(scenario), Options { keep_timeline: true, ..Options::default() }, Plugins::default())
}

fn gallery(name: &str) -> String {
    format!("{}/../../docs/gallery/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn program(command: &str, file: &str, options: &str) -> String {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let code = main_with([command, file].into_iter().chain(options.split(' ')), &mut out, &mut err);
    assert_eq!(code, 0, "{file}: {}", String::from_utf8_lossy(&[err, out].concat()));
    String::from_utf8(out).unwrap()
}

#[test]
fn each_line_has_its_effect_and_its_record_replays() {
    for lines in PASSING {
        let report = play(parse(lines).expect(lines)).report;
        assert_eq!((&report.verdict, &report.notes), (&Verdict::Ok, &Vec::new()), "{lines}");
        let again = play(Scenario::parse(&report.scenario.to_string()).expect(lines)).report;
        assert_eq!(again.trace_hash, report.trace_hash, "{lines}");
    }
}

#[test]
fn what_is_not_met_is_named() {
    for (lines, signature) in [
        ("load put every 100ms; 1s one-way *->* for 9s; expect gap below 4s", "expect: gap"),
        ("expect gap below 4s", "expect: gap"),
        ("3s expect 2 leads", "expect: leader"),
        ("expect reached MsgSnap", "expect: reached"),
        ("expect reached snapshot accepted from the leader", "expect: reached"),
    ] {
        assert_eq!(play(parse(lines).unwrap()).report.verdict.signature().as_deref(), Some(signature), "{lines}");
    }
    let notes = play(parse("when 3 leads kill 3 for 1s").unwrap()).report.notes;
    assert_eq!(notes, ["the condition of `kill 3 for 1s` was never met"]);
    let report = play(parse("3s promote 2 by 1; 3s expect 2 leads; expect elections above 5").unwrap()).report;
    assert!(
        report.notes.concat().contains("`promote 2 by 1` had no effect: etcdserver: can only"),
        "{:?}",
        report.notes
    );
    assert_eq!(format!("{:?}", report.verdict).matches("is not met").count(), 2);
}

#[test]
fn wrong_lines_are_refused_with_their_cause() {
    for (lines, cause) in REFUSED {
        let error = parse(lines).expect_err(lines);
        assert!(error.contains(cause), "{lines}: {error}");
    }
}

#[test]
fn the_gallery_passes() {
    let files = std::fs::read_dir(gallery("")).unwrap().map(|entry| entry.unwrap().path().display().to_string());
    let passed = files.filter(|file| file.ends_with(".scenario")).map(|file| program("replay", &file, "--json"));
    assert!(passed.filter(|json| json.contains("\"longest_gap_ms\":")).count() >= 15);
}

#[test]
fn a_result_names_snapshots_and_unused_lines() {
    let folder = tempfile::tempdir().unwrap();
    let lines = "members 3; until 8s; knob log_slack_entries 10; load put every 50ms at 1; 1s isolate 3 for 5s; \
                 expect reached MsgSnap; when 3 leads kill 3 for 1s";
    let file = folder.path().join("a.scenario");
    std::fs::write(&file, lines.replace(';', "\n")).unwrap();
    let (file, folder) = (file.to_str().unwrap(), folder.path().to_str().unwrap());
    let json = program("replay", file, "--json");
    assert!(json.contains(r#""snapshots":1,"notes":["the condition of `kill 3 for 1s` was never met"]"#), "{json}");
    assert!(program("explain", file, "--text").contains("1 sends 3 a snapshot"));
    let text = program("replay", folder, "--jobs 1");
    assert!(text.contains("snapshots   1 sent") && text.ends_with("scenarios   1: 0 did not pass\n"), "{text}");
}

#[test]
fn a_run_with_an_operator_gives_no_figures() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a.scenario");
    std::fs::write(&file, "members 3\nuntil 9s\n2s operator crash 1,2,3").unwrap();
    for (options, part) in [
        ("--json", r#""longest_gap_ms":null"#),
        ("--json", r#""elections":null,"leases_lost":null,"members":{},"snapshots":null"#),
        ("--csv", ",ok,all,,,,,,,,\n"),
        ("--seed 1", "figures     not counted"),
        ("--seeds 1..1", "figures     not counted"),
    ] {
        let output = program("replay", file.to_str().unwrap(), options);
        assert!(output.contains(part), "{output}");
    }
}

#[test]
fn a_sweep_shows_what_check_quorum_is_for_and_a_seed_repeats_its_run() {
    let file = gallery("howard-abraham-stuck-leader.scenario");
    let csv = program("sweep", &file, "--knob check_quorum=0,1 --seeds 1..2 --csv");
    assert!(csv.starts_with("check_quorum,seed,verdict,member,asked,answered,longest_gap_ms,"), "{csv}");
    let rows = csv.lines().filter(|row| row.contains(",ok,all,"));
    let gaps_ms: Vec<u64> = rows.map(|row| row.split(',').nth(6).unwrap().parse().unwrap()).collect();
    assert!(gaps_ms[0] > gaps_ms[2] && gaps_ms[1] > gaps_ms[3] && gaps_ms[2] != gaps_ms[3], "{csv}");
    assert!(program("replay", &file, "--seeds 1..2 --json").ends_with(&program("replay", &file, "--seed 2 --json")));
}

#[test]
fn pictures_and_exports_show_the_run_and_keep_text_as_text() {
    let run = play(
        parse("2s isolate 1 for 4s; 2.1s client 1 at leader put leader <\">; 5s client 1 at 2 get leader").unwrap(),
    );
    let timeline = run.report.timeline.as_ref().unwrap();
    for (text, part) in [
        (paper::reach(&run), "2.00 s to 6.00 s"),
        (paper::answers(&run), "1 of 2 in all, longest gap 2.00 s"),
        (paper::logs(&run), "newest leader 2"),
        (paper::cause(&run), "2-&gt;3 MsgVote Term:3"),
        (export::jepsen(timeline), r#":type :info, :process 0, :f :txn, :value [[:w "leader" "<\">"]]}"#),
        (export::jepsen(timeline), r#":type :ok, :process 1, :f :txn, :value [[:r "leader" nil]]}"#),
        (export::shiviz(timeline), "\nmember2 {\"member1\":1,\"member2\":1}\n"),
    ] {
        assert!(text.contains(part), "{part} is not in {text:.9000}");
        assert!(!text.starts_with("<svg") || !text.contains("<\\\">"), "{text}");
    }
}

#[test]
fn pictures_show_a_late_outage_with_its_cause() {
    // Member 3 ignores pre-votes as long as its long timeout lets it believe in the dead leader.
    let lines = "knob election_ms 4000 at 3; load put every 100ms; expect gap below 3s; \
                 0.5s flap 2|3 down 200ms up 200ms for 3s; 5s crash 1 for 5s";
    let run = play(parse(lines).unwrap());
    let (reach, cause) = (paper::reach(&run), paper::cause(&run));
    assert!(reach.contains(">5.00 s to "), "{reach}");
    assert!(cause.contains("no answer: 2-&gt;3 MsgPreVote") && !cause.contains("lost: 2-&gt;1"), "{cause}");
    let (from_us, to_us) = run.figures.all.gap_us;
    assert_eq!(focus(&run.report), (from_us - (to_us - from_us) / 8, to_us + (to_us - from_us) / 8));

    let reach = paper::reach(&play(parse("load put every 100ms; 1s move-leader 2").unwrap()));
    assert!(reach.contains("0.00 s to 20.00 s"), "a transfer takes no member down: {reach}");
}

proptest! {
    #![proptest_config(soak::property(2_000, 45))]

    #[test]
    fn a_changed_line_is_refused_or_read_back(case in 0..PASSING.len(), changes: [(usize, usize); 2]) {
        let known = PASSING.iter().flat_map(|lines| lines.split(' '));
        let known: Vec<&str> = known.chain(["", "0", "18446744073709551615", "follower0", "é", "86400s"]).collect();
        let mut words: Vec<&str> = PASSING[case].split(' ').collect();
        for (at, word) in changes.map(|(at, word)| (at % words.len(), word % known.len())) {
            words[at] = known[word];
            if let Ok(printed) = parse(&words.join(" ")).map(|scenario| scenario.to_string()) {
                prop_assert_eq!(Scenario::parse(&printed).map(|again| again.to_string()), Ok(printed));
            }
        }
    }
}
