//! An open loop of Kubernetes' requests. They arrive as a Poisson process, whether or not earlier ones were answered,
//! and each latency counts from the time at which its request was due.

use super::api_server::{ApiServer, Resource};
use super::objects::Objects;
use super::{Latencies, Shapes};
use crate::load::step;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::{Duration, Instant};
use tokio::io::unix::AsyncFd;
use tokio::sync::Mutex;
use tokio::time::{timeout, timeout_at};

pub const WARM_UP: Duration = Duration::from_millis(500);
/// A request that takes this long ends the run with the error [`OVERLOADED`].
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
pub const OVERLOADED: &str = "a request took more than 5 s";
const FILL_LIMIT: Duration = Duration::from_secs(180);
/// Only after so many events are the first ones updated.
const EVENTS: usize = 100_000;
const EVENT_TTL_S: i64 = 3_600;

pub struct Traffic {
    writes: Vec<Writes>,
    /// Each request is drawn from these: an index of `writes`, or `None` for a linearizable read.
    mix: Vec<Option<usize>>,
    random: Cell<u64>,
}

struct Writes {
    resource: Resource,
    /// Events are created during the run, with a lease. Other objects exist before it.
    are_events: bool,
    lease: Cell<i64>,
    next: Cell<usize>,
    /// An update needs the revision of its object's last write, so it waits for that one.
    locks: Vec<Mutex<()>>,
}

/// A timerfd. Tokio's timers fire up to 2 ms late, which would be most of a latency.
struct Timer(AsyncFd<OwnedFd>);

impl Traffic {
    /// Of twenty requests, ten renew a node lease, three update a pod, two create an event, and five read.
    pub fn of_nodes(nodes: usize) -> Traffic {
        let events = Writes { are_events: true, ..Writes::new(Objects::events(), EVENTS) };
        let writes = vec![Writes::new(Objects::pods(), nodes), Writes::new(Objects::leases(), nodes), events];
        let mix = [&[Some(0); 3][..], &[Some(1); 10], &[Some(2); 2], &[None; 5]].concat();
        Traffic { writes, mix, random: Cell::new(0) }
    }

    /// Nothing but updates.
    pub fn of_pods(pods: Objects, count: usize) -> Traffic {
        Traffic { writes: vec![Writes::new(pods, count)], mix: vec![Some(0)], random: Cell::new(0) }
    }

    /// The pods come first.
    pub fn resources(&self) -> Vec<&Resource> {
        self.writes.iter().map(|writes| &writes.resource).collect()
    }

    /// Creates the objects in an empty cluster.
    pub async fn fill(&self, endpoints: &[String]) -> Result<(), String> {
        let fill = async {
            let servers = connect(endpoints).await?;
            for writes in &self.writes {
                if writes.are_events {
                    writes.lease.set(servers[0].grant(EVENT_TTL_S).await?);
                } else {
                    writes.resource.put_all(&servers).await?;
                }
            }
            Ok(())
        };
        timeout(FILL_LIMIT, fill).await.map_err(|_| format!("the objects are not created within {FILL_LIMIT:?}"))?
    }

    /// Sends `rate` requests a second to the servers in turn, and waits for all answers. After an error, the revisions
    /// of the objects are unknown, so no further run is possible.
    pub async fn offer(&self, servers: &[ApiServer], rate: usize, time: Duration) -> Result<Latencies, String> {
        let of_timer = |why: io::Error| format!("timer: {why}");
        let (timer, latencies) = (&Timer::new().map_err(of_timer)?, Latencies::default());
        // Sorted uniform times are a Poisson process with a fixed count, which keeps the CPU times of runs comparable.
        let count = (rate as f64 * time.as_secs_f64()).ceil() as usize;
        let mut offsets = Vec::from_iter((0..count).map(|_| time.mul_f64(step(&self.random) as f64 / u64::MAX as f64)));
        offsets.sort();
        let start = Instant::now();
        let arrivals =
            stream::iter(offsets.into_iter().zip(servers.iter().cycle())).then(|(offset, server)| async move {
                timer.wait_for(start + offset).await.map(|()| (server, start + offset)).map_err(of_timer)
            });
        arrivals.try_for_each_concurrent(None, |(server, due)| self.timed(server, due, &latencies)).await?;
        Ok(latencies)
    }

    async fn timed(&self, server: &ApiServer, due: Instant, latencies: &Latencies) -> Result<(), String> {
        timeout_at((due + REQUEST_LIMIT).into(), self.request(server, due)).await.map_err(|_| OVERLOADED)??;
        latencies.record(due);
        Ok(())
    }

    async fn request(&self, server: &ApiServer, due: Instant) -> Result<(), String> {
        let Some(index) = self.mix[step(&self.random) as usize % self.mix.len()] else {
            return server.revision().await.map(drop);
        };
        let writes = &self.writes[index];
        let number = writes.next.replace(writes.next.get() + 1) % writes.resource.len();
        let _lock = writes.locks[number].lock().await;
        server.put(&writes.resource, number, writes.lease.get(), due).await
    }
}

/// Connects an API server to each member, and completes the handshakes.
pub async fn connect(endpoints: &[String]) -> Result<Vec<ApiServer>, String> {
    let servers = ApiServer::connect(endpoints, endpoints.len()).await?;
    try_join_all(servers.iter().map(ApiServer::revision)).await?;
    Ok(servers)
}

impl Writes {
    fn new(objects: Objects, count: usize) -> Writes {
        Writes {
            resource: Resource::new(objects, count, Shapes::default()),
            are_events: false,
            lease: Cell::new(0),
            next: Cell::new(0),
            locks: (0..count).map(|_| Mutex::new(())).collect(),
        }
    }
}

impl Timer {
    fn new() -> io::Result<Timer> {
        // SAFETY: the call accesses no memory.
        match unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_NONBLOCK | libc::TFD_CLOEXEC) } {
            -1 => Err(io::Error::last_os_error()),
            // SAFETY: the descriptor is new, and only the `AsyncFd` owns it.
            fd => Ok(Timer(unsafe { AsyncFd::register(OwnedFd::from_raw_fd(fd)) }?)),
        }
    }

    async fn wait_for(&self, moment: Instant) -> io::Result<()> {
        // A time of zero would disarm the timer.
        while let Some(left) = moment.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            let once = libc::itimerspec {
                it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
                it_value: libc::timespec { tv_sec: left.as_secs() as _, tv_nsec: left.subsec_nanos() as _ },
            };
            // SAFETY: the call only reads `once`. It also resets the count of expirations, so no read is needed.
            if unsafe { libc::timerfd_settime(self.0.as_raw_fd(), 0, &once, std::ptr::null_mut()) } != 0 {
                return Err(io::Error::last_os_error());
            }
            self.0.readable().await?.clear_ready();
        }
        Ok(())
    }
}
