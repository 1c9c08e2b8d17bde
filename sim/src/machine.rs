//! A machine of the simulated cluster: a member with its disk and clock, and what faults have done to them.

use std::sync::Arc;

use lockstep_core::member::boot::{RaftConfig, WAL_DIR};
use lockstep_core::member::life_cycle::Start;
use lockstep_core::member::life_cycle::callers::Caller;
use lockstep_core::member::membership::Membership;
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::Role;
use lockstep_core::member::repair::Part;
use lockstep_core::member::repair::boot_repair::BootRepair;
use lockstep_core::member::{lease, watch};
use lockstep_proto::etcdserverpb::AlarmMember;

use crate::choices::{ElectionDice, Stage};
use crate::clock::Clock;
use crate::disk::Loss;
use crate::knobs::{BEAT_US, Knobs};
use crate::member::{Setup, SimMember};
use crate::restored;

const AFTERMATH_MS: u64 = 5_000;

/// A machine: a member with its disk and clock.
pub struct Machine {
    pub member: SimMember,
    pub clock: Clock,
    /// The process is paused until this time.
    pub paused_until_us: u64,
    /// Additional duration of every fsync.
    pub extra_fsync_us: u64,
    /// Additional duration of every start.
    pub slow_start_us: u64,
    /// If set, the power fails during the next commit of the store.
    pub crash_in_commit: Option<PowerCut>,
    /// If set, the power fails after the next defragmentation of the store.
    pub crash_after_defragment: Option<PowerCut>,
    /// The alarms that this member knew at the operator's last poll.
    pub(crate) alarms_seen: Vec<AlarmMember>,
    /// The operator has compacted because of `alarms_seen`, and disarms these alarms at the next poll.
    pub(crate) has_compacted: bool,
    /// The number of faults that cut the clients from this member.
    pub(crate) client_cuts: u64,
    pub(crate) place: Place,
    /// When its last transfer of a snapshot has ended.
    pub(crate) snapshot_sent_us: Option<u64>,
    /// Whether its log has had an entry. Until then, a restart is like a first start.
    pub(crate) has_entries: bool,
    /// The log index up to which the store is durable.
    pub(crate) stored: u64,
    /// The number of active disk faults that allow this member to stop, or to refuse to start.
    pub damaged: u64,
    /// For so many more beats, the process may fail because of a disk error or damage that is over.
    pub(crate) excused_beats: u64,
    /// What the member repairs itself, until it is sound again.
    pub(crate) needs: Option<Part>,
    /// Flipped bits whose fault has ended meanwhile: path, offset and mask.
    pub(crate) neglected: Vec<(String, u64, u8)>,
    /// The life in which the last of these faults has ended.
    pub(crate) neglected_in: u64,
    /// Flipped bits that the process has read at its start, and does not need. They are flipped back at the next start.
    pub(crate) harmless: Vec<(String, u64, u8)>,
    pub(crate) harm: Harm,
    /// An operator may do anything to its disk. The fleet judges why it stops.
    pub(crate) is_operated: bool,
    pub(crate) flags: Flags,
    /// The process, while it cannot boot and asks its peers.
    pub(crate) patient: Option<Box<Patient>>,
    /// The process, while it listens before a bootstrap: until when, and who has dialled it.
    pub(crate) callers: Option<(u64, Vec<Caller>)>,
    /// Why the process has last waited or ended.
    pub(crate) trouble: String,
    /// The guard of the process is closed, so it serves no clients yet.
    pub(crate) is_guarded: bool,
    /// The machine whose peer URL this one has.
    pub(crate) home: u64,
    pub(crate) ended_by: String,
    /// Counts the boots. Events that belong to an earlier boot are dropped.
    pub(crate) boot: u64,
    pub(crate) starting: bool,
    /// The member is installing a received snapshot, for a random time (`Point::Install`).
    pub(crate) installing: bool,
    /// A defragmentation takes its next step after this time. Commits do not wait for it.
    pub(crate) next_copy_us: u64,
    /// A power cut that is planned for a future disk operation: which unsynced data it loses, and how many
    /// microseconds the machine is down afterwards.
    pub(crate) fuse: Option<(Loss, u64)>,
    /// For each stage: whether an event is scheduled for it.
    pub(crate) due: [bool; Stage::ALL.len()],
    /// `works`, `fsyncs`, `crashes` and `installs` are counters. They number the points at which choices are made
    /// (`Point`). `works` has one counter for each stage.
    pub(crate) works: [u64; Stage::ALL.len()],
    pub(crate) fsyncs: u64,
    pub(crate) crashes: u64,
    pub(crate) installs: u64,
    /// The role, term and commit index that the timeline recorded last.
    pub(crate) shown: Option<(Role, u64, u64)>,
    /// The last list of members that it has reported, with its index, until a view is published.
    pub(crate) unaudited_members: Option<(u64, Arc<Membership>)>,
}

