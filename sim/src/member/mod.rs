//! One member on an in-memory disk, driven stage by stage by its caller.
//!
//! A real member runs consensus, log, apply and backend in a thread each. Here, each of them is a stage instead: a
//! queue, and a method that processes part of the queue. The process may die between any two calls:
//! [`SimMember::crash`] drops unsynced data, and [`SimMember::boot`] starts again from the disk with the same steps
//! as a real member. The caller decides about order, delays and faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use lockstep_core::member::apply::{self, Applier, Response};
use lockstep_core::member::auth::{Auth, Identity};
use lockstep_core::member::boot::{self, Booted};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::lease;
use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::{
    Consensus, Effect, Fetch, Input, Persist, Proposal, ReadRequest, SnapshotMeta, Status,
};
use lockstep_core::member::snapshot;
use lockstep_core::member::v2::Notice;
use lockstep_core::member::watch;
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{self, Backend, Batch, View};
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::dice::SeededDice;
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{self, Wal};
use lockstep_core::{mutation, sometimes};
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest, PutResponse, RequestHeader, ResponseHeader,
};
use lockstep_proto::raftpb;
use prost::Message;

use crate::disk::{Loss, MemDisk};
use crate::lease_driver::Keeping;
use crate::watch_driver::{StreamResponse, Watching};

mod sessions;
mod v2;

/// The configuration of the members of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of initial members. Their ids are 1 to `members`.
    pub members: u64,
    pub raft: boot::RaftConfig,
    /// How many bytes of the log are kept for slow followers; `None`: as many as in production.
    pub log_slack_bytes: Option<u64>,
    pub segment_bytes: u64,
    pub store_cache_bytes: usize,
    /// The number of bytes that one step of a defragmentation copies.
    pub copy_step_bytes: usize,
    pub quota_bytes: Option<u64>,
    pub watch: watch::Options,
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
            segment_bytes: 1 << 16,
            store_cache_bytes: 1 << 20,
            copy_step_bytes: 4 << 10,
            quota_bytes: None,
            watch: watch::Options::default(),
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

    pub(crate) fn boot_config(&self, id: u64) -> boot::Config {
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
    /// A response on a watch stream, or the end of the stream.
    Watch(StreamResponse),
    /// Users or roles have changed: the caller should check the rights of open watch streams again.
    UsersChanged,
    /// Leases or the leadership have changed: the caller should try pending lease requests again.
    LeaseChanged,
    /// An event for a watcher of the v2 API.
    V2(Notice),
    /// Readers use this view from now on.
    Published(Arc<View>),
    Applied {
        index: u64,
        term: u64,
    },
    /// The response to a request of one of this member's clients.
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
    /// The process has stopped itself, for this reason.
    Died(String),
}

/// A member with its disk, which survives the end of the process.
pub struct SimMember {
    id: u64,
    setup: Setup,
    disk: MemDisk,
    process: Option<Process>,
    events: Vec<Event>,
    /// The reading of the member's clock that the caller has set last.
    now: Instant,
}

/// The time after which the proposal of an alarm expires.
const ALARM_PATIENCE_MS: u64 = 10_000;

/// The state of the process, which a crash destroys.
struct Process {
    consensus: Consensus,
    applier: Applier,
    wal: Wal,
    backend: Backend,
    epoch: u64,
    nonce: Nonce,
    inbox: Vec<Input>,
    log: VecDeque<LogWork>,
    /// The number of the newest [`Persist`] that was appended but not yet synced.
    appended: Option<u64>,
    apply: VecDeque<ApplyWork>,
    /// The view that is sent as a snapshot to members that need released log entries.
    kept: Option<Arc<View>>,
    /// The index of the received snapshot that is neither installed nor refused yet.
    receiving: Option<u64>,
    batches: VecDeque<Arc<Batch>>,
    /// A defragmentation has been requested, and has not begun.
    defragments: bool,
    alarms: Vec<AlarmMember>,
    auth: Arc<Auth>,
    compaction_waits: bool,
    view: Arc<View>,
    /// See [`Effect::LogDurable`].
    log_durable: Option<u64>,
    /// The newest published revision that is known to be durable in this member's log or store.
    durable_rev: i64,
    /// The ids of the requests to which a client of this member still expects a response.
    requests: BTreeSet<u64>,
    /// Reads that wait for apply, by read index: each with its id, and `led` as in [`Event::ReadView`].
    reads: BTreeMap<u64, Vec<(u64, Option<u64>)>>,
    watching: Watching,
    keeping: Keeping,
    v2_expiry: v2::Expiry,
    sequence: u64,
}

