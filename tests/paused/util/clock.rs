//! The paused clock.
//!
//! When no task can run and no socket is ready, tokio jumps to the next timer. The bytes of a Unix socket are readable
//! when `write` returns, so the load of the machine changes no result. A timeout could overtake bytes of TCP, or the
//! work of another thread: tests must use neither.

use std::cell::Cell;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) const HOUR_MS: u64 = 3_600_000;

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs a test, or one of its cases, on a new clock.
pub(crate) fn paused<T>(test: impl Future<Output = T>) -> T {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().expect("a runtime");
    runtime.block_on(async {
        START.set(Some(Instant::now()));
        timeout(ms(24 * HOUR_MS), test).await.expect("the test ends within a day of its clock")
    })
}

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) fn now_ms() -> u64 {
    start().elapsed().as_millis() as u64
}

/// Sleeps until the clock shows this time.
pub(crate) async fn at(time_ms: u64) {
    sleep_until(start() + ms(time_ms)).await;
}

fn start() -> Instant {
    START.get().expect("the test runs in `paused`")
}
