//! Measures two servers with the requests of Kubernetes. They take turns, with a fresh cluster each time.
//!
//! ```text
//! objects     keys and values in real shapes
//! api_server  the requests that an API server sends
//! go          the same requests through etcd's Go client
//! costs       CPU, disk and time for one kind of request after the other
//! values      reads, writes and upkeep for each shape
//! compaction  a light client's latency during one, beside a probe of the disk
//! bulk        many puts in each transaction, to fill a store
//! ageing      memory and upkeep with millions of keys, and the plateau under churn
//! large       gigabytes of pods on three members, with slow disks and memory limits
//! nodes       all kinds together at a fixed rate: how many nodes a store carries
//! neighbours  a light client beside heavy ones
//! tenants     the same for tenants, and what they and the audit log cost
//! traffic     an open loop with a precise timer
//! replicas    what replicas take from the voters, and cost them
//! sweep       latency and CPU at rising rates
//! ```
//!
//! [`control_plane`] measures any number of servers, with TLS and the connections of real API servers.

pub mod ageing;
mod api_server;
pub mod bulk;
mod compaction;
pub mod control_plane;
mod costs;
mod go;
pub mod large;
pub mod neighbours;
mod nodes;
pub mod objects;
pub mod replicas;
pub mod sweep;
mod tenants;
mod traffic;
pub mod values;

use self::api_server::Resource;
use self::objects::{ENCRYPTED_PODS, Objects};
use crate::args::Args;
use crate::compare::{Side, servers};
use crate::servers::{Cluster, QUOTA};
use crate::streams::in_turns;
use hdrhistogram::Histogram;
use std::cell::RefCell;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, Instant};

/// The number is that of the members.
const SCENARIOS: [&str; 7] = ["costs-1", "costs-3", "encrypted-1", "large-1", "replay-1", "nodes-1", "nodes-3"];
/// These run only if they are named.
const FURTHER_SCENARIOS: [&str; 2] = ["requests-1", "requests-3"];
/// With fewer nodes, a run has too few requests for a p99.
const LEAST_NODES: usize = 500;

#[derive(Default)]
struct Plan {
    keys: usize,
    first_nodes: usize,
    pods_per_node: usize,
    seconds: Duration,
    shapes: Shapes,
    has_go_client: bool,
    dir: PathBuf,
}

/// Kubernetes up to 1.37 reads the key if an update fails, and watches with previous values. 1.38 does neither.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Shapes {
    #[default]
    Before138,
    Since138,
}

struct Latencies(RefCell<Histogram<u64>>);

pub fn main(mut args: Args) -> Result<bool, String> {
    let mut sides = servers(&mut args)?;
    let tenfold = args.flag("--tenfold");
    let rounds = args.value("--rounds", 1)?;
    let only: Vec<String> = args.list("--only", &SCENARIOS.join(","))?;
    let dir = args.text("--dir")?.map_or_else(|| PathBuf::from("target/bench"), PathBuf::from);
    let plan = Plan {
        keys: args.value("--keys", 100_000)?,
        first_nodes: args.value("--nodes", 8_000)?,
        pods_per_node: args.value("--pods", 1)?,
        seconds: args.seconds("--seconds", 30.0)?,
        shapes: args.value("--shapes", Shapes::Before138)?,
        has_go_client: args.flag("--go-client"),
        dir: dir.join(format!("kubernetes-{}", std::process::id())),
    };
    args.finish()?;
    let known = [&SCENARIOS[..], &FURTHER_SCENARIOS].concat();
    if let Some(unknown) = only.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("--only {unknown}: there are {}", known.join(",")));
    }
    if plan.keys.min(plan.pods_per_node).min(rounds) == 0 || plan.seconds.as_secs() == 0 {
        return Err("--keys, --pods, --rounds and --seconds must be at least 1".to_owned());
    }
    if plan.first_nodes < LEAST_NODES {
        return Err(format!("--nodes must be at least {LEAST_NODES}"));
    }
    if tenfold {
        let last = sides.remove(sides.len() - 1);
        sides = [plan.keys, 10 * plan.keys].map(|keys| Side { name: format!("{keys} keys"), ..last.clone() }).into();
    }
    let names: Vec<&str> = only.iter().map(String::as_str).collect();
    if plan.has_go_client {
        crate::go::build("./load", &plan.go_program())?;
    }
    let (_, good) = in_turns(&sides, &names, rounds, |name, side| {
        let members = if name.ends_with('3') { 3 } else { 1 };
        let keys = if tenfold && side.name == sides[1].name { 10 * plan.keys } else { plan.keys };
        let resource = |objects| plan.resource(objects, keys);
        match name {
            "costs-1" | "costs-3" => costs::figures(&plan, side, members, keys),
            "requests-1" | "requests-3" => costs::of_requests(&plan, side, members, &resource(Objects::pods())),
            "encrypted-1" => costs::of_requests(&plan, side, 1, &resource(Objects::seeded(ENCRYPTED_PODS, 1))),
            "large-1" => neighbours::large_values(&plan, side),
            "replay-1" => costs::replay(&plan, side),
            _ => nodes::search(&plan, side, members),
        }
    });
    Ok(good)
}

impl Plan {
    fn start(&self, side: &Side, members: usize) -> Result<Cluster, String> {
        Cluster::start(&side.program, &vec![0; members], &self.dir, QUOTA)
    }

    fn resource(&self, objects: Objects, count: usize) -> Resource {
        Resource::new(objects, count, self.shapes)
    }

    /// Beside the clusters' directory, which is removed after each run.
    fn go_program(&self) -> PathBuf {
        self.dir.with_file_name("go-load")
    }
}

impl Shapes {
    fn has_prev_kv(self) -> bool {
        self == Shapes::Before138
    }
}

impl FromStr for Shapes {
    type Err = &'static str;

    fn from_str(version: &str) -> Result<Shapes, &'static str> {
        match version {
            "1.37" => Ok(Shapes::Before138),
            "1.38" => Ok(Shapes::Since138),
            _ => Err("there are 1.37 and 1.38"),
        }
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
        self.record_time(due.elapsed());
    }

    fn record_time(&self, took: Duration) {
        self.0.borrow_mut().record(took.as_micros() as u64).expect("the histogram grows");
    }

    fn p99_ms(&self) -> f64 {
        self.quantile_ms(0.99)
    }

    fn quantile_ms(&self, quantile: f64) -> f64 {
        self.0.borrow().value_at_quantile(quantile) as f64 / 1e3
    }

    fn count(&self) -> usize {
        self.0.borrow().len() as usize
    }
}
