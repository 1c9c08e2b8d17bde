//! What can make this member's times of revisions wrong.
//!
//! A member dates an entry when it applies the entry. That is too late if the member replays its log, was cut off, or
//! was paused. And the date is on another scale than later ones if the wall clock has jumped since.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use lockstep_core::member::moments::{Moment, Moments};
use lockstep_core::member::raft::Status;
use lockstep_host::text::time;

/// Shorter jumps and delays are ignored.
const TOLERANCE_MS: i64 = 500;
/// The time to catch up after a lapse.
const RECOVERY_MS: i64 = 1_000;
const MOST_RECORDS: usize = 1_024;

/// Times are milliseconds since `began`, unless their name says otherwise.
pub(crate) struct Doubts {
    began: Instant,
    /// The last entry that the log had at the start.
    replayed_index: u64,
    eras: VecDeque<Era>,
    /// When this member may have lacked committed entries. The first lapse is its start.
    lapses: VecDeque<Range<i64>>,
    /// When this member last had a leader and had applied `awaited_index`. `None` during a lapse.
    current_ms: Option<i64>,
    awaited_index: u64,
    dated_index: u64,
}

/// A time without a jump of the wall clock.
struct Era {
    after_index: u64,
    /// `began`, by the wall clock of this era.
    began_unix_ms: i64,
}

impl Doubts {
    pub(super) fn new() -> Doubts {
        Doubts {
            began: Instant::now(),
            replayed_index: 0,
            eras: [Era { after_index: 0, began_unix_ms: time::unix_ms() as i64 }].into(),
            lapses: std::iter::once(i64::MIN..i64::MAX).collect(),
            current_ms: None,
            awaited_index: 0,
            dated_index: 0,
        }
    }

    /// Reads the wall clock, and notes if it has jumped.
    pub(crate) fn unix_ms(&mut self) -> u64 {
        let has_jumped = |began_unix_ms: i64| (began_unix_ms - self.began_unix_ms()).abs() > TOLERANCE_MS;
        let unix_ms = time::unix_ms();
        if !has_jumped(unix_ms as i64 - self.now_ms()) {
            return unix_ms;
        }
        // A pause of the thread between the two clocks looks like a jump, but only once.
        let unix_ms = time::unix_ms();
        let began_unix_ms = unix_ms as i64 - self.now_ms();
        if has_jumped(began_unix_ms) {
            self.eras.push_back(Era { after_index: self.dated_index, began_unix_ms });
            self.eras.drain(..self.eras.len().saturating_sub(MOST_RECORDS));
        }
        unix_ms
    }

    pub(crate) fn has_jumped(&self) -> bool {
        self.eras.len() > 1
    }

    /// The time of a moment, had the wall clock always been set as it is now.
    pub(crate) fn steady_unix_ms(&self, moment: Moment) -> Option<i64> {
        let era = &self.eras[self.eras.partition_point(|era| era.after_index < moment.index).checked_sub(1)?];
        Some(moment.unix_ms as i64 - era.began_unix_ms + self.began_unix_ms())
    }

    /// Whether this member followed a leader at this time, and applied entries as they came.
    pub(crate) fn was_current(&self, steady_unix_ms: i64) -> bool {
        let at_ms = steady_unix_ms.saturating_sub(self.began_unix_ms());
        !self.lapses.iter().any(|lapse| lapse.contains(&at_ms))
    }

    /// The moments from the end of the replay on.
    pub(crate) fn after_replay<'a>(&self, moments: &'a Moments) -> &'a [Moment] {
        moments.after(self.replayed_index.saturating_sub(1))
    }

    pub(super) fn replays(&mut self, last_index: u64) {
        self.replayed_index = last_index;
    }

    /// The time of the entries up to this index, which have just been applied.
    pub(super) fn date(&mut self, index: u64) -> u64 {
        let unix_ms = self.unix_ms();
        self.dated_index = index;
        unix_ms
    }

    /// `unnoticed` is how long a member can be cut off before it forgets its leader.
    pub(super) fn tick(&mut self, status: Status, interval: Duration, unnoticed: Duration) {
        let (now_ms, limit_ms) = (self.now_ms(), interval.as_millis() as i64 + TOLERANCE_MS);
        if let Some(last_ms) = self.current_ms.take_if(|last_ms| status.leader == 0 || now_ms - *last_ms > limit_ms) {
            let unnoticed_ms = if status.leader == 0 { unnoticed.as_millis() as i64 } else { 0 };
            self.lapses.push_back(last_ms - unnoticed_ms..i64::MAX);
            self.lapses.drain(..self.lapses.len().saturating_sub(MOST_RECORDS));
            self.lapses[0].start = i64::MIN;
        }
        if status.leader == 0 || status.applied < self.awaited_index {
            return;
        }
        self.awaited_index = status.commit;
        if self.current_ms.replace(now_ms).is_none() {
            let last = self.lapses.len() - 1;
            self.lapses[last].end = now_ms + RECOVERY_MS;
        }
    }

    fn now_ms(&self) -> i64 {
        self.began.elapsed().as_millis() as i64
    }

    fn began_unix_ms(&self) -> i64 {
        self.eras.back().expect("the newest era stays").began_unix_ms
    }
}
