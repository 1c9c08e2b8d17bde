//! The threads of one member. Each of the four stages of [`lockstep_core::member::driver`] has a thread that waits for
//! its messages, measures its steps, and delivers its outputs. Further threads prepare segments of the log, drive
//! the lease keeper, and look at deadlines.
//!
//! A thread takes everything that is in its [`queue`] at once. So if one step is slow, the next batch is larger. The
//! queues have no limit of their own: consensus bounds what is on its way to the disk. A step of consensus is short, so
//! the thread that has its input usually does it; see [`consensus`].
//!
//! # All threads of a server
//!
//! * `consensus`. State: raft, the log's cache, read rounds, behind a lock. Input: ticks, and inputs whose step no
//!   other thread runs.
//! * `log`. State: the write-ahead log. Input: entries to persist, reads of old entries.
//! * `spares`. State: nothing; prepares the next segment of the log. Input: requests for a segment.
//! * `apply`. State: the store, membership. Input: committed entries, steps of compactions and sweeps.
//! * `backend`. State: redb's writer. Input: sealed batches, one at a time; between them steps of a defragmentation.
//! * `leases`. State: the leader's lease clock. Input: expiries, confirmations of leadership.
//! * `timers`. State: nothing; ends expired requests, and wakes the threads that have a deadline. Input: the clock, ten
//!   times a second.
//! * `serve-N`. State: client connections, each on one single-threaded runtime for its lifetime. Input: sockets,
//!   replies in batches. These threads start as the load requires.
//! * `traces`. State: the connection to the trace collector; exists only with `--enable-distributed-tracing`. Input:
//!   finished spans.
//! * `audit`. State: the file of `--audit-log`. Input: lines.
//! * `archive-…`. It exists only with `--archive-url`. State: the archiver, a lane for the log and one for snapshots,
//!   and the connections to the bucket. Input: a timer, finished jobs.
//! * main runtime. State: listeners, connections of peers, background tasks. Input: sockets; timers, which share a beat
//!   of 500 ms.

mod apply;
mod backend;
mod consensus;
mod hashing;
mod log;
pub(super) mod timers;
mod wires;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;
use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::apply::Input as ApplyInput;
use lockstep_core::member::driver::{Notice, Output, Received, Stages, ToApply, ToBackend, ToConsensus, ToLog};
use lockstep_core::member::raft::Input;
use lockstep_core::ports::clock::{Clock, Instant};
use lockstep_core::ports::network::Network;
use lockstep_core::wal::Spare;
use lockstep_host::os::queue::{Receiver, Sender, queue};
use lockstep_host::os::steps::Steps;
use parking_lot::Mutex;

use self::apply::ApplyThread;
use self::backend::BackendThread;
pub use self::backend::WaitForSpace;
use self::consensus::Machine;
use self::log::LogThread;
use self::wires::Wires;
use super::leases;
use crate::environment;
use crate::node::Node;

/// The machine's monotonic clock, in milliseconds since the process started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RealClock {
    start: StdInstant,
}

impl RealClock {
    pub(crate) fn start() -> RealClock {
        RealClock { start: environment::now() }
    }

    fn real(&self, time: Instant) -> StdInstant {
        self.start + Duration::from_millis(time.0)
    }

    pub(crate) fn at(&self, time: StdInstant) -> Instant {
        Instant(time.saturating_duration_since(self.start).as_millis() as u64)
    }
}

impl Clock for RealClock {
    fn now(&self) -> Instant {
        self.at(environment::now())
    }
}

/// Logs the reason and ends the process, or makes an embedded member stop. Any thread may call this.
pub type Fatal = Arc<dyn Fn(String) + Send + Sync>;

/// The intervals of the member's periodic work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub tick: Duration,
    /// How long a change waits for a commit of the store, unless its batch is small and may wait longer.
    pub commit: Duration,
    /// The pause between two steps of a compaction.
    pub compact: Duration,
}

/// Sends inputs to consensus and to the apply thread. Sending never blocks, and clones are cheap.
#[derive(Clone)]
pub(crate) struct Mailbox {
    consensus: Sender<ToConsensus>,
    steps: Arc<Steps<Machine>>,
    apply: Sender<ToApply>,
    /// The peers from which a part of a message has arrived since the last tick.
    arriving: Arc<Mutex<BTreeSet<u64>>>,
}

/// The receiving end of a [`Mailbox`]'s channel to the apply thread. [`MemberThreads::start`] gives it to that thread.
pub(crate) struct Inbox(Receiver<ToApply>);

pub(crate) fn mailbox() -> (Mailbox, Inbox) {
    let (to_consensus, consensus) = queue();
    let (to_apply, apply) = queue();
    let steps = Arc::new(Steps::new(consensus));
    (Mailbox { consensus: to_consensus, steps, apply: to_apply, arriving: Arc::default() }, Inbox(apply))
}

/// A mailbox whose messages the caller takes to the stages.
pub(crate) fn mailbox_without_threads() -> (Mailbox, Receiver<ToConsensus>, Receiver<ToApply>) {
    let ((mailbox, Inbox(apply)), (consensus, inbox)) = (mailbox(), queue());
    (Mailbox { consensus, ..mailbox }, inbox, apply)
}

impl Mailbox {
    /// Sends an input to the consensus thread. After the member has stopped, the input is dropped.
    pub(crate) fn consensus(&self, input: Input) {
        self.consensus.send(ToConsensus::Input(input));
    }