enum LogWork {
    Persist(Persist),
    Fetch(Fetch),
    Release(u64),
}

#[derive(Debug)]
enum ApplyWork {
    Input(apply::Input),
    Install(u64),
}

/// The work that waits for each stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    pub inputs: usize,
    pub log: usize,
    pub unsynced: bool,
    pub apply: usize,
    /// The position of a received snapshot in the queue of apply.
    pub install: Option<usize>,
    pub batches: usize,
    /// A defragmentation has been requested or is running.
    pub defragments: bool,
    pub compaction: bool,
    /// The number of published views that the watch machine has not processed yet.
    pub published: usize,
    pub watch: bool,
    pub lease: bool,
}

impl SimMember {
    /// A member that has never been started, on an empty disk.
    pub fn new(id: u64, setup: Setup) -> SimMember {
        assert!(setup.joins || (1..=setup.members).contains(&id), "member {id} is not of this cluster");
        SimMember { id, setup, disk: MemDisk::new(), process: None, events: Vec::new(), now: Instant(0) }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Copies the member as a power failure would leave it. The copy starts with `--force-new-cluster`.
    pub fn forced_copy(&self) -> SimMember {
        let raft = boot::RaftConfig { dice: Arc::new(SeededDice::new(1)), ..self.setup.raft.clone() };
        let setup = Setup { raft, quota_bytes: None, forces_new_cluster: true, ..self.setup.clone() };
        let disk = self.disk.fork();
        disk.crash(Loss::Everything, &mut |_| 0);
        SimMember { id: self.id, setup, disk, process: None, events: Vec::new(), now: Instant(0) }
    }

    pub fn disk(&self) -> &MemDisk {
        &self.disk
    }

    /// Replaces the disk, as when a machine is replaced. The member must be down.
    pub fn replace_disk(&mut self, disk: MemDisk) {
        assert!(self.process.is_none(), "a running member keeps its disk");
        self.disk = disk;
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the process, and returns the events of its boot.
    pub fn boot(&mut self) -> Result<Vec<Event>, String> {
        assert!(self.process.is_none(), "member {} is running", self.id);
        let disk = Arc::new(self.disk.clone());
        let booted = boot::boot(disk.clone(), disk, &self.setup.boot_config(self.id)).map_err(|e| e.to_string())?;
        let Booted { member_id, epoch, repaired: _, mut consensus, mut applier, wal, backend, .. } = booted;
        assert_eq!(member_id, self.id, "the disk is this member's");
        if let Some(bytes) = self.setup.log_slack_bytes {
            consensus.set_log_slack_bytes(bytes);
        }
        consensus.set_nonce(self.setup.nonce);
        applier.set_quota(self.setup.quota_bytes);
        let first = applier.start();
        let view = first
            .iter()
            .find_map(|e| if let apply::Effect::Publish { view, .. } = e { Some(view.clone()) } else { None })
            .expect("the apply machine publishes a view at its start");
        self.process = Some(Process {
            consensus,
            applier,
            wal,
            backend,
            epoch,
            nonce: self.setup.nonce,
            inbox: Vec::new(),
            log: VecDeque::new(),
            appended: None,
            apply: VecDeque::new(),
            kept: None,
            receiving: None,
            batches: VecDeque::new(),
            defragments: false,
            alarms: Vec::new(),
            auth: Arc::default(),
            compaction_waits: false,
            log_durable: None,
            durable_rev: view.rev(),
            view,
            requests: BTreeSet::new(),
            reads: BTreeMap::new(),
            watching: Watching::new(self.setup.watch, self.id),
            keeping: Keeping::new(self.setup.lease),
            v2_expiry: v2::Expiry::default(),
            sequence: 0,
        });
        self.apply_effects(first);
        Ok(self.take_events())
    }

    /// Ends the process at once. The disk loses nothing; for a power failure see [`SimMember::crash`].
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            sometimes!(process.appended.is_some(), "process ended between append and fsync");
            sometimes!(!process.batches.is_empty(), "process ended before the store's commit");
            sometimes!(!process.reads.is_empty(), "process ended while a read waited for apply");
            process.backend.poison();
        }
        self.events.clear();
    }

