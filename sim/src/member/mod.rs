//! One member on an in-memory disk, driven stage by stage by its caller.
//!
//! A real member runs each stage of [`lockstep_core::member::driver`] in a thread. Here, each has a queue, and a method
//! that gives it a part of the queue; `wires` delivers the outputs. The process may die between any two calls:
//! [`SimMember::crash`] drops unsynced data, and [`SimMember::boot`] starts again from the disk with the same steps
//! as a real member. The caller decides about order, delays and faults.
//!
//! In the world, a member also runs the node, the services and the jobs of a real server: see `server`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::apply::{self, Response};
use lockstep_core::member::auth::{Auth, Identity};
use lockstep_core::member::boot;
use lockstep_core::member::driver::{
    self, ApplyStage, BackendStage, ConsensusStage, Job, LogStage, Machines, Snapshots, Stages, ToApply, ToBackend,
    ToConsensus, ToLog, WaitingReads,
};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::membership::{DEFAULT_MAX_LEARNERS, Member, Membership, generation, ids, replica};
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::{Fetch, Input, Persist, Proposal, ReadRequest, Standing, Status, Yielded};
use lockstep_core::member::relay::Relay;
use lockstep_core::member::repair::Cause;
use lockstep_core::member::tenants::Tenants;
use lockstep_core::member::watch;
use lockstep_core::member::{fair, lease};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{self, View};
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::dice::SeededDice;
use lockstep_core::sometimes;
use lockstep_core::tunable::Tunable;
use lockstep_core::wal;
use lockstep_proto::etcdserverpb::LeaseGrantRequest;
use lockstep_proto::etcdserverpb::{AlarmMember, Attributes, InternalRaftRequest, RequestHeader};
use lockstep_proto::raftpb;
use prost::Message;

use crate::disk::{Loss, MemDisk};
use crate::facts::Fact;

mod connections;
mod environment;
mod failover;
mod inspect;
pub(crate) mod server;
mod steps;
mod tasks;
mod transfers;
mod watch_facts;
mod wires;

pub(crate) use self::connections::Caller;
pub use self::environment::{ContenderStep, Paced, Report, Told, Weighed};
pub use self::server::Memory;
use self::server::SimServer;
pub use self::tasks::Origin;
use crate::knobs::Knobs;

/// The lane of the ids of requests that do not come from the services.
const OWN_LANE: usize = ids::LANES - 1;
const COMPACT_REVISIONS: Tunable = Tunable::new(1_000, 4);
const BATCH_OPERATIONS: Tunable = Tunable::new(10_000, 24);
/// Simulated members have far fewer changes than a server, so their lanes fall behind sooner.
const LANE_BACKLOG: usize = 16;

/// The configuration of the members of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of initial members. Their ids are 1 to `members`.
    pub members: u64,
    pub raft: boot::RaftConfig,
    /// How many bytes of the log are kept for slow followers; `None`: as many as in production.
    pub log_slack_bytes: Option<u64>,
    /// How many bytes of entries may wait for the store; `None`: as many as in production.
    pub backlog_bytes: Option<u64>,
    /// `--leader-priority`.
    pub priority: u64,
    pub segment_bytes: u64,
    pub store_cache_bytes: usize,
    /// The number of bytes that one step of a defragmentation copies.
    pub copy_step_bytes: usize,
    pub quota_bytes: Option<u64>,
    pub watch: watch::Options,
    /// The number of threads that serve watch streams.
    pub lanes: usize,
    pub early_progress: bool,
    pub lease: lease::Settings,
    /// The member joins an existing cluster: its log is empty, without the bootstrap entries.
    pub joins: bool,
    /// The member is started with `--force-new-cluster`.
    pub forces_new_cluster: bool,
    /// The same for all starts of a member, whose boot epochs keep them apart.
    pub nonce: Nonce,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            members: 1,
            raft: boot::RaftConfig {
                election_ticks: 10,
                heartbeat_ticks: 1,
                pre_vote: true,
                check_quorum: true,
                log_cache_bytes: 1 << 20,
                log_slack_entries: 1 << 16,
                log_catch_up_entries: 5_000,
                dice: Arc::new(SeededDice::new(1)),
            },
            log_slack_bytes: None,
            backlog_bytes: None,
            priority: 0,
            segment_bytes: 1 << 16,
            store_cache_bytes: 1 << 20,
            copy_step_bytes: 4 << 10,
            quota_bytes: None,
            watch: watch::Options::default(),
            lanes: 1,
            early_progress: false,
            lease: lease::Settings::new(1_000),
            joins: false,
            forces_new_cluster: false,
            nonce: Nonce(0),
        }
    }
}

