//! What can make a member's times of revisions wrong, and what the times of several members prove.
//!
//! A member dates an entry when it applies the entry. That is too late if the member replays its log, was cut off, or
//! was paused. And the date is on another scale than later ones if the wall clock has jumped since.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use super::moments::{Moment, Moments};
use super::raft::Status;
use crate::ports::clock::Instant;

/// Shorter jumps and delays are ignored.
const TOLERANCE_MS: i64 = 500;
/// The time to catch up after a lapse.
const RECOVERY_MS: i64 = 1_000;
const MOST_RECORDS: usize = 1_024;

/// The wall clock, and then the monotonic one.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub unix_ms: u64,
    pub now: Instant,
}

/// What the claims of members prove about a time or a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Those that remember it were cut off or behind.
    None,
    /// A member that was following a leader then remembers it.
    Estimate,
    /// A majority of the voters remembers it, one of which has had each write in time.
    Majority,
}

/// A revision or a time, as one member knows it.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// 0 if it is not known.
    pub id: u64,
    pub value: i64,
    pub was_current: bool,
}

/// What one member knows about a time.
#[derive(Clone, Copy, Debug)]
pub struct AtTime {
    /// By the wall clock as it was set at each moment, and had it always been set as it is now.
    pub revision: Option<i64>,
    pub steady: Option<i64>,
    pub was_current: bool,
}

/// Times are those of the monotonic clock, unless their name says otherwise.
pub struct Doubts {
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
    /// The zero of the monotonic clock, by the wall clock of this era.
    began_unix_ms: i64,
}

impl Doubts {
    pub fn new(reading: Reading) -> Doubts {
        Doubts {
            replayed_index: 0,
            eras: [Era { after_index: 0, began_unix_ms: reading.began_unix_ms() }].into(),
            lapses: std::iter::once(i64::MIN..i64::MAX).collect(),
            current_ms: None,
            awaited_index: 0,
            dated_index: 0,
        }
    }

    /// Reads the wall clock, and notes if it has jumped.
    pub fn unix_ms(&mut self, read: impl Fn() -> Reading) -> u64 {
        let has_jumped = |reading: Reading| (reading.began_unix_ms() - self.began_unix_ms()).abs() > TOLERANCE_MS;
        // A pause of the thread between the two clocks looks like a jump, but only once.
        let reading = Some(read()).filter(|first| !has_jumped(*first)).unwrap_or_else(&read);
        if has_jumped(reading) {
            self.eras.push_back(Era { after_index: self.dated_index, began_unix_ms: reading.began_unix_ms() });
            self.eras.drain(..self.eras.len().saturating_sub(MOST_RECORDS));
        }
        reading.unix_ms
    }

    pub fn has_jumped(&self) -> bool {
        self.eras.len() > 1
    }

    /// The time of a moment, had the wall clock always been set as it is now.
    pub fn steady_unix_ms(&self, moment: Moment) -> Option<i64> {
        let era = &self.eras[self.eras.partition_point(|era| era.after_index < moment.index).checked_sub(1)?];
        Some(moment.unix_ms as i64 - era.began_unix_ms + self.began_unix_ms())
    }

    /// Whether this member followed a leader at this time, and applied entries as they came.
    pub fn was_current(&self, steady_unix_ms: i64) -> bool {
        let at_ms = steady_unix_ms.saturating_sub(self.began_unix_ms());
        !self.lapses.iter().any(|lapse| lapse.contains(&at_ms))
    }

    /// The moments from the end of the replay on.
    fn after_replay<'a>(&self, moments: &'a Moments) -> &'a [Moment] {
        moments.after(self.replayed_index.saturating_sub(1))
    }

    pub fn at_time(&self, moments: &Moments, unix_ms: i64) -> AtTime {
        let moments = self.after_replay(moments);
        let earlier = moments.partition_point(|moment| self.steady_unix_ms(*moment) <= Some(unix_ms));
        AtTime {
            revision: moments.iter().rfind(|moment| moment.unix_ms as i64 <= unix_ms).map(|moment| moment.revision),
            steady: moments[..earlier].last().map(|moment| moment.revision),
            was_current: self.was_current(unix_ms),
        }
    }

    /// The moment at which this revision was written; `None` if this process has not seen that.
    pub fn moment_of(&self, moments: &Moments, revision: i64) -> Option<Moment> {
        let moments = self.after_replay(moments);
        let at = moments.partition_point(|moment| moment.revision < revision);
        moments.get(at).copied().filter(|_| at > 0)
    }

    pub fn replays(&mut self, last_index: u64) {
        self.replayed_index = last_index;
    }

    /// The time of the entries up to this index, which have just been applied.
    pub fn date(&mut self, index: u64, read: impl Fn() -> Reading) -> u64 {
        let unix_ms = self.unix_ms(read);
        self.dated_index = index;
        unix_ms
    }

    /// `unnoticed_ms` is how long a member can be cut off before it forgets its leader.
    pub fn tick(&mut self, now: Instant, status: Status, interval_ms: u64, unnoticed_ms: u64) {
        let (now_ms, limit_ms) = (now.0 as i64, interval_ms as i64 + TOLERANCE_MS);
        if let Some(last_ms) = self.current_ms.take_if(|last_ms| status.leader == 0 || now_ms - *last_ms > limit_ms) {
            let unnoticed_ms = if status.leader == 0 { unnoticed_ms as i64 } else { 0 };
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

    fn began_unix_ms(&self) -> i64 {
        self.eras.back().expect("the newest era stays").began_unix_ms
    }
}

impl Reading {
    fn began_unix_ms(self) -> i64 {
        self.unix_ms as i64 - self.now.0 as i64
    }
}

impl Proof {
    pub fn of(claims: &[Claim], voters: &BTreeSet<u64>) -> Proof {
        let has_claim = |id: &&u64| claims.iter().any(|claim| claim.id == **id || (claim.id, voters.len()) == (0, 1));
        match voters.iter().filter(has_claim).count() {
            count if 2 * count > voters.len() => Proof::Majority,
            _ if claims.iter().any(|claim| claim.was_current) => Proof::Estimate,
            _ => Proof::None,
        }
    }
}
