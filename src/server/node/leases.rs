//! The member's lease [`Keeper`] behind a lock, and the thread that drives the keeper.
//!
//! Three kinds of threads use the keeper. The apply thread reports the changes that log entries made to leases. The
//! threads that serve clients renew leases. The keeper's own thread proposes to revoke expired leases. Each of them
//! holds the lock only for a bounded amount of work, so that no thread delays another for long. The consensus
//! thread never takes this lock.
//!
//! Before a lease is renewed, a read-index round must confirm that this member leads. One round serves all requests
//! that are waiting when it begins. A renewal needs a log entry only if the lease has a checkpoint. This entry sets
//! the checkpoint to 0, which resets the lease to its full TTL.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::lease::serve::{self, Renewals, Unable};
use lockstep_core::member::lease::{Change, Counts, Effect, Keeper, Settings};
use lockstep_core::member::membership::ids;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::threads::timers::TICK;
use crate::environment::{self, KeeperFact, Observation, observe};
use crate::node::Node;
use crate::telemetry::Who;
use crate::telemetry::request_text::of_request;

/// The leases of a member.
pub(crate) struct Leases {
    /// The minimum TTL. If a client asks for a shorter TTL, the lease gets the minimum.
    pub min_ttl_s: i64,
    keeper: Mutex<Keeper>,
    /// Increases when leases are granted, revoked or checkpointed, when this member gains or loses the leadership,
    /// and when it stops. A renewal that the keeper has postponed waits for the next increase,
    /// and then tries again.
    news: watch::Sender<u64>,
    /// The term that this member led when `news` last increased for its leadership.
    led: Mutex<Option<u64>>,
    /// Wakes the keeper's thread.
    woken: Notify,
    listing_keys: tokio::sync::Mutex<()>,
}

/// The maximum number of leases that are processed before the lock is released for other threads.
const LIST_LEASES: usize = 4_096;

impl Leases {
    pub(crate) fn new(settings: Settings, min_ttl_s: i64) -> Leases {
        observe_keeper(Instant(0), || KeeperFact::Started(settings));
        Leases {
            min_ttl_s,
            keeper: Mutex::new(Keeper::new(settings)),
            news: watch::Sender::new(0),
            led: Mutex::default(),
            woken: Notify::new(),
            listing_keys: tokio::sync::Mutex::default(),
        }
    }

    /// Passes changes of leases to the keeper. Called by the apply thread.
    pub(crate) fn changed(&self, now: Instant, changes: &[Change]) {
        if changes.is_empty() {
            return;
        }
        observe_keeper(now, || KeeperFact::Changed(changes.to_vec()));
        // After a start, and after the installation of a snapshot, one call reports all leases. So the lock is
        // released after each chunk.
        for chunk in changes.chunks(LIST_LEASES) {
            self.keeper.lock().changed(now, chunk);
        }
        self.news.send_modify(|count| *count += 1);
        // A new lease lives much longer than a `TICK`, so the keeper's thread need not wake for it.
        if !changes.iter().all(|change| matches!(change, Change::Granted { .. })) {
            self.woken.notify_one();
        }
    }

    /// The number of leases, and counters of grants, renewals, revocations and expiries since the process started.
    /// For the metrics.
    pub(crate) fn counts(&self) -> (usize, Counts) {
        let keeper = self.keeper.lock();
        (keeper.len(), keeper.counts())
    }

    /// Waits until no other request asks the apply thread for all keys of a lease.
    pub(super) async fn listing_turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.listing_keys.lock().await
    }

    pub(crate) fn granted_ttl_s(&self, id: i64) -> Option<i64> {
        self.keeper.lock().granted_ttl_s(id)
    }

    /// The ids of all leases. On the leader they are ordered by expiry time, on other members by id.
    pub(crate) fn list(&self) -> Vec<i64> {
        let mut all = Vec::new();
        loop {
            let after = all.last().map(|(_, id)| *id);
            let chunk = self.keeper.lock().list(after, LIST_LEASES);
            let is_last = chunk.len() < LIST_LEASES;
            all.extend(chunk);
            if is_last {
                break;
            }
        }
        all.sort();
        all.into_iter().map(|(_, id)| id).collect()
    }
}

