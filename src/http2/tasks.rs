//! The futures of a connection's streams. One task polls those that were woken.
//!
//! Each slot of the set keeps its waker for the next future, so a short call allocates no waker. A stale waker, whose
//! future has ended, causes a harmless extra poll of the slot's next future.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

/// So many places stay, also if there are no futures.
const KEPT_PLACES: usize = 16;

pub(crate) struct Tasks<F> {
    places: Vec<Place<F>>,
    free: Vec<usize>,
    ready: Arc<Ready>,
    /// Those that are polled in this round.
    woken: VecDeque<usize>,
}

struct Place<F> {
    future: Option<F>,
    wake: Arc<Signal>,
    waker: Waker,
}

#[derive(Default)]
struct Ready {
    state: Mutex<(VecDeque<usize>, Option<Waker>)>,
}

struct Signal {
    place: usize,
    is_woken: AtomicBool,
    ready: Arc<Ready>,
}

impl Wake for Signal {
    fn wake(self: Arc<Signal>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Signal>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let connection = {
            let mut state = self.ready.state.lock();
            state.0.push_back(self.place);
            state.1.take()
        };
        if let Some(connection) = connection {
            connection.wake();
        }
    }
}

impl<F> Default for Tasks<F> {
    fn default() -> Tasks<F> {
        Tasks { places: Vec::new(), free: Vec::new(), ready: Arc::default(), woken: VecDeque::new() }
    }
}

impl<F: Future + Unpin> Tasks<F> {
    /// Adds a future, which is polled in this round. Returns its place.
    pub(crate) fn insert(&mut self, future: F) -> usize {
        let place = self.free.pop().unwrap_or_else(|| {
            let place = self.places.len();
            let wake = Arc::new(Signal { place, is_woken: AtomicBool::new(false), ready: self.ready.clone() });
            self.places.push(Place { future: None, waker: wake.clone().into(), wake });
            place
        });
        self.places[place].future = Some(future);
        if !self.places[place].wake.is_woken.swap(true, Ordering::AcqRel) {
            self.woken.push_back(place);
        }
        place
    }

    /// Drops the future at a place.
    pub(crate) fn remove(&mut self, place: usize) {
        if self.places[place].future.take().is_some() {
            self.free.push(place);
        }
    }

    /// Begins a round, with all futures that were woken so far. A future that wakes itself has its turn in the next
    /// one.
    pub(crate) fn begin_round(&mut self) {
        let mut state = self.ready.state.lock();
        self.woken.extend(state.0.drain(..));
    }

    /// Returns the result of the next future that has one. `Pending` at the end of the round: `cx` is woken for the
    /// next one.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<F::Output> {
        while let Some(place) = self.woken.pop_front() {
            let Place { future, wake, waker } = &mut self.places[place];
            wake.is_woken.store(false, Ordering::Release);
            let Some(running) = future else { continue };
            if let Poll::Ready(output) = Pin::new(running).poll(&mut Context::from_waker(waker)) {
                self.remove(place);
                return Poll::Ready(output);
            }
        }
        let mut state = self.ready.state.lock();
        if !state.0.is_empty() {
            cx.waker().wake_by_ref();
        } else if !state.1.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            state.1 = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Frees the memory of many places that are not used any more.
    pub(crate) fn shrink(&mut self) {
        if self.places.len() > KEPT_PLACES && self.free.len() == self.places.len() {
            *self = Tasks::default();
        }
    }
}
