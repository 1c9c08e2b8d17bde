//! What a nearly idle cluster costs: 70 watches, and ten updates and ten reads of 450 B a second, through etcd's Go
//! client. The figures are those of all members together.

use super::objects::Objects;
use super::{Plan, go};
use crate::compare::Side;
use crate::servers::Cluster;
use crate::streams::Figures;
use crate::usage;
use std::time::{Duration, Instant};

const KEYS: usize = 1_500;
const VALUE_BYTES: usize = 450;
/// Both servers have committed their store this long after a write.
const LAST_COMMIT: Duration = Duration::from_secs(6);
const IDLE_TIME: Duration = Duration::from_secs(10);

/// For each second.
struct Rates {
    cpu_ms: f64,
    wake_ups: f64,
    written_kb: f64,
    device_kb: f64,
}

pub fn figures(plan: &Plan, side: &Side, members: usize) -> Result<Figures, String> {
    let mut cluster = plan.start(side, members)?;
    let leases = plan.resource(Objects::leases_of(VALUE_BYTES), KEYS);
    let client = go::start(plan, &cluster, &leases, 0)?;
    client.run(&["put", "watch", "watch-others"])?;
    // The measurement begins amid the load, so it has the commit of earlier writes in place of that of its last ones.
    client.run(&["warm-up"])?;
    let quiet = rates(&cluster, || client.run(&["trickle"]))?;
    let rss_mib = cluster.memory_mib().0;
    std::thread::sleep(LAST_COMMIT);
    let idle = rates(&cluster, || {
        std::thread::sleep(IDLE_TIME);
        Ok(())
    })?;
    cluster.check()?;
    Ok(vec![
        ("CPU, ms/s", quiet.cpu_ms),
        ("wake-ups per second", quiet.wake_ups),
        ("written to disk, KB/s", quiet.written_kb),
        ("written to the device by all programs, KB/s", quiet.device_kb),
        ("RSS, MiB", rss_mib),
        ("CPU without requests, ms/s", idle.cpu_ms),
        ("wake-ups per second without requests", idle.wake_ups),
    ])
}

fn rates(cluster: &Cluster, work: impl FnOnce() -> Result<(), String>) -> Result<Rates, String> {
    let totals = || -> Result<[f64; 3], String> {
        let device_kb = usage::device_bytes(cluster.dir()).map_or(f64::NAN, |bytes| bytes as f64 / 1e3);
        Ok([cluster.cpu_seconds() * 1e3, cluster.written_bytes()? as f64 / 1e3, device_kb])
    };
    let (before, woken, began) = (totals()?, cluster.wake_ups(), Instant::now());
    work()?;
    let (after, seconds) = (totals()?, began.elapsed().as_secs_f64());
    let [cpu_ms, written_kb, device_kb] = std::array::from_fn(|nth| (after[nth] - before[nth]) / seconds);
    // A thread that has ended meanwhile is missing.
    let wake_ups: u64 = cluster.wake_ups().iter().map(|(thread, count)| count - woken.get(thread).unwrap_or(&0)).sum();
    Ok(Rates { cpu_ms, wake_ups: wake_ups as f64 / seconds, written_kb, device_kb })
}
