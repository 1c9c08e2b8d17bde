//! Compares two servers in alternating rounds (A B A B ...), on the same disk, each with a fresh directory.
//!
//! A cell is one measurement, with its own number of members, fsync delay, operation and number of clients. In each
//! round, the cells with the same number of members and the same fsync delay form a group. For each group, the first
//! server is started, every key is written once, and the cells are measured one after another. Then the same is done
//! with the second server. If something fails, the report says so, and the comparison continues.

use crate::args::Args;
use crate::load::{self, Load, Op};
use crate::moving::move_leader;
use crate::report;
use crate::servers::{Bound, Cluster, Echo};
use crate::streams::on_this_thread;
use crate::usage;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    pub members: usize,
    pub fsync_ms: u64,
    pub op: Op,
    pub clients: usize,
}

/// The result of one server in one cell of one round.
#[derive(Clone, Debug)]
pub struct Figure {
    pub ops_per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// The CPU seconds that all members together used per 100,000 requests.
    pub cpu_per_100k: f64,
    pub rss_mib: f64,
    pub rss_high_mib: f64,
    pub failed: u64,
    pub raw: Value,
}

/// All results of a comparison: those of the two servers, and those of the echo server and the disk as a reference.
#[derive(Default)]
pub struct Results {
    pub cells: BTreeMap<Cell, [Vec<Figure>; 2]>,
    /// By the kind of the echo servers, and by the number of clients.
    pub echo: BTreeMap<(Bound, usize), Vec<Figure>>,
    pub fdatasync_per_second: Vec<f64>,
    /// For each round, the percentage of the processor time that the host withheld from this machine.
    pub stolen_percent: Vec<f64>,
    pub failures: Vec<String>,
}

#[derive(Clone)]
pub struct Side {
    pub name: String,
    pub program: PathBuf,
    /// Whether authentication is enabled.
    pub has_users: bool,
}

pub struct Plan {
    pub sides: [Side; 2],
    pub rounds: usize,
    pub cells: Vec<Cell>,
    pub warm_up: Duration,
    pub seconds: Duration,
    pub value_size: usize,
    pub keys: u64,
    pub leader: bool,
    /// Whether only the fsyncs of the leader are delayed.
    pub slow_leader: bool,
    dir: PathBuf,
}

impl Side {
    pub fn is_lockstep(&self) -> bool {
        self.program.ends_with("lockstepd")
    }

    /// The program beside the server that has the commands of `etcdctl` or `etcdutl`.
    pub fn tool(&self, of_etcd: &str) -> PathBuf {
        self.program.with_file_name(if self.is_lockstep() { "lockstepctl" } else { of_etcd })
    }
}

pub fn main(args: Args) -> Result<bool, String> {
    let (plan, out) = plan(args)?;
    let results = measure(&plan)?;
    usage::progress("");
    let text = report::markdown(&plan, &results);
    match out {
        None => print!("{text}"),
        Some(path) => {
            let json = serde_json::to_string_pretty(&report::json(&plan, &results)).expect("plain JSON");
            for (path, text) in [(path.clone(), text), (format!("{path}.json"), json)] {
                std::fs::write(&path, text).map_err(|why| format!("write {path}: {why}"))?;
                println!("{path}");
            }
        }
    }
    Ok(results.failures.is_empty())
}

/// Reads the options that name the two programs to compare.
pub fn sides(args: &mut Args) -> Result<[Side; 2], String> {
    Ok([side(args, "--a", oracle()?)?, side(args, "--b", lockstepd())?])
}

/// Reads `--servers`, a list of any length. Otherwise reads those of [`sides`], and `--previous` between them.
pub fn servers(args: &mut Args) -> Result<Vec<Side>, String> {
    if let Some(list) = args.text("--servers")? {
        return list.split(',').map(|text| server("--servers", text)).collect();
    }
    let [a, b] = sides(args)?;
    let previous = args.text("--previous")?.map(|path| server("--previous", &format!("previous={path}")));
    Ok([Some(a), previous.transpose()?, Some(b)].into_iter().flatten().collect())
}

