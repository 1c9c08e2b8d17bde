//! Measures what clients notice when the leader or a link between members fails, and counts elections where nothing
//! fails. Each row of the table runs on a fresh cluster of each server, with default flags.
//!
//! Clients never retry, so every failure that a server reports is counted.

mod leader;
mod network;
mod plot;
mod relay;
mod writers;

use self::leader::Fault;
use self::writers::Put;
use crate::args::Args;
use crate::client;
use crate::compare::{Side, sides};
use crate::report::whole;
use crate::servers::Cluster;
use crate::usage;
use lockstep_proto::etcdserverpb::{StatusRequest, StatusResponse};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long a cluster may be without a leader before its row is given up.
const LEADER_WITHIN: Duration = Duration::from_secs(30);

const ROWS: &[Row] = &[
    Row { name: "kill", run: |run| leader::measure(run, &Fault::KILL) },
    Row { name: "freeze", run: |run| leader::measure(run, &Fault::FREEZE) },
    Row { name: "stop", run: |run| leader::measure(run, &Fault::STOP) },
    Row { name: "chained", run: network::chained },
    Row { name: "constrained", run: network::constrained },
    Row { name: "quorum-loss", run: network::quorum_loss },
    Row { name: "overloaded", run: network::overloaded },
    Row { name: "slow-link", run: network::slow_link },
];

struct Row {
    name: &'static str,
    run: fn(&Run) -> Result<Measured, String>,
}

struct Plan {
    rounds: Option<usize>,
    /// The duration of a partition, and that of a count of elections.
    partition: Duration,
    count: Duration,
    busy_threads: usize,
    dir: PathBuf,
}

/// One row for one server.
struct Run<'a> {
    plan: &'a Plan,
    row: &'static str,
    side: &'a Side,
    /// 0 for server A, 1 for server B.
    nth_side: usize,
}

struct Measured {
    figures: Vec<Figure>,
    /// The longest time without an acknowledged write, of each round.
    gaps_ms: Vec<f64>,
    /// The number of failed puts for each error.
    errors: BTreeMap<String, usize>,
}

/// One server's part of a line of the table.
struct Figure {
    what: &'static str,
    /// Is compared with the goal. `text` is printed.
    value: f64,
    text: String,
    goal: Goal,
}

/// What a figure of server B should be.
#[derive(Clone, Copy)]
enum Goal {
    Any,
    Zero,
    AtMostMs(f64),
    AtLeastPercent(f64),
    NoMoreThanA,
}

/// The leader that all members know.
#[derive(PartialEq)]
struct Leadership {
    leader: usize,
    term: u64,
    member_ids: Vec<u64>,
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let sides = sides(&mut args)?;
    let rounds = args.optional("--rounds")?.map(NonZeroUsize::get);
    let seconds: Option<f64> = args.optional("--seconds")?;
    let duration = |default| match Duration::try_from_secs_f64(seconds.unwrap_or(default)) {
        Ok(duration) if !duration.is_zero() => Ok(duration),
        _ => Err("--seconds must be a positive number".to_owned()),
    };
    let (partition, count) = (duration(15.0)?, duration(30.0)?);
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let busy_threads = cores * usize::from(args.value::<u16>("--busy", 64)?);
    let all = ROWS.iter().map(|row| row.name).collect::<Vec<_>>().join(",");
    let only: Vec<String> = args.list("--only", &all)?;
    let dir = args.value("--dir", PathBuf::from("target/bench"))?;
    let plot = args.value("--plot", dir.join("failover.svg"))?;
    args.finish()?;
    if let Some(unknown) = only.iter().find(|name| ROWS.iter().all(|row| row.name != **name)) {
        return Err(format!("--only {unknown}: there are {all}"));
    }
    let plan =
        Plan { rounds, partition, count, busy_threads, dir: dir.join(format!("failover-{}", std::process::id())) };

