//! Decides when `--auto-defrag` returns the unused space of a member's store.
//!
//! Members take turns by a lease with a fixed id: only one grant of it succeeds. That needs no new kind of entry,
//! changes no revision, and a member that dies in its turn loses the lease.
//!
//! Only `root` may grant, renew or revoke that lease. A client can still hold it: without users, through an etcd, or
//! since an earlier release. So a member waits only for what can be a turn, and only as long as all turns can take.

use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest};

use super::routine::{Action, Facts, Note, Outcome, Routine};
use crate::member::error::EtcdError;
use crate::ports::clock::Instant;

/// The time between two checks.
pub(crate) const INTERVAL_MS: u64 = 5_000;
/// The bytes of `defrag`, which `lease list` shows as `0000646566726167`.
pub const TURN_LEASE: i64 = 0x6465_6672_6167;
/// Under steady writes and compactions, a file settles at up to 2.8 times the most data that it holds, and would take
/// that space back at once. So the file is compared with the most data of the last one or two [`PAUSE_MS`].
const FILE_PER_MOST_DATA: u64 = 3;
/// A file of so many times its present data is no steady state, and need not wait.
const FILE_PER_DATA: u64 = 8;
const LEAST_GAIN_BYTES: u64 = 32 << 20;
/// A store that grows and is compacted again and again would take its space back at once.
const PAUSE_MS: u64 = 3_600_000;
/// A turn lasts for this time, plus the time for the data at a slow disk's rate.
const TURN_S: u64 = 120;
const SLOW_BYTES_PER_S: u64 = 2 << 20;
/// The same data takes up to so many times more at another member, which may not compress it.
const DATA_SPREAD: u64 = 16;

#[derive(Debug, Default)]
pub struct AutoDefrag {
    paused_until: Instant,
    turn_ends: Instant,
    turn_s: u64,
    waits_since: Option<Instant>,
    /// When the current period began, and the most data in it and in the one before. `None`: there was none.
    period_began: Option<Instant>,
    most_bytes: u64,
    most_bytes_before: Option<u64>,
}

/// Runs an [`AutoDefrag`].
pub struct DefragJob {
    member: u64,
    /// `StopGRPCServiceOnDefrag`
    stops_serving: bool,
    defrag: AutoDefrag,
    /// While the member asks for its turn: what it has measured.
    asks: Option<File>,
    has_lease: bool,
}

/// The answer to [`Action::Measure`].
#[derive(Clone, Copy, Debug)]
pub struct File {
    /// The space that the store's file takes on its disk.
    pub file_bytes: u64,
    pub data_bytes: u64,
}

/// Why a member may defragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    Granted,
    /// The space alarm refuses leases, and the writes that turns protect.
    Needless,
    /// A client seems to hold the lease.
    Occupied,
}

impl AutoDefrag {
    /// Returns the request for a turn, if a defragmentation is due. If it succeeds, the caller defragments, and then
    /// calls [`AutoDefrag::finished`]. `file_bytes` is the space that the store's file takes on its disk.
    pub fn check(&mut self, now: Instant, file_bytes: u64, data_bytes: u64) -> Option<InternalRaftRequest> {
        let steady_bytes = self.most_data(now, data_bytes).saturating_mul(FILE_PER_MOST_DATA);
        if now < self.paused_until || file_bytes < steady_bytes.min(FILE_PER_DATA * data_bytes) + LEAST_GAIN_BYTES {
            self.waits_since = None;
            return None;
        }
        let ttl_s = TURN_S + data_bytes / SLOW_BYTES_PER_S;
        self.turn_s = ttl_s;
        self.turn_ends = Instant(now.0 + ttl_s * 1_000);
        let grant = LeaseGrantRequest { id: TURN_LEASE, ttl: ttl_s as i64 };
        Some(InternalRaftRequest { lease_grant: Some(grant), ..Default::default() })
    }

