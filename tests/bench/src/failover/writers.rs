//! The clients of the failover benchmark. Each put has a key of its own and is sent once, so the store shows
//! afterwards whether a write was lost or applied twice.

use crate::client::{self, Calls};
use bytes::Bytes;
use lockstep_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, spawn_local};

/// Longer than the 7 s after which a server gives up a request, so that the server's answer is measured.
pub const PATIENT: Duration = Duration::from_secs(10);
pub const SMALL_BYTES: usize = 256;
/// The keys that one range of [`audit`] reads.
const PAGE: usize = 10_000;

pub struct Put {
    /// The number in its key.
    nth: usize,
    /// The index of its endpoint in those of the [`Writers`].
    pub target: usize,
    /// Latency is measured from the time at which the put was due, so that a server cannot hide a pause.
    pub due: Instant,
    pub ended: Instant,
    pub error: Option<String>,
}

/// Sends puts from tasks of the current `LocalSet`, on one connection to each endpoint.
pub struct Writers {
    connections: Vec<Calls>,
    deadline: Duration,
    next_key: Cell<usize>,
    is_over: Cell<bool>,
    tasks: RefCell<Vec<JoinHandle<()>>>,
    ended: RefCell<Vec<Put>>,
}

/// The numbers of writes that the store has wrong.
pub struct Audit {
    pub applied_twice: usize,
    pub missing: usize,
}

impl Writers {
    /// Keys are numbered from `first_key`. A put without an answer within `deadline` fails.
    pub async fn open(endpoints: &[String], first_key: usize, deadline: Duration) -> Result<Rc<Writers>, String> {
        let mut connections = Vec::new();
        for endpoint in endpoints {
            connections.push(Calls::open(endpoint).await?);
        }
        let (is_over, tasks, ended) = Default::default();
        Ok(Rc::new(Writers { connections, deadline, next_key: Cell::new(first_key), is_over, tasks, ended }))
    }

    /// Starts to send a put at each interval, to the endpoints in turn, whether earlier puts were answered or not.
    pub fn open_loop(self: &Rc<Self>, every: Duration, value_bytes: usize) {
        let (writers, value) = (self.clone(), Bytes::from(vec![b'v'; value_bytes]));
        self.spawn(async move {
            let mut due = Instant::now();
            for target in (0..writers.connections.len()).cycle() {
                tokio::time::sleep_until(due.into()).await;
                if writers.is_over.get() {
                    return;
                }
                let (sender, value) = (writers.clone(), value.clone());
                writers.spawn(async move { _ = sender.put(target, due, value).await });
                due += every;
            }
        });
    }

    /// Starts clients that each have one put outstanding.
    pub fn closed_loop(self: &Rc<Self>, clients: usize) {
        for target in (0..self.connections.len()).cycle().take(clients) {
            let (writers, value) = (self.clone(), Bytes::from(vec![b'v'; SMALL_BYTES]));
            self.spawn(async move {
                while !writers.is_over.get() {
                    if !writers.put(target, Instant::now(), value.clone()).await {
                        // Otherwise a server that refuses at once would fail as many puts as the CPU allows.
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
                }
            });
        }
    }

    /// Whether each endpoint has acknowledged a put that was due after `moment`.
    pub fn all_served_since(&self, moment: Instant) -> bool {
        let ended = self.ended.borrow();
        let recent = || ended.iter().rev().take_while(|put| put.ended > moment);
        let served = |target| recent().any(|put| put.target == target && put.due > moment && put.error.is_none());
        (0..self.connections.len()).all(served)
    }

    /// Stops sending, and waits for the outstanding puts. Returns all puts, in the order in which they ended.
    pub async fn finish(&self) -> Result<Vec<Put>, String> {
        self.is_over.set(true);
        for task in self.tasks.take() {
            task.await.map_err(|why| why.to_string())?;
        }
        Ok(self.ended.take())
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.borrow_mut().push(spawn_local(task));
    }

    /// Returns whether the put was acknowledged.
    async fn put(&self, target: usize, due: Instant, value: Bytes) -> bool {
        let nth = self.next_key.replace(self.next_key.get() + 1);
        let request = PutRequest { key: key(nth), value, ..Default::default() };
        let call = self.connections[target].unary::<PutResponse>(client::PUT, &request);
        let error = match tokio::time::timeout(self.deadline, call).await {
            Ok(answer) => {
                answer.err().map(|why| why.trim_start_matches(client::PUT).trim_start_matches(": ").replace("%20", " "))
            }
            Err(_) => Some(format!("no answer in {:?}", self.deadline)),
        };
        let is_acknowledged = error.is_none();
        self.ended.borrow_mut().push(Put { nth, target, due, ended: Instant::now(), error });
        is_acknowledged
    }
}

/// Compares the store of each member with `puts`, which are all that were sent, from key 0. A failed put may have been
/// applied, but only once.
pub async fn audit(endpoints: &[String], puts: &[Put]) -> Result<Audit, String> {
    let (mut applied_twice, mut missing) = (BTreeSet::new(), BTreeSet::new());
    for endpoint in endpoints {
        let mut stored = BTreeSet::new();
        for first in (0..puts.len()).step_by(PAGE) {
            let range =
                RangeRequest { key: key(first), range_end: key(first + PAGE), keys_only: true, ..Default::default() };
            for pair in client::unary::<RangeResponse>(endpoint, client::RANGE, &range).await?.kvs {
                if pair.version != 1 {
                    applied_twice.insert(pair.key.clone());
                }
                stored.insert(pair.key);
            }
        }
        let acknowledged = puts.iter().filter(|put| put.error.is_none()).map(|put| key(put.nth));
        missing.extend(acknowledged.filter(|key| !stored.contains(key)));
    }
    Ok(Audit { applied_twice: applied_twice.len(), missing: missing.len() })
}

fn key(nth: usize) -> Bytes {
    format!("k{nth:09}").into()
}
