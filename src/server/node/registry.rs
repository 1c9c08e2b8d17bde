//! A registry passes the requests of one thread to the member's threads, and the answers back to the tasks that
//! wait for them. Each thread that serves clients has its own registry.
//!
//! Each request must be handed to consensus, and its answer must be handed back. If this were done
//! separately for each request, it would be most of a request's cost. So both directions use batches. The task
//! [`Registry::run`] runs after the tasks that have submitted requests, and sends all these requests in one message.
//! The member sends its answers in batches too, and [`Registry::run`] gives them to the waiting tasks. All these
//! tasks run on one thread, so other threads do not contend for the registry's locks.
//!
//! The news for a thread's watchers take the same way. So the events and the replies of a step wake the thread once,
//! and a connection sends both with one write.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lockstep_core::member::apply::{self, Reply, Response};
use lockstep_core::member::driver::ToConsensus;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::ids;
use lockstep_core::member::queue::{ATTEMPT_FOLLOWED_MS, Attempts};
use lockstep_core::member::raft::{Input, Proposal, ReadRequest};
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::{Clock, Instant};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::batch::Batch;
use super::threads::{Mailbox, RealClock};
use super::watching::Watching;
use crate::environment::{Observation, observe};

/// The number of a registry is the lane of its request ids.
pub(crate) const MAX_REGISTRIES: usize = ids::LANES;

pub(crate) type Result<T> = std::result::Result<T, EtcdError>;

thread_local! {
    /// Set on the threads that serve clients. Such a thread belongs to one member, and ends with it.
    static HERE: RefCell<Option<Arc<Registry>>> = const { RefCell::new(None) };
}

tokio::task_local! {
    /// Set while a call of `Lock` or `Campaign` enters its queue. It gets the replies to its proposals, even late ones.
    pub(crate) static ATTEMPTS: Arc<watch::Sender<Attempts>>;
}

/// The requests of one thread that wait for an answer from the member.
pub(crate) struct Registry {
    number: u64,
    /// The ids of requests count up from this number, which differs for each member and each boot.
    first_id: u64,
    next: AtomicU64,
    requests: Waiting<Response>,
    reads: Waiting<Granted>,
    /// The open proposals of each call that has set [`ATTEMPTS`].
    followed: Mutex<HashMap<u64, Weak<watch::Sender<Attempts>>>>,
    submitted: Batch<ToConsensus>,
    mailbox: Mailbox,
    clock: RealClock,
    /// The answers for the task [`Registry::run`]. `None` in the registry that [`Registry::outside`] creates. It
    /// has no such task, so the member's threads pass the answers to the waiting requests themselves.
    answers: Option<Batch<Answers>>,
}

type Waiting<T> = Mutex<HashMap<u64, Entry<T>, BuildHasherDefault<IdHasher>>>;

struct Entry<T> {
    sender: oneshot::Sender<Result<T>>,
    expires: Instant,
}

/// A batch of answers to requests of one registry.
pub(crate) enum Answers {
    Replies(Vec<Reply>),
    Reads {
        ids: Vec<u64>,
        granted: Granted,
    },
    /// The feed has something for this thread's watchers.
    News(Arc<Watching>),
}

/// The answer to a linearizable read.
#[derive(Clone)]
pub(crate) struct Granted {
    /// A view that is new enough for the read.
    pub(super) view: Arc<View>,
    /// The term that this member leads, or `None` if it is not the leader. The leadership was confirmed by a
    /// read-index round that began after the read had arrived.
    pub led: Option<u64>,
}

impl Registry {
    /// Creates the registry that is shared by all threads without a registry of their own.
    pub(crate) fn outside(mailbox: Mailbox, clock: RealClock, first_id: u64) -> Arc<Registry> {
        Arc::new(Registry::new(0, mailbox, clock, first_id, None))
    }

    /// Creates the registry of a thread that serves clients. The numbers of these registries start at 1.
    pub(crate) fn of_worker(number: usize, mailbox: Mailbox, clock: RealClock, first_id: u64) -> Arc<Registry> {
        assert!((1..MAX_REGISTRIES).contains(&number), "a registry's number fits its bits");
        Arc::new(Registry::new(number as u64, mailbox, clock, first_id, Some(Batch::new())))
    }

    fn new(
        number: u64,
        mailbox: Mailbox,
        clock: RealClock,
        first_id: u64,
        answers: Option<Batch<Answers>>,
    ) -> Registry {
        Registry {
            number,
            first_id,
            next: AtomicU64::new(1),
            requests: Mutex::default(),
            reads: Mutex::default(),
            followed: Mutex::default(),
            submitted: Batch::new(),
            mailbox,
            clock,
            answers,
        }
    }