impl Setup {
    fn store_options(&self) -> mvcc::Options {
        mvcc::Options {
            cache_bytes: self.store_cache_bytes,
            copy_step_bytes: self.copy_step_bytes,
            copy_headroom_bytes: 64 << 10,
        }
    }

    pub fn boot_config(&self, id: u64) -> boot::Config {
        let initial_member = |id| Member {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("http://m{id}:2380")],
            ..Member::default()
        };
        boot::Config {
            member_id: id,
            cluster_id: 0xc1,
            initial_members: (1..=self.members).map(initial_member).filter(|_| !self.joins).collect(),
            joins: self.joins,
            force_new_cluster: self.forces_new_cluster,
            wal_dir: boot::WAL_DIR.to_owned(),
            wal: wal::Options { segment_bytes: self.segment_bytes, sync: true },
            store: self.store_options(),
            raft: self.raft.clone(),
        }
    }
}

/// What a stage has done. The caller receives events in the order in which they happened.
#[derive(Debug)]
pub enum Event {
    /// A message for the network.
    Send(Box<raftpb::Message>),
    /// These records are queued for the log.
    Persist(Persist),
    /// The log is durable up to the [`Persist`] with this number.
    Synced(u64),
    /// These entries are committed, and queued for apply.
    Committed(Vec<raftpb::Entry>),
    /// A request to read old entries from the log on disk is queued for the log.
    Fetch(Fetch),
    Release(u64),
    /// These reads have received the read index `index`. They wait until this member has applied it.
    ReadIndex {
        reads: Vec<u64>,
        index: u64,
    },
    /// The read may use this view, now or later. `led` is the term that this member leads; `None` if it is not the
    /// leader. The leadership was confirmed by a read-index round that began after the read had been requested.
    ReadView {
        read: u64,
        view: Arc<View>,
        led: Option<u64>,
    },
    /// Readers use this view from now on.
    Published(Arc<View>),
    Applied {
        index: u64,
    },
    /// The response to a request that does not come from the services.
    Reply {
        request: u64,
        result: Result<Response, EtcdError>,
    },
    /// The membership at this index. Sent at boot, after installing a snapshot, and when it may have changed.
    Members {
        index: u64,
        membership: Arc<Membership>,
    },
    /// The active alarms at this index. Sent at boot, after installing a snapshot, and when they may have changed.
    Alarms {
        index: u64,
        raised: Vec<AlarmMember>,
    },
    /// A batch of changes up to this index is queued for the backend.
    Batch {
        consistent_index: u64,
    },
    StoreDurable(u64),
    /// Whether the snapshot from `sender` was received. The caller must tell the sender's transport.
    SnapshotEnded {
        sender: u64,
        ok: bool,
    },
    /// A received snapshot has replaced the store.
    Installed(u64),
    /// This leader gives up its leadership.
    Yielded(Yielded),
    /// The process has stopped itself, for this reason.
    Died(String),
    Server(Report),
}