fn server(flag: &str, text: &str) -> Result<Side, String> {
    let (name, program) = text.split_once('=').ok_or_else(|| format!("{flag} {text:?}: expected NAME=PATH"))?;
    let program = PathBuf::from(program);
    if !program.is_file() {
        return Err(format!("{flag}: there is no program {}", program.display()));
    }
    Ok(Side { name: name.to_owned(), program, has_users: false })
}

/// The program B twice, the second time with users.
fn sides_of_users(args: &mut Args) -> Result<[Side; 2], String> {
    let without = side(args, "--b", lockstepd())?;
    let with = Side { name: format!("{} with users", without.name), program: without.program.clone(), has_users: true };
    Ok([without, with])
}

pub fn side(args: &mut Args, flag: &str, default: PathBuf) -> Result<Side, String> {
    let program = args.text(flag)?.map_or(default, PathBuf::from);
    if !program.is_file() {
        return Err(format!("{flag}: there is no program {}", program.display()));
    }
    let name = args.text(&format!("{flag}-name"))?.unwrap_or_else(|| name(&program));
    Ok(Side { name, program, has_users: false })
}

pub fn lockstepd() -> PathBuf {
    PathBuf::from("target/dist/lockstepd")
}

fn plan(mut args: Args) -> Result<(Plan, Option<String>), String> {
    let quick = args.flag("--quick");
    let sides = if args.flag("--users") { sides_of_users(&mut args)? } else { sides(&mut args)? };
    let rounds = args.value("--rounds", if quick { 1 } else { 5 })?;
    let mut ops: Vec<Op> =
        args.list("--ops", if quick { "put,linearizable" } else { "put,linearizable,serializable" })?;
    let mut clients: Vec<usize> = args.list("--clients", if quick { "1,100" } else { "1,100,1000" })?;
    let mut members: Vec<usize> = args.list("--members", "1,3")?;
    let mut fsyncs: Vec<u64> = args.list("--fsync", if quick { "0" } else { "0,1,10" })?;
    if let Some(only) = args.text("--only")? {
        let words: Vec<_> = only.split(',').collect();
        let [op, c, m, rest @ ..] = words.as_slice() else {
            return Err(format!("--only {only}: wants OPERATION,CLIENTS,MEMBERS or with ,FSYNC_MS after it"));
        };
        ops = vec![crate::args::parse("--only", op)?];
        clients = vec![crate::args::parse("--only", c)?];
        members = vec![crate::args::parse("--only", m)?];
        fsyncs = vec![rest.first().map_or(Ok(0), |ms| crate::args::parse("--only", ms))?];
    }
    let plan = Plan {
        sides,
        rounds,
        cells: cells(&members, &fsyncs, &ops, &clients),
        warm_up: args.seconds("--warm-up", if quick { 0.5 } else { 1.0 })?,
        seconds: args.seconds("--seconds", if quick { 2.0 } else { 3.0 })?,
        value_size: args.value("--value-size", 256)?,
        keys: args.value("--keys", 10_000)?,
        leader: args.flag("--leader"),
        slow_leader: args.flag("--slow-leader"),
        dir: args.text("--dir")?.map_or_else(|| PathBuf::from("target/bench"), PathBuf::from),
    };
    if args.flag("--tls") {
        crate::tls::enable(&plan.dir.join("tls"), &rcgen::PKCS_ECDSA_P256_SHA256)?;
    }
    let out = args.text("--out")?;
    args.finish()?;
    if plan.cells.iter().any(|cell| cell.members == 0 || cell.clients == 0) || rounds == 0 {
        return Err("rounds, members and clients are at least 1".into());
    }
    if plan.cells.iter().any(|cell| cell.fsync_ms > 0) && !has_strace() {
        return Err("a slower fsync needs strace: install it, or choose --fsync 0".into());
    }
    Ok((plan, out))
}

/// All cells in the order in which they are measured. Serializable reads do not depend on fsync, so they are
/// measured only with the first fsync delay.
fn cells(members: &[usize], fsyncs: &[u64], ops: &[Op], clients: &[usize]) -> Vec<Cell> {
    let mut cells = Vec::new();
    for &members in members {
        for (number, &fsync_ms) in fsyncs.iter().enumerate() {
            for &op in ops.iter().filter(|op| number == 0 || **op != Op::Serializable) {
                cells.extend(clients.iter().map(|&clients| Cell { members, fsync_ms, op, clients }));
            }
        }
    }
    cells
}

