//! Draws scenarios from seeds, and plays them. A seed fixes the scenario, but not the timing of real processes.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use lockstep_sim::program::{Artifacts, Seeds};
use lockstep_sim::random::{Purpose, Random};
use lockstep_sim::report::Verdict;
use lockstep_sim::scenario::Scenario;

use crate::args::{Args, print, verdict};
use crate::command::CANNOT_START;
use crate::record::LAGGED;
use crate::setup::Setup;
use crate::{jobs, play};

const UNTIL_MS: u64 = 20_000;
/// With this flag, a lockstepd that was away needs a snapshot. An etcd still keeps 5,000 entries.
const SHORT_LOG: &str = "--snapshot-count=20";
const WORKLOADS: [&str; 9] =
    ["shared", "cas", "bank", "ranges", "deletes", "serializable", "compaction", "watch", "lease"];
/// `$` is a member. Each line gets a duration.
const FAULTS: &[&str] = &[
    "isolate $",
    "split leader|follower",
    "one-way $->*",
    "one-way *->$",
    "half-open $->*",
    "clog *->$",
    "flap $ down 300ms up 400ms",
    "latency $->* by 150ms",
    "bandwidth $->* 8000 bytes/s",
    "loss *->* 100 permille",
    "drop-large $->* above 100 bytes",
    "cut-clients $",
    "kill $",
    "kill $",
    "restart $",
    "pause $",
    "pause $",
    "stall $ log",
    "stall $ disk",
    "slow-disk $ by 100ms",
    "after MsgVote kill receiver",
    "when leader changes isolate leader",
];
/// The faults for an application. They last long enough for its leases to end.
const COMMAND_FAULTS: &[&str] = &[
    "kill $",
    "restart $",
    "pause $",
    "isolate $",
    "split leader|follower",
    "one-way *->*",
    "one-way *->$",
    "cut-clients $",
    "cut-clients 1,2,3",
    "pause-command",
    "pause-command",
    "full $ after 0",
    "stall $ disk",
    "slow-disk $ by 200ms",
];
const COMMAND_UNTIL_MS: u64 = 30_000;
/// A seed has at most one of these, because no fault budget protects real members.
const DAMAGES: [&str; 4] =
    ["wipe $", "wipe $", "corrupt $ member/wal/0000000000000001.seg 700 by 16", "corrupt $ member/snap/db 20 by 1"];

pub(crate) fn run(args: &Args, seeds: Seeds) -> Result<bool, String> {
    let began = Instant::now();
    let has_time = |seed: &u64| *seed == seeds.first || args.budget.is_none_or(|budget| began.elapsed() < budget);
    let lacks_command = AtomicBool::new(false);
    let is_due = |seed: &u64| has_time(seed) && !lacks_command.load(Ordering::Relaxed);
    let has_command = args.setup.command.run.is_some();
    let save = args.save.clone().or(has_command.then(|| PathBuf::from("failures")));
    let verdicts = jobs::each((seeds.first..=seeds.last).take_while(is_due), args.jobs, |seed, clear_bar| {
        let short_log = (seed & 4 != 0).then(|| SHORT_LOG.to_owned());
        let setup = Setup {
            flags: short_log.into_iter().chain(args.setup.flags.clone()).collect(),
            // A command may support neither.
            tls: args.setup.tls || seed & 1 != 0 && !has_command,
            users: args.setup.users || seed & 2 != 0 && !has_command,
            ..args.setup.clone()
        };
        let mut options = [(setup.tls, " --tls"), (setup.users, " --users"), (args.replica, " --replica")]
            .map(|(is_on, flag)| if is_on { flag } else { "" })
            .concat();
        if !setup.flags.is_empty() {
            options += &format!(" -- {}", setup.flags.join(" "));
        }
        let is_lockstepd = |server: &PathBuf| server.ends_with("lockstepd");
        let can_repair = setup.servers.iter().all(is_lockstepd) && (setup.tls || !setup.users);
        let drawn = if has_command { draw_for_command(seed) } else { draw(seed, can_repair, args.replica) };
        let text = format!("# lockstep-sim real --seeds {seed}{options}\n{drawn}");
        let mut scenario = Scenario::parse(&text)?.with_knobs(&args.knobs)?;
        let folder = save.as_ref().map(|folder| folder.join(format!("seed-{seed}")));
        let again = folder.as_ref().map(|folder| setup.command_line(&folder.join("run.scenario"), &[]));
        scenario.head.extend(again.clone());
        let played = play::play(&scenario, &setup, false)?;
        let (run, word) = (&played.run, played.run.report.verdict.word());
        if matches!(run.report.verdict, Verdict::Fail { place: CANNOT_START, .. }) {
            lacks_command.store(true, Ordering::Relaxed);
        } else if let Some(folder) = folder.filter(|_| word != "ok") {
            played.save(&folder)?;
        }
        let again = again.filter(|_| word != "ok" && !lacks_command.load(Ordering::Relaxed));
        let export = args.artifacts.export.as_ref().map(|folder| folder.join(format!("seed-{seed}")));
        let artifacts = Artifacts { pictures: None, export };
        artifacts.prepare().and_then(|()| artifacts.write("run", run))?;
        clear_bar();
        args.report(Some(seed), &played, |out| {
            let (faults, operations) = (run.report.faults.values().sum::<u64>(), run.report.acknowledged);
            let others = || format!("{operations} operations, {} snapshots", played.snapshots());
            let counts = format!("{faults} faults, {}", played.tested.map_or_else(others, |tested| tested.to_string()));
            writeln!(out, "seed {seed}{options}: {counts}, {}", verdict(run))?;
            let matters = |note: &&String| word != "ok" && note.contains(LAGGED) || note.contains("the command");
            run.report.notes.iter().filter(matters).try_for_each(|note| writeln!(out, "            {note}"))?;
            again.iter().try_for_each(|again| writeln!(out, "again       {again}"))
        })?;
        Ok(word)
    })?;
    let [passed, failed, unknown] =
        ["ok", "fail", "unknown"].map(|word| verdicts.iter().filter(|it| **it == word).count());
    if !args.json && !args.csv {
        print(|out| {
            writeln!(out, "seeds       {}: {passed} passed, {failed} failed, {unknown} unknown", verdicts.len())
        })?;
    }
    // As in a swarm, one in a hundred may be unknown.
    Ok(failed == 0 && unknown * 100 <= verdicts.len())
}

