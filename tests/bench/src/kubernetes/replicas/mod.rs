//! Measures what replicas take from three voters, and what they cost them.
//!
//! ```text
//! sites     the voters, their replicas, and the links between them
//! watchers  the voters' CPU for watchers and their lists, beside etcd with its gRPC proxy
//! leader    the leader's CPU and bytes for each replica
//! latency   the voters' latency with a distant or frozen replica
//! loss      the lag of a replica, the writes that are lost with the voters, and the time of the recovery
//! ```

mod latency;
mod leader;
mod loss;
mod sites;
mod watchers;

use crate::args::Args;
use crate::compare::{Side, sides};
use crate::usage;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Prints a table, and returns whether its goals are held.
type Part = fn(&Plan) -> Result<bool, String>;

/// The recovery comes last, because its gigabytes disturb the disk for some time.
const PARTS: [(&str, Part); 5] = [
    ("watchers", watchers::table),
    ("leader", leader::table),
    ("latency", latency::table),
    ("loss", loss::lost_writes),
    ("recover", loss::recovery_time),
];

struct Plan {
    etcd: Side,
    lockstep: Side,
    rounds: Option<usize>,
    seconds: Duration,
    percent: usize,
    dir: PathBuf,
    memory_dir: PathBuf,
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let [etcd, lockstep] = sides(&mut args)?;
    let all = PARTS.map(|(name, _)| name);
    let only: Vec<String> = args.list("--only", &all.join(","))?;
    let own = format!("replicas-{}", std::process::id());
    let plan = Plan {
        etcd,
        lockstep,
        rounds: args.optional("--rounds")?,
        seconds: args.seconds("--seconds", 3.0)?,
        percent: args.value("--percent", 100)?,
        dir: args.value("--dir", PathBuf::from("target/bench"))?.join(&own),
        memory_dir: args.value("--memory-dir", PathBuf::from("/dev/shm"))?.join(format!("lockstep-{own}")),
    };
    args.finish()?;
    if let Some(unknown) = only.iter().find(|name| !all.contains(&name.as_str())) {
        return Err(format!("--only {unknown}: there are {}", all.join(",")));
    }
    if plan.rounds == Some(0) || plan.percent == 0 || plan.seconds.as_secs() == 0 {
        return Err("--rounds, --percent and --seconds must be at least 1".to_owned());
    }
    let mut is_good = true;
    for (name, part) in PARTS.into_iter().filter(|(name, _)| only.iter().any(|wanted| wanted == name)) {
        println!("## {name}\n");
        let began = Instant::now();
        is_good &= or_report(name, part(&plan));
        println!("\nThis part took {} s.\n", began.elapsed().as_secs());
    }
    Ok(is_good)
}

impl Plan {
    /// Applies `--percent` to a count or a rate.
    fn scaled(&self, full: usize) -> usize {
        (full * self.percent).div_ceil(100)
    }
}

/// Prints an error as a row, so that the remaining measurements still run.
fn or_report(what: &str, is_held: Result<bool, String>) -> bool {
    usage::progress("");
    is_held.inspect_err(|why| println!("| {what} | **failed:** {why} |")).unwrap_or(false)
}

fn verdict(is_held: bool) -> &'static str {
    if is_held { "held" } else { "**missed**" }
}
