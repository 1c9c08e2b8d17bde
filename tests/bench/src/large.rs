//! Measures a member with a database of many gigabytes: requests, restart, snapshot, defragmentation and memory.

use crate::client::{self, Calls};
use crate::compare::Side;
use crate::load::{self, Load, Op, Outcome};
use crate::ops::{ctl, status};
use crate::servers::Cluster;
use crate::streams::{Figures, on_this_thread};
use lockstep_proto::etcdserverpb::{DefragmentRequest, DefragmentResponse};
use std::time::{Duration, Instant};

/// Enough for the database, and for what the load adds to it.
pub const QUOTA: &[&str] = &["--quota-backend-bytes", "68719476736"];
/// Two keys with such a value fill a page of bbolt, so that etcd's file has little unused space.
const VALUE_BYTES: u64 = 1800;
const FILL_WITHIN: Duration = Duration::from_secs(2 * 60 * 60);

/// A run takes long, so an error has the figures that were measured before it.
pub fn figures(gigabytes: u64, seconds: Duration, side: &Side, cluster: &mut Cluster) -> Result<Figures, String> {
    let mut all = Figures::new();
    match measure(gigabytes, seconds, side, cluster, &mut all) {
        Ok(()) => Ok(all),
        Err(why) => Err(all.iter().fold(why, |text, (what, figure)| format!("{text}; {what}: {figure:.2}"))),
    }
}

fn measure(
    gigabytes: u64,
    seconds: Duration,
    side: &Side,
    cluster: &mut Cluster,
    all: &mut Figures,
) -> Result<(), String> {
    let endpoints = cluster.endpoints();
    let endpoint = endpoints[0].clone();
    let run = |load: &Load| -> Result<Outcome, String> {
        let (outcome, (), ()) = load::run(load, || ())?;
        match outcome.errors.first_key_value() {
            Some((why, _)) => Err(format!("{} requests failed: {why}", outcome.failed())),
            None => Ok(outcome),
        }
    };
    let load = |op| {
        let keys = gigabytes * 1_000_000_000 / VALUE_BYTES;
        Load { keys, value_size: VALUE_BYTES as usize, seconds, ..Load::new(op, endpoints.clone(), 100) }
    };
    let filled = run(&Load { seconds: FILL_WITHIN, clients: 1000, conns: 8, ..load(Op::Put).fill() })?;
    all.push(("fill MB/s", (filled.ops * VALUE_BYTES) as f64 / 1e6 / filled.seconds));
    all.push(("fill put p99 ms", filled.percentile_us(99.0) / 1000.0));
    let highest = cluster.memory_mib().1;
    let puts = run(&load(Op::Put))?;
    all.push(("puts/s of random keys", puts.ops_per_second()));
    all.push(("put p99 ms", puts.percentile_us(99.0) / 1000.0));
    let reads = run(&load(Op::Linearizable))?;
    all.push(("linearizable reads/s of random keys", reads.ops_per_second()));
    all.push(("read p99 ms", reads.percentile_us(99.0) / 1000.0));
    all.push(("RSS MiB, highest while filled", highest));
    all.push(("restart s", cluster.restart()?.as_secs_f64()));
    all.push(("RSS MiB after it", cluster.memory_mib().0));

    let file = cluster.dir().join("saved.db");
    let save = ctl(side, &["--endpoints", &endpoint, "snapshot", "save", &file.display().to_string()])?;
    let bytes = std::fs::metadata(&file).map_err(|why| format!("{}: {why}", file.display()))?.len();
    std::fs::remove_file(&file).map_err(|why| format!("remove {}: {why}", file.display()))?;
    all.push(("snapshot GB", bytes as f64 / 1e9));
    all.push(("snapshot save MB/s", bytes as f64 / 1e6 / save.as_secs_f64()));

    let (took, after) = on_this_thread(async {
        let calls = Calls::open(&endpoint).await?;
        let start = Instant::now();
        calls.unary::<DefragmentResponse>(client::DEFRAGMENT, &DefragmentRequest {}).await?;
        Ok((start.elapsed(), status(&calls).await?))
    })?;
    all.push(("defragmentation s", took.as_secs_f64()));
    all.push(("file GB after it", after.db_size as f64 / 1e9));
    all.push(("RSS MiB, highest since the restart", cluster.memory_mib().1));
    Ok(())
}