/// A member with its disk, which survives the end of the process.
pub struct SimMember {
    id: u64,
    /// That of its last boot.
    pub(crate) cluster_id: u64,
    setup: Setup,
    /// `None`: the member has only its stages.
    server_flags: Option<server::Flags>,
    /// Zero: as in the server.
    sweep_keys: usize,
    pub(crate) commit_wait_ms: u64,
    failover: failover::Flags,
    /// `--replica`.
    pub has_replica_flag: bool,
    /// It announces what the previous release knows.
    pub(crate) is_previous: bool,
    has_slow_transfers: bool,
    repairs_rows: bool,
    /// A compaction has met a damaged page, in this process or an earlier one.
    may_have_left_rows: bool,
    /// That of the last [`Event::Died`].
    pub(crate) cause: Option<Cause>,
    disk: MemDisk,
    process: Option<Process>,
    events: Vec<Event>,
    /// The reading of the member's clock that the caller has set last.
    now: Instant,
}

/// The state of the process, which a crash destroys.
struct Process {
    server: Option<SimServer>,
    consensus: ConsensusStage,
    log: LogStage,
    apply: ApplyStage,
    commit_timer: driver::CommitTimer,
    backend: BackendStage,
    snapshots: Arc<Snapshots>,
    transfers: transfers::Transfers,
    epoch: u64,
    nonce: Nonce,
    to_consensus: Inbox<ToConsensus>,
    to_log: VecDeque<ToLog>,
    to_apply: Inbox<ToApply>,
    to_backend: VecDeque<ToBackend>,
    jobs: Vec<Job>,
    alarms: Vec<AlarmMember>,
    auth: Arc<Auth>,
    tenants: Arc<Tenants>,
    view: Arc<View>,
    /// See [`apply::Input::LogDurable`].
    log_durable: Option<u64>,
    /// The newest published revision that is known to be durable in this member's log or store.
    durable_rev: i64,
    /// The ids of the requests to which a client of this member still expects a response.
    requests: BTreeSet<u64>,
    /// The writes of clients that consensus has, by their ids.
    proposed: BTreeMap<u64, Proposal>,
    relay: Option<Relay>,
    reads: WaitingReads,
    compaction_hashes: CompactionHashes,
    open_defragmentations: u64,
    /// The revision and the lease of each key that was put with one, until [`Process::check_attached`].
    attached: BTreeMap<Bytes, (i64, i64)>,
    facts: Vec<Fact<'static>>,
    sequence: u64,
}

/// The queue of a stage that need not wake for every message.
struct Inbox<T> {
    messages: VecDeque<T>,
    /// The number of messages up to the last one for which the stage wakes.
    due: usize,
}

/// The work that waits for each stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Messages that can wait for the next tick count only if another one follows them. The same holds for `apply`.
    pub inputs: usize,
    pub log: usize,
    pub unsynced: bool,
    pub apply: usize,
    /// The number of messages for the backend.
    pub batches: usize,
    /// The backend's next message is a snapshot to install.
    pub install: bool,
    /// A defragmentation has been requested or is running.
    pub defragments: bool,
    pub compaction: bool,
    pub jobs: usize,
    /// The tasks that are due on the threads that serve clients.
    pub serving: usize,
    /// The same on the main runtime.
    pub background: usize,
}

impl SimMember {
    /// A member that has never been started, on an empty disk.
    pub fn new(id: u64, setup: Setup) -> SimMember {
        assert!(setup.joins || (1..=setup.members).contains(&id), "member {id} is not of this cluster");
        SimMember {
            id,
            cluster_id: 0,
            setup,
            disk: MemDisk::new(),
            server_flags: None,
            sweep_keys: 0,
            commit_wait_ms: driver::BATCH_WAIT_MS,
            failover: Default::default(),
            has_replica_flag: false,
            is_previous: false,
            has_slow_transfers: false,
            repairs_rows: false,
            may_have_left_rows: false,
            cause: None,
            process: None,
            events: Vec::new(),
            now: Instant(0),
        }
    }

    /// Only members with an odd id sweep small deletions, so that the checkers compare both ways.
    pub(crate) fn with_server(self, knobs: &Knobs) -> SimMember {
        let commit_wait_ms = if knobs.store_commit_ms == 0 { driver::BATCH_WAIT_MS } else { knobs.store_commit_ms };
        let sweep_keys = (knobs.sweep_keys * (self.id % 2)) as usize;
        SimMember { server_flags: Some(server::Flags::of(knobs)), sweep_keys, commit_wait_ms, ..self }
    }

