//! The CPU time that watchers and their lists cost the voters: directly, and through replicas or etcd's gRPC proxies.
//!
//! Each watcher lists the pods of a namespace with a linearizable read, and then watches them on a stream of its own.
//! All start together, as after a restart. Then pods are updated at a fixed rate, and all events must arrive.
//!
//! The baseline has neither watchers nor replicas. So replication to the replicas counts as a cost of the watchers.
//! On a busier machine the voters batch more, which could hide that cost. So it is also measured without watchers, and
//! the higher of both figures counts.

use super::sites::{Shares, Sites, VOTERS, await_read};
use super::{Plan, or_report, verdict};
use crate::compare::Side;
use crate::kubernetes::api_server::{ApiServer, all_of, next};
use crate::kubernetes::objects::{DEPLOYMENTS, Objects};
use crate::kubernetes::traffic::{Traffic, connect};
use crate::report::{median, print_head};
use crate::servers::{self, Ports};
use crate::streams::on_this_thread;
use crate::usage;
use futures_util::future::try_join_all;
use std::cell::{Cell, RefCell};
use std::process::{Child, Command};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

const WATCHERS_OF_A_NAMESPACE: usize = 50;
const PODS_OF_A_NAMESPACE: usize = 20;
const WATCHERS_OF_A_CONNECTION: usize = 100;
const RATE: usize = 200;
/// The number of replicas, and of proxies.
const FRONTS: usize = 2;
const GOAL_PERCENT: f64 = 90.0;
const LIMIT: Duration = Duration::from_secs(60);

/// CPU time in milliseconds.
#[derive(Clone, Copy)]
struct Cost {
    /// For all lists and the creation of the watches.
    start: f64,
    per_second: f64,
    /// Of the replicas or proxies.
    fronts_per_second: f64,
}

#[derive(Default)]
struct Received {
    events: Cell<usize>,
    error: RefCell<Option<String>>,
}

struct Proxy {
    child: Child,
    endpoint: String,
}

pub fn table(plan: &Plan) -> Result<bool, String> {
    println!(
        "{} watchers each list and watch a namespace of {} pods. {} updates/s cause {} events each. The \
         goal is to remove {GOAL_PERCENT} % of the voters' CPU for the lists and a minute of events. Medians.\n",
        DEPLOYMENTS * plan.scaled(WATCHERS_OF_A_NAMESPACE),
        plan.scaled(PODS_OF_A_NAMESPACE),
        plan.scaled(RATE),
        plan.scaled(WATCHERS_OF_A_NAMESPACE),
    );
    print_head(
        "server | watchers | voters' CPU for lists and starts, ms | under updates, ms/s | lists and a minute, ms | CPU \
         of replicas or proxies, ms/s",
    );
    Ok(or_report(&plan.lockstep.name, rows(plan, &plan.lockstep, true))
        & or_report(&plan.etcd.name, rows(plan, &plan.etcd, false)))
}

fn rows(plan: &Plan, side: &Side, has_replicas: bool) -> Result<bool, String> {
    let mut rounds = Vec::new();
    for nth in 1..=plan.rounds.unwrap_or(2) {
        usage::progress(&format!("{}, round {nth}", side.name));
        rounds.push(round(plan, side, has_replicas)?);
    }
    usage::progress("");
    let fronts = format!("{FRONTS} {}", if has_replicas { "replicas" } else { "proxies" });
    let places = ["none", "on the voters", &format!("none, with {fronts}"), &format!("on {fronts}")];
    let [none, direct, unused, moved] = [0, 1, 2, 3].map(|place| {
        let of = |figure: fn(Cost) -> f64| median(&Vec::from_iter(rounds.iter().map(|costs| figure(costs[place]))));
        let (start, steady, fronts) = (of(|it| it.start), of(|it| it.per_second), of(|it| it.fronts_per_second));
        let both = start + 60.0 * steady;
        println!("| {} | {} | {start:.0} | {steady:.1} | {both:.0} | {fronts:.1} |", side.name, places[place]);
        [start, steady, both]
    });
    let steady = moved[1].max(unused[1]);
    let moved = [moved[0], steady, moved[0] + 60.0 * steady];
    let [start, steady, both] = [0, 1, 2].map(|at| 100.0 * (direct[at] - moved[at]) / (direct[at] - none[at]));
    // Neither watchers nor replicas can make an update cheaper.
    let is_noise = direct[1].min(moved[1]) <= none[1];
    let is_held = both >= GOAL_PERCENT && !is_noise;
    let said = match (has_replicas, is_noise) {
        (_, true) => "(within the noise)",
        (true, _) => verdict(is_held),
        _ => "",
    };
    println!("| {} | share of their cost removed | {start:.1} % | {steady:.1} % | {both:.1} % {said} | |", side.name);
    Ok(is_held || !has_replicas)
}

