//! Whose turn it is, and what tenants may do. `src/core/member/fair/` and `src/core/member/tenants/` have the rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::{Deferred, Response};
use lockstep_core::member::driver::admission;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, Passed, Proposals, Ticket, work};
use lockstep_core::member::tenants::history::Space;
use lockstep_core::member::tenants::{Tenant, Tenants};
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_core::tunable::Tunable;
use lockstep_host::os::cached_reads;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tonic::Status;

use super::{Clearance, Holds, Node};
use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::environment::{GateFact, Observation, observe};
use crate::pool::blocking::{Share, run_in_turn};
use crate::pool::turns::{Held, Turns};

/// How often a write that waits for the store looks again.
const REWRITE_PAUSE: Duration = Duration::from_millis(10);
/// The rows of an answer up to this cost are read on the connection's thread, unless that needs the disk.
const INLINE_COST: Tunable = Tunable::new(64 << 10, 300);

/// A waiter has the id of its write.
pub(crate) type Gates = Proposals<(u64, oneshot::Sender<Passed>)>;

pub(crate) struct Fairness {
    /// For the bytes of [`Node::rewrite`].
    rewriting: Turns,
    gates: Mutex<Gates>,
    tenants: RwLock<Arc<Tenants>>,
    /// So that a cluster without tenants takes no lock for them.
    has_tenants: AtomicBool,
}

struct Queued<'a> {
    node: &'a Node,
    /// `None` once the write has passed.
    id: Option<u64>,
    cost: u64,
    ticket: Ticket,
    admitted: oneshot::Receiver<Passed>,
}

impl Fairness {
    pub(crate) fn new(gates: Gates) -> Fairness {
        let (tenants, has_tenants) = Default::default();
        Fairness { rewriting: Turns::new(work::REWRITTEN_BYTES), gates: Mutex::new(gates), tenants, has_tenants }
    }

    pub(crate) fn tenants(&self) -> Arc<Tenants> {
        self.tenants.read().clone()
    }

    pub(crate) fn set_tenants(&self, tenants: Arc<Tenants>) {
        self.has_tenants.store(!tenants.is_empty(), Ordering::Relaxed);
        let _former = std::mem::replace(&mut *self.tenants.write(), tenants);
    }

    pub(super) fn tick(&self, now: Instant) {
        self.with_gates(now, |gates| gates.tick(now));
        observe_gate(GateFact::Tick(now));
    }

    fn with_gates<T>(&self, now: Instant, change: impl FnOnce(&mut Gates) -> T) -> T {
        let mut gates = self.gates.lock();
        let result = change(&mut gates);
        while let Some((passed, (id, waiter))) = gates.admit(now) {
            observe_gate(GateFact::Passes { id });
            // A receiver withdraws before it is dropped.
            let _ = waiter.send(passed);
        }
        result
    }
}

impl Node {
    /// Finds as whom a request takes turns, and passes its tenant to `limit`.
    pub(crate) fn flow<T>(
        &self,
        caller: &Caller,
        account: Option<&Account>,
        command: Option<Command<'_>>,
        limit: impl FnOnce(&Arc<Tenant>) -> T,
    ) -> (Flow, Option<T>) {
        if self.fairness.has_tenants.load(Ordering::Relaxed) {
            let tenants = self.fairness.tenants.read();
            let may_use = |key: &[u8], writes| self.may_use(caller, key, writes);
            if let Some(tenant) = admission::tenant_of(&tenants, caller.who(account).user, command, may_use) {
                return (tenant.flow, Some(limit(tenant)));
            }
        }
        match caller {
            Caller::User(name, _) => (Flow::named(b'u', name), None),
            _ => (account.map_or(Flow::MEMBER, Account::flow), None),
        }
    }

    /// Makes sure that the tenants have room for a write.
    pub(crate) fn reserve(&self, clearance: Clearance, command: Command<'_>) -> Result<Holds, Status> {
        if !self.fairness.has_tenants.load(Ordering::Relaxed) {
            return Ok(Holds::default());
        }
        let refuse = |why: admission::Refusal| {
            self.telemetry.metrics.tenant_refusals.with_label_values(&["quota"]).inc();
            Status::resource_exhausted(why.to_string())
        };
        let size_of = |key: &[u8]| self.newest(clearance).estimate(key, b"", 1);
        let quota_bytes = self.quota_bytes().unwrap_or(u64::MAX);
        let space = Space { quota_bytes, size_bytes: self.views.peek(View::size_bytes) };
        let reserved = admission::reserve(&self.fairness.tenants.read(), command, space, &size_of).map_err(refuse)?;
        Ok(Holds { tenants: Some(reserved), rewriting: None })
    }

