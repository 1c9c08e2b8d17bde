//! The queue of a thread: the thread takes everything that waits in it at once.
//!
//! A sender wakes the thread after it has released the lock. The channels of the standard library wake it while they
//! hold theirs. If both threads share a processor, the woken one then runs at once, finds the lock taken, and sleeps
//! again: that costs a lone client two changes of thread for each such message.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use super::sync::{AtomicUsize, Condvar, Mutex, MutexGuard};

/// The sending end. Clones are cheap.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving end. Messages that are sent after it was dropped are lost.
pub struct Receiver<T>(Arc<Shared<T>>);

/// All senders are gone, and the queue is empty.
#[derive(Debug, PartialEq)]
pub struct Closed;

struct Shared<T> {
    state: Mutex<State<T>>,
    wakes: Condvar,
    senders: AtomicUsize,
}

struct State<T> {
    messages: Vec<T>,
    /// Whether the receiver sleeps, and nobody has woken it yet.
    sleeps: bool,
    /// See [`Receiver::set_eager`].
    is_eager: bool,
    /// Whether one of the two ends is gone.
    is_closed: bool,
}

/// Creates a queue.
pub fn queue<T>() -> (Sender<T>, Receiver<T>) {
    let state = State { messages: Vec::new(), sleeps: false, is_eager: false, is_closed: false };
    let shared = Arc::new(Shared { state: Mutex::new(state), wakes: Condvar::new(), senders: AtomicUsize::new(1) });
    (Sender(shared.clone()), Receiver(shared))
}

impl<T> Shared<T> {
    /// No code panics while it holds the lock, so a poisoned lock is sound.
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, wakes: bool, change: impl FnOnce(&mut State<T>)) {
        let sleeps = {
            let mut state = self.lock();
            change(&mut state);
            (wakes || state.is_eager) && std::mem::take(&mut state.sleeps)
        };
        if sleeps {
            self.wakes.notify_one();
        }
    }
}

impl<T> Sender<T> {
    pub fn send(&self, message: T) {
        self.push(true, message);
    }

    /// Sends a message that can wait until the thread wakes for another reason, for example at its next tick.
    pub fn send_later(&self, message: T) {
        self.push(false, message);
    }

    fn push(&self, wakes: bool, message: T) {
        self.0.change(wakes, |state| {
            if !state.is_closed {
                state.messages.push(message);
            }
        });
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.change(true, |state| state.is_closed = true);
        }
    }
}

impl<T> Receiver<T> {
    /// Appends all messages to `into`. If there are none, sleeps until one arrives, or until this time.
    pub fn take(&self, into: &mut Vec<T>, until: Option<Instant>) -> Result<(), Closed> {
        self.sleep(until)?.move_to(into);
        Ok(())
    }

    /// Like [`Receiver::take`], but leaves the messages in the queue. Only one thread may wait at a time, but others
    /// may call [`Receiver::take_arrived`].
    pub fn wait(&self, until: Instant) -> Result<(), Closed> {
        self.sleep(Some(until)).map(drop)
    }

    /// Appends the messages that have arrived, and does not sleep.
    pub fn take_arrived(&self, into: &mut Vec<T>) {
        self.0.lock().move_to(into);
    }

    /// While this is set, messages that are sent for later wake the thread, too.
    pub fn set_eager(&self, is_eager: bool) {
        self.0.lock().is_eager = is_eager;
    }

    /// Wakes the thread for the messages that were sent for later.
    pub fn wake(&self) {
        self.0.change(true, |_| ());
    }

    /// Drops all messages, and those that are sent from now on. A thread that waits gets [`Closed`].
    pub fn close(&self) {
        let mut left = Vec::new();
        self.0.change(true, |state| {
            state.is_closed = true;
            state.move_to(&mut left);
        });
    }

    fn sleep(&self, until: Option<Instant>) -> Result<MutexGuard<'_, State<T>>, Closed> {
        let mut state = self.0.lock();
        while state.messages.is_empty() {
            if state.is_closed {
                return Err(Closed);
            }
            let patience = until.map(|until| until.saturating_duration_since(Instant::now()));
            if patience.is_some_and(|patience| patience.is_zero()) {
                break;
            }
            state.sleeps = true;
            state = match patience {
                Some(patience) => self.0.wakes.wait_timeout(state, patience).unwrap_or_else(PoisonError::into_inner).0,
                None => self.0.wakes.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
            state.sleeps = false;
        }
        Ok(state)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<T> State<T> {
    fn move_to(&mut self, into: &mut Vec<T>) {
        match into.is_empty() {
            // The two buffers change places, so that neither grows anew for each batch.
            true => std::mem::swap(into, &mut self.messages),
            false => into.append(&mut self.messages),
        }
    }
}