    pub(crate) fn with_repairs(self, repairs_rows: bool) -> SimMember {
        SimMember { repairs_rows, ..self }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// A change takes effect at the next boot.
    pub(crate) fn setup_mut(&mut self) -> &mut Setup {
        &mut self.setup
    }

    /// Copies the member as a power failure would leave it. The copy starts with `--force-new-cluster`.
    pub(crate) fn forced_copy(&self) -> SimMember {
        let mut copy = self.twin(self.disk.fork());
        copy.disk.crash(Loss::Everything, &mut |_| 0);
        copy.setup = Setup { quota_bytes: None, backlog_bytes: None, forces_new_cluster: true, ..copy.setup };
        copy
    }

    pub fn disk(&self) -> &MemDisk {
        &self.disk
    }

    /// Replaces the disk, as when a machine is replaced. The member must be down.
    pub fn replace_disk(&mut self, disk: MemDisk) {
        assert!(self.process.is_none(), "a running member keeps its disk");
        self.disk = disk;
    }

    pub(crate) fn log_reader(&self) -> Option<lockstep_core::wal::Reader> {
        self.process.as_ref().map(|process| process.log.wal().reader())
    }

    /// The index from which on the log fits into so many bytes.
    pub(crate) fn log_first_within(&self, bytes: u64) -> u64 {
        self.process.as_ref().map_or(0, |process| process.log.wal().first_within(bytes))
    }

    pub(crate) fn tell_log(&mut self, message: ToLog) {
        self.run(|process, _| process.to_log.push_back(message));
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the process, and returns the events of its boot.
    pub fn boot(&mut self) -> Result<Vec<Event>, String> {
        self.boot_with(&self.setup.boot_config(self.id), 0).map_err(|error| error.to_string())
    }

    /// The member takes the ID that its disk has.
    pub(crate) fn boot_with(&mut self, config: &boot::Config, unix_s: u64) -> Result<Vec<Event>, boot::Error> {
        assert!(self.process.is_none(), "member {} is running", self.id);
        let disk = Arc::new(self.disk.clone());
        let snapshots = Arc::new(Snapshots::new(disk.clone(), self.setup.store_options()));
        let mut booted = boot::boot_at(disk.clone(), disk, config, unix_s)?;
        (self.id, self.cluster_id) = (booted.member_id, booted.cluster_id);
        if let Some(bytes) = self.setup.log_slack_bytes {
            booted.consensus.set_log_slack_bytes(bytes);
        }
        if let Some(bytes) = self.setup.backlog_bytes {
            booted.consensus.set_backlog_bytes(bytes);
        }
        let settings = driver::Settings {
            nonce: self.setup.nonce,
            leader_priority: self.setup.priority,
            early_election: self.failover.early_election,
            propose_again: self.failover.propose_again,
            quota_bytes: self.setup.quota_bytes,
            is_replica: self.has_replica_flag,
            max_learners: DEFAULT_MAX_LEARNERS,
            // No simulated member is an etcd.
            min_lease_ttl_s: 1,
            sweep_keys: if self.sweep_keys == 0 { fair::SWEEP_KEYS } else { self.sweep_keys },
            portions: apply::Portions {
                compact_revisions: COMPACT_REVISIONS.get(),
                batch_operations: BATCH_OPERATIONS.get(),
            },
            lanes: self.setup.lanes,
            lane_backlog: LANE_BACKLOG,
            watch: self.setup.watch,
            early_progress: self.setup.early_progress,
            auto_repair: self.repairs_rows,
        };
        let epoch = booted.epoch;
        let Machines { stages, feed, lanes } = Machines::build(booted, &settings, snapshots.clone());
        let server = self.server_flags.as_ref().map(|flags| {
            let first_request_id = self.setup.nonce.first_request_id(self.id, epoch);
            let settings = flags.settings(&self.setup, self.cluster_id, first_request_id, self.has_replica_flag);
            SimServer::start(flags, &settings, self.now, &stages, (feed, lanes))
        });
        let Stages { consensus, log, apply, backend, first } = stages;
        let view = apply.applier().view();
        self.process = Some(Process {
            consensus,
            log,
            apply,
            commit_timer: driver::CommitTimer::new(self.commit_wait_ms),
            backend,
            snapshots,
            transfers: Default::default(),
            epoch,
            nonce: self.setup.nonce,
            to_consensus: Inbox::new(),
            to_log: VecDeque::new(),
            to_apply: Inbox::new(),
            to_backend: VecDeque::new(),
            jobs: Vec::new(),
            alarms: Vec::new(),
            auth: Arc::default(),
            tenants: Arc::default(),
            log_durable: None,
            durable_rev: view.rev(),
            reads: WaitingReads::new(view.applied_index()),
            view,
            requests: BTreeSet::new(),
            proposed: BTreeMap::new(),
            relay: self.failover.relay.then(|| Relay::new(self.id, self.setup.raft.election_ticks as u64)),
            compaction_hashes: server.as_ref().map(SimServer::compaction_hashes).unwrap_or_default(),
            server,
            open_defragmentations: 0,
            attached: BTreeMap::new(),
            facts: Vec::new(),
            sequence: 0,
        });
        self.deliver(first);
        Ok(self.take_events())
    }

    /// Ends the process at once. The disk loses nothing; for a power failure see [`SimMember::crash`].
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            sometimes!(process.log.needs_sync(), "process ended between append and fsync");
            sometimes!(!process.to_backend.is_empty(), "process ended before the store's commit");
            sometimes!(!process.reads.is_empty(), "process ended while a read waited for apply");
            process.backend.backend().poison();
        }
        self.events.clear();
    }

