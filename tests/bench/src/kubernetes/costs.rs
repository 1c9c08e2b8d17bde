//! What each kind of request costs: creates, updates with three watches, a list, reads, a start after a kill, a
//! compaction, and a new member. CPU, bytes and memory are those of all members together.

use super::api_server::{ApiServer, Resource};
use super::objects::Objects;
use super::{Latencies, Plan};
use crate::compare::Side;
use crate::large;
use crate::servers::Cluster;
use crate::streams::{Figures, on_this_thread};
use futures_util::future::{try_join, try_join_all};
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until, timeout};

pub const VALUE_BYTES: usize = 2_500;
const LARGE_VALUE_BYTES: usize = 500_000;
const LARGE_VALUES: usize = 4_000;
const MOST_READS: usize = 200_000;
const API_SERVERS: usize = 3;
/// Both servers commit their store within this time after the last write.
pub const SETTLED: Duration = Duration::from_millis(500);
const LIGHT_INTERVAL: Duration = Duration::from_millis(10);
/// The light client runs at least this long, because the p99 of a few requests means little.
const LIGHT_TIME: Duration = Duration::from_secs(3);

pub fn figures(plan: &Plan, side: &Side, members: usize, keys: usize) -> Result<Figures, String> {
    let mut cluster = plan.start(side, members)?;
    let pods = Resource::new(Objects::pods(&[VALUE_BYTES]), keys);
    let mut figures = on_this_thread(requests(&cluster, &pods))?;
    figures.push(("highest RSS so far, MiB", cluster.memory_mib().1));
    (0..members).for_each(|member| cluster.kill(member));
    figures.push(("start after a kill, s", cluster.restart()?.as_secs_f64()));
    figures.push(("highest RSS of that start, MiB", cluster.memory_mib().1));
    figures.extend(on_this_thread(compaction(&cluster))?);
    figures.push(("a new member catches up, s", cluster.add_learner(&side.program, large::QUOTA)?.as_secs_f64()));
    cluster.check()?;
    Ok(figures)
}

/// Kills a member in the middle of large writes, and compares its start with the one after a stop.
pub fn replay(plan: &Plan, side: &Side) -> Result<Figures, String> {
    let mut cluster = plan.start(side, 1)?;
    let pods = Resource::new(Objects::pods(&[LARGE_VALUE_BYTES]), LARGE_VALUES);
    on_this_thread(async {
        let servers = ApiServer::connect(&cluster.endpoints(), API_SERVERS).await?;
        pods.put_all(&servers).await?;
        timeout(SETTLED, pods.put_all(&servers)).await.unwrap_or(Ok(()))?;
        cluster.kill(0);
        Ok(())
    })?;
    let mut highest_mib = || -> Result<f64, String> {
        cluster.restart()?;
        std::thread::sleep(SETTLED);
        Ok(cluster.memory_mib().1)
    };
    Ok(vec![("highest RSS of a start after large writes, MiB", highest_mib()?), ("of the next start", highest_mib()?)])
}

async fn requests(cluster: &Cluster, pods: &Resource) -> Result<Figures, String> {
    let servers = ApiServer::connect(&cluster.endpoints(), API_SERVERS).await?;
    let (create_us, create_kb) = cost(cluster, pods.len(), pods.put_all(&servers)).await?;
    let revision = servers[0].revision().await?;
    let caches = try_join_all(servers.iter().map(|server| server.watch(pods, revision, true, Rc::default()))).await?;
    let update = async {
        pods.put_all(&servers).await?;
        try_join_all(caches.into_iter().map(|cache| cache.finish(pods))).await
    };
    let (update_us, update_kb) = cost(cluster, pods.len(), update).await?;
    let (list_us, _) = cost(cluster, pods.len(), servers[0].list(pods)).await?;
    let reads = pods.len().min(MOST_READS);
    let (read_us, _) = cost(cluster, reads, pods.get_some(&servers, reads)).await?;
    Ok(vec![
        ("CPU for a create, µs", create_us),
        ("CPU for an update with its events, µs", update_us),
        ("CPU for an object of a list, µs", list_us),
        ("CPU for a read of one object, µs", read_us),
        ("written to disk for a create, KB", create_kb),
        ("written to disk for an update, KB", update_kb),
        ("size of one store, MB", cluster.store_bytes()? as f64 / 1e6),
    ])
}

/// Returns the microseconds of CPU and the kilobytes written, for each object.
async fn cost<T>(
    cluster: &Cluster,
    objects: usize,
    work: impl Future<Output = Result<T, String>>,
) -> Result<(f64, f64), String> {
    let (cpu_s, bytes, count) = (cluster.cpu_seconds(), cluster.written_bytes()?, objects as f64);
    work.await?;
    sleep(SETTLED).await;
    Ok(((cluster.cpu_seconds() - cpu_s) * 1e6 / count, (cluster.written_bytes()? - bytes) as f64 / 1e3 / count))
}

async fn compaction(cluster: &Cluster) -> Result<Figures, String> {
    let server = ApiServer::connect(&cluster.endpoints(), 1).await?.remove(0);
    let (lease, revision) = (Resource::new(Objects::leases(), 1), server.revision().await?);
    let usual = renew_during(&server, &lease, async { Ok(()) }).await?;
    let during = renew_during(&server, &lease, server.compact(revision, true)).await?;
    Ok(vec![("p99 of a light client, ms", usual), ("the same during a compaction, ms", during)])
}

/// Returns the p99 of a client that renews one node lease.
async fn renew_during(
    server: &ApiServer,
    lease: &Resource,
    work: impl Future<Output = Result<(), String>>,
) -> Result<f64, String> {
    let (latencies, is_done, started) = (Latencies::default(), Cell::new(false), Instant::now());
    let renew = async {
        let mut due = started;
        while !is_done.get() || due < started + LIGHT_TIME {
            sleep_until(due.into()).await;
            server.put(lease, 0, 0, due).await?;
            latencies.record(due);
            due += LIGHT_INTERVAL;
        }
        Ok(())
    };
    try_join(renew, async { work.await.map(|()| is_done.set(true)) }).await?;
    Ok(latencies.p99_ms())
}
