//! A state machine with a queue of inputs, whose steps any thread may do.
//!
//! If a step takes a few microseconds, waking a thread for it would cost more than the step. A thread that has an input
//! therefore does the step itself ([`Steps::try_here`]). The machine's own thread ([`Steps::run`]) does the ticks, and
//! the steps for all other inputs, including those that arrive during another thread's step.
//!
//! Every input passes through one queue, and only the holder of the machine takes inputs from it. So the machine gets
//! its inputs in the order in which they were sent, whichever thread does the step.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::queue::Receiver;

pub trait Machine {
    type Input;

    /// Takes all inputs out of the buffer. `tick` is set if a tick is due, and says how late it is.
    fn step(&mut self, inputs: &mut Vec<Self::Input>, tick: Option<Duration>);

    /// A step has panicked, and no other will follow. The panic itself would end only the thread or task that has
    /// happened to do the step.
    fn panicked(&self);
}

/// A machine and its inputs, for all threads that do its steps.
pub struct Steps<M: Machine> {
    inbox: Receiver<M::Input>,
    slot: Mutex<Slot<M>>,
}

struct Slot<M: Machine> {
    /// `None` before the start, and after the stop.
    machine: Option<M>,
    inputs: Vec<M::Input>,
}

impl<M: Machine> Steps<M> {
    /// Inputs wait in the queue until [`Steps::start`].
    pub fn new(inbox: Receiver<M::Input>) -> Steps<M> {
        Steps { inbox, slot: Mutex::new(Slot { machine: None, inputs: Vec::new() }) }
    }

    pub fn start(&self, machine: M) {
        self.slot.lock().machine = Some(machine);
    }

    /// Returns the machine after its last step, and ends [`Steps::run`]. Later inputs are dropped.
    pub fn stop(&self) -> Option<M> {
        let machine = self.slot.lock().machine.take();
        self.inbox.close();
        machine
    }

    /// Does a step for the queued inputs on the calling thread. If another thread has the machine, leaves the inputs
    /// to the machine's own thread.
    pub fn try_here(&self) {
        match self.slot.try_lock() {
            Some(mut slot) => self.step(&mut slot, None),
            None => self.inbox.wake(),
        }
    }

    /// The machine's own thread. It must begin after [`Steps::start`].
    pub fn run(&self, tick: Duration) {
        let mut next_tick = Instant::now() + tick;
        while self.inbox.wait(next_tick).is_ok() {
            let mut slot = self.slot.lock();
            let now = Instant::now();
            let late = now.checked_duration_since(next_tick);
            if late.is_some() {
                // If several ticks were missed, for example while the process was suspended, at most two ticks
                // follow each other immediately. The others are skipped.
                next_tick = (next_tick + tick).max(now);
            }
            self.step(&mut slot, late);
        }
    }

    fn step(&self, slot: &mut Slot<M>, tick: Option<Duration>) {
        let Slot { machine: Some(machine), inputs } = slot else { return };
        self.inbox.take_arrived(inputs);
        if catch_unwind(AssertUnwindSafe(|| machine.step(inputs, tick))).is_err() {
            machine.panicked();
            self.inbox.close();
            slot.machine = None;
        }
    }
}
