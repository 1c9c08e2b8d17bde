//! The hand-offs between threads, under shuttle. It runs the threads of a test one at a time, in many seeded orders.
//! Time-outs never fire, so a lost wake-up is reported as a deadlock, with the schedule that replays it.
//!
//! The modules with a `path` are the product's own files. They get shuttle's primitives, because this crate stands in
//! for `parking_lot` and has a module `sync` of its own.

extern crate self as parking_lot;

mod locks;
mod of_member;
mod of_outputs;

#[path = "../../../src/server/node/batch.rs"]
mod batch;
#[path = "../../../src/server/telemetry/log_queue.rs"]
mod log_queue;
#[allow(dead_code)]
#[path = "../../../src/server/peer/outbox.rs"]
mod outbox;
#[allow(dead_code)]
#[path = "../../../src/server/node/published.rs"]
mod published;
#[allow(unreachable_pub)]
#[path = "../../../src/host/os/queue.rs"]
mod queue;
#[allow(unreachable_pub)]
#[path = "../../../src/host/os/steps.rs"]
mod steps;

mod sync {
    pub(crate) use shuttle::sync::atomic::AtomicUsize;
    pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard};
}

use std::time::Duration;

use shuttle::scheduler::RandomScheduler;
use shuttle::{Config, Runner};

use self::locks::{Condvar, Mutex, RwLock};

const SEED: u64 = 1;
const SCHEDULES: usize = 500;
/// A time that never passes during a test.
const NEVER: Duration = Duration::from_secs(86_400);

fn check(test: impl Fn() + Send + Sync + 'static) {
    let mut config = Config::new();
    // shuttle warns that it treats all atomics as sequentially consistent.
    config.silence_warnings = true;
    Runner::new(RandomScheduler::new_from_seed(SEED, SCHEDULES), config).run(test);
}