    /// The machine loses power: the process ends, and unsynced data is lost as `loss` says.
    pub fn crash(&mut self, loss: Loss, choose: &mut dyn FnMut(usize) -> usize) {
        self.kill();
        self.disk.crash(loss, choose);
    }

    /// Sets the reading of the member's clock. It stays the same until the caller sets it again.
    pub fn set_clock(&mut self, now: Instant) {
        self.now = now;
    }

    /// Returns the events that no other call has returned yet. Call this after [`SimMember::input`]: `input`
    /// returns no events, but the member may stop there if the power fails while it receives a snapshot.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    // Consensus.

    pub fn input(&mut self, input: Input) {
        match (&mut self.process, input) {
            (None, _) => {}
            (_, Input::Message(message)) if message.r#type() == raftpb::MessageType::MsgSnap => {
                self.receive_snapshot(message);
            }
            (Some(process), input) => process.inbox.push(input),
        }
    }

    /// Submits a client's request; the response is an [`Event::Reply`] with the returned id. If the request names a
    /// user, its header is kept.
    pub fn propose(&mut self, mut request: InternalRaftRequest, expires: Instant) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        request.header.get_or_insert_default().id = id;
        process.requests.insert(id);
        if mutation!(ReplyBeforeCommit) {
            self.events.extend(process.reply_too_early(id, &request));
        }
        process.inbox.push(Input::Propose(Proposal { data: request.encode_to_vec().into(), expires, term: None }));
        Some(id)
    }

    /// Submits a membership change; the response is an [`Event::Reply`] with the returned id.
    pub fn propose_conf_change(&mut self, mut change: raftpb::ConfChange, expires: Instant) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        change.id = Some(id);
        process.requests.insert(id);
        let data = change.encode_to_vec().into();
        process.inbox.push(Input::ProposeConfChange(Proposal { data, expires, term: None }));
        Some(id)
    }

    /// Requests a linearizable read; its view comes as an [`Event::ReadView`] with the returned id.
    pub fn read(&mut self, expires: Instant) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        process.inbox.push(Input::Read(ReadRequest { id, expires }));
        Some(id)
    }

    /// Consensus processes all inputs that wait for it.
    pub fn step(&mut self, now: Instant) -> Vec<Event> {
        self.now = now;
        if let Some(process) = &mut self.process {
            let inputs = std::mem::take(&mut process.inbox);
            for effect in process.consensus.step(now, inputs) {
                self.consensus_effect(effect);
            }
        }
        self.take_events()
    }

    // The log.

    /// The log carries out the first `count` items in its queue, without an fsync.
    pub fn append(&mut self, count: usize) -> Vec<Event> {
        for _ in 0..count {
            let Some(process) = &mut self.process else { break };
            let Some(work) = process.log.pop_front() else { break };
            if let Err(error) = process.log_work(work) {
                self.die(error.to_string());
            }
        }
        self.take_events()
    }

    /// Makes appended data durable, and notifies consensus.
    pub fn fsync(&mut self) -> Vec<Event> {
        if let Some(process) = &mut self.process
            && let Some(number) = process.appended.take()
        {
            match process.wal.sync() {
                Ok(()) => {
                    self.events.push(Event::Synced(number));
                    process.inbox.push(Input::Persisted(number));
                }
                Err(error) => self.die(error.to_string()),
            }
        }
        self.take_events()
    }

    // Apply and the store.

    /// The apply machine processes the first `count` inputs that wait for it.
    pub fn apply(&mut self, count: usize) -> Vec<Event> {
        let Some(process) = &mut self.process else { return Vec::new() };
        let count = count.min(process.apply.len());
        let mut inputs = Vec::new();
        for _ in 0..count {
            // The queue may be empty by now: installing a snapshot removes the results of the old store from it.
            match self.process.as_mut().and_then(|process| process.apply.pop_front()) {
                Some(ApplyWork::Input(input)) => inputs.push(input),
                Some(ApplyWork::Install(index)) => {
                    self.apply_inputs(std::mem::take(&mut inputs));
                    if let Err(reason) = self.install(index) {
                        self.die(reason);
                    }
                }
                None => break,
            }
        }
        self.apply_inputs(inputs);
        self.take_events()
    }

    fn apply_inputs(&mut self, inputs: Vec<apply::Input>) {
        let Some(process) = &mut self.process else { return };
        let effects = process.applier.step(inputs);
        self.apply_effects(effects);
    }

    fn apply_effects(&mut self, effects: Vec<apply::Effect>) {
        let has_members = effects.iter().any(|effect| matches!(effect, apply::Effect::Membership(_)));
        for effect in effects {
            self.apply_effect(effect);
        }
        // The effects do not contain their index. So the membership is reported once, as it is after all of them.
        if let Some(process) = self.process.as_ref().filter(|_| has_members) {
            let membership = process.applier.membership().clone();
            self.events.push(Event::Members { index: process.applier.applied(), membership });
        }
    }

    /// Replaces the store by a received snapshot, and drops the old store's pending batches and their results.
    fn install(&mut self, index: u64) -> Result<(), String> {
        let Some(process) = &mut self.process else { return Ok(()) };
        process.batches.clear();
        process.defragments = false;
        let is_of_old_store =
            |input: &apply::Input| matches!(input, apply::Input::Committed(_) | apply::Input::Defragmented(_));
        process.apply.retain(|work| !matches!(work, ApplyWork::Input(input) if is_of_old_store(input)));
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let options = self.setup.store_options();
        let (store, backend) = snapshot::install(&disk, index, options).map_err(|e| e.to_string())?;
        let former = std::mem::replace(&mut process.backend, backend);
        process.backend.succeed(former);
        process.receiving = None;
        process.log_durable = None;
        let effects = process.applier.replace(store).map_err(|e| e.to_string())?;
        self.events.push(Event::Installed(index));
        self.apply_effects(effects);
        Ok(())
    }

    /// Receives a snapshot. The complete snapshot is written to the disk, in Lockstep's format, before consensus
    /// processes the message.
    fn receive_snapshot(&mut self, mut message: Box<raftpb::Message>) {
        let Some(process) = &mut self.process else { return };
        let sender = message.from();
        let body = message.snapshot.as_mut().and_then(|snapshot| snapshot.data.take()).unwrap_or_default();
        let received = match (process.receiving, SnapshotMeta::of(&message)) {
            (None, Some(meta)) => {
                let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
                snapshot::receive(&disk, &body, body.len() as u64, &meta)
                    .map(|()| meta.index)
                    .map_err(|e| e.to_string())
            }
            _ => Err("another one is on its way, or it does not say what it is of".to_owned()),
        };
        match received {
            Ok(index) => {
                process.receiving = Some(index);
                process.inbox.push(Input::Message(message));
                self.events.push(Event::SnapshotEnded { sender, ok: true });
            }
            Err(reason) if self.disk.crashed() => self.die(reason),
            Err(_) => {
                sometimes!("received snapshot could not be taken");
                self.events.push(Event::SnapshotEnded { sender, ok: false });
            }
        }
    }

    /// The timer for commits of the store has expired. Adds a commit to the queue of apply.
    pub fn commit_due(&mut self) {
        if let Some(process) = &mut self.process {
            process.apply.push_back(ApplyWork::Input(apply::Input::Commit));
        }
    }

    /// The pause after a step of a compaction is over. Adds the next step, if there is one, to the queue of apply.
    pub fn compaction_due(&mut self) {
        if let Some(process) = &mut self.process
            && std::mem::take(&mut process.compaction_waits)
        {
            process.apply.push_back(ApplyWork::Input(apply::Input::CompactStep));
        }
    }

    /// The backend commits one batch, or does one step of a defragmentation.
    pub fn store_commit(&mut self) -> Vec<Event> {
        if let Some(process) = &mut self.process {
            let done = match process.batches.pop_front() {
                Some(batch) => {
                    sometimes!(process.backend.is_defragmenting(), "commit beside a defragmentation");
                    let committed = process.backend.commit(&batch);
                    let told =
                        |committed| process.apply.push_back(ApplyWork::Input(apply::Input::Committed(committed)));
                    committed.map(told)
                }
                None => process.defragment(),
            };
            if let Err(error) = done {
                self.die(error.to_string());
            }
        }
        self.take_events()
    }

    /// Adds a request for a defragmentation to the queue of apply.
    pub fn defragment(&mut self) {
        if let Some(process) = &mut self.process {
            let id = process.next_id(self.id);
            process.apply.push_back(ApplyWork::Input(apply::Input::Defragment { id }));
        }
    }

    // State.

    pub fn status(&self) -> Option<Status> {
        self.process.as_ref().map(|process| process.consensus.status())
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
    pub fn lift_quota(&mut self) {
        self.setup.quota_bytes = None;
        if let Some(process) = &mut self.process {
            process.applier.set_quota(None);
        }
    }

    /// The boot epoch, which counts the starts of this member.
    pub fn epoch(&self) -> Option<u64> {
        self.process.as_ref().map(|process| process.epoch)
    }

    pub fn queues(&self) -> Queues {
        self.process.as_ref().map_or(Queues::default(), |process| Queues {
            inputs: process.inbox.len(),
            log: process.log.len(),
            unsynced: process.appended.is_some(),
            apply: process.apply.len(),
            install: process.apply.iter().position(|work| matches!(work, ApplyWork::Install(_))),
            batches: process.batches.len(),
            defragments: process.defragments || process.backend.is_defragmenting(),
            compaction: process.compaction_waits,
            published: process.watching.waiting().0,
            watch: process.watching.waiting() != (0, false),
            lease: process.keeping.is_due(),
        })
    }

    /// The newest view, which serializable reads use.
    pub fn view(&self) -> Option<Arc<View>> {
        self.process.as_ref().map(|process| process.view.clone())
    }

    /// The newest revision that this member has shown, and has durably itself. Later ones are durable on others.
    pub fn durable_rev(&self) -> i64 {
        self.process.as_ref().map_or(0, |process| process.durable_rev)
    }

    /// The voters in the configuration that raft uses.
    pub fn voters(&self) -> Vec<u64> {
        self.process.as_ref().map_or(Vec::new(), |process| process.consensus.voters())
    }

    /// The membership in the state that this member has applied.
    pub fn membership(&self) -> Option<&Membership> {
        self.process.as_ref().map(|process| &**process.applier.membership())
    }

    /// Reads all entries of the write-ahead log.
    pub fn log_entries(&self) -> Result<Vec<raftpb::Entry>, wal::Error> {
        let Some(process) = &self.process else { return Ok(Vec::new()) };
        process.wal.read(process.wal.first_index(), process.wal.last_index() + 1, u64::MAX)
    }

    /// The index of the log's first entry, or of the next one if the log is empty.
    pub fn log_first(&self) -> u64 {
        self.process.as_ref().map_or(1, |process| process.wal.first_index())
    }

    /// The newest hard state in the log, whether it is durable or not.
    pub fn log_hard_state(&self) -> Option<raftpb::HardState> {
        self.process.as_ref().map(|process| process.wal.hard_state())
    }

    fn consensus_effect(&mut self, effect: Effect) {
        let Some(process) = &mut self.process else { return };
        match effect {
            Effect::Send(messages) => {
                let sent = messages.into_iter().filter_map(|message| process.with_body(message));
                self.events.extend(sent.map(Box::new).map(Event::Send));
            }
            Effect::Persist(persist) => {
                self.events.push(Event::Persist(persist.clone()));
                process.log.push_back(LogWork::Persist(persist));
            }
            Effect::Apply(entries) => {
                self.events.push(Event::Committed(entries.clone()));
                process.apply.push_back(ApplyWork::Input(apply::Input::Entries(entries)));
            }
            Effect::LogDurable(index) => {
                process.log_durable = index;
                process.note_durable_rev();
                process.apply.push_back(ApplyWork::Input(apply::Input::LogDurable(index)));
            }
            Effect::TakeSnapshot => process.apply.push_back(ApplyWork::Input(apply::Input::Snapshot)),
            Effect::DropSnapshot => process.kept = None,
            Effect::Install { index } => process.apply.push_back(ApplyWork::Install(index)),
            Effect::SnapshotRefused { index } => {
                process.receiving = None;
                let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
                if let Err(error) = snapshot::discard(&*disk, index) {
                    self.die(error.to_string());
                }
            }
            Effect::ReadReady { reads, index, led } => {
                let ids: Vec<u64> = reads.iter().map(|read| read.id).collect();
                process.reads.entry(index).or_default().extend(ids.iter().map(|id| (*id, led)));
                self.events.push(Event::ReadIndex { reads: ids, index });
                process.serve_reads(&mut self.events);
            }
            Effect::Fetch(fetch) => {
                self.events.push(Event::Fetch(fetch.clone()));
                process.log.push_back(LogWork::Fetch(fetch));
            }
            Effect::Release { index } => {
                self.events.push(Event::Release(index));
                process.log.push_back(LogWork::Release(index));
            }
            Effect::Stop(reason) => self.die(reason),
        }
    }

    fn apply_effect(&mut self, effect: apply::Effect) {
        let Some(process) = &mut self.process else { return };
        match effect {
            apply::Effect::Publish { view, changes } => {
                process.view = view.clone();
                process.note_durable_rev();
                process.watching.publish(&view, &changes);
                self.events.push(Event::Published(view));
                process.serve_reads(&mut self.events);
            }
            apply::Effect::Applied { index, term } => {
                self.events.push(Event::Applied { index, term });
                process.inbox.push(Input::Applied(index));
            }
            apply::Effect::ConfChange(change) => process.inbox.push(Input::ConfChange(change)),
            apply::Effect::ObsoleteLog(index) => process.inbox.push(Input::ObsoleteLog(index)),
            apply::Effect::Removed(ids) => process.inbox.push(Input::Removed(ids)),
            apply::Effect::Auth(auth) => {
                process.auth = auth;
                self.events.push(Event::UsersChanged);
            }
            apply::Effect::V2(news) => {
                process.v2_expiry.changed(news.next_expiry);
                self.events.extend(news.notices.into_iter().map(Event::V2));
            }
            // Simulated members know their clients without tokens.
            apply::Effect::Membership(_) | apply::Effect::LoggedOut(_) | apply::Effect::LoggedIn { .. } => {}
            apply::Effect::Leases(changes) => {
                process.keeping.changed(self.now, &changes);
                if process.keeping.take_news() {
                    self.events.push(Event::LeaseChanged);
                }
            }
            apply::Effect::Reply(reply) => {
                if process.requests.remove(&reply.id) {
                    self.events.push(Event::Reply { request: reply.id, result: reply.result });
                }
            }
            apply::Effect::Alarms(alarms) => {
                process.alarms.clone_from(&alarms);
                self.events.push(Event::Alarms { index: process.applier.applied(), raised: alarms });
            }
            apply::Effect::NoSpace => {
                let alarm = AlarmRequest {
                    action: AlarmAction::Activate as i32,
                    member_id: self.id,
                    alarm: AlarmType::Nospace as i32,
                };
                let mut request = InternalRaftRequest { alarm: Some(alarm), ..Default::default() };
                request.header = Some(RequestHeader { id: process.next_id(self.id), ..Default::default() });
                let data = request.encode_to_vec().into();
                let expires = Instant(self.now.0 + ALARM_PATIENCE_MS);
                process.inbox.push(Input::Propose(Proposal { data, expires, term: None }));
            }
            apply::Effect::Defragment => process.defragments = true,
            apply::Effect::Commit(batch) => {
                self.events.push(Event::Batch { consistent_index: batch.consistent_index() });
                process.batches.push_back(batch);
            }
            apply::Effect::StoreDurable(index) => {
                self.events.push(Event::StoreDurable(index));
                process.inbox.push(Input::StoreDurable(index));
            }
            apply::Effect::Snapshot { view, meta } => {
                process.kept = Some(view);
                process.inbox.push(Input::Snapshot(meta));
            }
            apply::Effect::Compacting => process.compaction_waits = true,
            apply::Effect::Stop(reason) => self.die(reason),
        }
    }

    fn die(&mut self, reason: String) {
        sometimes!("process ended by its own decision");
        self.kill_keeping_events();
        self.events.push(Event::Died(reason));
    }

    fn kill_keeping_events(&mut self) {
        let events = std::mem::take(&mut self.events);
        self.kill();
        self.events = events;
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
        self.nonce.first_request_id(member, self.epoch).wrapping_add(self.sequence)
    }

    /// Adds the snapshot's data to a `MsgSnap`. Drops the message if that snapshot is no longer kept.
    fn with_body(&mut self, mut message: raftpb::Message) -> Option<raftpb::Message> {
        let Some(meta) = SnapshotMeta::of(&message) else { return Some(message) };
        let body = self.kept.as_ref().filter(|view| view.applied_index() == meta.index).map(|view| {
            let mut body = Vec::new();
            snapshot::write(view, &mut body).map(|()| body)
        });
        let Some(Ok(body)) = body else {
            self.inbox.push(Input::SnapshotSent { to: message.to(), ok: false });
            return None;
        };
        message.snapshot.get_or_insert_default().data = Some(body.into());
        Some(message)
    }

    /// Does one step of the running defragmentation, or starts a requested one. Returns an error only if the store
    /// cannot continue; a defragmentation that merely failed is reported to apply.
    fn defragment(&mut self) -> Result<(), mvcc::read::Error> {
        let stepped = if self.backend.is_defragmenting() {
            self.backend.defragment_step()
        } else if std::mem::take(&mut self.defragments) {
            self.backend.defragment_begin().map(|()| None)
        } else {
            return Ok(());
        };
        let done = match stepped {
            Ok(None) => return Ok(()),
            Ok(Some(reopened)) => {
                sometimes!("store defragmented");
                Ok(reopened)
            }
            Err(error) if self.backend.has_failed() => return Err(error),
            Err(error) => Err(error.to_string()),
        };
        self.apply.push_back(ApplyWork::Input(apply::Input::Defragmented(done)));
        Ok(())
    }

    /// For the mutation `ReplyBeforeCommit`: answers a put at once, as if it were already committed.
    fn reply_too_early(&mut self, id: u64, request: &InternalRaftRequest) -> Option<Event> {
        request.put.as_ref()?;
        self.requests.remove(&id);
        let header = ResponseHeader { revision: self.view.rev() + 1, ..Default::default() };
        let response = PutResponse { header: Some(header), prev_kv: None };
        Some(Event::Reply { request: id, result: Ok(Response::Put(response)) })
    }

    fn log_work(&mut self, work: LogWork) -> Result<(), wal::Error> {
        match work {
            LogWork::Persist(persist) => {
                persist.append_to(&mut self.wal)?;
                sometimes!(self.appended.is_some(), "several appends shared one fsync");
                self.appended = Some(persist.number);
            }
            LogWork::Fetch(fetch) => {
                let entries = fetch.read_from(&self.wal)?;
                self.inbox.push(Input::Fetched { id: fetch.id, entries });
            }
            LogWork::Release(index) => self.wal.release_below(index + 1)?,
        }
        Ok(())
    }

    fn serve_reads(&mut self, events: &mut Vec<Event>) {
        let applied = if mutation!(ReadBeforeApply) { u64::MAX - 1 } else { self.view.applied_index() };
        let later = self.reads.split_off(&(applied + 1));
        sometimes!(!later.is_empty(), "read waited for apply");
        for (read, led) in std::mem::replace(&mut self.reads, later).into_values().flatten() {
            if !self.keeping.answered(read, led) {
                events.push(Event::ReadView { read, view: self.view.clone(), led });
            }
        }
    }
}
