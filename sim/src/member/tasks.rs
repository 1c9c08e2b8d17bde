//! The tasks of one process, on the simulation's thread.
//!
//! A paused runtime of tokio has the process's clock and timers, but runs no task: it would wake them in a random
//! order. Here the order follows from the numbers of the tasks. A timer fires at the first event of its member after
//! its time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lockstep_core::ports::clock::Instant;
use tokio::runtime::{Builder, EnterGuard, Runtime};

/// For whom a task works. The tasks that it starts inherit this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    #[default]
    Member,
    Operation(u64),
    /// The call of `Lock` or `Campaign` that this operation has begun.
    Contender(u64),
    WatchStream(u64),
    KeepAliveStream(u64),
    /// A write of the neighbour that floods.
    Flood(u64),
}

/// A task, and where it runs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seat {
    pub task: u64,
    /// The thread that serves clients, from 1 on; `None` is the main runtime.
    pub lane: Option<usize>,
    pub origin: Origin,
}

struct Task {
    seat: Seat,
    is_canceled: bool,
    is_held: bool,
    future: LocalBoxFuture<'static, ()>,
    waker: Waker,
}

type Woken = Arc<Mutex<BTreeSet<u64>>>;

struct TaskWaker(u64, Woken);

/// The part of [`Tasks`] that a running task can reach.
#[derive(Default)]
pub(super) struct Spawner {
    pub current: Cell<Seat>,
    count: Cell<u64>,
    new: RefCell<Vec<(Seat, LocalBoxFuture<'static, ()>)>>,
    /// The tasks that must not run again in this step.
    resting: RefCell<BTreeSet<u64>>,
}

pub(super) struct Tasks {
    pub spawner: Rc<Spawner>,
    all: BTreeMap<u64, Task>,
    woken: Woken,
    /// Draws the order of tasks that are woken together.
    order_seed: u64,
}

/// The clock and the timers of a process.
pub(super) struct Timers {
    runtime: Runtime,
    now: Instant,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.1).insert(self.0);
    }
}

impl Spawner {
    pub(super) fn spawn_at(&self, lane: Option<usize>, origin: Origin, future: LocalBoxFuture<'static, ()>) -> u64 {
        let task = self.count.get() + 1;
        self.count.set(task);
        self.new.borrow_mut().push((Seat { task, lane, origin }, future));
        task
    }

    /// Starts a task beside the one that runs.
    pub(super) fn spawn(&self, future: LocalBoxFuture<'static, ()>) -> u64 {
        let Seat { lane, origin, .. } = self.current.get();
        self.spawn_at(lane, origin, future)
    }

    pub(super) fn rest(&self, task: u64) {
        self.resting.borrow_mut().insert(task);
    }
}

impl Tasks {
    pub(super) fn new(spawner: Rc<Spawner>, order_seed: u64) -> Tasks {
        Tasks { spawner, all: BTreeMap::new(), woken: Woken::default(), order_seed }
    }

    /// Takes the tasks that were spawned.
    pub(super) fn adopt(&mut self) {
        for (seat, future) in self.spawner.new.take() {
            let waker = Waker::from(Arc::new(TaskWaker(seat.task, self.woken.clone())));
            waker.wake_by_ref();
            self.all.insert(seat.task, Task { seat, is_canceled: false, is_held: false, future, waker });
        }
    }

    /// The tasks that can run.
    pub(super) fn due(&self) -> Vec<Seat> {
        let mut woken = lock(&self.woken);
        woken.retain(|task| self.all.contains_key(task));
        woken.iter().map(|task| &self.all[task]).filter(|task| !task.is_held).map(|task| task.seat).collect()
    }

    /// Runs the chosen tasks until all of them wait. A task that yields waits for the next step. `switch_to` precedes
    /// each turn of a task. Returns those that were dropped because their clients have left.
    pub(super) fn step(&mut self, is_chosen: impl Fn(&Seat) -> bool, switch_to: impl Fn(Option<usize>)) -> Vec<Origin> {
        let (mut dropped, mut lane) = (Vec::new(), None);
        loop {
            self.adopt();
            let mut due = self.due();
            due.retain(|seat| is_chosen(seat) && !self.spawner.resting.borrow().contains(&seat.task));
            if due.is_empty() {
                self.spawner.resting.take();
                return dropped;
            }
            due.sort_by_key(|seat| seat.task.wrapping_mul(self.order_seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1));
            for seat in due {
                if lane.replace(seat.lane) != Some(seat.lane) {
                    switch_to(seat.lane);
                }
                self.spawner.current.set(seat);
                lock(&self.woken).remove(&seat.task);
                let task = self.all.get_mut(&seat.task).expect("it is due");
                dropped.extend(task.is_canceled.then_some(seat.origin));
                if task.is_canceled || task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_ready() {
                    self.all.remove(&seat.task);
                } else if lock(&self.woken).contains(&seat.task) {
                    self.spawner.rest(seat.task);
                }
            }
        }
    }

    /// The task is dropped in its next turn.
    pub(super) fn cancel(&mut self, task: u64) {
        if let Some(task) = self.all.get_mut(&task) {
            (task.is_canceled, task.is_held) = (true, false);
            task.waker.wake_by_ref();
        }
    }

    /// A task that is held does not run, as if its thread had no processor.
    pub(super) fn hold(&mut self, task: u64, is_held: bool) {
        self.all.entry(task).and_modify(|task| task.is_held = is_held && !task.is_canceled);
    }

    /// Drops all tasks, and those that they start meanwhile.
    pub(super) fn clear(&mut self) {
        while !self.all.is_empty() {
            self.all.clear();
            self.adopt();
        }
    }
}

impl Timers {
    /// The clock begins at 0.
    pub(super) fn new() -> Timers {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        Timers { runtime: runtime.expect("a runtime without sockets"), now: Instant(0) }
    }

    pub(super) fn enter(&self) -> EnterGuard<'_> {
        self.runtime.enter()
    }

    /// Wakes the tasks whose timers have expired.
    pub(super) fn advance_to(&mut self, now: Instant) {
        if now > self.now {
            let passed = Duration::from_millis(now.saturating_since(std::mem::replace(&mut self.now, now)));
            self.runtime.block_on(tokio::time::advance(passed));
        }
    }
}

fn lock(woken: &Woken) -> MutexGuard<'_, BTreeSet<u64>> {
    woken.lock().unwrap_or_else(PoisonError::into_inner)
}