fn measure(plan: &Plan) -> Result<Results, String> {
    std::fs::create_dir_all(&plan.dir).map_err(|why| format!("create {}: {why}", plan.dir.display()))?;
    let mut results = Results::default();
    for round in 1..=plan.rounds {
        let began = usage::Processors::now();
        for group in plan.cells.chunk_by(|a, b| (a.members, a.fsync_ms) == (b.members, b.fsync_ms)) {
            match usage::fdatasync_rate(&plan.dir, Duration::from_millis(500)) {
                Ok(rate) => results.fdatasync_per_second.push(rate),
                Err(why) => return Err(format!("fdatasync in {}: {why}", plan.dir.display())),
            }
            // The echo server has no TLS, and its fsync is not delayed.
            if !crate::tls::is_enabled() && group[0].fsync_ms == plan.cells[0].fsync_ms {
                echo(plan, round, group, &mut results);
            }
            // The server that is measured later has a disadvantage of some percent, so the order alternates.
            for side in if round % 2 == 1 { [0, 1] } else { [1, 0] } {
                if let Err(why) = serve(plan, side, round, group, &mut results) {
                    let (name, first) = (&plan.sides[side].name, group[0]);
                    let (members, fsync_ms) = (first.members, first.fsync_ms);
                    results
                        .failures
                        .push(format!("round {round}, {name}, members {members}, fsync +{fsync_ms} ms: {why}"));
                }
            }
        }
        results.stolen_percent.push(100.0 * usage::Processors::now().stolen_since(began));
    }
    Ok(results)
}

/// Starts one server, writes every key once, measures the cells of a group, and stops the server.
fn serve(plan: &Plan, side: usize, round: usize, group: &[Cell], results: &mut Results) -> Result<(), String> {
    let Side { name, program, has_users } = &plan.sides[side];
    let Cell { members, fsync_ms, .. } = group[0];
    let dir = plan.dir.join(format!("run-{}-{side}", std::process::id()));
    let title = format!("round {round} of {}, {name}, members {members}, fsync +{fsync_ms} ms", plan.rounds);
    usage::progress(&format!("{title}: starting"));
    let delay = |member| if member == 0 || !plan.slow_leader { fsync_ms } else { 0 };
    let mut cluster = Cluster::start(program, &(0..members).map(delay).collect::<Vec<_>>(), &dir, &[])?;
    let mut endpoints = cluster.endpoints();
    if plan.slow_leader {
        on_this_thread(move_leader(&load::find_leader(&endpoints)?, &endpoints[0]))?;
    }
    let leader = load::find_leader(&endpoints)?;
    endpoints.sort_by_key(|endpoint| *endpoint != leader);
    let endpoints = arranged(plan, round, endpoints);
    let _logged_in = if *has_users { Some(crate::users::enable(&endpoints[0])?) } else { None };
    let (filled, ..) = load::run(&settings(plan, group[0], endpoints.clone()).fill(), || ())?;
    if filled.failed() > 0 {
        return Err(format!("fill the key space: {:?}, {} without an answer", filled.errors, filled.unfinished));
    }
    for &cell in group {
        usage::progress(&format!("{title}: {} with {} clients", cell.op.name(), cell.clients));
        let load = settings(plan, cell, endpoints.clone());
        let (outcome, before, after) = load::run(&load, || cluster.cpu_seconds())?;
        cluster.check()?;
        let figure = figure(&outcome, after - before, cluster.memory_mib());
        if figure.failed > 0 {
            results
                .failures
                .push(format!("{title}, {cell:?}: {:?}, no answer: {}", outcome.errors, outcome.unfinished));
        }
        results.cells.entry(cell).or_default()[side].push(figure);
    }
    Ok(())
}

/// The endpoints that the clients of a round use. In `endpoints`, the leader's comes first. A lone client uses the
/// first endpoint, and is faster at the leader. So the leader takes each place in turn, the same one for both servers.
fn arranged(plan: &Plan, round: usize, mut endpoints: Vec<String>) -> Vec<String> {
    if plan.leader {
        endpoints.truncate(1);
    }
    let place = round % endpoints.len();
    endpoints.rotate_right(place);
    endpoints
}