/// The flags that decide how a process starts, and the size of its volume.
pub(crate) struct Flags {
    /// `--initial-cluster`
    pub named: Vec<u64>,
    /// `--initial-cluster-state=existing`
    pub joins: bool,
    /// The operator has removed `--auto-rejoin` for the first start.
    pub needs_no_sponsor: bool,
    /// `--force-new-cluster`
    pub forces: bool,
    /// `cluster recover` restarts the process, and bumps its revision by so much, unless that is 0.
    pub order: Option<i64>,
    pub wal_dir: &'static str,
    pub capacity_bytes: Option<u64>,
}

pub(crate) struct Patient {
    pub start: Start,
    pub repair: BootRepair,
}

/// The data that faults may have made wrong or unreadable.
#[derive(Clone, Copy, Default)]
pub(crate) struct Harm {
    pub store: bool,
    pub log: bool,
}

/// A power cut after `after_operations` more disk operations that change data. They are counted from the start of
/// the next commit, or from the end of the next defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PowerCut {
    pub after_operations: u64,
    pub loss: Loss,
    pub down_us: u64,
}

impl Machine {
    pub(crate) fn new(id: u64, knobs: &Knobs, dice: &ElectionDice) -> Machine {
        let (usual_watch, usual_lease) = (watch::Options::default(), lease::Settings::new(knobs.election_ms));
        let size = |bit: u64, usual, small| if knobs.sizes_seed >> bit & 1 == 0 { usual } else { small };
        let quota_bytes = knobs.quota_bytes * if [0, id].contains(&knobs.tight_member) { 1 } else { 4 };
        let setup = Setup {
            joins: id > knobs.members,
            forces_new_cluster: false,
            nonce: if knobs.restored_puts > 0 && knobs.former_clients > 0 { restored::NONCE } else { Nonce(0) },
            members: knobs.members,
            raft: RaftConfig {
                election_ticks: knobs.election_ticks(),
                heartbeat_ticks: 1,
                pre_vote: knobs.pre_vote > 0,
                check_quorum: knobs.check_quorum > 0,
                log_cache_bytes: knobs.log_cache_bytes,
                log_slack_entries: knobs.log_slack_entries,
                log_catch_up_entries: knobs.log_catch_up_entries,
                dice: Arc::new(dice.clone()),
            },
            // This is less than in production, because simulated logs are short.
            log_slack_bytes: Some(8 * knobs.segment_bytes),
            backlog_bytes: (knobs.backlog_bytes > 0).then_some(knobs.backlog_bytes),
            priority: knobs.priority(id),
            segment_bytes: knobs.segment_bytes,
            store_cache_bytes: knobs.store_cache_bytes as usize,
            copy_step_bytes: 4 << 10,
            // No compaction removes the last 1,000 changes of the v2 API.
            quota_bytes: (quota_bytes > 0).then_some(quota_bytes * if knobs.v2 > 0 { 2 } else { 1 }),
            watch: watch::Options {
                progress_interval_ms: knobs.watch_progress_ms,
                fragment_bytes: knobs.watch_fragment_bytes as usize,
                stream_bytes: knobs.watch_stream_bytes as usize,
                catch_up_rows: knobs.watch_catch_up_rows as usize,
                catch_up_bytes: size(0, usual_watch.catch_up_bytes, 200),
            },
            lanes: knobs.watch_lanes as usize,
            early_progress: knobs.watch_early_progress > 0,
            lease: lease::Settings {
                checkpoint_ms: knobs.lease_checkpoint_ms,
                revokes_in_flight: size(2, usual_lease.revokes_in_flight, 2),
                work_leases: size(3, usual_lease.work_leases, 3),
                ..usual_lease
            },
        };
        Machine {
            member: SimMember::new(id, setup)
                .with_server(knobs)
                .with_failover(knobs)
                .with_repairs(knobs.auto_repair > 0)
                .with_slow_transfers(knobs.transfer_most_ms > 0),
            clock: Clock::default(),
            paused_until_us: 0,
            extra_fsync_us: 0,
            slow_start_us: 0,
            crash_in_commit: None,
            crash_after_defragment: None,
            alarms_seen: Vec::new(),
            has_compacted: false,
            place: if id > knobs.members { Place::Spare } else { Place::Member },
            client_cuts: 0,
            snapshot_sent_us: None,
            has_entries: false,
            stored: 0,
            damaged: 0,
            excused_beats: 0,
            needs: None,
            neglected: Vec::new(),
            neglected_in: 0,
            harmless: Vec::new(),
            harm: Harm::default(),
            is_operated: false,
            flags: Flags {
                named: Vec::from_iter(1..=knobs.members),
                joins: id > knobs.members,
                needs_no_sponsor: false,
                forces: false,
                order: None,
                wal_dir: WAL_DIR,
                capacity_bytes: None,
            },
            patient: None,
            callers: None,
            trouble: String::new(),
            is_guarded: false,
            home: id,
            ended_by: "never started".into(),
            boot: 0,
            starting: id <= knobs.members,
            installing: false,
            next_copy_us: 0,
            fuse: None,
            due: Default::default(),
            works: Default::default(),
            fsyncs: 0,
            crashes: 0,
            installs: 0,
            shown: None,
            unaudited_members: None,
        }
    }