/// Returns the costs without watchers, with watchers on the voters, with unused fronts, and with watchers there.
fn round(plan: &Plan, side: &Side, has_replicas: bool) -> Result<[Cost; 4], String> {
    let traffic = Traffic::of_pods(Objects::pods(), DEPLOYMENTS * plan.scaled(PODS_OF_A_NAMESPACE));
    let mut sites = Sites::direct(plan, side, &traffic)?;
    let cost = |sites: &Sites, endpoints: &[String], fronts: &[u32]| {
        let limited = async { timeout(plan.seconds + LIMIT, measure(plan, sites, &traffic, endpoints, fronts)).await };
        on_this_thread(async { limited.await.map_err(|_| "lists or events are missing after a minute")? })
    };
    let with_fronts = |sites: &Sites, endpoints: &[String], pids: &[u32]| {
        Ok::<_, String>([cost(sites, &[], pids)?, cost(sites, endpoints, pids)?])
    };
    let none = cost(&sites, &[], &[])?;
    let [unused, moved] = if has_replicas {
        sites.set_replicas(FRONTS, Shares::Cpu)?;
        with_fronts(&sites, &sites.replicas(), &sites.cluster.pids()[VOTERS..])?
    } else {
        let proxies = (0..FRONTS).map(|_| Proxy::start(side, &sites)).collect::<Result<Vec<_>, _>>()?;
        let (endpoints, pids): (Vec<_>, Vec<_>) = proxies.iter().map(|it| (it.endpoint.clone(), it.child.id())).unzip();
        with_fronts(&sites, &endpoints, &pids)?
    };
    sites.set_replicas(0, Shares::Cpu)?;
    // Last, because the voters' work of ending these watches would count in the next measurement.
    Ok([none, cost(&sites, &sites.voters, &[])?, unused, moved])
}

/// Without `endpoints`, there are no watchers. `fronts` are process ids.
async fn measure(
    plan: &Plan,
    sites: &Sites<'_>,
    traffic: &Traffic,
    endpoints: &[String],
    fronts: &[u32],
) -> Result<Cost, String> {
    let fan_out = if endpoints.is_empty() { 0 } else { plan.scaled(WATCHERS_OF_A_NAMESPACE) };
    let (writers, received) = (connect(&sites.voters).await?, Rc::new(Received::default()));
    let voters_ms = || 1e3 * sites.voters_cpu_seconds();
    let fronts_ms = || fronts.iter().filter_map(|pid| usage::cpu_seconds(*pid)).fold(0.0, |ms, s| ms + 1e3 * s);

    let before = voters_ms();
    let servers = ApiServer::connect(endpoints, DEPLOYMENTS * fan_out / WATCHERS_OF_A_CONNECTION).await?;
    let pods = &traffic.resources()[0].objects;
    try_join_all(servers.iter().enumerate().map(|(nth, server)| start_watchers(plan, server, nth, pods, &received)))
        .await?;
    let start = voters_ms() - before;

    let update = async |time| {
        let updates = traffic.offer(&writers, plan.scaled(RATE), time).await?.count();
        received.take(updates * fan_out).await
    };
    // Each namespace gets an event, after which a proxy has merged its watches.
    update(Duration::from_secs(1)).await?;
    let (before, fronts_before, began) = (voters_ms(), fronts_ms(), Instant::now());
    update(plan.seconds).await?;
    sleep(plan.seconds.saturating_sub(began.elapsed())).await;
    let seconds = plan.seconds.as_secs_f64();
    Ok(Cost {
        start,
        per_second: (voters_ms() - before) / seconds,
        fronts_per_second: (fronts_ms() - fronts_before) / seconds,
    })
}

async fn start_watchers(
    plan: &Plan,
    server: &ApiServer,
    connection: usize,
    pods: &Objects,
    received: &Rc<Received>,
) -> Result<(), String> {
    // Neighbouring connections go to different endpoints. Each endpoint gets watchers of all namespaces.
    let first = WATCHERS_OF_A_CONNECTION * (connection + connection / FRONTS);
    for number in first..first + WATCHERS_OF_A_CONNECTION {
        let namespace = pods.namespace(number);
        let list = server.range(&all_of(&namespace)).await?;
        if list.kvs.len() != plan.scaled(PODS_OF_A_NAMESPACE) {
            return Err(format!("a list of {namespace} has {} pods", list.kvs.len()));
        }
        let mut stream = server.open_watch(&namespace, list.header.unwrap_or_default().revision + 1, false).await?;
        let received = received.clone();
        spawn_local(async move {
            loop {
                match next(&mut stream).await {
                    Ok(response) => received.events.set(received.events.get() + response.events.len()),
                    Err(why) => break received.error.replace(Some(why)),
                }
            }
        });
    }
    Ok(())
}

impl Received {
    /// Waits for exactly so many events.
    async fn take(&self, expected: usize) -> Result<(), String> {
        while self.events.get() < expected {
            self.error.take().map_or(Ok(()), Err)?;
            sleep(Duration::from_millis(2)).await;
        }
        match self.events.take() {
            events if events == expected => Ok(()),
            events => Err(format!("the watchers have {events} events instead of {expected}")),
        }
    }
}

impl Proxy {
    fn start(etcd: &Side, sites: &Sites) -> Result<Proxy, String> {
        let port = Ports::free(1)?[0].client;
        let (endpoint, dir) = (format!("127.0.0.1:{port}"), sites.cluster.dir().join(format!("proxy-{port}")));
        let mut command = Command::new(&etcd.program);
        command.args(["grpc-proxy", "start", "--endpoints", &sites.voters.join(","), "--listen-addr", &endpoint]);
        command.args(["--advertise-client-url", &endpoint, "--data-dir"]).arg(&dir);
        let proxy = Proxy { child: servers::spawn(&mut command, &dir.with_extension("log"))?, endpoint };
        await_read(&proxy.endpoint).map(|()| proxy)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