    /// The machine loses power: the process ends, and unsynced data is lost as `loss` says.
    pub fn crash(&mut self, loss: Loss, choose: &mut dyn FnMut(usize) -> usize) {
        self.kill();
        self.disk.crash(loss, choose);
    }

    /// Sets the reading of the member's clock. It stays the same until the caller sets it again.
    pub(crate) fn set_clock(&mut self, now: Instant) {
        self.now = now;
        self.server().into_iter().for_each(|server| server.set_clock(now));
    }

    /// Returns the events that no other call has returned yet. Call this after [`SimMember::input`]: `input`
    /// returns no events, but the member may stop there if the power fails while it receives a snapshot.
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// What has happened within the process since the last call.
    pub(crate) fn take_facts(&mut self) -> Vec<Fact<'static>> {
        self.process.as_mut().map(|process| std::mem::take(&mut process.facts)).unwrap_or_default()
    }

    // Messages and requests.

    /// `None` while the member is down.
    pub(crate) fn server(&mut self) -> Option<&mut SimServer> {
        self.process.as_mut()?.server.as_mut()
    }

    /// Submits a request that needs no user, and whose result nobody waits for. Returns its id.
    pub(crate) fn propose_and_forget(&mut self, request: InternalRaftRequest, expires: Instant) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        let data = InternalRaftRequest { header: Some(header(id, Identity::MEMBER)), ..request }.encode_to_vec().into();
        process.input(Input::Propose(Proposal { data, expires, term: None }));
        Some(id)
    }

    /// Asks for a lease whose id this member chooses. Returns the ids of the lease and of the request. Nobody waits for
    /// the result.
    pub(crate) fn grant_any(&mut self, ttl: i64, expires: Instant) -> Option<(i64, u64)> {
        let id = ids::lease_id(self.process.as_mut()?.next_id(self.id));
        let request = InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl }), ..Default::default() };
        Some((id, self.propose_and_forget(request, expires)?))
    }

    pub fn input(&mut self, input: Input) {
        match (&mut self.process, input) {
            (None, _) => {}
            (_, Input::Message(message)) if message.r#type() == raftpb::MessageType::MsgSnap => {
                self.receive_snapshot(message);
            }
            (Some(process), Input::Tick) => {
                process.learn_replicas();
                process.input(Input::Tick);
            }
            (Some(process), input) => process.input(input),
        }
    }

    /// Submits a client's request; the response is an [`Event::Reply`] with the returned id. If the request names a
    /// user, its header is kept.
    pub fn propose(&mut self, mut request: InternalRaftRequest, expires: Instant) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        request.header.get_or_insert_default().id = id;
        if let Err(error) = driver::admission::check(&process.status(), process.consensus.consensus().standing()) {
            self.events.push(Event::Reply { request: id, result: Err(error) });
            return Some(id);
        }
        process.requests.insert(id);
        process.propose_for_client(id, Proposal { data: request.encode_to_vec().into(), expires, term: None });
        Some(id)
    }

    pub(crate) fn propose_as_member(&mut self, request: InternalRaftRequest, expires: Instant) -> Option<u64> {
        self.propose(InternalRaftRequest { header: Some(header(0, Identity::MEMBER)), ..request }, expires)
    }

    /// Proposes this member's history, with the name and the client URL of a machine.
    pub fn publish(&mut self, machine: u64, expires: Instant) -> Option<u64> {
        let (name, client_urls) = (format!("m{machine}"), vec![format!("http://m{machine}:2379")]);
        let mut request = generation::publication(self.id, Attributes { name, client_urls }, false);
        self.membership()?.sign(&mut request);
        if self.has_replica_flag {
            replica::declare(&mut request, true);
        }
        self.propose(request, expires)
    }

    /// Submits a membership change; the response is an [`Event::Reply`] with the returned id.
    pub fn propose_conf_change(&mut self, mut change: raftpb::ConfChange, expires: Instant) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        change.id = Some(id);
        process.requests.insert(id);
        let data = change.encode_to_vec().into();
        process.input(Input::ProposeConfChange(Proposal { data, expires, term: None }));
        Some(id)
    }

    /// Requests a linearizable read; its view comes as an [`Event::ReadView`] with the returned id.
    pub fn read(&mut self, expires: Instant) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        process.input(Input::Read(ReadRequest { id, expires }));
        process.facts.push(Fact::ReadWaits(id));
        Some(id)
    }

    // State.

    pub fn status(&self) -> Option<Status> {
        self.process.as_ref().map(Process::status)
    }

    pub fn standing(&self) -> Option<Standing> {
        self.process.as_ref().map(|process| process.consensus.consensus().standing())
    }

    /// The active alarms in the state that this member has applied.
    pub fn alarms(&self) -> &[AlarmMember] {
        self.process.as_ref().map_or(&[], |process| &process.alarms)
    }

    /// The users and roles in the state that this member has applied. There are none if the process is not running.
    pub fn auth(&self) -> Arc<Auth> {
        self.process.as_ref().map_or_else(Arc::default, |process| process.auth.clone())
    }

    /// Removes the quota, for the running process and for all later ones.
    pub(crate) fn lift_quota(&mut self) {
        self.setup.quota_bytes = None;
        self.server().inspect(|server| server.server.lift_quota());
        self.run(|process, _| process.apply.applier_mut().set_quota(None));
    }

    /// The boot epoch, which counts the starts of this member.
    pub fn epoch(&self) -> Option<u64> {
        self.process.as_ref().map(|process| process.epoch)
    }

    pub fn queues(&self) -> Queues {
        let Some(process) = &self.process else { return Queues::default() };
        let (serving, background) = process.server.as_ref().map_or((0, 0), SimServer::due);
        Queues {
            inputs: process.to_consensus.due,
            log: process.to_log.len() + usize::from(process.log.wake_at().is_some_and(|at| at <= self.now)),
            unsynced: process.log.needs_sync(),
            apply: process.to_apply.due,
            batches: process.to_backend.len(),
            install: matches!(process.to_backend.front(), Some(ToBackend::Install(_))),
            defragments: process.backend.backend().is_defragmenting()
                || process.to_backend.iter().any(|message| matches!(message, ToBackend::Defragment)),
            compaction: process.apply.compacts(),
            jobs: process.jobs.len(),
            serving,
            background,
        }
    }

    /// The newest view, which serializable reads use.
    pub fn view(&self) -> Option<Arc<View>> {
        self.process.as_ref().map(|process| process.view.clone())
    }

    /// The newest revision that this member has shown, and has durably itself. Later ones are durable on others.
    pub(crate) fn durable_rev(&self) -> i64 {
        self.process.as_ref().map_or(0, |process| process.durable_rev)
    }

    /// The voters in the configuration that raft uses.
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.process.as_ref().map_or(Vec::new(), |process| process.consensus.consensus().voters())
    }

    /// On a leader: the last index that the member `id` has acknowledged, and the leader's own.
    pub(crate) fn progress(&self, id: u64) -> Option<(u64, u64)> {
        let progress = self.process.as_ref()?.consensus.consensus().progress();
        let of = |id| progress.iter().find(|(member, _)| *member == id).map(|(_, matched)| *matched);
        Some((of(id)?, of(self.id)?))
    }

    /// The membership in the state that this member has applied.
    pub fn membership(&self) -> Option<&Membership> {
        self.process.as_ref().map(|process| &**process.apply.applier().membership())
    }

    /// Reads all entries of the write-ahead log.
    pub fn log_entries(&self) -> Result<Vec<raftpb::Entry>, wal::Error> {
        let Some(process) = &self.process else { return Ok(Vec::new()) };
        let wal = process.log.wal();
        wal.read(wal.first_index(), wal.last_index() + 1, u64::MAX)
    }

    /// The index of the log's first entry, or of the next one if the log is empty.
    pub(crate) fn log_first(&self) -> u64 {
        self.process.as_ref().map_or(1, |process| process.log.wal().first_index())
    }

    /// The index of the log's last entry, whether it is durable or not.
    pub(crate) fn log_end(&self) -> u64 {
        self.process.as_ref().map_or(0, |process| process.log.wal().last_index())
    }

    /// The newest hard state in the log, whether it is durable or not.
    pub fn log_hard_state(&self) -> Option<raftpb::HardState> {
        self.process.as_ref().map(|process| process.log.wal().hard_state())
    }

    fn die(&mut self, reason: String) {
        sometimes!("process ended by its own decision");
        self.cause = self.process.as_ref().and_then(|process| process.consensus.diagnosis().cause());
        let events = self.take_events();
        self.kill();
        self.events = events;
        self.events.push(Event::Died(reason));
    }
}