    println!("Members on loopback with default flags, {cores} cores. Clients do not retry.\n");
    println!("| fault | what | {} | {} | goal | |", sides[0].name, sides[1].name);
    println!("| --- | --- | ---: | ---: | --- | --- |");
    let (mut is_good, mut strips, mut errors) = (true, Vec::new(), String::new());
    for row in ROWS.iter().filter(|row| only.iter().any(|name| name == row.name)) {
        let both = [0, 1].map(|nth_side| {
            usage::progress(&format!("{}: {}", row.name, sides[nth_side].name));
            let measured = (row.run)(&Run { plan: &plan, row: row.name, side: &sides[nth_side], nth_side });
            usage::progress("");
            let report = |why| println!("| {} | {} failed: {why} | | | | MISSED |", row.name, sides[nth_side].name);
            measured.map_err(|why| report(why.replace('|', "\\|"))).ok()
        });
        is_good &= print_row(row.name, &both, &sides[0].name);
        for (side, measured) in sides.iter().zip(&both) {
            for (error, count) in measured.iter().flat_map(|measured| &measured.errors) {
                errors += &format!("* {}, {}: {count} times `{error}`\n", row.name, side.name);
            }
        }
        let gaps_ms = both.map(|measured| measured.map(|measured| measured.gaps_ms).unwrap_or_default());
        if gaps_ms.iter().any(|gaps| !gaps.is_empty()) {
            strips.push((row.name, gaps_ms));
        }
    }
    if !errors.is_empty() {
        print!("\nFailed writes:\n\n{errors}");
    }
    if !strips.is_empty() {
        let svg = plot::svg([&sides[0].name, &sides[1].name], &strips);
        std::fs::write(&plot, svg).map_err(|why| format!("write {}: {why}", plot.display()))?;
        println!("\nThe gaps of all rounds are plotted in {}.", plot.display());
    }
    Ok(is_good)
}

/// Prints the lines of a row. Returns whether both servers were measured, and B holds all goals.
fn print_row(row: &str, both: &[Option<Measured>; 2], name_of_a: &str) -> bool {
    let Some(any) = both.iter().flatten().next() else { return false };
    let mut is_good = both.iter().all(Option::is_some);
    for (nth, figure) in any.figures.iter().enumerate() {
        let figures = both.each_ref().map(|measured| measured.as_ref().map(|measured| &measured.figures[nth]));
        let [a, b] = figures.map(|figure| figure.map_or(f64::NAN, |figure| figure.value));
        let (goal, is_held) = match figure.goal {
            Goal::Any => (String::new(), None),
            Goal::Zero => ("none".to_owned(), Some(b == 0.0)),
            Goal::AtMostMs(most) => (format!("at most {} ms", whole(most)), Some(b <= most)),
            Goal::AtLeastPercent(least) => (format!("at least {least} % at each that has a link"), Some(b >= least)),
            Goal::NoMoreThanA => (format!("no more than {name_of_a}"), Some(b <= a)),
        };
        is_good &= is_held != Some(false);
        let verdict = is_held.map_or("", |is_held| if is_held { "held" } else { "MISSED" });
        let [a, b] = figures.map(|figure| figure.map_or("-", |figure| &figure.text));
        println!("| {row} | {} | {a} | {b} | {goal} | {verdict} |", figure.what);
    }
    is_good
}

/// Fails if a member has stopped. Kills all, because after SIGTERM a leader would wait seconds for its transfer.
fn end(mut cluster: Cluster) -> Result<(), String> {
    cluster.check()?;
    (0..cluster.endpoints().len()).for_each(|member| cluster.kill(member));
    Ok(())
}

impl Measured {
    fn new(figures: Vec<Figure>, gaps_ms: Vec<f64>, puts: &[Put]) -> Measured {
        let mut errors = BTreeMap::new();
        for error in puts.iter().filter_map(|put| put.error.clone()) {
            *errors.entry(error).or_default() += 1;
        }
        Measured { figures, gaps_ms, errors }
    }
}

impl Figure {
    fn count(what: &'static str, count: usize, goal: Goal) -> Figure {
        Figure { what, value: count as f64, text: whole(count as f64), goal }
    }

    fn ms(what: &'static str, value: f64, goal: Goal) -> Figure {
        Figure { what, value, text: format!("{} ms", whole(value)), goal }
    }

    fn slowest(puts: &[Put]) -> Figure {
        let slowest = puts.iter().map(|put| put.ended - put.due).max().unwrap_or_default();
        Figure::ms("slowest request", slowest.as_secs_f64() * 1e3, Goal::Any)
    }
}

impl Leadership {
    /// Waits until all members name the same leader in the same term.
    async fn agreed(endpoints: &[String]) -> Result<Leadership, String> {
        let deadline = Instant::now() + LEADER_WITHIN;
        loop {
            match Leadership::ask(endpoints).await {
                Ok(leadership) => return Ok(leadership),
                Err(why) if Instant::now() > deadline => return Err(format!("after {LEADER_WITHIN:?}: {why}")),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    async fn ask(endpoints: &[String]) -> Result<Leadership, String> {
        let (mut views, mut member_ids) = (Vec::new(), Vec::new());
        for endpoint in endpoints {
            let status: StatusResponse = client::unary(endpoint, client::STATUS, &StatusRequest {}).await?;
            views.push((status.leader, status.raft_term));
            member_ids.push(status.header.unwrap_or_default().member_id);
        }
        views.dedup();
        let [(leader_id, term)] = views[..] else { return Err("the members disagree about the leader".to_owned()) };
        let leader = member_ids.iter().position(|id| *id == leader_id).ok_or("there is no leader")?;
        Ok(Leadership { leader, term, member_ids })
    }
}
