//! Repeats requests.

use std::time::{Duration, Instant};

use crate::Failure;
use crate::client::Client;
use crate::commands::difference::says;

/// The same request may pass later.
const TRANSIENT: &[&str] = &["timed out", "deadline exceeded", "leader", "too many requests", "Unavailable", "stopped"];
/// How long a request is repeated, for example during an election.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);

/// Refusals are expected once the cluster has answered, so the client need not log each.
pub(super) fn quiet(mut client: Client) -> Client {
    client.settings.report = |_| ();
    client
}

pub(super) fn patiently<T>(mut request: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match request() {
            Err(failure) if says(&failure, TRANSIENT) && started.elapsed() < PATIENCE => std::thread::sleep(PAUSE),
            answer => return answer,
        }
    }
}
