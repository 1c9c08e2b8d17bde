//! Finds the largest number of nodes that a store carries.
//!
//! Every 100 s, a node causes ten renewals of its lease, three writes of pods, two events and five reads of the
//! revision. Requests are sent when they are due, whether or not earlier ones were answered. Five API servers watch
//! everything, and request progress notifications. Within a run, one of them restarts and lists, the leases of events
//! expire, and the history is compacted twice.

use super::api_server::{ApiServer, Cache, Resource};
use super::objects::Objects;
use super::{LEAST_NODES, Latencies, Plan};
use crate::compare::Side;
use crate::servers::Cluster;
use crate::streams::{Figures, on_this_thread};
use crate::usage;
use futures_util::future::{try_join_all, try_join4};
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};

/// A store carries a load if the p99 of writes, of reads, of events and of progress notifications is below this.
const LIMIT_MS: f64 = 100.0;
/// The search ends when a load that was not carried is at most this many times one that was.
const PRECISION: f64 = 1.2;
const API_SERVERS: usize = 5;
/// So many of them watch with previous values, as Kubernetes does up to 1.37.
const WITH_PREV_KV: usize = 2;
/// One write of so many replaces its pod: a deletion, then a create.
const REPLACED: usize = 19;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const EVENT_TTL_S: i64 = 10;
/// A request that takes this long ends the run. No object is due again so soon.
const REQUEST_LIMIT: Duration = Duration::from_secs(3);
/// How long the restarted API server may need beyond the end of the run.
const LIST_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Kind {
    Lease,
    Pod,
    Event,
    Revision,
}

struct Run {
    nodes: usize,
    seconds: Duration,
    servers: Vec<ApiServer>,
    leases: Resource,
    pods: Resource,
    events: Resource,
    event_lease: Cell<i64>,
    writes: Latencies,
    reads: Latencies,
    delays: Rc<Latencies>,
    notifications: Latencies,
}

/// Doubles or halves the load until the verdict changes, and then bisects. Each verdict goes to standard error.
pub fn search(plan: &Plan, side: &Side, members: usize) -> Result<Figures, String> {
    let (mut nodes, mut carried, mut too_many) = (plan.first_nodes, None, None);
    loop {
        usage::progress(&format!("{}: {nodes} nodes…", side.name));
        let mut cluster = plan.start(side, members)?;
        let verdict = on_this_thread(async {
            let run = Run::prepare(plan, &cluster, nodes).await?;
            Ok(run.measure(&cluster).await)
        })?;
        cluster.check()?;
        usage::progress("");
        let said = verdict.as_ref().map_or_else(String::as_str, |_| "carried");
        eprintln!("{members} × {}, {nodes} nodes: {said}", side.name);
        match verdict {
            Ok(figures) => carried = Some((nodes, figures)),
            Err(_) => too_many = Some(nodes),
        }
        nodes = match (&carried, too_many) {
            (_, None) => 2 * nodes,
            (None, _) if nodes / 2 < LEAST_NODES => return Err(format!("not even {nodes} nodes are carried")),
            (None, _) => nodes / 2,
            (Some((low, figures)), Some(high)) if high as f64 <= *low as f64 * PRECISION => return Ok(figures.clone()),
            (Some((low, _)), Some(high)) => (low * high).isqrt(),
        };
    }
}

impl Kind {
    fn per_second(self, nodes: usize) -> f64 {
        let per_node = match self {
            Kind::Lease => 0.1,
            Kind::Pod => 0.03,
            Kind::Event => 0.02,
            Kind::Revision => 0.05,
        };
        per_node * nodes as f64
    }

    fn count(self, nodes: usize, time: Duration) -> usize {
        (self.per_second(nodes) * time.as_secs_f64()) as usize
    }
}

impl Run {
    async fn prepare(plan: &Plan, cluster: &Cluster, nodes: usize) -> Result<Rc<Run>, String> {
        let run = Run {
            nodes,
            seconds: plan.seconds,
            servers: ApiServer::connect(&cluster.endpoints(), API_SERVERS).await?,
            leases: plan.resource(Objects::leases(), nodes),
            pods: plan.resource(Objects::pods(), nodes * plan.pods_per_node),
            events: plan.resource(Objects::events(), Kind::Event.count(nodes, plan.seconds)),
            event_lease: Cell::new(0),
            writes: Latencies::default(),
            reads: Latencies::default(),
            delays: Rc::default(),
            notifications: Latencies::default(),
        };
        run.pods.put_all(&run.servers).await?;
        run.leases.put_all(&run.servers).await?;
        sleep(Duration::from_secs(1)).await;
        run.event_lease.set(run.servers[0].grant(EVENT_TTL_S).await?);
        Ok(Rc::new(run))
    }