/// Measures the echo servers that do the least of what so many members must do, and once a round the plain one.
fn echo(plan: &Plan, round: usize, group: &[Cell], results: &mut Results) {
    let mut clients: Vec<_> = group.iter().map(|cell| cell.clients).collect();
    clients.sort_unstable();
    clients.dedup();
    let plain = (group[0].members == plan.cells[0].members).then_some(Bound::Plain);
    let bounds: &[Bound] = match group[0].members {
        1 => &[Bound::Log],
        _ => &[Bound::ConfirmedRead, Bound::ReplicatedLog],
    };
    for &bound in plain.iter().chain(bounds) {
        let op = if bound == Bound::ConfirmedRead { Op::Linearizable } else { Op::Put };
        let run = |results: &mut Results| {
            let servers = Echo::start(bound, &plan.dir)?;
            for &clients in &clients {
                usage::progress(&format!("{}, {clients} clients", bound.name()));
                let cell = Cell { op, clients, ..group[0] };
                let mut load = settings(plan, cell, arranged(plan, round, servers.endpoints.clone()));
                (load.warm_up, load.seconds) = (Duration::from_millis(200), Duration::from_secs(1));
                if op != Op::Put {
                    load.value_size = crate::echo::VALUE_BYTES;
                }
                let (outcome, before, after) = load::run(&load, || servers.cpu_seconds())?;
                if outcome.failed() > 0 {
                    return Err(format!("{:?}, no answer: {}", outcome.errors, outcome.unfinished));
                }
                results.echo.entry((bound, clients)).or_default().push(figure(&outcome, after - before, (0.0, 0.0)));
            }
            Ok::<_, String>(())
        };
        if let Err(why) = run(results) {
            results.failures.push(format!("{}: {why}", bound.name()));
        }
    }
}

fn settings(plan: &Plan, cell: Cell, endpoints: Vec<String>) -> Load {
    Load {
        warm_up: plan.warm_up,
        seconds: plan.seconds,
        value_size: plan.value_size,
        keys: plan.keys,
        ..Load::new(cell.op, endpoints, cell.clients)
    }
}

fn figure(outcome: &load::Outcome, cpu_seconds: f64, (rss_mib, rss_high_mib): (f64, f64)) -> Figure {
    let mut raw = outcome.to_json();
    let cpu_per_100k = cpu_seconds * 100_000.0 / outcome.ops.max(1) as f64;
    raw["server_cpu_seconds_per_100k"] = json!(cpu_per_100k);
    raw["server_cores"] = json!(cpu_seconds / outcome.seconds);
    raw["rss_mib"] = json!(rss_mib);
    raw["rss_high_mib"] = json!(rss_high_mib);
    Figure {
        ops_per_second: outcome.ops_per_second(),
        p50_us: outcome.percentile_us(50.0),
        p99_us: outcome.percentile_us(99.0),
        cpu_per_100k,
        rss_mib,
        rss_high_mib,
        failed: outcome.failed(),
        raw,
    }
}

/// The path of the reference release of etcd after `.ci/oracles` has installed it.
fn oracle() -> Result<PathBuf, String> {
    Ok(oracles()?.join("3.7.5/etcd"))
}

/// The directory that `.ci/oracles` fills.
pub fn oracles() -> Result<PathBuf, String> {
    let dir = match (std::env::var_os("LOCKSTEP_ORACLES"), std::env::var_os("HOME")) {
        (Some(dir), _) => PathBuf::from(dir),
        (None, Some(home)) => PathBuf::from(home).join(".cache/lockstep-oracles"),
        (None, None) => return Err("neither LOCKSTEP_ORACLES nor HOME is set".into()),
    };
    Ok(dir)
}

/// The name of a program in the report. For etcd, this includes the version, as in "etcd 3.7.5"; for other
/// programs, it is the name of the file.
fn name(program: &Path) -> String {
    let file = program.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let output = std::process::Command::new(program).arg("--version").output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    match text.lines().find_map(|line| line.strip_prefix("etcd Version: ")) {
        Some(version) if file == "etcd" => format!("etcd {}", version.trim()),
        _ => file,
    }
}

fn has_strace() -> bool {
    std::process::Command::new("strace").arg("-V").output().is_ok_and(|output| output.status.success())
}