impl Node {
    /// An id for a new lease. These ids can be predicted, so another client may have granted itself the next ones.
    pub(crate) fn unused_lease_id(&self) -> i64 {
        loop {
            let id = ids::lease_id(self.registries.next_id());
            if id != 0 && !self.leases.keeper.lock().exists(id) {
                return id;
            }
        }
    }

    /// Renews these leases. Returns for each lease its TTL in seconds, or 0 if the lease does not exist. Fails if
    /// this member is not the leader, and after the request timeout.
    pub(crate) async fn renew_leases(&self, ids: &[i64]) -> Result<Vec<i64>, Unable> {
        self.renew_leases_until(ids, self.expires()).await
    }

    /// Saves two readings of the clock for a caller that has a deadline already.
    pub(crate) async fn renew_leases_until(&self, ids: &[i64], deadline: Instant) -> Result<Vec<i64>, Unable> {
        // The read-index round has the same time limit, so the usual case needs no timer.
        let led = self.confirm_until(deadline).await.map_err(Unable::Failed)?.led;
        let mut renewals = Renewals::confirmed(led, ids.len(), deadline)?;
        match self.renew_open(&mut renewals, ids)? {
            Some(ttls) => Ok(ttls),
            None => Box::pin(self.renew_later(renewals, ids, deadline)).await,
        }
    }

    fn renew_open(&self, renewals: &mut Renewals, ids: &[i64]) -> Result<Option<Vec<i64>>, Unable> {
        let mut keeper = self.leases.keeper.lock();
        let now = self.now();
        let ttls = renewals.renew(now, &mut keeper, ids);
        if let (&[id], false) = (ids, ttls == Err(Unable::NotPrimary)) {
            observe_answer(now, &keeper, || KeeperFact::Renewed {
                id,
                ttl_s: ttls.iter().flatten().flatten().next().copied(),
            });
        }
        ttls
    }

    /// Repeats [`Node::renew_open`] after each piece of news and at the deadline, until all leases are answered.
    async fn renew_later(&self, mut renewals: Renewals, ids: &[i64], deadline: Instant) -> Result<Vec<i64>, Unable> {
        // This comes before the first attempt, so that no news is missed.
        let mut news = self.leases.news.subscribe();
        loop {
            if let Some(ttls) = self.renew_open(&mut renewals, ids)? {
                return Ok(ttls);
            }
            self.leases.woken.notify_one();
            let left = Duration::from_millis(deadline.saturating_since(self.now()));
            if self.is_stopping() || matches!(tokio::time::timeout(left, news.changed()).await, Ok(Err(_))) {
                return Err(Unable::Failed(EtcdError::Stopped));
            }
        }
    }

    /// Returns the remaining time of a lease, or `None` if the lease does not exist. Fails if this member is not the
    /// leader.
    pub(crate) async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<Option<LeaseTimeToLiveResponse>, Unable> {
        let led = self.confirm().await.map_err(Unable::Failed)?.led;
        let found = {
            let mut keeper = self.leases.keeper.lock();
            let now = self.now();
            let found = serve::time_to_live(now, &mut keeper, led, request.id)?;
            let ttls_s = found.as_ref().map(|found| (found.ttl, found.granted_ttl));
            observe_answer(now, &keeper, || KeeperFact::Told { id: request.id, ttls_s });
            found
        };
        let Some(found) = found else { return Ok(None) };
        let keys = match request.keys {
            false => Vec::new(),
            true => match self.lease_keys(request.id).await {
                Ok(keys) => keys.iter().map(|key| key.to_vec()).collect(),
                Err(EtcdError::LeaseNotFound) => return Ok(None),
                Err(error) => return Err(Unable::Failed(error)),
            },
        };
        Ok(Some(LeaseTimeToLiveResponse { keys, ..found }))
    }

    /// Wakes the keeper's thread if that has work before the next tick.
    pub(super) fn tick_leases(&self) {
        match self.with_keeper(|_, now| now) {
            (_, Some(_)) => self.leases.woken.notify_one(),
            (now, None) => observe_keeper(now, || KeeperFact::Idle),
        }
    }

