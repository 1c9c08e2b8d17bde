//! What the fleet knows about a machine: its volumes, its client, and what its process has done.

use lockstep_core::member::boot::WAL_DIR;
use lockstep_core::member::jobs::corruption::Reached;
use lockstep_core::member::jobs::log_check::End;
use lockstep_core::mvcc::HashKv;
use lockstep_core::ports::clock::Instant;

use super::ledger::{Past, Truth};
use crate::disk::MemDisk;

/// The value of `--wal-dir`.
pub(super) const SEPARATE_WAL_DIR: &str = "log";

#[derive(Default)]
pub(super) struct Host {
    /// The one that is mounted.
    pub volume: Volume,
    pub unmounted: Option<Volume>,
    pub image: Option<Volume>,
    pub is_isolated: bool,
    /// The last boot, or change of its links.
    pub steady_since: Instant,
    pub client: Client,
    /// The past of the peer which has last answered its request for a repair, and the history that it is judged in.
    pub helper: Past,
    pub helper_in: Option<usize>,
    /// The same of its last process, whose messages may still be on their way.
    pub sent_as: Past,
    pub sent_in: Option<usize>,
    pub process: Process,
}

#[derive(Default)]
pub(super) struct Volume {
    pub disk: MemDisk,
    pub capacity_bytes: Option<u64>,
    /// Whether its member runs with `--wal-dir`.
    pub has_wal_dir: bool,
    /// When the image was made that it comes from, or that of the leader whose entries it has taken since.
    pub imaged_ms: u64,
    pub truth: Truth,
}

/// Since the last boot.
#[derive(Default)]
pub(super) struct Process {
    pub jobs: Jobs,
    /// That of the last leader that it has followed.
    pub leader: Past,
    /// The ledger knows its writes up to this revision.
    pub shown_revision: i64,
    pub ticks: u64,
}

#[derive(Default)]
pub(super) struct Client {
    /// When it has last asked, and how many writes were acknowledged then.
    pub asked: (Instant, u64),
    /// When a write and a read were last answered.
    pub served: [Option<Instant>; 2],
}

#[derive(Default)]
pub(super) struct Jobs {
    pub leader: u64,
    pub leader_since: Instant,
    /// Where the log has ended before this leader.
    pub unchecked: Option<End>,
    /// The commit indexes at which the process began or a stream ended, until a replica has compared them.
    pub breaks: Vec<u64>,
    /// When the replica has asked, what it had reached, and its leader's hash. The comparison follows a later read.
    pub asked: Option<(Instant, Reached, HashKv)>,
}

impl Host {
    pub(super) fn new(disk: MemDisk) -> Host {
        Host { volume: Volume { disk, ..Volume::default() }, ..Host::default() }
    }
}

impl Volume {
    pub(super) fn copy(&self) -> Volume {
        Volume { disk: self.disk.fork(), truth: self.truth.clone(), ..*self }
    }

    pub(super) fn wal_dir(&self) -> &'static str {
        if self.has_wal_dir { SEPARATE_WAL_DIR } else { WAL_DIR }
    }
}
