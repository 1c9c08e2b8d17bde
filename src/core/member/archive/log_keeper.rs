//! Decides when the write-ahead log is told what to keep for the archive, and how large it may grow for that.

use super::Archiver;
use crate::member::driver::ToLog;
use crate::ports::clock::Instant;

const INTERVAL_MS: u64 = 1_000;

pub struct LogKeeper {
    log_bytes: u64,
    /// The index and the size that the log was told last.
    told: (u64, u64),
    due: Instant,
}

impl LogKeeper {
    /// `log_bytes` is `--archive-log-bytes`.
    pub fn new(log_bytes: u64) -> LogKeeper {
        LogKeeper { log_bytes, told: (0, log_bytes), due: Instant(0) }
    }

    /// What the log must keep. Until the archiver knows better, that is all that fits.
    pub fn message(&self) -> ToLog {
        ToLog::Keep { index: self.told.0, most_bytes: self.told.1 }
    }

    /// Follows each poll of the archiver. `free_bytes` reads the free space of the log's disk.
    pub fn check(&mut self, now: Instant, archiver: &Archiver, free_bytes: impl FnOnce() -> u64) -> Option<ToLog> {
        if now < self.due {
            return None;
        }
        self.due = Instant(now.0 + INTERVAL_MS);
        // The log must not fill its disk for the sake of the archive.
        let keep = (archiver.needs_log_from(), self.log_bytes.min(free_bytes() / 2));
        (std::mem::replace(&mut self.told, keep) != keep).then(|| self.message())
    }
}
