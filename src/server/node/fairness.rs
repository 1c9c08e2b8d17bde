//! Whose turn it is, and what tenants may do. `src/core/member/fair/` and `src/core/member/tenants/` have the rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::{Deferred, Response};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, Passed, Proposals, Ticket};
use lockstep_core::member::tenants::{Reserved, Tenant, Tenants};
use lockstep_core::ports::clock::Instant;
use lockstep_host::os::cached_reads;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tonic::Status;

use super::Node;
use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::pool::blocking::{Share, run_in_turn};
use crate::telemetry::load;
use crate::telemetry::metrics::METRICS;

const TICK: Duration = Duration::from_millis(100);
/// The rows of an answer up to this cost are read on the connection's thread, unless that needs the disk.
const INLINE_COST: u64 = 64 << 10;

type Gates = Proposals<oneshot::Sender<Passed>>;

#[derive(Default)]
pub(super) struct Fairness {
    gates: Mutex<Gates>,
    tenants: RwLock<Arc<Tenants>>,
    /// So that a cluster without tenants takes no lock for them.
    has_tenants: AtomicBool,
}

/// Counts a write as under way until it is dropped.
pub(crate) struct Turn<'a> {
    node: &'a Node,
    passed: Passed,
    is_applied: bool,
}

struct Queued<'a> {
    node: &'a Node,
    cost: u64,
    ticket: Ticket,
    admitted: oneshot::Receiver<Passed>,
}

impl Node {
    pub(crate) fn tenants(&self) -> Arc<Tenants> {
        self.fairness.tenants.read().clone()
    }

    pub(crate) fn set_tenants(&self, tenants: Arc<Tenants>) {
        self.fairness.has_tenants.store(!tenants.is_empty(), Ordering::Relaxed);
        let _former = std::mem::replace(&mut *self.fairness.tenants.write(), tenants);
    }

    /// Finds as whom a request takes turns, and passes its tenant to `limit`. That is the tenant of its user, or else
    /// of the first key that has one. A user without a right to that key cannot use up the tenant's limits.
    pub(crate) fn flow<T>(
        &self,
        caller: &Caller,
        account: Option<&Account>,
        command: Option<Command<'_>>,
        limit: impl FnOnce(&Tenant) -> T,
    ) -> (Flow, Option<T>) {
        if self.fairness.has_tenants.load(Ordering::Relaxed) {
            let tenants = self.fairness.tenants.read();
            let mut tenant = tenants.of_user(caller.who(account).user);
            if let Some(command) = command {
                command.touches(&mut |touch| {
                    let (key, _) = touch.keys();
                    tenant =
                        tenant.or_else(|| tenants.of_key(key).filter(|_| self.may_use(caller, key, touch.writes())));
                });
            }
            if let Some(tenant) = tenant {
                return (tenant.flow, Some(limit(tenant)));
            }
        }
        match caller {
            Caller::User(name, _) => (Flow::named(b'u', name), None),
            _ => (account.map_or(Flow::MEMBER, Account::flow), None),
        }
    }

    /// Makes sure that the tenants have room for a write.
    pub(crate) fn reserve(&self, caller: &Caller, command: Command<'_>) -> Result<Reserved, Status> {
        if !self.fairness.has_tenants.load(Ordering::Relaxed) {
            return Ok(Reserved::default());
        }
        let may_write = |key: &[u8]| self.permit(caller, |auth, by| auth.may_write(by, key, b""));
        let size_of = |key: &[u8]| self.local_view().estimate(key, b"", 1);
        self.fairness.tenants.read().reserve(command, &may_write, &size_of)?.map_err(|exceeded| {
            METRICS.tenant_refusals.with_label_values(&["quota"]).inc();
            Status::resource_exhausted(exceeded.to_string())
        })
    }

    /// Waits until a write may be proposed. `now` is when it has arrived.
    pub(crate) async fn turn(&self, now: Instant, flow: Flow, cost: u64) -> Result<Turn<'_>, EtcdError> {
        let mut admitted = None;
        let waiter = || {
            let (sender, receiver) = oneshot::channel();
            admitted = Some(receiver);
            sender
        };
        let passed = match self.with_gates(now, |gates| gates.enter(now, flow, cost, waiter)) {
            Ok(passed) => passed,
            Err(ticket) => {
                METRICS.writes_queued.inc();
                let queued = Queued { node: self, cost, ticket, admitted: admitted.expect("it waits") };
                Box::pin(queued.wait()).await?
            }
        };
        let turn = Turn { node: self, passed, is_applied: false };
        self.check_running().map(|()| turn)
    }

    /// Reads the rows of an answer.
    pub(crate) async fn read_deferred(&self, flow: Flow, deferred: Box<Deferred>) -> Result<Response, EtcdError> {
        let cost = deferred.cost();
        match (cost <= INLINE_COST).then(|| cached_reads::only(|| deferred.read())).flatten() {
            Some(answer) => answer,
            None => {
                run_in_turn(Share { flow, cost }, move || deferred.read()).await.unwrap_or(Err(EtcdError::AnswerLost))
            }
        }
    }

    /// Keeps the time for the gates and for the statistics of callers, until the runtime ends.
    pub(crate) async fn keep_turns(self: Arc<Node>) {
        let mut periods = tokio::time::interval(load::PERIOD);
        loop {
            tokio::select! {
                _ = periods.tick() => load::begin_period(),
                () = tokio::time::sleep(TICK) => self.with_gates(self.now(), |gates| gates.tick(self.now())),
            }
        }
    }

    fn may_use(&self, caller: &Caller, key: &[u8], writes: bool) -> bool {
        self.permit(caller, |auth, by| if writes { auth.may_write(by, key, b"") } else { auth.may_read(by, key, b"") })
            .is_ok()
    }

    fn with_gates<T>(&self, now: Instant, change: impl FnOnce(&mut Gates) -> T) -> T {
        let mut gates = self.fairness.gates.lock();
        let result = change(&mut gates);
        while let Some((passed, waiter)) = gates.admit(now) {
            // A receiver withdraws before it is dropped.
            let _ = waiter.send(passed);
        }
        result
    }
}

impl Queued<'_> {
    /// A write that gets no turn has not been proposed, so its client may safely repeat it.
    async fn wait(mut self) -> Result<Passed, EtcdError> {
        let waited = tokio::time::timeout(self.node.request_timeout / 2, &mut self.admitted).await;
        waited.ok().and_then(Result::ok).ok_or(EtcdError::TooManyRequests)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let now = self.node.now();
        self.node.with_gates(now, |gates| {
            gates.withdraw(self.cost, self.ticket);
            self.admitted.try_recv().into_iter().for_each(|passed| gates.leave(now, passed, false));
        });
    }
}

impl Turn<'_> {
    pub(crate) fn end(mut self, is_applied: bool) {
        self.is_applied = is_applied;
        drop(self);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let now = self.node.now();
        self.node.with_gates(now, |gates| gates.leave(now, self.passed, self.is_applied));
    }
}
