//! Limits the writes that a member has under way. The log has one order, so writes can take turns only before it.
//!
//! Small and large writes have a gate each: a small one never waits for a large one to finish. A gate grows while more
//! writes do not make each of them slower, so that a slow disk or a distant peer is kept busy. When no write returns,
//! as after an election that has lost some, the gate opens: consensus then decides what waits and what is refused.

use super::SMALL_BYTES;
use super::gate::Gate;
use super::queue::{Flow, Ticket};
use crate::ports::clock::Instant;

/// The size of a gate at first, in the units of [`cost`](super::cost).
const LEAST_BYTES: u64 = 2 << 20;
const MOST_FACTOR: u64 = 32;
/// A gate grows while writes take at most a quarter longer than the fastest, and this much.
const SLACK_MS: u64 = 1;
/// After this time, a gate begins again with its least size. Otherwise its own queue would count as the disk's latency.
const PROBE_MS: u64 = 10_000;
const STALL_MS: u64 = 500;

/// After every call, the caller must call [`Proposals::admit`] until that returns `None`.
pub struct Proposals<T>([Lane<T>; 2]);

/// A write that is under way.
#[derive(Clone, Copy, Debug)]
pub struct Passed {
    cost: u64,
    at: Instant,
    epoch: u64,
}

struct Lane<T> {
    gate: Gate<T>,
    least: u64,
    fastest_ms: u64,
    probed: Instant,
    /// When a write last returned, or entered the empty gate.
    moved: Instant,
    returned: Instant,
    is_open: bool,
    /// Writes of earlier epochs no longer count.
    epoch: u64,
}

impl<T> Default for Proposals<T> {
    fn default() -> Proposals<T> {
        Proposals::new(LEAST_BYTES)
    }
}

impl<T> Proposals<T> {
    pub fn new(least: u64) -> Proposals<T> {
        let [probed, moved, returned] = [Instant(0); 3];
        let lane = |()| Lane {
            gate: Gate::new(least),
            least,
            fastest_ms: u64::MAX,
            probed,
            moved,
            returned,
            is_open: false,
            epoch: 0,
        };
        Proposals([(); 2].map(lane))
    }

    /// Lets a write pass, or queues what `waiter` returns.
    pub fn enter(&mut self, now: Instant, flow: Flow, cost: u64, waiter: impl FnOnce() -> T) -> Result<Passed, Ticket> {
        let lane = self.lane(cost);
        if lane.gate.try_enter(cost) {
            return Ok(lane.pass(now, cost));
        }
        sometimes!("write waited for its turn");
        Err(lane.gate.wait(flow, cost, cost, waiter()))
    }

    /// Returns the waiter, unless it has been admitted.
    pub fn withdraw(&mut self, cost: u64, ticket: Ticket) -> Option<T> {
        self.lane(cost).gate.withdraw(ticket)
    }

    /// A write was applied, or nobody waits for it any more.
    pub fn leave(&mut self, now: Instant, passed: Passed, is_applied: bool) {
        let lane = self.lane(passed.cost);
        if passed.epoch == lane.epoch {
            lane.gate.leave(passed.cost);
        }
        if is_applied {
            (lane.moved, lane.returned, lane.is_open) = (now, now, false);
            lane.resize(now, passed);
        }
    }

    /// Must be called a few times a second.
    pub fn tick(&mut self, now: Instant) {
        let is_stalled = self.0.iter().all(|lane| now.saturating_since(lane.returned) >= STALL_MS);
        for lane in self.0.iter_mut().filter(|lane| lane.gate.has_waiters()) {
            if now.saturating_since(lane.moved) >= STALL_MS && !mutation!(LostWritesKeepTheirTurn) {
                sometimes!("gate opened because no write returned");
                // While the other gate's writes return, they must not get all of these at once before them.
                lane.is_open = is_stalled;
                lane.forget();
            }
        }
    }

    pub fn admit(&mut self, now: Instant) -> Option<(Passed, T)> {
        self.0.iter_mut().find_map(|lane| lane.gate.admit().map(|(cost, waiter)| (lane.pass(now, cost), waiter)))
    }

    fn lane(&mut self, cost: u64) -> &mut Lane<T> {
        &mut self.0[usize::from(cost > SMALL_BYTES)]
    }
}

impl<T> Lane<T> {
    fn pass(&mut self, now: Instant, cost: u64) -> Passed {
        let passed = Passed { cost, at: now, epoch: self.epoch };
        if self.is_open {
            self.forget();
        } else if self.gate.used == cost {
            self.moved = now;
        }
        passed
    }

    fn forget(&mut self) {
        self.gate.used = 0;
        self.epoch += 1;
    }

    fn resize(&mut self, now: Instant, passed: Passed) {
        if now.saturating_since(self.probed) >= PROBE_MS {
            (self.probed, self.fastest_ms, self.gate.capacity) = (now, u64::MAX, self.least);
        }
        if passed.at < self.probed {
            return;
        }
        let took_ms = now.saturating_since(passed.at);
        self.fastest_ms = self.fastest_ms.min(took_ms);
        let step = passed.cost.min(self.least) / 2;
        if took_ms > self.fastest_ms + self.fastest_ms / 4 + SLACK_MS {
            self.gate.capacity = self.least.max(self.gate.capacity - step / 2);
        } else if self.gate.has_waiters() {
            self.gate.capacity = (self.gate.capacity + step).min(MOST_FACTOR * self.least);
        }
    }
}