    /// Tells the keeper this member's role, and calls `work`. Also returns how soon the keeper has more work, if that
    /// is before the next tick.
    fn with_keeper<T>(&self, work: impl FnOnce(&mut Keeper, Instant) -> T) -> (T, Option<Duration>) {
        let uses_checkpoints = !self.membership().may_have_etcd();
        let mut keeper = self.leases.keeper.lock();
        let now = self.now();
        keeper.use_checkpoints(uses_checkpoints);
        // Two threads come here. Read under the lock, a status is never older than the one before it.
        let status = self.status();
        keeper.observe(now, &status);
        observe_keeper(now, || KeeperFact::Observed { status, uses_checkpoints });
        let result = work(&mut keeper, now);
        // A renewal may have told the keeper of a new term since the last call.
        if std::mem::replace(&mut *self.leases.led.lock(), keeper.leads()) != keeper.leads() {
            self.leases.news.send_modify(|count| *count += 1);
        }
        let pause = keeper.wake_at(now).map(|at| Duration::from_millis(at.saturating_since(now)));
        (result, pause.filter(|pause| *pause <= TICK))
    }

    fn keep_leases(self: &Arc<Node>, effects: Vec<Effect>, is_confirmed: bool) {
        if environment::is_simulated() {
            observe_keeper(self.now(), || KeeperFact::Worked { effects: effects.clone(), is_confirmed });
        }
        for effect in effects {
            match effect {
                Effect::Confirm { term } => environment::spawn(confirm(self.clone(), term)),
                Effect::Propose { term, requests } => {
                    for revoke in requests.iter().flat_map(|request| &request.lease_revoke) {
                        self.telemetry.audit.note(
                            Who::default(),
                            "Lease/LeaseRevoke",
                            || of_request(revoke),
                            "expired",
                        );
                    }
                    self.propose_in_term(term, requests);
                }
            }
        }
    }
}

/// Drives the keeper until the member stops.
pub(crate) fn run(node: Arc<Node>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    // Building this runtime cannot fail, because it has only timers, and opens no file or socket.
    runtime.expect("a runtime without sockets").block_on(keep(node));
}

pub(crate) async fn keep(node: Arc<Node>) {
    let mut stopping = node.watch_stopping();
    let mut leader = node.watch_leader();
    while !node.is_stopping() {
        let (effects, pause) = node.with_keeper(|keeper, now| keeper.work(now));
        node.keep_leases(effects, false);
        if pause == Some(Duration::ZERO) {
            // The keeper has more work. Before it continues, other threads may take the lock, and `confirm` tasks
            // may run.
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            biased;
            _ = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            _ = node.leases.woken.notified() => {}
            _ = leader.changed() => {}
            _ = stopping.changed() => {}
        }
    }
    // This wakes the renewals that wait for `news`. They find that the member is stopping, and return an error.
    node.leases.news.send_modify(|count| *count += 1);
}

async fn confirm(node: Arc<Node>, term: u64) {
    // If the read-index round fails, there is nothing to do here: the keeper requests another round later.
    let Ok(granted) = node.confirm().await else { return };
    if granted.led == Some(term) {
        let (effects, leads) = {
            let (mut keeper, now) = (node.leases.keeper.lock(), node.now());
            let effects = keeper.confirmed(now, term);
            if keeper.leads() == Some(term) {
                observe_keeper(now, || KeeperFact::Proved(term));
            }
            (effects, keeper.leads())
        };
        node.keep_leases(effects, leads == Some(term));
        node.leases.woken.notify_one();
    }
}

fn observe_keeper(now: Instant, fact: impl FnOnce() -> KeeperFact) {
    observe(|| Observation::Keeper(now, fact()));
}

/// The keeper has accepted the proof that came with a request.
fn observe_answer(now: Instant, keeper: &Keeper, answer: impl FnOnce() -> KeeperFact) {
    keeper.leads().inspect(|term| observe_keeper(now, || KeeperFact::Proved(*term)));
    observe_keeper(now, answer);
}
