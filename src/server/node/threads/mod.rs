//! The threads that drive one member: consensus, log (with a helper that prepares its segments), apply, backend,
//! and lease expiry.
//!
//! ```text
//!  services ──proposals, reads──▶ consensus ──persists──▶ log (append, one fdatasync for all that wait)
//!  peers ────────messages───────▶     │  ◀──persisted──────┘
//!                                     └──committed──▶ apply ──batches──▶ backend (redb commits)
//!  services ◀──views, replies──────────────────────────┘  ◀──committed──────┘
//! ```
//!
//! The consensus, log and apply threads take everything that is in their [`queue`] at once. So if one step is slow, the
//! next batch is larger; the size of a batch has no limit. The channels between the threads are unbounded, but they
//! do not grow without limit, because the services refuse proposals while too many committed entries are not
//! applied. A step of consensus is short, so the thread that has its input usually does it; see [`consensus`].
//!
//! If a thread meets an error that it cannot handle, the thread ends the process through [`Fatal`]. Otherwise, the
//! member could acknowledge data that is not durable.

mod apply;
mod backend;
mod consensus;
pub mod full_disk;
mod hashing;
mod log;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;
use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::apply::{Applier, Effect, Input as ApplyInput};
use lockstep_core::member::boot::Booted;
use lockstep_core::member::raft::{Consensus, Fetch, Input, Persist};
use lockstep_core::mvcc::{Backend, Batch, Store};
use lockstep_core::ports::clock::{Clock, Instant};
use lockstep_core::ports::network::Network;
use lockstep_core::wal::{Spare, Wal};
use lockstep_host::os::queue::{Receiver, Sender, queue};

use self::apply::ApplyThread;
use self::backend::BackendThread;
use self::consensus::{Machine, Steps};
pub use self::hashing::CompactionHashes;
use self::hashing::Hashing;
use self::log::LogThread;
use super::leases;
use super::snapshots::Snapshots;
use crate::node::Node;

/// The machine's monotonic clock, in milliseconds since the process started.
#[derive(Clone, Copy, Debug)]
pub struct RealClock {
    start: StdInstant,
}

impl RealClock {
    pub fn start() -> RealClock {
        RealClock { start: StdInstant::now() }
    }
}

impl Clock for RealClock {
    fn now(&self) -> Instant {
        Instant(self.start.elapsed().as_millis() as u64)
    }
}

/// Logs the reason and ends the process. Any thread may call this.
pub type Fatal = Arc<dyn Fn(String) + Send + Sync>;

/// The intervals of the member's periodic work.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    pub tick: Duration,
    /// The time between two commits of the store.
    pub commit: Duration,
    /// The pause between two steps of a compaction.
    pub compact: Duration,
}

/// Sends inputs to consensus and to the apply thread. Sending never blocks, and clones are cheap.
#[derive(Clone)]
pub struct Mailbox {
    consensus: Sender<ToConsensus>,
    steps: Arc<Steps>,
    apply: Sender<ToApply>,
}

enum ToConsensus {
    Input(Input),
    Inputs(Vec<Input>),
}

enum ToLog {
    Persist(Persist),
    Fetch(Fetch),
    Release(u64),
}

enum ToApply {
    Input(ApplyInput),
    /// Install the received snapshot of this index. The log entries in all later items follow this snapshot.
    Install(u64),
    /// The backend thread has installed the snapshot, and this is the new store.
    Installed(Box<Store>),
    Stop,
}

enum ToBackend {
    Commit(Arc<Batch>),
    Defragment,
    /// Replace the store by the received snapshot of this index.
    Install(u64),
}

/// The receiving end of a [`Mailbox`]'s channel to the apply thread. [`MemberThreads::start`] gives it to that thread.
pub struct Inbox(Receiver<ToApply>);

pub fn mailbox() -> (Mailbox, Inbox) {
    let (to_consensus, consensus) = queue();
    let (to_apply, apply) = queue();
    (Mailbox { consensus: to_consensus, steps: Arc::new(Steps::new(consensus)), apply: to_apply }, Inbox(apply))
}

impl Mailbox {
    /// Sends an input to the consensus thread. After the member has stopped, the input is dropped.
    pub fn consensus(&self, input: Input) {
        self.consensus.send(ToConsensus::Input(input));
    }

    /// Sends an input that the consensus thread need not wake for. It has the input at its next tick at the latest.
    fn consensus_later(&self, input: Input) {
        self.consensus.send_later(ToConsensus::Input(input));
    }

