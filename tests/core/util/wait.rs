//! The one way for a test to wait for a condition.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// How long a test waits for something that must happen. It turns a hang into a failure, and says nothing about speed.
pub const PATIENCE: Duration = Duration::from_secs(60);

const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// What a probe has found. `true`, `Some` and `Ok` end the wait. The last `Err` is printed if the wait fails.
pub trait Outcome {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

/// Calls `probe` until the condition holds, and returns what the probe has found. Panics after [`PATIENCE`].
#[track_caller]
pub fn eventually<O: Outcome>(condition: &str, mut probe: impl FnMut() -> O) -> O::Value {
    let start = Instant::now();
    loop {
        match probe().into_result() {
            Ok(value) => return value,
            Err(found) => std::thread::sleep(next_pause(start.elapsed(), condition, &found)),
        }
    }
}

/// [`eventually`] for asynchronous tests. It follows tokio's clock, also a paused one.
pub async fn eventually_async<O: Outcome>(condition: &str, mut probe: impl AsyncFnMut() -> O) -> O::Value {
    let start = tokio::time::Instant::now();
    loop {
        match probe().await.into_result() {
            Ok(value) => return value,
            Err(found) => tokio::time::sleep(next_pause(start.elapsed(), condition, &found)).await,
        }
    }
}

/// The pauses grow, so that a short wait ends promptly and a long one leaves the processors to the servers.
#[track_caller]
fn next_pause(waited: Duration, condition: &str, found: &str) -> Duration {
    assert!(waited < PATIENCE, "still waiting after {PATIENCE:?}: {condition}\n{found}");
    (waited / 4).clamp(MIN_PAUSE, MAX_PAUSE)
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Debug> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("the last attempt: {error:?}"))
    }
}