/// The members have a server's defaults, and all keys belong to the command.
fn draw_for_command(seed: u64) -> String {
    let random = &mut Random::new(seed, Purpose::Process);
    let mut text = format!("members 3\nuntil {COMMAND_UNTIL_MS}ms\ndefaults server\nknob draw_seed {seed}\n");
    text += "load get every 200ms\n";
    let mut at_ms = 2_000;
    while at_ms < COMMAND_UNTIL_MS - 4_000 {
        let member = random.pick(&["leader", "leader", "follower", "follower2"]);
        let order = random.pick(&["leader,followers", "followers,leader"]);
        let lasts_ms = random.between(1_000, 12_000).min(COMMAND_UNTIL_MS - 2_000 - at_ms);
        let (fault, lasts_ms) = match random.below(10) {
            0 if at_ms + 9_000 < COMMAND_UNTIL_MS => (format!("rolling-restart {order} down 500ms up 2500ms"), 9_000),
            1 => (format!("{} {member}", if *member == "leader" { "defragment" } else { "move-leader" }), 0),
            2..=4 if at_ms + 7_000 < COMMAND_UNTIL_MS => (fall_behind(random.between(1, 3), at_ms), 5_000),
            _ => (format!("{} for {lasts_ms}ms", random.pick(COMMAND_FAULTS).replace('$', member)), lasts_ms),
        };
        text += &format!("{at_ms}ms {fault}\n");
        at_ms += lasts_ms + random.between(500, 2_500);
    }
    text
}

/// A member misses writes, the others compact them, and then the watches of that member lose their connections.
fn fall_behind(member: u64, at_ms: u64) -> String {
    let (other, compacts_ms, ends_ms) = (member % 3 + 1, at_ms + 3_500, at_ms + 4_000);
    format!("isolate {member} for 5s\n{compacts_ms}ms compact {other}\n{ends_ms}ms kill {member} for 500ms")
}

fn draw(seed: u64, can_repair: bool, has_replica: bool) -> String {
    let random = &mut Random::new(seed, Purpose::Process);
    let members = *random.pick(&[3, 3, 5]);
    let (last, spares) = (members + u64::from(has_replica), 1 + u64::from(has_replica));
    let mut text = format!("members {members}\nuntil {UNTIL_MS}ms\nknob draw_seed {seed}\nknob spares {spares}\n");
    text += "knob heartbeat_ms 50\nknob election_ms 500\nknob request_timeout_ms 1000\n";
    text += "knob early_election 1\nknob propose_again 1\nknob relay 1\n";
    text += "load kubernetes every 40ms failover\n";
    for workload in WORKLOADS.iter().filter(|_| random.permille(500)) {
        text += &format!("load {workload} every 80ms\n");
    }
    if has_replica {
        text += &format!("0s replica {last} by leader\n");
        for workload in ["kubernetes", "shared", "watch", "lease"] {
            text += &format!("load {workload} every 80ms at {last}\n");
        }
        text += "load shared every 80ms\n";
    }
    let mut at_ms = 1_000;
    while at_ms < UNTIL_MS {
        let member = if random.permille(500) { "leader".to_owned() } else { random.between(1, last).to_string() };
        let fault = match random.below(12) {
            0 => "move-leader follower".to_owned(),
            1 => format!("defragment {member}"),
            _ => format!("{} for {}ms", random.pick(FAULTS).replace('$', &member), random.between(100, 5_000)),
        };
        text += &format!("{at_ms}ms {fault}\n");
        at_ms += random.between(100, 4_000);
    }
    if random.permille(400) {
        let (spare, gone) = (last + 1, random.between(1, members));
        text += &format!("3s learner {spare} by leader\n9s promote {spare} by leader\n14s remove {gone} by leader\n");
    } else if can_repair && random.permille(700) {
        let damage = random.pick(&DAMAGES).replace('$', &random.between(1, last).to_string());
        text = text.replace("knob relay 1\n", "knob relay 1\nknob auto_repair 1\nknob auto_rejoin 1\n");
        text += &format!("{}s {damage} for 1s\n", random.between(2, 10));
    }
    text
}
