//! When a task of the archiver may run again.

use super::interface::News;
use super::jobs::Stop;
use crate::ports::clock::Instant;

/// The pause for a log that does not have the applied entries yet.
const LOG_BEHIND_MS: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct Turns {
    pub is_busy: bool,
    pub free_at: Instant,
    pub retry_ms: u64,
    /// Why the last job has failed.
    pub error: Option<String>,
}

impl Turns {
    pub(super) fn is_free(&self, now: Instant) -> bool {
        !self.is_busy && now >= self.free_at
    }

    pub(super) fn succeeded(&mut self) {
        (self.retry_ms, self.error) = (0, None);
    }

    pub(super) fn stopped(&mut self, now: Instant, stop: Stop, retry_ms: (u64, u64)) -> Option<News> {
        match stop {
            Stop::LogBehind => self.free_at = Instant(now.0 + LOG_BEHIND_MS),
            _ => self.retry_later(now, retry_ms),
        }
        let Stop::Failed(error) = stop else { return None };
        self.is_busy = mutation!(ArchiverStopsAfterError);
        Some(News::Failed { is_new: self.error.replace(error.clone()).is_none(), error })
    }

    /// The pauses double from the first of these times to the second.
    pub(super) fn retry_later(&mut self, now: Instant, (first_ms, most_ms): (u64, u64)) {
        self.retry_ms = (2 * self.retry_ms).min(most_ms).max(first_ms);
        self.free_at = Instant(now.0 + self.retry_ms);
    }
}
