//! The p99 of a client that renews one key 100 times a second, beside heavy neighbours, and what these get done.
//!
//! The light client has a thread of its own, so that it does not wait for the neighbours in this program. It uses a
//! follower if there is one. Each neighbour has a connection of its own, and they use all members.

use super::api_server::{ApiServer, all_of};
use super::costs::SETTLED;
use super::objects::Objects;
use super::{Latencies, Plan, tenants};
use crate::args::Args;
use crate::client;
use crate::compare::{Side, servers};
use crate::load::step;
use crate::streams::{Figures, in_turns, on_this_thread};
use crate::usage::{Processors, await_calm_disk};
use futures_util::future::{join, join_all, try_join_all};
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::*;
use prost::Message;
use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

const SCENARIOS: [&str; 5] = ["light-1", "light-3", "streams-1", "tenants-1", "tenants-3"];
const PODS: &str = "/registry/pods/";
const INTERVAL: Duration = Duration::from_millis(10);
/// The light client runs this long beside a single request.
const LEAST_TIME: Duration = Duration::from_secs(3);
/// Large puts fill gigabytes in this time.
const LONGEST_LARGE_PUTS: Duration = Duration::from_secs(10);

pub fn main(mut args: Args) -> Result<bool, String> {
    let (sides, rounds) = (servers(&mut args)?, args.value("--rounds", 1)?);
    let only: Vec<String> = args.list("--only", &SCENARIOS.join(","))?;
    let dir = args.text("--dir")?.map_or_else(|| PathBuf::from("target/bench"), PathBuf::from);
    let (keys, seconds) = (args.value("--keys", 100_000)?, args.seconds("--seconds", 10.0)?);
    args.finish()?;
    if keys.min(rounds) == 0 || seconds.as_secs() == 0 {
        return Err("--keys, --rounds and --seconds must be at least 1".to_owned());
    }
    let dir = dir.join(format!("neighbours-{}", std::process::id()));
    let plan = Plan { keys, seconds, dir, ..Plan::default() };
    if only == ["costs"] {
        return tenants::costs(&plan, &sides[sides.len() - 1], rounds).map(|()| true);
    }
    let names: Vec<&str> = only.iter().map(String::as_str).collect();
    if let Some(unknown) = names.iter().find(|name| !SCENARIOS.contains(name)) {
        return Err(format!("--only {unknown}: there are {}, or costs alone", SCENARIOS.join(",")));
    }
    let began = Processors::now();
    let (_, good) = in_turns(&sides, &names, rounds, |name, side| match name {
        "light-1" => light(&plan, side, 1),
        "light-3" => light(&plan, side, 3),
        "streams-1" => streams(&plan, side),
        _ => tenants::flood(&plan, side, if name.ends_with('3') { 3 } else { 1 }),
    });
    println!("\nThe host withheld {:.0} % of the processor time.", 100.0 * Processors::now().stolen_since(began));
    Ok(good)
}

fn light(plan: &Plan, side: &Side, members: usize) -> Result<Figures, String> {
    let mut cluster = plan.start(side, members)?;
    let endpoints = &cluster.endpoints();
    let pods = plan.resource(Objects::pods(), plan.keys);
    on_this_thread(async { pods.put_all(&ApiServer::connect(endpoints, 3).await?).await })?;
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Mod.into());
    let sort = RangeRequest { limit: 10, sort_order, sort_target, ..all_of(PODS) };
    let ops = [Request::RequestPut(put("/txn", 100)), Request::RequestRange(sort.clone())];
    let txn = TxnRequest { success: ops.map(|op| RequestOp { request: Some(op) }).into(), ..Default::default() };
    let delete = DeleteRangeRequest { key: PODS.into(), range_end: all_of(PODS).range_end, prev_kv: false };
    await_calm_disk(cluster.dir())?;
    let idle = beside(endpoints, plan.seconds, async { Ok(0.0) })?;
    let sorts = beside(endpoints, plan.seconds, repeat(endpoints, 16, 1, plan.seconds, client::RANGE, &sort))?;
    let txns = beside(endpoints, plan.seconds, repeat(endpoints, 4, 1, plan.seconds, client::TXN, &txn))?;
    let deletion = beside(endpoints, LEAST_TIME, once(endpoints, client::DELETE, &delete))?;
    let puts = beside_large_puts(endpoints, plan.seconds)?;
    cluster.check()?;
    Ok(vec![
        ("p99 alone, ms", idle.0),
        ("p99 beside 16 clients that sort the prefix, ms", sorts.0),
        ("their sorts per second", sorts.1),
        ("p99 beside 32 clients that put 1 MiB, ms", puts.0),
        ("their puts per second", puts.1),
        ("p99 beside a deletion of all keys, ms", deletion.0),
        ("its time, ms", deletion.1),
        ("p99 beside 4 clients whose txns put and sort, ms", txns.0),
        ("their txns per second", txns.1),
    ])
}

