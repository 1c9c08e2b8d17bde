//! The driver of a member: four stages that decide in which order things happen, and when they become durable or
//! visible. The server and the simulator run the same stages.
//!
//! ```text
//!  clients ──proposals, reads──▶ consensus ──persists──▶ log (append, one fdatasync for all that wait)
//!  peers ───────messages───────▶     │  ◀──persisted──────┘
//!                                    └──committed──▶ apply ──batches──▶ backend (redb commits)
//!  clients ◀──views, replies──────────────────────────┘  ◀──committed──────┘
//! ```
//!
//! A stage takes messages and the time, and appends [`Output`]s to a list. Its caller delivers them in this order, and
//! keeps the order of the messages for each stage. The caller decides nothing else: any delay of a stage is safe.
//!
//! Only the log, the backend and a [`Job`] write to the disk, so consensus keeps running while a disk hangs.
//!
//! Three parts are used on the threads of clients and peers: [`admission`], [`WaitingReads`] and [`Snapshots`].

pub mod admission;
mod apply;
mod backend;
mod commit_timer;
mod consensus;
mod log;
mod machines;
mod messages;
mod reads;
mod snapshots;

use std::sync::Arc;

pub use self::apply::{ApplyStage, HashJob};
pub use self::backend::{BackendStage, Done, NeverFull, Space, close_old_files, commit};
pub use self::commit_timer::{BATCH_WAIT_MS, CommitTimer};
pub use self::consensus::ConsensusStage;
pub use self::log::LogStage;
pub use self::machines::{Machines, Settings};
pub use self::messages::{Job, Notice, Output, ToApply, ToBackend, ToConsensus, ToLog};
pub use self::reads::{Confirmed, WaitingReads};
pub use self::snapshots::{Received, Refused, Snapshots, Turn, unless_diverged};
use super::boot::Booted;

/// The stages of a member.
pub struct Stages {
    pub consensus: ConsensusStage,
    pub log: LogStage,
    pub apply: ApplyStage,
    pub backend: BackendStage,
    /// What the start has produced. It must be delivered before the apply stage gets its first message.
    pub first: Vec<Output>,
}

impl Stages {
    pub fn start(booted: Booted, snapshots: Arc<Snapshots>) -> Stages {
        let Booted { consensus, applier, wal, backend, .. } = booted;
        let mut first = Vec::new();
        let consensus = ConsensusStage::new(consensus, snapshots.clone(), backend.damage_signal());
        let apply = ApplyStage::start(applier, snapshots.clone(), consensus.diagnosis(), &mut first);
        Stages {
            log: LogStage::new(wal),
            backend: BackendStage::new(backend, snapshots, consensus.diagnosis()),
            consensus,
            apply,
            first,
        }
    }
}
