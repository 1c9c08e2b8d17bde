//! Decides when the rows of the store are verified: soon after a start, and then once a day. The log has a
//! pace of its own.

use crate::mvcc::View;
use crate::mvcc::read::{Error, Read, Revision};

/// A member that has just started is busy with the lists of its clients.
pub const FIRST_PAUSE_MS: u64 = 10_000;
/// Together, these allow 20 MiB a second.
pub const STEP_BYTES: usize = 1 << 20;
pub const STEP_PAUSE_MS: u64 = 50;
const PASS_PAUSE_MS: u64 = 24 * 3_600_000;
const LOG_PAUSE_MS: u64 = 30_000;
const RELEASE_FREE_BYTES: u64 = 256 << 20;
/// A compaction may soon remove the damaged rows, and their alert should then end.
const DAMAGED_PAUSE_MS: u64 = 600_000;

/// One pass after the other.
#[derive(Debug, Default)]
pub struct Scrub {
    from: Revision,
    /// The store's revision when the pass began. Without this end, it might never catch up with new rows.
    upto: Option<i64>,
    damaged: u64,
}

#[derive(Debug)]
pub struct Step {
    /// The damage in this step, with the keys that it affects.
    pub error: Option<Error>,
    /// How many rows or pages this pass has found damaged so far.
    pub damaged: u64,
    pub ends_pass: bool,
    pub pause_ms: u64,
}

impl Scrub {
    /// Reads the next rows from the disk.
    pub fn step(&mut self, view: &View) -> Step {
        let (upto, verified) = (*self.upto.get_or_insert(view.rev()), view.verify(self.from, STEP_BYTES));
        let (damaged, next) = (self.damaged + verified.damaged, verified.next.filter(|next| next.main <= upto));
        *self = next.map_or_else(Scrub::default, |from| Scrub { from, upto: Some(upto), damaged });
        let pause_ms = match (next, damaged) {
            (Some(_), _) => STEP_PAUSE_MS,
            (None, 0) => PASS_PAUSE_MS,
            (None, _) => DAMAGED_PAUSE_MS,
        };
        Step { error: verified.error, damaged, ends_pass: next.is_none(), pause_ms }
    }
}

/// The pause after a pass that has read so much of the log: a small log is verified often, and none costs more than
/// 32 kB a second.
pub fn log_pause_ms(read_bytes: u64) -> u64 {
    (read_bytes / 32).clamp(LOG_PAUSE_MS, PASS_PAUSE_MS)
}

/// Whether a damaged segment of the log may be released early. The log may be all that can mend a damaged store, and
/// without space for the next segment the member would stop writing.
pub fn may_release_damage(view: &View, free_bytes: Option<u64>) -> bool {
    view.known_damage() == 0 && !view.is_mended() && free_bytes.is_some_and(|free| free >= RELEASE_FREE_BYTES)
}
