//! A semaphore whose waiters take turns by caller and cost.

use super::queue::{Flow, Queue, Ticket};

/// After every change, the caller must call [`Gate::admit`] until that returns `None`.
pub struct Gate<T> {
    pub(super) capacity: u64,
    pub(super) used: u64,
    waiting: Queue<(u64, T)>,
}

impl<T> Gate<T> {
    pub fn new(capacity: u64) -> Gate<T> {
        Gate { capacity, used: 0, waiting: Queue::new() }
    }

    /// Takes `units` if they are free and nobody waits. More units than the gate has are free when it is empty.
    pub fn try_enter(&mut self, units: u64) -> bool {
        let enters = !self.has_waiters() && units <= self.room();
        self.used += if enters { units } else { 0 };
        enters
    }

    pub fn wait(&mut self, flow: Flow, cost: u64, units: u64, waiter: T) -> Ticket {
        self.waiting.push(flow, cost, (units, waiter))
    }

    /// Returns the waiter, unless it has been admitted.
    pub fn withdraw(&mut self, ticket: Ticket) -> Option<T> {
        self.waiting.remove(ticket).map(|(_, waiter)| waiter)
    }

    pub fn leave(&mut self, units: u64) {
        self.used -= units;
    }

    /// Returns the next waiter with its units, if these are free.
    pub fn admit(&mut self) -> Option<(u64, T)> {
        let room = self.room();
        self.waiting.pop_if(|(units, _)| *units <= room).inspect(|(units, _)| self.used += units)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn room(&self) -> u64 {
        if self.used == 0 { u64::MAX } else { self.capacity.saturating_sub(self.used) }
    }
}
