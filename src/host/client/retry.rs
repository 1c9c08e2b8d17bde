//! Which failed calls are repeated, and at which endpoint.
//!
//! Go's client sends each attempt to the next endpoint. This one keeps a single connection, so it has to leave an
//! endpoint that has failed: all are dialed again, and the others get a head start.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Code, Status};

use super::Retry;

const HEAD_START: Duration = Duration::from_millis(100);
/// A learner will refuse again, so even a distant voter has to win against it.
const HEAD_START_OVER_LEARNER: Duration = Duration::from_secs(1);

/// The indexes of the endpoints that have failed.
#[derive(Clone, Debug, Default)]
pub(super) struct Avoided {
    failed: BTreeSet<usize>,
    learners: BTreeSet<usize>,
}

/// The source of an `Unavailable` after which even a write may be repeated. It has the status that was received.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unserved(Status);

impl Avoided {
    /// Some endpoint always remains without a delay.
    pub(super) fn add(&mut self, index: usize, is_learner: bool, endpoints: usize) {
        if is_learner { &mut self.learners } else { &mut self.failed }.insert(index);
        if self.learners.len() == endpoints {
            self.learners.clear();
        }
        if self.failed.union(&self.learners).count() == endpoints {
            let voters = endpoints - self.learners.len();
            self.failed.retain(|failed| *failed == index && voters > 1);
        }
    }

    pub(super) fn delay(&self, index: usize) -> Duration {
        match (self.learners.contains(&index), self.failed.contains(&index)) {
            (true, _) => HEAD_START_OVER_LEARNER,
            (false, true) => HEAD_START,
            (false, false) => Duration::ZERO,
        }
    }
}

impl Retry {
    /// Whether a call is repeated after this error, if its deadline has not passed.
    pub(super) fn repeats(self, status: &Status) -> bool {
        // A proxy with Go's client can pass these on.
        let is_unsent =
            ["there is no address available", "there is no connection available"].contains(&status.message());
        match status.code() {
            Code::Unavailable => {
                self == Retry::Yes || is_unsent || status.source().is_some_and(|why| why.is::<Unserved>())
            }
            // The deadline of a server or a proxy. Go's client repeats writes too, which may apply them twice.
            Code::DeadlineExceeded | Code::Cancelled => self == Retry::Yes,
            _ => false,
        }
    }
}

/// Marks the error of a request that has had no effect, and that another endpoint may serve.
pub(super) fn unserved(received: Status) -> Status {
    let mut status = Status::unavailable(received.message());
    status.set_source(Arc::new(Unserved(received)));
    status
}

/// The status before [`unserved`].
pub(super) fn as_received(status: &Status) -> &Status {
    status.source().and_then(|why| why.downcast_ref()).map_or(status, |Unserved(received)| received)
}
