//! How long the log, the apply machine and the store take for their work.
//!
//! Time is counted in ticks, so a process that was paused does not take that for a stall of its disk.

/// The time limits of the rules for stalls, in ticks. They follow from the election time-out E.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// E itself.
    pub(super) election: u64,
    /// A write that takes E / 2 is slow: with such a disk, an election would hardly succeed in time.
    pub(super) slow: u64,
    /// After 1.5 E without progress, work has stalled.
    pub(super) stall: u64,
}

impl Limits {
    pub(super) fn new(election_ticks: usize) -> Limits {
        let election = election_ticks as u64;
        Limits { election, slow: (election / 2).max(2), stall: election + election / 2 }
    }
}

/// Slow work is remembered until quick work follows it, but at most for this many election time-outs. This is longer
/// than an fsync of a disk that is slow and not broken.
const MEMORY_ELECTIONS: u64 = 15;

/// The progress of one kind of work.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// For how many ticks work has waited without any progress.
    pub(super) waited: u64,
    /// How many ticks the last piece of work has taken, and how many have passed since it was done.
    took: u64,
    since: u64,
}

impl Pace {
    pub(super) fn tick(&mut self, has_work: bool) {
        self.waited = if has_work { self.waited + 1 } else { 0 };
        self.since += 1;
    }

    pub(super) fn progressed(&mut self) {
        *self = Pace { waited: 0, took: self.waited, since: 0 };
    }

    /// The ticks of the work in progress, or of the last one if that took longer.
    fn lately(&self, limits: Limits) -> u64 {
        if self.since < MEMORY_ELECTIONS * limits.election { self.waited.max(self.took) } else { self.waited }
    }

    pub(super) fn is_slow(&self, limits: Limits) -> bool {
        self.lately(limits) >= limits.slow
    }

    /// Like [`Pace::is_slow`], but `None` if there has been no work of late that shows it.
    pub(super) fn is_slow_now(&self, limits: Limits) -> Option<bool> {
        (self.since < limits.slow || self.waited >= limits.slow).then(|| self.is_slow(limits))
    }

    /// Whether the last work was slow, and the same work at another member may not be done yet.
    pub(super) fn may_last_elsewhere(&self, limits: Limits) -> bool {
        self.is_slow(limits) && self.since < 2 * self.took
    }
}

/// The progress of a member's stages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Paces {
    pub(super) log: Pace,
    pub(super) apply: Pace,
    pub(super) store: Pace,
}

impl Paces {
    pub(super) fn longest_wait(&self) -> u64 {
        self.log.waited.max(self.apply.waited).max(self.store.waited)
    }

    /// How long the store or the apply machine takes for its work. Under a heavy load, that may well be slow.
    pub(super) fn work_ticks(&self, limits: Limits) -> u64 {
        self.apply.lately(limits).max(self.store.lately(limits))
    }
}