pub(super) fn large_values(plan: &Plan, side: &Side) -> Result<Figures, String> {
    let mut cluster = plan.start(side, 1)?;
    let (endpoints, time) = (&cluster.endpoints(), plan.seconds.min(LONGEST_LARGE_PUTS));
    await_calm_disk(cluster.dir())?;
    let (usual_ms, _) = beside(endpoints, time, async { Ok(0.0) })?;
    let (p99_ms, puts) = beside_large_puts(endpoints, time)?;
    cluster.check()?;
    Ok(vec![
        ("p99 of a light client, ms", usual_ms),
        ("the same beside 32 clients that put 1 MiB, ms", p99_ms),
        ("their puts per second", puts),
    ])
}

fn beside_large_puts(endpoints: &[String], time: Duration) -> Result<(f64, f64), String> {
    beside(endpoints, time, repeat(endpoints, 32, 1, time, client::PUT, &put("/large", 1 << 20)))
}

fn streams(plan: &Plan, side: &Side) -> Result<Figures, String> {
    let cluster = plan.start(side, 1)?;
    let endpoints = &cluster.endpoints();
    let (id, event_ms, lists) = on_this_thread(async {
        let servers = ApiServer::connect(endpoints, 2).await?;
        let (pods, id) = (plan.resource(Objects::pods(), plan.keys), servers[0].grant(3_600).await?);
        for numbers in Vec::from_iter(0..plan.keys).chunks(100) {
            try_join_all(numbers.iter().map(|number| servers[0].put(&pods, *number, id, Instant::now()))).await?;
        }
        let events = plan.seconds.div_duration_f64(INTERVAL) as usize;
        let (lease, delays) = (plan.resource(Objects::leases(), events), Rc::<Latencies>::default());
        let cache = servers[0].watch(&lease, servers[0].revision().await?, false, delays.clone()).await?;
        let list = RangeRequest { limit: 2_000, ..all_of(PODS) };
        let started = Instant::now();
        let write = async |nth| {
            let due = started + nth as u32 * INTERVAL;
            tokio::time::sleep_until(due.into()).await;
            servers[1].put(&lease, nth, 0, due).await
        };
        let listing = rate(&servers[..1], 16, plan.seconds, client::RANGE, &list);
        let (written, lists) = join(try_join_all((0..events).map(&write)), listing).await;
        written?;
        cache.finish(&lease).await.map(|()| (id, delays.p99_ms(), lists))
    })?;
    let expiry = beside(endpoints, LEAST_TIME, once(endpoints, client::REVOKE, &LeaseRevokeRequest { id }))?;
    Ok(vec![
        ("p99 of events beside 16 lists on their connection, ms", event_ms),
        ("lists of 2,000 objects per second", lists),
        ("p99 beside the end of a lease with all keys, ms", expiry.0),
        ("its time, ms", expiry.1),
    ])
}