    pub(super) fn send(&self, message: ToConsensus) {
        self.consensus.send(message);
    }

    pub(crate) fn part_arrived(&self, from: u64) {
        self.arriving.lock().insert(from);
    }

    pub(crate) fn snapshot(&self, received: Received) {
        self.consensus.send(ToConsensus::Snapshot(received));
    }

    pub(crate) fn inputs(&self, inputs: Vec<Input>) {
        self.consensus.send(ToConsensus::Batch(inputs.into_iter().map(ToConsensus::Input).collect()));
    }

    /// Like [`Mailbox::inputs`], but the calling thread may do the step. So it must not hold a lock of the node or of
    /// the transport.
    pub(crate) fn step(&self, inputs: Vec<Input>) {
        self.step_with(ToConsensus::Batch(inputs.into_iter().map(ToConsensus::Input).collect()));
    }

    pub(super) fn step_with(&self, message: ToConsensus) {
        self.consensus.send_later(message);
        self.steps.try_here();
    }

    /// Sends the apply thread an input that does not come from the log, for example a request to defragment the
    /// store.
    pub(crate) fn apply(&self, input: ApplyInput) {
        self.apply.send(ToApply::Input(input));
    }
}

/// The running threads of a member.
pub(crate) struct MemberThreads {
    mailbox: Mailbox,
    apply: JoinHandle<()>,
    threads: Vec<JoinHandle<()>>,
    backend: Sender<ToBackend>,
    timers: Sender<Infallible>,
    pub(crate) log: Sender<ToLog>,
}

impl MemberThreads {
    pub(crate) fn start(
        stages: Stages,
        inbox: Inbox,
        node: Arc<Node>,
        network: Arc<dyn Network>,
        pace: Pace,
        fatal: Fatal,
    ) -> MemberThreads {
        let Stages { consensus, log, apply, backend, first, .. } = stages;
        // A restored member looks for alarms once, and may do so before the apply thread has delivered anything.
        for output in &first {
            if let Output::Clients(Notice::Alarms(alarms)) = output {
                node.space.set_alarms(alarms.clone());
            }
        }
        let (to_log, log_inbox) = queue();
        let (to_backend, backend_inbox) = queue();
        let (to_spares, spares_inbox) = channel::<Spare>();
        let mailbox = node.mailbox.clone();
        let wires = Wires {
            node: node.clone(),
            network,
            log: to_log.clone(),
            backend: to_backend.clone(),
            spares: to_spares,
            fatal: fatal.clone(),
        };
        let log = LogThread::new(log, wires.clone());
        let apply = ApplyThread::new(apply, wires.clone(), pace);
        let backend = BackendThread::new(backend, wires.clone());
        mailbox.steps.start(Machine::new(consensus, wires, pace.tick));
        let steps = mailbox.steps.clone();
        let ends_apply = StopOnDrop(mailbox.apply.clone());
        let apply = spawn("apply", &fatal, move || apply.run(inbox.0, first));
        let (timers, running) = queue();
        let timed = node.clone();
        let threads = vec![
            spawn("consensus", &fatal, move || steps.run(pace.tick)),
            spawn("log", &fatal, move || log.run(log_inbox)),
            spawn("backend", &fatal, move || {
                let _ends_apply = ends_apply;
                backend.run(backend_inbox)
            }),
            spawn("leases", &fatal, move || leases::run(node)),
            spawn("timers", &fatal, move || timers::run(&timed, running)),
            spawn("spares", &fatal, move || spares_inbox.iter().for_each(|spare| drop(spare.prepare()))),
        ];
        MemberThreads { mailbox, apply, threads, backend: to_backend, timers, log: to_log }
    }

    /// Stops the threads, and waits until all have ended. Consensus stops first. The log, apply and backend
    /// threads stop when they have finished the work that is in their queues.
    pub(crate) fn stop(self) {
        if let Some(machine) = self.mailbox.steps.stop() {
            machine.stop();
        } else {
            // In an embedded member, a stage that has failed does not stop the next ones.
            self.log.send(ToLog::Stop);
            self.mailbox.apply.send(ToApply::Stop);
        }
        let _ = self.apply.join();
        self.backend.send(ToBackend::Stop);
        drop(self.timers);
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

/// Keeps the apply stage from waiting for the commit of a backend that has failed.
struct StopOnDrop(Sender<ToApply>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.send(ToApply::Stop);
    }
}

/// Spawns a thread. If the thread panics, that is fatal: a member without this thread would leave requests
/// unanswered.
fn spawn(name: &'static str, fatal: &Fatal, run: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    let fatal = fatal.clone();
    let run = move || {
        if std::panic::catch_unwind(AssertUnwindSafe(run)).is_err() {
            fatal(format!("the {name} thread panicked; the panic message is on standard error"));
        }
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).expect("a thread can be started")
}

/// Spawns a task that serves all clients of a thread. Like the panic of a thread, its panic is fatal.
pub(super) fn spawn_task(
    on: &tokio::runtime::Handle,
    name: &'static str,
    fatal: &Fatal,
    run: impl Future<Output = ()> + Send + 'static,
) {
    let fatal = fatal.clone();
    on.spawn(async move {
        if futures_util::FutureExt::catch_unwind(AssertUnwindSafe(run)).await.is_err() {
            fatal(format!("the task for {name} panicked; the panic message is on standard error"));
        }
    });
}