    /// Waits until a write may be proposed. [`Node::end_turn`] must follow.
    pub(super) async fn turn(&self, id: u64, flow: Flow, cost: u64) -> Result<Passed, EtcdError> {
        observe_gate(GateFact::Arrives { id, flow, cost });
        // Not the time of its arrival: after a long check of the write, the gate would seem to have stalled.
        let now = self.now();
        let mut admitted = None;
        let waiter = || {
            let (sender, receiver) = oneshot::channel();
            admitted = Some(receiver);
            (id, sender)
        };
        let enter =
            |gates: &mut Gates| gates.enter(now, flow, cost, waiter).inspect(|_| observe_gate(GateFact::Passes { id }));
        match self.fairness.with_gates(now, enter) {
            Ok(passed) => Ok(passed),
            Err(ticket) => {
                self.telemetry.metrics.writes_queued.inc();
                let queued = Queued { node: self, id: Some(id), cost, ticket, admitted: admitted.expect("it waits") };
                Box::pin(queued.wait()).await
            }
        }
    }

    pub(super) fn end_turn(&self, id: u64, passed: Passed, is_applied: bool) {
        observe_gate(GateFact::Leaves { id, is_applied });
        let now = self.now();
        self.fairness.with_gates(now, |gates| gates.leave(now, passed, is_applied));
    }

    /// Waits until the store can take `bytes` of values that are written again, and checks them against the quota.
    pub(crate) async fn rewrite(&self, clearance: Clearance, flow: Flow, bytes: u64) -> Result<Held, EtcdError> {
        let waiting = async {
            let held = self.fairness.rewriting.take(flow, bytes, bytes).await;
            while !work::may_rewrite(&self.newest(clearance)) {
                tokio::time::sleep(REWRITE_PAUSE).await;
            }
            held
        };
        let held = tokio::time::timeout(self.request_timeout / 2, waiting).await;
        let held = held.map_err(|_| EtcdError::TooManyRequests)?;
        // As in etcd, a value of ordinary size may exceed the quota, and the next write raises the alarm.
        let excess = bytes.saturating_sub(self.max_request_bytes as u64);
        match self.quota_bytes().is_none_or(|quota| self.views.peek(View::size_bytes) + excess < quota) {
            true => Ok(held),
            // The txn might take its other branch, so this is no reason for an alarm.
            false => Err(EtcdError::NoSpace),
        }
    }

    /// Reads the rows of an answer. If they would take more than `memory_bytes`, the answer stays deferred.
    pub(crate) async fn read_deferred(
        &self,
        flow: Flow,
        deferred: Box<Deferred>,
        memory_bytes: u64,
    ) -> Result<Response, EtcdError> {
        let cost = deferred.cost();
        if let Some(answer) = (cost <= INLINE_COST.get_u64()).then(|| cached_reads::only(|| deferred.read())).flatten()
            && answer.is_ok()
        {
            return answer;
        }
        let (mut deferred, deadline) = (deferred, tokio::time::Instant::now() + self.request_timeout);
        loop {
            let (progress, limits) = (self.mending.progress(), self.txn_limits);
            let read = move || match work::of_deferred(&deferred, limits) {
                Ok(rows) if work::memory_bytes(rows) <= memory_bytes => deferred.read().map_err(|_| deferred),
                _ => Ok(Response::Deferred(deferred)),
            };
            match run_in_turn(Share { flow, cost }, read).await {
                Ok(Ok(answer)) => return Ok(answer),
                // A peer may send the unreadable rows.
                Ok(Err(unread)) if self.mending.wait(progress, deadline).await => deferred = unread,
                _ => return Err(EtcdError::AnswerLost),
            }
        }
    }

    fn may_use(&self, caller: &Caller, key: &[u8], writes: bool) -> bool {
        self.permit(caller, |auth, by| if writes { auth.may_write(by, key, b"") } else { auth.may_read(by, key, b"") })
            .is_ok()
    }
}

impl Queued<'_> {
    async fn wait(mut self) -> Result<Passed, EtcdError> {
        let wait_ms = admission::turn_wait_ms(self.node.request_timeout.as_millis() as u64);
        let waited = tokio::time::timeout(Duration::from_millis(wait_ms), &mut self.admitted).await;
        waited.ok().and_then(Result::ok).inspect(|_| self.id = None).ok_or(EtcdError::TooManyRequests)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        observe_gate(GateFact::Leaves { id, is_applied: false });
        let now = self.node.now();
        self.node.fairness.with_gates(now, |gates| {
            gates.withdraw(self.cost, self.ticket);
            self.admitted.try_recv().into_iter().for_each(|passed| gates.leave(now, passed, false));
        });
    }
}

fn observe_gate(fact: GateFact) {
    observe(|| Observation::Gate(fact));
}
