//! What can make a member's times of revisions wrong, and what the times of several members prove.
//!
//! A member dates an entry when it applies the entry. That is too late if the member replays its log, was cut off, or
//! was paused, or if its leader has failed before it reported the commit. And the date is on another scale than later
//! ones if the wall clock has jumped since.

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
    /// All voters remember it, or a majority that had applied its logs. Each committed entry was in one of these logs.
    Majority,
}

/// A revision or a time, as one member knows it.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// 0 if it is not known.
    pub id: u64,
    pub value: i64,
    pub was_current: bool,
    /// Entries were waiting in its log, which another member may have committed and acknowledged.
    pub had_backlog: bool,
}

/// What one member knows about a time.
#[derive(Clone, Copy, Debug)]
pub struct AtTime {
    /// By the wall clock as it was set at each moment, and had it always been set as it is now.
    pub revision: Option<i64>,
    pub steady: Option<i64>,
    pub was_current: bool,
    pub had_backlog: bool,
}

/// Times are those of the monotonic clock, unless their name says otherwise.
pub struct Doubts {
    /// The last entry that the log had at the start.
    replayed_index: u64,
    eras: VecDeque<Era>,
    /// When this member may have lacked committed entries.
    lapses: Delays,
    /// When entries of its own log may have been waiting for their commit, or for apply.
    backlogs: Delays,
    dated_index: u64,
}

/// The times at which a member took too long to apply entries. The first one is its start.
struct Delays {
    spans: VecDeque<Range<i64>>,
    /// When the member was last found to have applied `awaited_index`. `None` during a delay.
    prompt_ms: Option<i64>,
    awaited_index: u64,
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
            lapses: Delays::new(),
            backlogs: Delays::new(),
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
        !self.lapses.contain(steady_unix_ms.saturating_sub(self.began_unix_ms()))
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
            had_backlog: self.backlogs.contain(unix_ms.saturating_sub(self.began_unix_ms())),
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
        if status.leader == 0 {
            self.lapses.begin(unnoticed_ms as i64);
        } else {
            self.lapses.watch(now_ms, limit_ms, (status.applied, status.commit), RECOVERY_MS);
        }
        // A new leader may have removed entries.
        self.backlogs.awaited_index = self.backlogs.awaited_index.min(status.last_index);
        self.backlogs.watch(now_ms, limit_ms, (status.applied, status.last_index), 0);
    }

    fn began_unix_ms(&self) -> i64 {
        self.eras.back().expect("the newest era stays").began_unix_ms
    }
}

impl Delays {
    fn new() -> Delays {
        Delays { spans: std::iter::once(i64::MIN..i64::MAX).collect(), prompt_ms: None, awaited_index: 0 }
    }

    fn contain(&self, at_ms: i64) -> bool {
        self.spans.iter().any(|span| span.contains(&at_ms))
    }

    /// Begins a delay, unless one lasts. It begins `earlier_ms` before the member was last prompt.
    fn begin(&mut self, earlier_ms: i64) {
        let Some(prompt_ms) = self.prompt_ms.take() else { return };
        self.spans.push_back(prompt_ms - earlier_ms..i64::MAX);
        self.spans.drain(..self.spans.len().saturating_sub(MOST_RECORDS));
        self.spans[0].start = i64::MIN;
    }

    /// The entries up to `due` are to be applied within `limit_ms`. A delay ends `recovery_ms` after that has happened.
    fn watch(&mut self, now_ms: i64, limit_ms: i64, (applied, due): (u64, u64), recovery_ms: i64) {
        if self.prompt_ms.is_some_and(|prompt_ms| now_ms - prompt_ms > limit_ms) {
            self.begin(0);
        }
        if applied < self.awaited_index {
            return;
        }
        self.awaited_index = due;
        if self.prompt_ms.replace(now_ms).is_none() {
            self.spans.back_mut().expect("the delay has begun").end = now_ms + recovery_ms;
        }
    }
}

impl Reading {
    fn began_unix_ms(self) -> i64 {
        self.unix_ms as i64 - self.now.0 as i64
    }
}

impl Proof {
    pub fn of(claims: &[Claim], voters: &BTreeSet<u64>) -> Proof {
        let is_of = |claim: &Claim, id: u64| claim.id == id || (claim.id, voters.len()) == (0, 1);
        let count = |counts: fn(&Claim) -> bool| {
            voters.iter().filter(|id| claims.iter().any(|claim| is_of(claim, **id) && counts(claim))).count()
        };
        match count(|claim| !claim.had_backlog || mutation!(BacklogVouches)) {
            prompt if 2 * prompt > voters.len() || count(|_| true) == voters.len().max(1) => Proof::Majority,
            _ if claims.iter().any(|claim| claim.was_current) => Proof::Estimate,
            _ => Proof::None,
        }
    }
}