    pub fn inputs(&self, inputs: Vec<Input>) {
        self.consensus.send(ToConsensus::Inputs(inputs));
    }

    /// Like [`Mailbox::inputs`], but the calling thread may do the step. So it must not hold a lock of the node or of
    /// the transport.
    pub fn step(&self, inputs: Vec<Input>) {
        self.consensus.send_later(ToConsensus::Inputs(inputs));
        self.steps.try_here();
    }

    /// Sends the apply thread an input that does not come from the log, for example a request to defragment the
    /// store.
    pub fn apply(&self, input: ApplyInput) {
        self.apply.send(ToApply::Input(input));
    }
}

/// The running threads of a member.
pub struct MemberThreads {
    mailbox: Mailbox,
    threads: Vec<JoinHandle<()>>,
}

impl MemberThreads {
    /// Starts the threads. The apply thread begins with the effects in `member.first`, which [`Applier::start`]
    /// returned.
    #[allow(clippy::too_many_arguments)]
    pub fn start(
        member: MemberParts,
        inbox: Inbox,
        node: Arc<Node>,
        network: Arc<dyn Network>,
        snapshots: Arc<Snapshots>,
        clock: RealClock,
        pace: Pace,
        fatal: Fatal,
    ) -> MemberThreads {
        let MemberParts { consensus, applier, wal, backend, first } = member;
        let (to_log, log_inbox) = queue();
        let (to_backend, backend_inbox) = channel();
        let mailbox = node.mailbox.clone();
        let to_apply = mailbox.apply.clone();
        let keeper = node.clone();

        let (to_spares, spares_inbox) = channel::<Spare>();

        let log = LogThread {
            wal,
            disk_space: node.disk_space.clone(),
            consensus: mailbox.clone(),
            spares: to_spares,
            last_sync: Duration::ZERO,
            synced_entries: 0,
            expected_entries: 0,
            unread: Vec::new(),
            unread_since: None,
            fatal: fatal.clone(),
        };
        let backend = BackendThread {
            backend,
            disk_space: node.disk_space.clone(),
            apply: to_apply.clone(),
            snapshots: snapshots.clone(),
            fatal: fatal.clone(),
            defragmenting_since: StdInstant::now(),
            defragment_next: StdInstant::now(),
            last_commit: StdInstant::now(),
        };
        let apply = ApplyThread {
            applier,
            consensus: mailbox.clone(),
            backend: to_backend,
            node: node.clone(),
            snapshots: snapshots.clone(),
            parked: None,
            pace,
            fatal: fatal.clone(),
            compact_at: None,
            compact_rev: 0,
            compacting_since: None,
            hashing: Hashing::default(),
        };
        mailbox.steps.start(Machine {
            consensus,
            waiting: Vec::new(),
            log: to_log,
            apply: to_apply,
            node,
            network,
            snapshots,
            clock,
            fatal: fatal.clone(),
        });
        let steps = mailbox.steps.clone();
        let threads = vec![
            spawn("consensus", &fatal, move || steps.run(pace.tick)),
            spawn("log", &fatal, move || log.run(log_inbox)),
            spawn("apply", &fatal, move || apply.run(inbox.0, first)),
            spawn("backend", &fatal, move || backend.run(backend_inbox)),
            spawn("leases", &fatal, move || leases::run(keeper)),
            // An error is ignored here. The log thread then creates the segment itself, and reports the error if it
            // occurs again.
            spawn("spares", &fatal, move || spares_inbox.iter().for_each(|spare| drop(spare.prepare()))),
        ];
        MemberThreads { mailbox, threads }
    }

    /// Stops the threads, and waits until all have ended. Consensus stops first. The log, apply and backend
    /// threads stop when they have finished the work that is in their queues.
    pub fn stop(self) {
        self.mailbox.steps.stop();
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

/// The parts of a booted member that its threads will own.
pub struct MemberParts {
    pub consensus: Consensus,
    pub applier: Applier,
    pub wal: Wal,
    pub backend: Backend,
    pub first: Vec<Effect>,
}

impl MemberParts {
    pub fn new(booted: Booted, first: Vec<Effect>) -> MemberParts {
        let Booted { consensus, applier, wal, backend, .. } = booted;
        MemberParts { consensus, applier, wal, backend, first }
    }
}

/// Spawns a thread. If the thread panics, the process ends: a member without this thread would leave requests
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
