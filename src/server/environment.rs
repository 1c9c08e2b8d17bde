//! What the services take from their process: tasks, threads, clocks and random bytes. The simulator puts an
//! [`Environment`] in their place, and gets an [`Observation`] of each decision that no client can see.
//!
//! Without the feature `simulated`, each function here is its plain call, and [`observe`] is nothing.

use std::any::Any;
use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Instant as StdInstant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::Flow;
use lockstep_core::member::jobs::routine::{Facts, Note};
use lockstep_core::member::raft::Status;
use lockstep_core::member::tenants::Pace;
use lockstep_core::member::{lease, queue, watch};
use lockstep_core::ports::clock::Instant;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

/// A question to a peer, or its answer. Only members look into it.
pub type Parcel = Box<dyn Any + Send>;

/// The surroundings of a simulated process. Its timers are those of a paused runtime.
pub trait Environment {
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Runs work that has a thread of its own in a server.
    fn spawn_blocking(&self, job: BoxFuture<'static, ()>);
    fn unix_ns(&self) -> i64;
    fn fill_random(&self, bytes: &mut [u8]);
    fn store_file_bytes(&self) -> u64;
    fn connected_peers(&self) -> Vec<u64>;
    /// The sender is dropped if the connection fails.
    fn ask_peer(&self, peer: u64, question: Parcel, answer: oneshot::Sender<Parcel>);
    fn observe(&self, observation: Observation<'_>);
}

pub enum Observation<'a> {
    /// A request was counted against the rates of its tenant. `user` may be the name in a certificate only.
    Paced {
        user: &'a str,
        by: Identity<'a>,
        command: Option<Command<'a>>,
        weight: u64,
        pace: Pace,
        is_patient: bool,
    },
    /// The quotas of tenants have room for a write, or have none.
    Weighed {
        id: u64,
        entry: &'a Bytes,
        fits: bool,
        cost: u64,
        rewritten_bytes: u64,
    },
    /// A write beyond the quota waits for a compaction.
    AwaitsSpace,
    Gate(GateFact),
    /// `is_entering`: with this entry, a call of `Lock` or `Campaign` enters its queue.
    Proposes {
        id: u64,
        entry: &'a Bytes,
        is_entering: bool,
    },
    WatchBegins {
        lane: usize,
        step: watch::Step<'a>,
    },
    WatchPerforms {
        lane: usize,
        watchers: &'a watch::Watchers,
        effects: &'a [watch::Effect],
    },
    Keeper(Instant, KeeperFact),
    ContenderSteps {
        input: queue::Input,
        effects: &'a queue::Effects,
        is_done: bool,
        do_all_claim: bool,
    },
    /// `result` is the answer to the job's last request.
    JobSteps {
        facts: &'a Facts,
        notes: &'a [Note],
        result: Result<(), EtcdError>,
    },
}

/// What happens to a write at the gates before consensus.
#[derive(Clone, Copy, Debug)]
pub enum GateFact {
    Arrives { id: u64, flow: Flow, cost: u64 },
    Passes { id: u64 },
    Leaves { id: u64, is_applied: bool },
    Tick(Instant),
}

/// What goes into a lease keeper, and what comes out.
#[derive(Debug)]
pub enum KeeperFact {
    Started(lease::Settings),
    Changed(Vec<lease::Change>),
    Observed {
        status: Status,
        uses_checkpoints: bool,
    },
    /// A read-index round has confirmed that the member leads this term.
    Proved(u64),
    /// A keep-alive gets this TTL; `None` if it has to wait.
    Renewed {
        id: i64,
        ttl_s: Option<i64>,
    },
    /// The remaining and the granted TTL; `None` if there is no such lease.
    Told {
        id: i64,
        ttls_s: Option<(i64, i64)>,
    },
    /// `is_confirmed`: a round that the keeper had asked for has just ended.
    Worked {
        effects: Vec<lease::Effect>,
        is_confirmed: bool,
    },
    /// The keeper says that it has nothing to do.
    Idle,
}

thread_local! {
    static ENVIRONMENT: RefCell<Option<Rc<dyn Environment>>> = const { RefCell::new(None) };
}

/// Sets the environment of the calling thread, and returns the former one.
pub(crate) fn replace(environment: Option<Rc<dyn Environment>>) -> Option<Rc<dyn Environment>> {
    ENVIRONMENT.replace(environment)
}

#[inline]
pub(crate) fn simulated() -> Option<Rc<dyn Environment>> {
    if cfg!(feature = "simulated") { ENVIRONMENT.with_borrow(Clone::clone) } else { None }
}

#[inline]
pub(crate) fn is_simulated() -> bool {
    simulated().is_some()
}

#[inline]
pub(crate) fn observe<'a>(observation: impl FnOnce() -> Observation<'a>) {
    if let Some(environment) = simulated() {
        environment.observe(observation());
    }
}

#[inline]
pub(crate) fn now() -> StdInstant {
    if is_simulated() { tokio::time::Instant::now().into_std() } else { StdInstant::now() }
}

pub(crate) fn unix_ns() -> i64 {
    let real = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64);
    simulated().map_or_else(real, |environment| environment.unix_ns())
}

/// `None` if the store's file is real.
pub(crate) fn store_file_bytes() -> Option<u64> {
    Some(simulated()?.store_file_bytes())
}

pub(crate) fn fill_random(bytes: &mut [u8]) {
    match simulated() {
        Some(environment) => environment.fill_random(bytes),
        None => aws_lc_rs::rand::fill(bytes).expect("the operating system provides random numbers"),
    }
}

/// Starts a task on the caller's runtime. Without one, as at the end of a process, the task is dropped.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    match (simulated(), Handle::try_current()) {
        (Some(environment), _) => environment.spawn(Box::pin(task)),
        (None, Ok(runtime)) => drop(runtime.spawn(task)),
        (None, Err(_)) => {}
    }
}

/// A task or a blocking job. Awaiting this returns its result. Dropping it ends a task, and cancels a job that has not
/// begun.
#[derive(Debug)]
pub(crate) enum Task<T> {
    Real(JoinHandle<T>),
    Simulated(oneshot::Receiver<T>),
}

impl<T: Send + 'static> Task<T> {
    pub(crate) fn spawn(task: impl Future<Output = T> + Send + 'static) -> Task<T> {
        match simulated() {
            Some(environment) => Task::simulated(task, |task| environment.spawn(task)),
            None => Task::Real(tokio::spawn(task)),
        }
    }

    /// Runs the work on a thread of this runtime.
    pub(crate) fn spawn_blocking(runtime: &Handle, work: impl FnOnce() -> T + Send + 'static) -> Task<T> {
        match simulated() {
            Some(environment) => Task::simulated(async { work() }, |job| environment.spawn_blocking(job)),
            None => Task::Real(runtime.spawn_blocking(work)),
        }
    }

    fn simulated(
        task: impl Future<Output = T> + Send + 'static,
        start: impl FnOnce(BoxFuture<'static, ()>),
    ) -> Task<T> {
        let (mut sender, receiver) = oneshot::channel();
        start(Box::pin(async move {
            let result = match select(pin!(sender.closed()), pin!(task)).await {
                Either::Left(_) => return,
                Either::Right((result, _)) => result,
            };
            let _ = sender.send(result);
        }));
        Task::Simulated(receiver)
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, JoinError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Task::Real(task) => Pin::new(task).poll(cx),
            Task::Simulated(result) => {
                Pin::new(result).poll(cx).map(|it| Ok(it.expect("it ends only with its process")))
            }
        }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if let Task::Real(task) = self {
            task.abort();
        }
    }
}
