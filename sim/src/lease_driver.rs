//! A member's lease keeper, driven as `src/server/node/leases.rs` drives it. The apply stage reports changes of
//! leases. The keeper revokes expired leases in steps of its own, as a real member does on a separate thread.
//! Before it revokes leases, a read-index round must confirm that the member is still the leader.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::lease::serve::{Renewals, Unable};
use lockstep_core::member::lease::{Change, Effect, Keeper, Renewal, Settings, TimeToLive};
use lockstep_core::member::raft::Status;
use lockstep_core::ports::clock::Instant;

/// A lease keeper with the state of the thread that drives it.
pub struct Keeping {
    keeper: Keeper,
    /// The read-index rounds that the keeper waits for. The key is the id of the read that began the round, and the
    /// value is the term in which the round must confirm this member as leader.
    rounds: BTreeMap<u64, u64>,
    /// Terms in which this member was confirmed as leader. The keeper has not processed these confirmations yet.
    confirmed: BTreeSet<u64>,
    is_due: bool,
    /// Whether leases or the leadership have changed, so that pending lease requests may now be answered.
    has_news: bool,
    /// The term that the keeper led after its last step.
    led: Option<u64>,
}

impl Keeping {
    pub fn new(settings: Settings) -> Keeping {
        Keeping {
            keeper: Keeper::new(settings),
            rounds: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            is_due: false,
            has_news: false,
            led: None,
        }
    }

    pub fn changed(&mut self, now: Instant, changes: &[Change]) {
        if !changes.is_empty() {
            self.keeper.changed(now, changes);
            (self.is_due, self.has_news) = (true, true);
        }
    }

    /// Whether the keeper has work for its next step.
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Makes the next step due if the member has become leader or lost the leadership, or if the time has come to
    /// revoke or checkpoint a lease. Must be called at regular intervals.
    pub fn beat(&mut self, now: Instant, status: &Status) {
        self.keeper.observe(now, status);
        let is_news = self.keeper.leads() != self.led;
        self.is_due |= is_news || self.keeper.wake_at(now).is_some_and(|at| at <= now);
    }

    /// Does one step of the keeper's thread. The caller must carry out the returned effects.
    pub fn work(&mut self, now: Instant, status: &Status) -> Vec<Effect> {
        self.keeper.observe(now, status);
        let mut effects = Vec::new();
        for term in std::mem::take(&mut self.confirmed) {
            effects.extend(self.keeper.confirmed(now, term));
        }
        effects.extend(self.keeper.work(now));
        self.has_news |= self.keeper.leads() != self.led;
        self.led = self.keeper.leads();
        self.is_due = self.keeper.wake_at(now).is_some_and(|at| at <= now);
        effects
    }

    /// Registers a read that was requested to confirm that this member leads `term`.
    pub fn asked(&mut self, read: u64, term: u64) {
        self.rounds.insert(read, term);
    }

    /// Processes the answer to a read. `led` is the term in which the read's round has confirmed this member as
    /// leader; `None` if it is not the leader. Returns whether the keeper had requested this read.
    pub fn answered(&mut self, read: u64, led: Option<u64>) -> bool {
        let Some(term) = self.rounds.remove(&read) else { return false };
        if led == Some(term) {
            self.confirmed.insert(term);
            self.is_due = true;
        }
        true
    }

    /// A postponed renewal gives the keeper work.
    pub(crate) fn serve(
        &mut self,
        now: Instant,
        renewals: &mut Renewals,
        ids: &[i64],
    ) -> Result<Option<Vec<i64>>, Unable> {
        let answer = renewals.renew(now, &mut self.keeper, ids);
        self.is_due |= answer == Ok(None);
        answer
    }

    pub(crate) fn keeper(&mut self) -> &mut Keeper {
        &mut self.keeper
    }

    #[doc(hidden)]
    pub fn renew(&mut self, now: Instant, lease: i64, term: u64) -> Renewal {
        let renewal = self.keeper.renew(now, lease, term);
        self.is_due |= renewal == Renewal::Later;
        renewal
    }

    #[doc(hidden)]
    pub fn time_to_live(&mut self, now: Instant, lease: i64, term: u64) -> TimeToLive {
        self.keeper.time_to_live(now, lease, term)
    }

    /// Whether pending lease requests should be tried again. Resets the flag.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }
}
