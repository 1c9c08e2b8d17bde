//! Measures two servers with the requests of Kubernetes. They take turns, with a fresh cluster each time.
//!
//! ```text
//! objects     keys and values of node leases, pods and events
//! api_server  the requests that an API server sends
//! costs       CPU, disk and time for one kind of request after the other
//! nodes       all kinds together at a fixed rate: how many nodes a store carries
//! neighbours  a light client beside heavy ones
//! tenants     the same for tenants, and what they and the audit log cost
//! ```

mod api_server;
mod costs;
pub mod neighbours;
mod nodes;
mod objects;
mod tenants;

use crate::args::Args;
use crate::compare::{Side, sides};
use crate::large;
use crate::servers::Cluster;
use crate::streams::in_turns;
use hdrhistogram::Histogram;
use std::cell::RefCell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The number is that of the members.
const SCENARIOS: [&str; 5] = ["costs-1", "costs-3", "replay-1", "nodes-1", "nodes-3"];
/// With fewer nodes, a run has too few requests for a p99.
const LEAST_NODES: usize = 500;

struct Plan {
    keys: usize,
    first_nodes: usize,
    pods_per_node: usize,
    seconds: Duration,
    dir: PathBuf,
}

struct Latencies(RefCell<Histogram<u64>>);

pub fn main(mut args: Args) -> Result<bool, String> {
    let mut sides = sides(&mut args)?;
    let tenfold = args.flag("--tenfold");
    let rounds = args.value("--rounds", 1)?;
    let only: Vec<String> = args.list("--only", &SCENARIOS.join(","))?;
    let dir = args.text("--dir")?.map_or_else(|| PathBuf::from("target/bench"), PathBuf::from);
    let plan = Plan {
        keys: args.value("--keys", 200_000)?,
        first_nodes: args.value("--nodes", 8_000)?,
        pods_per_node: args.value("--pods", 1)?,
        seconds: args.seconds("--seconds", 30.0)?,
        dir: dir.join(format!("kubernetes-{}", std::process::id())),
    };
    args.finish()?;
    if let Some(unknown) = only.iter().find(|name| !SCENARIOS.contains(&name.as_str())) {
        return Err(format!("--only {unknown}: there are {}", SCENARIOS.join(",")));
    }
    if plan.keys.min(plan.pods_per_node).min(rounds) == 0 || plan.seconds.as_secs() == 0 {
        return Err("--keys, --pods, --rounds and --seconds must be at least 1".to_owned());
    }
    if plan.first_nodes < LEAST_NODES {
        return Err(format!("--nodes must be at least {LEAST_NODES}"));
    }
    if tenfold {
        sides[0].program = sides[1].program.clone();
        (sides[0].name, sides[1].name) = (format!("{} keys", plan.keys), format!("{} keys", 10 * plan.keys));
    }
    let names: Vec<&str> = only.iter().map(String::as_str).collect();
    let (_, good) = in_turns(&sides, &names, rounds, |name, side| {
        let members = if name.ends_with('3') { 3 } else { 1 };
        let keys = if tenfold && side.name == sides[1].name { 10 * plan.keys } else { plan.keys };
        match name {
            "costs-1" | "costs-3" => costs::figures(&plan, side, members, keys),
            "replay-1" => costs::replay(&plan, side),
            _ => nodes::search(&plan, side, members),
        }
    });
    Ok(good)
}

impl Plan {
    fn start(&self, side: &Side, members: usize) -> Result<Cluster, String> {
        Cluster::start(&side.program, &vec![0; members], &self.dir, large::QUOTA)
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(RefCell::new(Histogram::new(3).expect("three digits")))
    }
}

impl Latencies {
    /// Counts from the time at which a request was due, so that a server cannot hide a pause.
    fn record(&self, due: Instant) {
        self.0.borrow_mut().record(due.elapsed().as_micros() as u64).expect("the histogram grows");
    }

    fn p99_ms(&self) -> f64 {
        self.0.borrow().value_at_quantile(0.99) as f64 / 1e3
    }
}
