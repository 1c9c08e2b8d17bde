//! What each kind of request costs: creates, updates with three watches, a list, reads, a start after a kill, a
//! compaction, and a new member. CPU, bytes and memory are those of all members together.

use super::api_server::{ApiServer, Resource};
use super::objects::{DEFINITIONS, Objects};
use super::{Plan, compaction, go};
use crate::compare::Side;
use crate::go::GoClient;
use crate::servers::{Cluster, QUOTA};
use crate::streams::{Figures, on_this_thread};
use crate::usage::await_calm_disk;
use futures_util::future::try_join_all;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LARGE_VALUES: usize = 10_000;
const MOST_READS: usize = 200_000;
const API_SERVERS: usize = 3;
/// Both servers commit their store within this time after the last write, except for less than 1 MiB.
pub const SETTLED: Duration = Duration::from_millis(500);

struct Cost {
    cpu_us: f64,
    written_kb: f64,
}

pub fn figures(plan: &Plan, side: &Side, members: usize, keys: usize) -> Result<Figures, String> {
    let mut cluster = plan.start(side, members)?;
    let pods = plan.resource(Objects::pods(), keys);
    let mut figures = requests(plan, &cluster, &pods)?;
    (0..members).for_each(|member| cluster.kill(member));
    figures.push(("start after a kill, s", cluster.restart()?.as_secs_f64()));
    figures.push(("highest RSS of that start, MiB", cluster.memory_mib().1));
    figures.extend(compaction::figures(plan, &cluster)?);
    await_calm_disk(cluster.dir())?;
    figures.push(("a new member catches up, s", cluster.add_learner(&side.program, QUOTA)?.as_secs_f64()));
    cluster.check()?;
    Ok(figures)
}

/// The first of the [`figures`], which need neither a restart nor a change of members.
pub fn of_requests(plan: &Plan, side: &Side, members: usize, pods: &Resource) -> Result<Figures, String> {
    requests(plan, &plan.start(side, members)?, pods)
}

/// Kills a member in the middle of large writes, and compares its start with the one after a stop.
pub fn replay(plan: &Plan, side: &Side) -> Result<Figures, String> {
    let mut cluster = plan.start(side, 1)?;
    let definitions = plan.resource(Objects::seeded(DEFINITIONS, 1), LARGE_VALUES);
    on_this_thread(async {
        let servers = ApiServer::connect(&cluster.endpoints(), API_SERVERS).await?;
        definitions.put_all(&servers).await?;
        timeout(SETTLED, definitions.put_all(&servers)).await.unwrap_or(Ok(()))?;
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

/// Updates each object once, while each API server watches.
pub async fn update_watched(servers: &[ApiServer], resource: &Resource) -> Result<(), String> {
    let (revision, prev_kv) = (servers[0].revision().await?, resource.shapes.has_prev_kv());
    let caches = try_join_all(servers.iter().map(|server| server.watch(resource, revision, prev_kv, Rc::default())));
    let caches = caches.await?;
    resource.put_all(servers).await?;
    try_join_all(caches.into_iter().map(|cache| cache.finish(resource))).await.map(drop)
}

fn requests(plan: &Plan, cluster: &Cluster, pods: &Resource) -> Result<Figures, String> {
    let reads = pods.len().min(MOST_READS);
    let [create, update, list, read] = on_this_thread(async {
        if plan.has_go_client {
            through_go(&go::start(plan, cluster, pods, reads)?, cluster).await
        } else {
            through_own_client(cluster, pods, reads).await
        }
    })?;
    let (objects, reads) = (pods.len() as f64, reads as f64);
    Ok(vec![
        ("CPU for a create, µs", create.cpu_us / objects),
        ("CPU for an update with its events, µs", update.cpu_us / objects),
        ("CPU for an object of a list, µs", list.cpu_us / objects),
        ("CPU for a read of one object, µs", read.cpu_us / reads),
        ("written to disk for a create, KB", create.written_kb / objects),
        ("written to disk for an update, KB", update.written_kb / objects),
        ("size of one store, MB", cluster.store_bytes()? as f64 / 1e6),
        ("highest RSS so far, MiB", cluster.memory_mib().1),
    ])
}

async fn through_own_client(cluster: &Cluster, pods: &Resource, reads: usize) -> Result<[Cost; 4], String> {
    let servers = ApiServer::connect(&cluster.endpoints(), API_SERVERS).await?;
    let create = cost(cluster, pods.put_all(&servers)).await?;
    let update = cost(cluster, update_watched(&servers, pods)).await?;
    let list = cost(cluster, servers[0].list(pods)).await?;
    Ok([create, update, list, cost(cluster, pods.get_some(&servers, reads)).await?])
}

async fn through_go(client: &GoClient, cluster: &Cluster) -> Result<[Cost; 4], String> {
    let step = async |name| cost(cluster, async { client.run(&[name]) }).await;
    let create = step("put").await?;
    client.run(&["watch"; API_SERVERS])?;
    Ok([create, step("put").await?, step("list").await?, step("get").await?])
}

async fn cost<T>(cluster: &Cluster, work: impl Future<Output = Result<T, String>>) -> Result<Cost, String> {
    let (cpu_s, bytes) = (cluster.cpu_seconds(), cluster.written_bytes()?);
    work.await?;
    sleep(SETTLED).await;
    Ok(Cost {
        cpu_us: (cluster.cpu_seconds() - cpu_s) * 1e6,
        written_kb: (cluster.written_bytes()? - bytes) as f64 / 1e3,
    })
}
