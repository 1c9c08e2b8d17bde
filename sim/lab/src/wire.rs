//! Gives each raft message that a relay has read the fate that the simulator's network decides.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use lockstep_proto::raftpb::Message;
use lockstep_sim::choices::Choices;
use lockstep_sim::health::LinkState;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::network::{Arrival, Fate, Network};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::record::Record;

/// The numbers of sender and receiver.
pub(crate) type Link = (u64, u64);
/// Hands a message to its receiver, and returns whether there is a way for it.
pub(crate) type Deliver = Rc<dyn Fn() -> bool>;

pub(crate) struct Wire {
    pub network: RefCell<Network>,
    choices: RefCell<Choices>,
    held: RefCell<BTreeMap<(Link, u64), Parcel>>,
    /// By the time of arrival and the order of sending, each with [`Arrival::outlives`].
    in_flight: RefCell<BTreeMap<(Instant, u64), (Parcel, bool)>>,
    sent: Cell<u64>,
    news: Notify,
}

#[derive(Clone)]
struct Parcel {
    link: Link,
    /// Its index in the timeline, if the scenario has begun.
    arrow: Option<usize>,
    deliver: Deliver,
}

impl Wire {
    pub(crate) fn new(seed: u64) -> Wire {
        let (network, held, in_flight, sent, news) = Default::default();
        Wire { network, choices: RefCell::new(Choices::chance(seed)), held, in_flight, sent, news }
    }

    pub(crate) fn state(&self, (from, to): Link) -> LinkState {
        let mut network = self.network.borrow_mut();
        // The first call also reports what has happened since the last one.
        network.take_state(from, to);
        network.take_state(from, to)
    }

    /// Returns whether the sender notices that the message is lost.
    pub(crate) fn send(&self, record: &mut Record, knobs: &Knobs, message: &Message, deliver: Deliver) -> bool {
        let link = (message.from(), message.to());
        let parcel = Parcel { link, arrow: record.sent(message), deliver };
        let mut network = self.network.borrow_mut();
        network.now_us = record.now_us();
        match network.fate(&mut self.choices.borrow_mut(), knobs, message) {
            Fate::Lost { noticed } => return noticed,
            Fate::Held => drop(self.held.borrow_mut().insert((link, network.number(link)), parcel)),
            Fate::Arrives(arrivals) => self.dispatch(&parcel, &arrivals),
        }
        false
    }

    /// Sends the messages that no fault holds any more.
    pub(crate) fn release(&self) {
        for released in self.network.borrow_mut().take_released() {
            let link = (released.message.from(), released.message.to());
            let parcel = self.held.borrow_mut().remove(&(link, released.number)).expect("it was held");
            self.dispatch(&parcel, &released.arrivals);
        }
    }

    /// Delivers each message when it is due.
    pub(crate) async fn carry(&self, record: &RefCell<Record>) {
        loop {
            let due = self.in_flight.borrow().keys().next().map(|(due, _)| *due);
            match due {
                None => self.news.notified().await,
                Some(due) if due > Instant::now() => drop(timeout_at(due, self.news.notified()).await),
                Some(_) => {
                    let (_, (parcel, outlives)) = self.in_flight.borrow_mut().pop_first().expect("one is due");
                    let is_lost = !outlives && self.network.borrow().is_cut(parcel.link.0, parcel.link.1);
                    if !is_lost && (parcel.deliver)() {
                        parcel.arrow.into_iter().for_each(|arrow| record.borrow_mut().arrived(arrow));
                    }
                }
            }
        }
    }

    fn dispatch(&self, parcel: &Parcel, arrivals: &[Arrival]) {
        for arrival in arrivals {
            self.sent.update(|sent| sent + 1);
            let due = Instant::now() + Duration::from_micros(arrival.after_us);
            self.in_flight.borrow_mut().insert((due, self.sent.get()), (parcel.clone(), arrival.outlives));
        }
        self.news.notify_one();
    }
}