/// Returns the p99 of the light client, and the figure of its neighbour.
fn beside(
    endpoints: &[String],
    time: Duration,
    neighbour: impl Future<Output = Result<f64, String>>,
) -> Result<(f64, f64), String> {
    let light = || {
        on_this_thread(async {
            let mut servers = ApiServer::connect(endpoints, endpoints.len()).await?;
            let status: StatusResponse = servers[0].0.unary(client::STATUS, &StatusRequest {}).await?;
            servers.rotate_left(usize::from(status.header.unwrap_or_default().member_id == status.leader));
            renew(&servers[..1], |_| put("/light", 500), INTERVAL, time).await
        })
    };
    together(light, neighbour)
}

/// Runs `light` on another thread. The neighbour begins when that has connected.
pub(super) fn together(
    light: impl FnOnce() -> Result<f64, String> + Send,
    neighbour: impl Future<Output = Result<f64, String>>,
) -> Result<(f64, f64), String> {
    std::thread::sleep(4 * SETTLED);
    std::thread::scope(|scope| {
        let light = scope.spawn(light);
        std::thread::sleep(SETTLED / 5);
        let figure = on_this_thread(neighbour)?;
        Ok((light.join().map_err(|_| "the light client has panicked")??, figure))
    })
}

/// The servers take turns to send a put after each `interval`, whether or not the one before was answered. Returns the
/// p99. A put that fails is repeated.
pub(super) async fn renew(
    servers: &[ApiServer],
    put: impl Fn(usize) -> PutRequest,
    interval: Duration,
    time: Duration,
) -> Result<f64, String> {
    let (latencies, started, mut sent) = (Rc::<Latencies>::default(), Instant::now(), Vec::new());
    for nth in 0..time.div_duration_f64(interval) as u32 {
        let (due, at) = (started + nth * interval, nth as usize % servers.len());
        let (server, put, latencies) = (servers[at].clone(), put(at), latencies.clone());
        tokio::time::sleep_until(due.into()).await;
        sent.push(tokio::task::spawn_local(async move {
            while let Err(why) = server.0.unary::<()>(client::PUT, &put).await {
                if due.elapsed() > Duration::from_secs(120) {
                    return Err(why);
                }
                tokio::time::sleep(10 * INTERVAL).await;
            }
            latencies.record(due);
            Ok(())
        }));
    }
    join_all(sent).await.into_iter().try_for_each(|ended| ended.map_err(|why| why.to_string())?)?;
    Ok(latencies.p99_ms())
}

/// Returns the milliseconds that a request takes.
async fn once(endpoints: &[String], path: &str, request: &impl Message) -> Result<f64, String> {
    let (servers, started) = (ApiServer::connect(endpoints, 1).await?, Instant::now());
    servers[0].0.unary::<()>(path, request).await.map(|()| started.elapsed().as_secs_f64() * 1e3)
}

pub(super) async fn repeat(
    endpoints: &[String],
    connections: usize,
    each: usize,
    time: Duration,
    path: &str,
    request: &impl Message,
) -> Result<f64, String> {
    Ok(rate(&ApiServer::connect(endpoints, connections).await?, each, time, path, request).await)
}

/// Keeps `each` requests open at each server. Returns how many per second succeed.
async fn rate(servers: &[ApiServer], each: usize, time: Duration, path: &str, request: &impl Message) -> f64 {
    let (started, done, frame) = (Instant::now(), Cell::new(0), client::frame(request).freeze());
    let client = async |server: &ApiServer| {
        while started.elapsed() < time {
            match server.0.discard(path, frame.clone()).await {
                Ok(()) => done.set(done.get() + 1),
                Err(_) => tokio::time::sleep(INTERVAL).await,
            }
        }
    };
    join_all(servers.iter().cycle().take(each * servers.len()).map(&client)).await;
    f64::from(done.get()) / started.elapsed().as_secs_f64()
}

/// The value is random, so it takes its whole size on disk.
pub(super) fn put(key: &str, bytes: usize) -> PutRequest {
    let random = Cell::new(1);
    let value = std::iter::repeat_with(|| step(&random).to_le_bytes()).flatten().take(bytes).collect();
    PutRequest { key: key.to_owned().into(), value, ..Default::default() }
}