/// The header of a log entry that this user requests.
pub fn header(id: u64, by: Identity<'_>) -> RequestHeader {
    RequestHeader { id, username: by.user.to_owned(), auth_revision: by.revision }
}

impl Process {
    fn note_durable_rev(&mut self) {
        if self.log_durable.is_none_or(|index| self.view.applied_index() <= index) {
            self.durable_rev = self.view.rev();
        }
    }

    fn next_id(&mut self, member: u64) -> u64 {
        self.sequence += 1;
        ids::request_id(self.nonce.first_request_id(member, self.epoch), OWN_LANE as u64, self.sequence)
    }

    fn input(&mut self, input: Input) {
        self.to_consensus.push(ToConsensus::Input(input));
    }

    fn ask_apply(&mut self, input: apply::Input) {
        self.to_apply.push(ToApply::Input(input));
    }

    fn status(&self) -> Status {
        self.consensus.consensus().status().with_applied(self.view.applied_index())
    }
}

impl<T> Inbox<T> {
    fn new() -> Inbox<T> {
        Inbox { messages: VecDeque::new(), due: 0 }
    }

    fn push(&mut self, message: T) {
        self.messages.push_back(message);
        self.due = self.messages.len();
    }

    /// Takes the first `count` messages, or all if no other one is due.
    fn take(&mut self, count: usize) -> impl Iterator<Item = T> {
        let count = if count < self.due { count } else { self.messages.len() };
        self.due = self.due.saturating_sub(count);
        self.messages.drain(..count)
    }
}
