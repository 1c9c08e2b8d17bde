//! The requests that wait for the member, on all threads. Passes each answer to the [`Registry`] that has its request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lockstep_core::member::apply::Reply;
use lockstep_core::member::raft::ReadRequest;

use super::Node;
use super::registry::{Answers, Granted, MAX_REGISTRIES, Registry};
use super::threads::{Fatal, Mailbox, RealClock, spawn_task};
use super::watching::Watching;
use crate::pool::workers::Workers;

pub(crate) struct Registries {
    all: Vec<Arc<Registry>>,
    /// A bit for each registry that has got changes since [`Registries::wake`]. Only the apply thread uses it.
    delivered: AtomicU64,
}

const _: () = assert!(MAX_REGISTRIES <= u64::BITS as usize);

/// Starts the task of each thread's registry.
pub(crate) fn serve_requests(workers: &Workers, node: &Node, fatal: &Fatal) {
    for (handle, registry) in workers.handles().iter().zip(node.registries_of_lanes()) {
        spawn_task(handle, "requests", fatal, registry.clone().run());
    }
}

impl Node {
    pub(crate) fn registries_of_lanes(&self) -> &[Arc<Registry>] {
        &self.registries.all[1..]
    }
}

impl Registries {
    /// Creates a registry for each lane, and one that all other threads share. The registries are ordered by number;
    /// the shared one is the first.
    pub(crate) fn open(lanes: usize, mailbox: &Mailbox, clock: RealClock, first_id: u64) -> Registries {
        let mut registries = vec![Registry::outside(mailbox.clone(), clock, first_id)];
        registries.extend((1..=lanes).map(|number| Registry::of_worker(number, mailbox.clone(), clock, first_id)));
        Registries { all: registries, delivered: AtomicU64::new(0) }
    }

    pub(super) async fn answered(&self) {
        while !self.all.iter().all(|registry| registry.is_idle()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// An id that is unique among the requests of all members.
    pub(super) fn next_id(&self) -> u64 {
        self.current().next_id()
    }

    pub(super) fn current(&self) -> Arc<Registry> {
        Registry::here().unwrap_or_else(|| self.all[0].clone())
    }

    pub(super) fn replies(&self, replies: impl IntoIterator<Item = Reply>) {
        let mut sorted = Sorted::default();
        for reply in replies {
            // This member also applies the requests of other members. Their replies must wake no thread here.
            let number = Registry::of_id(reply.id);
            if self.all.get(number).is_some_and(|registry| registry.has_issued(reply.id)) {
                sorted.push(number, reply);
            }
        }
        for (registry, replies) in sorted.drain() {
            self.all[registry].answer(Answers::Replies(replies));
        }
    }

    pub(super) fn give_view(&self, reads: Vec<ReadRequest>, granted: Granted) {
        let mut sorted = Sorted::default();
        for read in reads {
            sorted.push(Registry::of_id(read.id), read.id);
        }
        for (registry, ids) in sorted.drain() {
            self.all[registry].answer(Answers::Reads { ids, granted: granted.clone() });
        }
    }

    pub(super) fn deliver_later(&self, watching: &Arc<Watching>) {
        self.delivered.fetch_or(1 << watching.registry(), Ordering::Relaxed);
        self.all[watching.registry()].deliver_later(watching.clone());
    }

    /// Wakes the threads whose changes have not left with an answer.
    pub(super) fn wake(&self) {
        let delivered = self.delivered.swap(0, Ordering::Relaxed);
        (0..self.all.len()).filter(|number| delivered & 1 << number != 0).for_each(|number| self.all[number].wake());
    }

    /// The member has installed a snapshot, so its proposals may have been applied without a reply.
    pub(super) fn skipped_entries(&self) {
        self.all.iter().for_each(|registry| registry.skipped_entries());
    }

    /// Ends the requests whose time has passed. One periodic check is cheaper than a timer for each request.
    pub(super) fn expire(&self) {
        self.all.iter().for_each(|registry| registry.expire());
    }

    pub(super) fn cancel_all(&self) {
        self.all.iter().for_each(|registry| registry.cancel_all());
    }
}

/// Groups answers by the number of the registry whose requests wait for them.
struct Sorted<T>(BTreeMap<usize, Vec<T>>);

impl<T> Default for Sorted<T> {
    fn default() -> Sorted<T> {
        Sorted(BTreeMap::new())
    }
}

impl<T> Sorted<T> {
    fn push(&mut self, registry: usize, item: T) {
        self.0.entry(registry).or_default().push(item);
    }

    fn drain(&mut self) -> impl Iterator<Item = (usize, Vec<T>)> + use<T> {
        std::mem::take(&mut self.0).into_iter()
    }
}
