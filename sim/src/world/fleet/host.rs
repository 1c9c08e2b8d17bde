//! A machine of the fleet: its flags, its volumes and its process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockstep_core::member::boot::WAL_DIR;
use lockstep_core::member::life_cycle::Start;
use lockstep_core::member::life_cycle::callers::Caller;
use lockstep_core::member::membership::border::{Border, Claim};
use lockstep_core::member::membership::guard::{Guard, Local};
use lockstep_core::member::membership::history::History;
use lockstep_core::member::membership::{Member, Membership, ids, replica};
use lockstep_core::member::raft::Status;
use lockstep_core::member::repair::boot_repair::{BootRepair, Input};
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::helper::Helper;
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::RevisionSkip;

use super::changes::Hearing;
use super::clients::Client;
use super::jobs::Jobs;
use super::ledger::{Past, Truth};
use crate::disk::MemDisk;
use crate::fault::change::peer_url;
use crate::member::SimMember;

/// The default of `--initial-cluster-token`.
pub(super) const TOKEN: &str = "etcd-cluster";
/// The value of `--wal-dir`.
pub(super) const SEPARATE_WAL_DIR: &str = "log";

pub(super) struct Host {
    /// `--initial-cluster`
    pub named: Vec<u64>,
    /// `--initial-cluster-state=existing`
    pub joins: bool,
    /// `--force-new-cluster`
    pub forces: bool,
    /// `--replica`. The initial machines name this one in `--replica-peer-urls`.
    pub is_replica: bool,
    /// `cluster recover` restarts the process, and bumps its revision by so much, unless that is 0.
    pub order: Option<i64>,
    pub volume: Volume,
    pub unmounted: Option<Volume>,
    pub image: Option<Volume>,
    /// Whether the supervisor starts the process.
    pub is_enabled: bool,
    pub is_isolated: bool,
    pub process: Process,
    /// Who has dialled an empty member that listens before it bootstraps. Its `process` is down meanwhile.
    pub callers: Option<Vec<Caller>>,
    /// The time of the next start, step of a patient, or tick.
    pub due: Instant,
    /// The last boot, or change of its links.
    pub steady_since: Instant,
    pub client: Client,
    /// Why the process has last waited or ended.
    pub trouble: String,
}

#[derive(Default)]
pub(super) struct Volume {
    pub disk: MemDisk,
    pub capacity_bytes: Option<u64>,
    /// Whether its member runs with `--wal-dir`.
    pub has_wal_dir: bool,
    /// When the image was made that it comes from.
    pub imaged_ms: u64,
    pub truth: Truth,
}

pub(super) enum Process {
    Down,
    Waiting(Box<Waiting>),
    Running(Box<Running>),
}

pub(super) struct Waiting {
    pub start: Start,
    pub patient: BootRepair,
    /// What the patient gets when it is due.
    pub input: Input,
    /// That of the peer which has answered last.
    pub helper: Past,
}

pub(super) struct Running {
    pub member: SimMember,
    pub local: Local,
    pub joins: bool,
    pub has_force_flag: bool,
    pub guard: Guard,
    pub guard_wakes: Option<Instant>,
    pub border: Border,
    /// When it has published itself, until it serves.
    pub published: Option<Instant>,
    pub helper: Helper,
    pub hearing: Option<Hearing>,
    /// Since when each stream that this member has dialled is open, by the ID of the peer.
    pub streams: BTreeMap<u64, Instant>,
    /// That of its last list of members.
    pub history: Option<History>,
    /// The IDs of its publications; `None` once it has applied one.
    pub publications: Option<BTreeSet<u64>>,
    pub jobs: Jobs,
    /// A cluster that was forced out of its history calls it removed.
    pub is_left_out: bool,
    /// That of the last leader that it has followed.
    pub leader: Past,
    /// The committed skips of revisions. Of several that were proposed at one revision, only the first may count.
    pub skips: Vec<RevisionSkip>,
    pub ticks: u64,
}

impl Host {
    pub(super) fn new(at: u64, members: u64) -> Host {
        Host {
            named: Vec::from_iter(1..=members),
            joins: at > members,
            forces: false,
            is_replica: false,
            order: None,
            volume: Volume::default(),
            unmounted: None,
            image: None,
            is_enabled: at <= members,
            is_isolated: false,
            process: Process::Down,
            callers: None,
            due: Instant(0),
            steady_since: Instant(0),
            client: Client::default(),
            trouble: String::new(),
        }
    }

    pub(super) fn files(&self) -> Files {
        let disk = Arc::new(self.volume.disk.clone());
        Files { disk: disk.clone(), wal_disk: disk, wal_dir: self.volume.wal_dir().to_owned() }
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

impl Running {
    pub(super) fn status(&self) -> Status {
        self.member.status().expect("it runs")
    }

    pub(super) fn membership(&self) -> &Membership {
        self.member.membership().expect("it runs")
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.member.view().expect("it runs")
    }

    pub(super) fn is_replica(&self) -> bool {
        self.member.has_replica_flag && replica::lacks_vote(self.membership(), self.local.member_id)
    }

    pub(super) fn has_skipped_twice(&self, view: &View) -> bool {
        let is_repeat =
            |skip: &&RevisionSkip| self.skips.iter().find(|it| it.at == skip.at).is_some_and(|it| it.to != skip.to);
        self.skips.iter().filter(is_repeat).any(|skip| view.skipped().iter().any(|skipped| skipped.end == skip.to))
    }

    pub(super) fn claim(&self, peer: u64) -> Claim {
        self.border.claim(&self.guard, &self.status(), self.membership(), peer)
    }
}

/// The IDs of the machine `at`, and all members, of a cluster that these machines bootstrap.
pub(super) fn initial(at: u64, named: &[u64]) -> (Local, Vec<Member>) {
    let member = |at: &u64| {
        let peer_urls = vec![peer_url(*at)];
        Member { id: ids::member_id(&peer_urls, TOKEN), name: format!("m{at}"), peer_urls, ..Member::default() }
    };
    let members = Vec::from_iter(named.iter().map(member));
    let cluster_id = ids::cluster_id(&Vec::from_iter(members.iter().map(|member| member.id)));
    (Local { member_id: member(&at).id, cluster_id }, members)
}

pub(super) fn machine_at(url: &str) -> u64 {
    url.strip_prefix("http://m").and_then(|rest| rest.split_once(':')?.0.parse().ok()).expect("the URL of a machine")
}

pub(super) fn home(member: &Member) -> u64 {
    machine_at(&member.peer_urls[0])
}