    /// The process has met a disk error. Work that it has begun may fail because of this error for a limited time.
    pub(crate) fn excuse(&mut self) {
        self.excused_beats = (AFTERMATH_MS + 2 * self.member.commit_wait_ms) * 1_000 / BEAT_US;
    }

    /// Whether a disk fault allows this member to fail.
    pub(crate) fn may_fail(&self) -> bool {
        self.has_damage() || self.excused_beats > 0 || self.flags.capacity_bytes.is_some()
    }

    pub(crate) fn has_process(&self) -> bool {
        self.member.is_up() || self.patient.is_some() || self.callers.is_some()
    }

    pub(crate) fn has_damage(&self) -> bool {
        self.damaged > 0 || self.needs.is_some()
    }
}

/// The role of a machine in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The machine has no member yet, or an operator has stopped it.
    Spare,
    Member,
    /// The ID of this machine has been added for a member that rejoins, which does not know that yet.
    Awaited,
    /// The member of this machine was removed.
    Gone,
    /// The machine is lost permanently, with its disk.
    Lost,
    /// The member has lost its data directory. Its process may run, but does not count as a member.
    Wiped,
}

/// The files of a member that a stall affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    Log,
    Store,
    Both,
}

impl Files {
    pub(crate) const ALL: [Files; 3] = [Files::Log, Files::Store, Files::Both];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Files::Log => "log",
            Files::Store => "store",
            Files::Both => "disk",
        }
    }
}