    /// An error says why the load was not carried.
    async fn measure(self: &Rc<Run>, cluster: &Cluster) -> Result<Figures, String> {
        let (revision, mut caches) = (self.servers[0].revision().await?, Vec::new());
        for (number, server) in self.servers.iter().enumerate() {
            let prev_kv = number < WITH_PREV_KV && self.pods.shapes.has_prev_kv();
            let watch = |resource| server.watch(resource, revision, prev_kv, self.delays.clone());
            caches.push(try_join_all(self.resources().map(watch)).await?);
        }
        let (cpu_s, own_cpu_s, start) = (cluster.cpu_seconds(), usage::own_cpu_seconds(), Instant::now());
        let all = try_join4(
            try_join_all([Kind::Lease, Kind::Pod, Kind::Event, Kind::Revision].map(|kind| self.offer(kind, start))),
            try_join_all(self.servers.iter().map(|server| self.request_progress(server, start))),
            self.grant_leases(start),
            self.maintain(cluster, &mut caches[API_SERVERS - 1], start),
        );
        timeout(self.seconds + LIST_LIMIT, all).await.map_err(|_| "a list, a grant or a notification hangs")??;
        let per_node = |cpu_s: f64| cpu_s * 1e6 / self.seconds.as_secs_f64() / self.nodes as f64;
        let (cpu_us, own_cpu_us) =
            (per_node(cluster.cpu_seconds() - cpu_s), per_node(usage::own_cpu_seconds() - own_cpu_s));
        for (cache, resource) in caches.into_iter().flatten().zip(self.resources().into_iter().cycle()) {
            cache.finish(resource).await?;
        }
        let p99 = [
            ("p99 of writes, ms", self.writes.p99_ms()),
            ("p99 of reads, ms", self.reads.p99_ms()),
            ("p99 of events, ms", self.delays.p99_ms()),
            ("p99 of progress notifications, ms", self.notifications.p99_ms()),
        ];
        if let Some((what, ms)) = p99.iter().find(|(_, ms)| *ms >= LIMIT_MS) {
            return Err(format!("{what}: {ms:.0}"));
        }
        let load = [
            ("nodes", self.nodes as f64),
            ("CPU for a node, µs/s", cpu_us),
            ("load generator's CPU for a node, µs/s", own_cpu_us),
        ];
        Ok([&load[..], &p99].concat())
    }

    fn resources(&self) -> [&Resource; 3] {
        [&self.leases, &self.pods, &self.events]
    }

    async fn offer(self: &Rc<Run>, kind: Kind, start: Instant) -> Result<(), String> {
        let mut requests = JoinSet::new();
        for number in 0..kind.count(self.nodes, self.seconds) {
            let (run, due) =
                (self.clone(), start + Duration::from_secs_f64(number as f64 / kind.per_second(self.nodes)));
            if due > Instant::now() {
                sleep_until(due.into()).await;
            }
            requests.spawn_local(async move {
                let answered = timeout_at((due + REQUEST_LIMIT).into(), run.request(kind, number, due)).await;
                answered.map_err(|_| format!("a request took more than {REQUEST_LIMIT:?}"))?
            });
            while let Some(ended) = requests.try_join_next() {
                ended.map_err(|why| why.to_string())??;
            }
        }
        requests.join_all().await.into_iter().collect()
    }

    async fn request(&self, kind: Kind, number: usize, mut due: Instant) -> Result<(), String> {
        let server = &self.servers[number % API_SERVERS];
        let (resource, lease) = match kind {
            Kind::Revision => return server.revision().await.map(|_| self.reads.record(due)),
            Kind::Lease => (&self.leases, 0),
            Kind::Pod => (&self.pods, 0),
            Kind::Event => (&self.events, self.event_lease.get()),
        };
        let object = number % resource.len();
        if matches!(kind, Kind::Pod) && number.is_multiple_of(REPLACED) {
            server.delete(resource, object).await?;
            self.writes.record(std::mem::replace(&mut due, Instant::now()));
        }
        server.put(resource, object, lease, due).await?;
        self.writes.record(due);
        Ok(())
    }

    async fn request_progress(&self, server: &ApiServer, start: Instant) -> Result<(), String> {
        let mut watch = server.watch_quiet().await?;
        while start.elapsed() < self.seconds {
            let asked = Instant::now();
            watch.progress(PROGRESS_INTERVAL).await?;
            self.notifications.record(asked);
            sleep_until((asked + PROGRESS_INTERVAL).into()).await;
        }
        Ok(())
    }

    /// The events of one second share a lease.
    async fn grant_leases(&self, start: Instant) -> Result<(), String> {
        for second in 1..self.seconds.as_secs() {
            sleep_until((start + Duration::from_secs(second)).into()).await;
            self.event_lease.set(self.servers[0].grant(EVENT_TTL_S).await?);
        }
        Ok(())
    }

    /// Counts, compacts, and restarts the API server that has these caches.
    async fn maintain(&self, cluster: &Cluster, caches: &mut Vec<Cache>, start: Instant) -> Result<(), String> {
        let (server, sixths) = (&self.servers[0], |count: u32| sleep_until((start + self.seconds * count / 6).into()));
        sixths(1).await;
        let early = server.revision().await?;
        try_join_all(self.servers.iter().flat_map(|server| self.resources().map(|all| server.count(all)))).await?;
        sixths(2).await;
        server.compact(early, false).await?;
        sixths(3).await;
        let before_list = server.revision().await?;
        caches.clear();
        let restarted = ApiServer::connect(&cluster.endpoints(), 1).await?.remove(0);
        for resource in self.resources() {
            // Its first events are as old as its list, so their delays do not count.
            caches.push(restarted.watch(resource, restarted.list(resource).await?, false, Rc::default()).await?);
        }
        sixths(5).await;
        server.compact(before_list, false).await
    }
}
