//! Measures what etcd's Go client notices when the leader or a link between members fails. There are three contenders:
//! server A, server B with its failover mechanisms off, and server B with its defaults, which is judged.
//!
//! ```text
//! rows    the faults, links and goals
//! run     one row for one contender
//! client  the Go client, its report, and the check of the stores
//! relay   cut and slow links
//! table   figures and verdicts
//! plot    the times without a write
//! ```
//!
//! The client is etcd's Go client 3.6 with all endpoints, keep-alive pings after 10 s with a timeout of 3 s, and a
//! limit of 5 s for a request. It sends 50 requests a second: puts of 256 bytes, and every seventh a linearizable read.
//! At each member it opens two watches that require a leader, and keeps leases of 5 s and 8 s alive.
//!
//! A freeze or a cut lasts for 15 s of load, and until the last request has ended. TCP proxies cut and slow the links.
//! In `kill` and `stop`, the contenders take turns, with 250 requests a second; in all other rows they run side by
//! side.
//!
//! A watch that has not caught up 5 s after the load counts as ended. After each round, each voter's store is checked
//! for missing puts, and for puts that were applied twice.
//!
//! The defaults are worse, and bold, where they exceed 1.25 times another contender's figure plus an allowance: 5
//! requests, no watch, 1 lease, 100 ms without a write, 25 ms of lasting latency, 250 ms of highest latency. The
//! allowance is divided by the square root of the number of rounds.

mod client;
mod plot;
pub mod relay;
mod rows;
mod run;
mod table;

use self::rows::{Fault, ROWS, Row};
use self::run::{PORTS, Round, Run};
use self::table::Table;
use crate::args::Args;
use crate::compare::sides;
use crate::go;
use crate::servers::free_ports;
use crate::usage::{self, Processors};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Barrier;
use std::time::{Duration, Instant};

const MECHANISMS_OFF: &[&str] = &["--early-election=false", "--propose-again=false", "--peer-relay=false"];
/// With less idle time, a row measures the competition for processors.
const LEAST_IDLE: f64 = 0.15;

struct Plan {
    contenders: [Contender; 3],
    /// Of the rows with a signal, and of all others.
    rounds: Option<usize>,
    cut_rounds: Option<usize>,
    /// The duration of a freeze or a cut, and that of a row in which nothing fails.
    fault_time: Duration,
    burden_time: Duration,
    busy_threads: usize,
    in_turns: bool,
    dir: PathBuf,
}

struct Contender {
    name: String,
    program: PathBuf,
    flags: &'static [&'static str],
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let [a, b] = sides(&mut args)?;
    let contenders = [
        Contender { name: a.name, program: a.program, flags: &[] },
        Contender { name: "mechanisms off".to_owned(), program: b.program.clone(), flags: MECHANISMS_OFF },
        Contender { name: b.name, program: b.program, flags: &[] },
    ];
    let cut_rounds = args.optional("--cut-rounds")?.map(NonZeroUsize::get);
    let rounds = args.optional("--rounds")?.map(NonZeroUsize::get);
    let seconds: Option<f64> = args.optional("--seconds")?;
    let duration = |default| match Duration::try_from_secs_f64(seconds.unwrap_or(default)) {
        Ok(duration) if !duration.is_zero() => Ok(duration),
        _ => Err("--seconds must be a positive number".to_owned()),
    };
    let (fault_time, burden_time) = (duration(15.0)?, duration(30.0)?);
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let busy_threads = cores * usize::from(args.value::<u16>("--busy", 64)?);
    let all = ROWS.iter().map(|row| row.name).collect::<Vec<_>>().join(",");
    let only: Vec<String> = args.list("--only", &all)?;
    let dir = args.value("--dir", PathBuf::from("target/bench"))?;
    let plot = args.value("--plot", dir.join("failover.svg"))?;
    let in_turns = args.flag("--in-turns");
    args.finish()?;
    if let Some(unknown) = only.iter().find(|name| ROWS.iter().all(|row| row.name != **name)) {
        return Err(format!("--only {unknown}: there are {all}"));
    }
    let plan = Plan { contenders, rounds, cut_rounds, fault_time, burden_time, busy_threads, in_turns, dir };
    go::build("./failover", &plan.go_program())?;

    let names = plan.contenders.each_ref().map(|contender| contender.name.as_str());
    let (mut table, mut strips, mut saturated) = (Table::begin(names), Vec::new(), Vec::new());
    let (began, processors) = (Instant::now(), Processors::now());
    for row in ROWS.iter().filter(|row| only.iter().any(|name| name == row.name)) {
        let before = Processors::now();
        let measured = plan.measure(row);
        if row.fault != Fault::Overload && Processors::now().idle_since(before) < LEAST_IDLE {
            saturated.push(row.name);
        }
        usage::progress("");
        table.add(row, &measured);
        if row.has_signal() {
            strips.push((row.name, measured.map(|rounds| rounds.iter().flatten().map(table::gap_ms).collect())));
        }
    }
    let is_good = table.finish();
    let (seconds, stolen) = (began.elapsed().as_secs(), 100.0 * Processors::now().stolen_since(processors));
    println!("The run took {seconds} s on {cores} cores. The host withheld {stolen:.0} % of the processor time.");
    if !saturated.is_empty() {
        println!("The processors were saturated; repeat with `--in-turns --only {}`.", saturated.join(","));
    }
    if !strips.is_empty() {
        std::fs::write(&plot, plot::svg(names, &strips)).map_err(|why| format!("write {}: {why}", plot.display()))?;
        eprintln!("The gaps of all rounds are plotted in {}.", plot.display());
    }
    Ok(is_good)
}

impl Plan {
    fn measure(&self, row: &Row) -> [Result<Vec<Round>, String>; 3] {
        // One search for all, or two contenders could find the same port.
        let ports = free_ports(3 * PORTS).map_err(|why| format!("find free ports: {why}"));
        let rounds = if row.has_signal() { self.rounds } else { self.cut_rounds };
        let started = Barrier::new(self.at_once(row));
        let measure = &|nth: usize| {
            let run = Run::start(self, row, &self.contenders[nth], &ports.clone()?[nth * PORTS..][..PORTS]);
            started.wait();
            run?.measure(rounds.unwrap_or(row.rounds[nth]))
        };
        if self.at_once(row) == 1 {
            return [0, 1, 2].map(measure);
        }
        std::thread::scope(|scope| {
            let threads = [0, 1, 2].map(|nth| scope.spawn(move || measure(nth)));
            threads.map(|thread| thread.join().expect("no run panics"))
        })
    }

    /// How many contenders run side by side.
    fn at_once(&self, row: &Row) -> usize {
        if self.in_turns || row.is_precise { 1 } else { self.contenders.len() }
    }

    fn go_program(&self) -> PathBuf {
        self.dir.join("go-failover")
    }
}