    /// The registry of the calling thread, if it has its own.
    pub(crate) fn here() -> Option<Arc<Registry>> {
        HERE.with_borrow(Clone::clone)
    }

    /// For the simulator, which runs the tasks of all threads on one.
    pub(crate) fn set_here(registry: Option<Arc<Registry>>) {
        HERE.set(registry);
    }

    /// Makes this the registry of the calling thread, and passes on requests and answers until the runtime shuts
    /// down.
    pub(crate) async fn run(self: Arc<Registry>) {
        let answers = self.answers.as_ref().expect("the registry is that of a worker");
        HERE.set(Some(self.clone()));
        loop {
            tokio::select! {
                biased;
                messages = self.submitted.take() => self.mailbox.step_with(ToConsensus::Batch(messages)),
                batch = answers.take() => batch.into_iter().for_each(|answers| self.complete(answers)),
            }
        }
    }

    /// Returns a new request id.
    pub(crate) fn next_id(&self) -> u64 {
        ids::request_id(self.first_id, self.number, self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether [`Registry::next_id`] has returned this id, which has this registry's number.
    pub(super) fn has_issued(&self, id: u64) -> bool {
        let count = id.wrapping_sub(ids::request_id(self.first_id, self.number, 0)) / ids::LANES as u64;
        count < self.next.load(Ordering::Relaxed)
    }

    pub(crate) fn number(&self) -> usize {
        self.number as usize
    }

    /// The number of the registry that created this id.
    pub(crate) fn of_id(id: u64) -> usize {
        ids::lane_of(id)
    }

    /// Submits a proposal, and waits until it is applied or the time `until` has passed.
    pub(crate) async fn propose(&self, id: u64, mut proposal: Proposal, until: Instant) -> Result<Response> {
        let followed = ATTEMPTS.try_with(|attempts| {
            attempts.send_modify(|attempts| attempts.proposed(id));
            proposal.expires.0 += ATTEMPT_FOLLOWED_MS;
            self.followed.lock().insert(id, Arc::downgrade(attempts));
        });
        observe(|| Observation::Proposes { id, entry: &proposal.data, is_entering: followed.is_ok() });
        let mut wait = Wait::new(&self.requests, id, until);
        wait.leaves_entry = until != Instant(u64::MAX);
        self.submit(ToConsensus::Input(Input::Propose(proposal)));
        self.wait_or_withdraw(wait).await
    }

    /// Goes on waiting for a proposal whose first waiter was dropped. `None` if the proposal has ended.
    pub(crate) fn resume(&self, id: u64) -> Option<impl Future<Output = Result<Response>> + use<>> {
        let (sender, receiver) = oneshot::channel();
        self.requests.lock().get_mut(&id)?.sender = sender;
        Some(async { receiver.await.unwrap_or(Err(EtcdError::Stopped)) })
    }

    /// Submits a membership change, and waits until it is applied or has expired.
    pub(crate) async fn propose_conf_change(&self, id: u64, change: Proposal) -> Result<Response> {
        let wait = Wait::new(&self.requests, id, change.expires);
        self.submit(ToConsensus::Input(Input::ProposeConfChange(change)));
        self.wait_or_withdraw(wait).await
    }

    /// Sends a request directly to the apply thread, without a log entry. Waits until it is answered or the time
    /// `expires` has passed.
    pub(crate) async fn ask(&self, id: u64, input: apply::Input, expires: Instant) -> Result<Response> {
        let wait = Wait::new(&self.requests, id, expires);
        self.mailbox.apply(input);
        self.wait(wait).await
    }

    /// Submits a linearizable read, and waits until there is a view that is new enough for it, or the read has
    /// expired.
    pub(crate) async fn read(&self, read: ReadRequest) -> Result<Granted> {
        let wait = Wait::new(&self.reads, read.id, read.expires);
        self.submit(ToConsensus::Input(Input::Read(read)));
        self.wait(wait).await
    }

    /// Passes answers to the requests that wait for them. Called by the member's threads.
    pub(crate) fn answer(&self, answers: Answers) {
        match &self.answers {
            Some(worker) => worker.push(answers),
            None => self.complete(answers),
        }
    }

    /// Tells the watchers of a worker of news, with the next answer or at [`Registry::wake`].
    pub(super) fn deliver_later(&self, watching: Arc<Watching>) {
        self.answers.as_ref().expect("only workers have watchers").push_later(Answers::News(watching));
    }

    pub(super) fn wake(&self) {
        self.answers.iter().for_each(Batch::wake);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.requests.lock().values().all(|entry| entry.sender.is_closed()) && self.reads.lock().is_empty()
    }

    /// Ends all waiting requests with [`EtcdError::Stopped`].
    pub(crate) fn cancel_all(&self) {
        self.requests.lock().clear();
        self.reads.lock().clear();
    }

    async fn wait_or_withdraw(&self, wait: Wait<'_, Response>) -> Result<Response> {
        let unanswered = WithdrawOnDrop { registry: self, id: wait.id };
        let answer = self.wait(wait).await;
        if !matches!(answer, Err(EtcdError::Timeout)) {
            std::mem::forget(unanswered);
        }
        answer
    }

    async fn wait<T>(&self, wait: Wait<'_, T>) -> Result<T> {
        if self.answers.is_some() {
            return wait.answer().await;
        }
        // The member's own requests can have limits below the interval of `expire`, so each has its own timer.
        let limit = Duration::from_millis(wait.expires.saturating_since(self.clock.now()));
        tokio::time::timeout(limit, wait.answer()).await.unwrap_or(Err(EtcdError::Timeout))
    }

    pub(super) fn expire(&self) {
        let now = self.clock.now();
        expire(&mut self.requests.lock(), now);
        expire(&mut self.reads.lock(), now);
        self.followed.lock().retain(|id, call| call.upgrade().is_some_and(|attempts| attempts.borrow().is_open(*id)));
    }

    /// The member has installed a snapshot in place of entries.
    pub(super) fn skipped_entries(&self) {
        for attempts in self.followed.lock().values().filter_map(Weak::upgrade) {
            attempts.send_modify(Attempts::skipped_entries);
        }
    }

    fn submit(&self, message: ToConsensus) {
        if self.answers.is_none() {
            self.mailbox.send(message);
            return;
        }
        self.submitted.push(message);
    }

    fn complete(&self, answers: Answers) {
        // If a request has no entry any more, the request has timed out or its client has disconnected. Then the
        // answer is dropped.
        match answers {
            Answers::Replies(replies) => {
                let (mut waiting, followed) = (self.requests.lock(), self.followed.lock());
                for reply in replies {
                    if let Some(attempts) = followed.get(&reply.id).and_then(Weak::upgrade) {
                        attempts.send_modify(|attempts| _ = attempts.answered(reply.id, &reply.result));
                    }
                    if let Some(entry) = waiting.remove(&reply.id) {
                        let _ = entry.sender.send(reply.result);
                    }
                }
            }
            Answers::News(watching) => watching.wake_for_news(),
            Answers::Reads { ids, granted } => {
                let mut waiting = self.reads.lock();
                for id in ids {
                    if let Some(entry) = waiting.remove(&id) {
                        let _ = entry.sender.send(Ok(granted.clone()));
                    }
                }
            }
        }
    }
}

fn expire<T>(waiting: &mut HashMap<u64, Entry<T>, BuildHasherDefault<IdHasher>>, now: Instant) {
    for (_, entry) in waiting.extract_if(|_, entry| entry.expires <= now) {
        let _ = entry.sender.send(Err(EtcdError::Timeout));
    }
}

struct WithdrawOnDrop<'a> {
    registry: &'a Registry,
    id: u64,
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        self.registry.submit(ToConsensus::Withdraw(self.id));
    }
}

