//! What the fleet knows about a machine: its volumes, its client, and what its process has done.

use lockstep_core::member::boot::WAL_DIR;
use lockstep_core::member::jobs::corruption::Reached;
use lockstep_core::member::jobs::log_check::End;
use lockstep_core::mvcc::HashKv;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::RevisionSkip;
use std::collections::BTreeMap;

use super::answers::Cursor;
use super::answers::Lease;
use super::answers::Write;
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
    /// That of the peer which has last answered its request for a repair.
    pub helper: Past,
    /// That of its last process, whose messages may still be on their way.
    pub sent_as: Past,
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
    /// The committed skips of revisions. Of several that were proposed at one revision, only the first may count.
    pub skips: Vec<RevisionSkip>,
    /// The ledger knows its writes up to this revision.
    pub shown_revision: i64,
    pub ticks: u64,
}

#[derive(Default)]
pub(super) struct Client {
    /// By the ID of the request.
    pub open: BTreeMap<u64, Request>,
    pub is_watching: bool,
    pub cursor: Cursor,
    /// When a write, a read and the watch were last answered.
    pub served: [Option<Instant>; 3],
}

pub(super) enum Request {
    Write(Write),
    /// So many writes were acknowledged before it was sent.
    Read {
        after: u64,
        sent: Instant,
    },
    Grant {
        lease: Lease,
        expires: Instant,
    },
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
