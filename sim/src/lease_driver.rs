//! A member's lease keeper, driven as `src/server/node/leases.rs` drives it. The apply stage reports changes of
//! leases. The keeper revokes expired leases in steps of its own, as a real member does on a separate thread.
//! Before it revokes leases, a read-index round must confirm that the member is still the leader.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::lease::serve::{self, Renewals, Unable};
use lockstep_core::member::lease::{Change, Effect, Keeper, Renewal, Settings, TimeToLive};
use lockstep_core::member::raft::Status;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::LeaseTimeToLiveResponse;

use crate::facts::{Fact, KeeperFact};

/// A lease keeper with the state of the thread that drives it.
pub(crate) struct Keeping {
    pub(crate) keeper: Keeper,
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
    facts: Vec<(Instant, KeeperFact)>,
}

impl Keeping {
    pub(crate) fn new(settings: Settings) -> Keeping {
        Keeping {
            keeper: Keeper::new(settings),
            rounds: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            is_due: false,
            has_news: false,
            led: None,
            facts: vec![(Instant(0), KeeperFact::Started(settings))],
        }
    }

    pub(crate) fn changed(&mut self, now: Instant, changes: &[Change]) {
        if !changes.is_empty() {
            self.keeper.changed(now, changes);
            self.facts.push((now, KeeperFact::Changed(changes.to_vec())));
            (self.is_due, self.has_news) = (true, true);
        }
    }

    /// Whether the keeper has work for its next step.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Makes the next step due if the member has become leader or lost the leadership, or if the time has come to
    /// revoke or checkpoint a lease. Must be called at regular intervals.
    pub(crate) fn beat(&mut self, now: Instant, status: &Status) {
        self.observe(now, status);
        let is_news = self.keeper.leads() != self.led;
        self.is_due |= is_news || self.keeper.wake_at(now).is_some_and(|at| at <= now);
        self.facts.extend((!self.is_due).then_some((now, KeeperFact::Idle)));
    }

    /// Does one step of the keeper's thread. The caller must carry out the returned effects.
    pub(crate) fn work(&mut self, now: Instant, status: &Status) -> Vec<Effect> {
        self.observe(now, status);
        let (mut effects, mut is_confirmed) = (Vec::new(), false);
        for term in std::mem::take(&mut self.confirmed) {
            effects.extend(self.keeper.confirmed(now, term));
            if self.keeper.leads() == Some(term) {
                is_confirmed = true;
                self.facts.push((now, KeeperFact::Proved(term)));
            }
        }
        effects.extend(self.keeper.work(now));
        self.facts.push((now, KeeperFact::Worked { effects: effects.clone(), is_confirmed }));
        self.has_news |= self.keeper.leads() != self.led;
        self.led = self.keeper.leads();
        self.is_due = self.keeper.wake_at(now).is_some_and(|at| at <= now);
        effects
    }

    /// Registers a read that was requested to confirm that this member leads `term`.
    pub(crate) fn asked(&mut self, read: u64, term: u64) {
        self.rounds.insert(read, term);
    }

    /// Processes the answer to a read. `led` is the term in which the read's round has confirmed this member as
    /// leader; `None` if it is not the leader. Returns whether the keeper had requested this read.
    pub(crate) fn answered(&mut self, read: u64, led: Option<u64>) -> bool {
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
        if let (&[id], false) = (ids, answer == Err(Unable::NotPrimary)) {
            let ttl_s = answer.iter().flatten().flatten().next().copied();
            self.served(now, KeeperFact::Renewed { id, ttl_s });
        }
        answer
    }

    pub(crate) fn tell(
        &mut self,
        now: Instant,
        led: Option<u64>,
        id: i64,
    ) -> Result<Option<LeaseTimeToLiveResponse>, Unable> {
        let found = serve::time_to_live(now, &mut self.keeper, led, id)?;
        self.served(now, KeeperFact::Told { id, ttls_s: found.as_ref().map(|found| (found.ttl, found.granted_ttl)) });
        Ok(found)
    }

    pub(crate) fn take_facts(&mut self) -> impl Iterator<Item = Fact<'static>> {
        self.facts.drain(..).map(|(now, fact)| Fact::Keeper(now, fact))
    }

    pub(crate) fn renew(&mut self, now: Instant, lease: i64, term: u64) -> Renewal {
        let renewal = self.keeper.renew(now, lease, term);
        self.is_due |= renewal == Renewal::Later;
        renewal
    }

    pub(crate) fn time_to_live(&mut self, now: Instant, lease: i64, term: u64) -> TimeToLive {
        self.keeper.time_to_live(now, lease, term)
    }

    /// Whether pending lease requests should be tried again. Resets the flag.
    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    fn observe(&mut self, now: Instant, status: &Status) {
        self.keeper.observe(now, status);
        self.facts.push((now, KeeperFact::Observed(*status)));
    }

    /// The keeper has accepted the proof that came with a request.
    fn served(&mut self, now: Instant, answer: KeeperFact) {
        self.facts.extend(self.keeper.leads().map(|term| (now, KeeperFact::Proved(term))));
        self.facts.push((now, answer));
    }
}
