//! The core's fair [`Gate`] as an asynchronous semaphore.

use std::fmt;
use std::sync::Arc;

use lockstep_core::member::fair::{Flow, Gate, Ticket};
use parking_lot::Mutex;
use tokio::sync::oneshot;

#[derive(Clone)]
pub(crate) struct Turns(Arc<Mutex<Gate<oneshot::Sender<()>>>>);

/// Units that were taken, or are waited for. Dropping this value gives them up.
pub(crate) struct Held {
    of: Turns,
    pub units: u64,
    ticket: Option<Ticket>,
}

impl Turns {
    pub(crate) fn new(units: u64) -> Turns {
        Turns(Arc::new(Mutex::new(Gate::new(units))))
    }

    pub(crate) fn try_take(&self, units: u64) -> Option<Held> {
        self.0.lock().try_enter(units).then(|| Held { of: self.clone(), units, ticket: None })
    }

    pub(crate) async fn take(&self, flow: Flow, cost: u64, units: u64) -> Held {
        let (admit, admitted) = oneshot::channel();
        let held =
            Held { of: self.clone(), units, ticket: Some(self.change(|gate| gate.wait(flow, cost, units, admit))) };
        // The sender lives until it is admitted, or `held` is dropped.
        let _ = admitted.await;
        held
    }

    fn change<T>(&self, change: impl FnOnce(&mut Gate<oneshot::Sender<()>>) -> T) -> T {
        let mut gate = self.0.lock();
        let result = change(&mut gate);
        while let Some((_, waiter)) = gate.admit() {
            let _ = waiter.send(());
        }
        result
    }
}

impl Held {
    pub(crate) fn shrink_to(&mut self, units: u64) {
        let surplus = self.units.saturating_sub(units);
        self.units -= surplus;
        self.of.change(|gate| gate.leave(surplus));
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.of.change(|gate| {
            if self.ticket.and_then(|ticket| gate.withdraw(ticket)).is_none() {
                gate.leave(self.units);
            }
        });
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Held({})", self.units)
    }
}