/// A request that waits for its answer. Dropping this value removes the request from the registry.
struct Wait<'a, T> {
    waiting: &'a Waiting<T>,
    id: u64,
    expires: Instant,
    receiver: oneshot::Receiver<Result<T>>,
    /// Whether a drop leaves the registry alone: the entry is gone, or stays for [`Registry::resume`] until it expires.
    leaves_entry: bool,
}

impl<'a, T> Wait<'a, T> {
    fn new(waiting: &'a Waiting<T>, id: u64, expires: Instant) -> Wait<'a, T> {
        let (sender, receiver) = oneshot::channel();
        waiting.lock().insert(id, Entry { sender, expires });
        Wait { waiting, id, expires, receiver, leaves_entry: false }
    }

    /// Waits for the answer. Returns `Stopped` if the member stops before it has answered.
    async fn answer(mut self) -> Result<T> {
        let answer = (&mut self.receiver).await;
        self.leaves_entry = true;
        answer.unwrap_or(Err(EtcdError::Stopped))
    }
}

impl<T> Drop for Wait<'_, T> {
    fn drop(&mut self) {
        if !self.leaves_entry {
            self.waiting.lock().remove(&self.id);
        }
    }
}

/// Hashes a request id: multiplies it by an odd constant, and exchanges the halves of the product. All ids of a
/// registry have the same low bits, and so have their products. But a hash map needs hashes that differ at both
/// ends: it chooses the bucket by the lowest bits, and compares the seven highest bits before it compares the keys.
/// The exchange moves the middle bits, which differ, to both ends.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("ids are u64");
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = id.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
    }
}