    /// Notes the size of the data, and returns its recent maximum. That is unknown in the first period.
    fn most_data(&mut self, now: Instant, data_bytes: u64) -> u64 {
        if now.saturating_since(*self.period_began.get_or_insert(now)) >= PAUSE_MS {
            self.period_began = Some(now);
            self.most_bytes_before = Some(std::mem::take(&mut self.most_bytes));
        }
        self.most_bytes = self.most_bytes.max(data_bytes);
        self.most_bytes.max(self.most_bytes_before.unwrap_or(u64::MAX))
    }

    /// The turn was refused, because its lease exists with this TTL. Returns whether to defragment without a turn.
    pub fn refused(&mut self, now: Instant, granted_ttl_s: i64, members: usize) -> bool {
        // The lease is not this member's to revoke: it may have a client's keys.
        self.turn_ends = Instant::default();
        let longest_s = TURN_S + (self.turn_s.saturating_sub(TURN_S) + 1) * DATA_SPREAD;
        let waited_ms = now.saturating_since(*self.waits_since.get_or_insert(now));
        let (ttl_s, others) = (granted_ttl_s as u64, members.saturating_sub(1) as u64);
        !(TURN_S..=longest_s).contains(&ttl_s) || waited_ms >= others * ttl_s * 1_000
    }

    /// Returns the request that ends the turn, unless the lease may be that of another member by now.
    pub fn finished(&mut self, now: Instant) -> Option<InternalRaftRequest> {
        self.paused_until = Instant(now.0 + PAUSE_MS);
        let lease_revoke = Some(LeaseRevokeRequest { id: TURN_LEASE });
        (now < self.turn_ends).then(|| InternalRaftRequest { lease_revoke, ..Default::default() })
    }
}

impl DefragJob {
    pub fn new(member: u64, stops_serving: bool) -> DefragJob {
        DefragJob { member, stops_serving, defrag: AutoDefrag::default(), asks: None, has_lease: false }
    }

    /// What follows from the answer to the request for a turn.
    fn turn(&mut self, facts: &Facts, result: Result<(), EtcdError>) -> Option<Turn> {
        let ids = || facts.membership.members().map(|member| member.id);
        match result {
            // The second answer is that of a grant which has taken effect.
            Ok(()) | Err(EtcdError::NoSpaceLeft) => Some(Turn::Granted),
            // A full disk has no space for the copy.
            Err(EtcdError::NoSpace) if !facts.is_disk_full => {
                // Members that stop serving for it go in the order of their IDs.
                let (place, turn_s) = (ids().filter(|id| *id <= self.member).count(), self.defrag.turn_s as i64);
                (!self.stops_serving || self.defrag.refused(facts.now, turn_s, place)).then_some(Turn::Needless)
            }
            Err(EtcdError::LeaseExists) => {
                self.defrag.refused(facts.now, facts.turn_ttl_s?, ids().count()).then_some(Turn::Occupied)
            }
            Err(_) => None,
        }
    }
}

impl Routine for DefragJob {
    fn interval_ms(&self) -> u64 {
        INTERVAL_MS
    }

    fn step(&mut self, facts: &Facts, outcome: Outcome, notes: &mut Vec<Note>) -> Action {
        match (outcome, self.asks.take()) {
            (Outcome::Due, _) => Action::Measure,
            (Outcome::Measured(Some(file)), _) => {
                let request = self.defrag.check(facts.now, file.file_bytes, file.data_bytes).filter(|_| !facts.lags);
                self.asks = request.is_some().then_some(file);
                Action::propose_or_rest(request)
            }
            (Outcome::Answered(result), Some(file)) => {
                let Some(turn) = self.turn(facts, result) else { return Action::Rest };
                self.has_lease = turn == Turn::Granted;
                notes.push(Note::Defragments(file, turn));
                Action::Defragment
            }
            // If the revocation fails, the lease expires.
            (Outcome::Defragmented, _) => {
                Action::propose_or_rest(self.defrag.finished(facts.now).filter(|_| self.has_lease))
            }
            _ => Action::Rest,
        }
    }
}
