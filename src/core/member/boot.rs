//! Boots a member from its disk, with the same steps in production and in the simulator.
//!
//! The order of the steps matters. The new boot epoch is made durable before the member can send its first message,
//! so no [`Stamp`](super::raft::Stamp) is ever used twice. The store's applied index says where applying continues,
//! and the write-ahead log must reach at least to this index. If the log ends earlier, the cause cannot be a torn
//! tail, because the store commits entries only after they are durable in the log. So the log was lost or belongs to
//! another member, and the member refuses to start.
//!
//! # The steps of a start
//!
//! 1. The server binds its ports and locks the data directory. [`life_cycle`](super::life_cycle) decides whether the
//!    member boots.
//! 2. A member without data computes the IDs of `--initial-cluster` as etcd does, and asks the peers that are already
//!    running. If they report that this member has started before, its directory was lost. It then refuses to start, or
//!    has itself replaced with `--auto-rejoin`.
//! 3. The store is opened. redb verifies its pages, and the key index is built from the rows and stubs. Packed rows are
//!    not read. Nothing is written to a store that is refused.
//! 4. The log is opened. A torn tail is cut off; other damage is refused. A log that ends before the consistent index,
//!    or begins after that index, is refused.
//! 5. A new member writes the initial members as entries 1 to *n*, committed in term 1. These entries are identical on
//!    all initial members.
//! 6. The boot epoch is incremented and synced **before** the first message is sent, so that two processes never use
//!    the same stamp. Epochs do repeat if a member is restored or re-created, or if its directory is copied. Each
//!    process therefore also draws a random nonce, from which it counts its stamps, request IDs and lease IDs.
//! 7. The commit index becomes the largest of three values: the commit index in the hard state, the consistent index,
//!    and the start of the log. The hard state may be out of date, because a change of the commit index alone never
//!    causes a sync.
//! 8. The threads start, and committed entries above the consistent index are applied. An unfinished compaction
//!    continues. The member publishes its name and client URLs through the log, then accepts clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::raftpb;
use prost::Message;

use super::apply::Applier;
use super::membership::history::{self, History};
use super::membership::{ChangeContext, Member, Membership};
use super::raft::{Consensus, Recovered};
use super::repair::DOCTOR;
use super::repair::files::Files;
use super::{skip, snapshot};
use crate::mvcc::{self, Backend, Store};
use crate::ports::dice::Dice;
use crate::ports::disk::Disk;
use crate::wal::{self, SnapshotMark, Wal};

/// The directory of the store and of received snapshots. All paths here are relative to the root of the [`Disk`].
pub const SNAP_DIR: &str = "member/snap";
pub const STORE_PATH: &str = "member/snap/db";
pub const WAL_DIR: &str = "member/wal";
/// The name of the directory `member` while a restore is creating it.
pub const RESTORING_DIR: &str = "member.restoring";
/// The directory with a store that an import will use.
pub const PREPARED_DIR: &str = "member.prepared";

/// The settings for booting a member. The ids and the initial members are used only to bootstrap the member; after
/// that, the data on disk takes precedence. If the member must be bootstrapped, but has no initial members and does
/// not join a cluster, [`boot`] fails with [`Error::NotBootstrapped`].
#[derive(Clone, Debug)]
pub struct Config {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The initial members of the cluster, including this member. Empty if this member joins an existing cluster.
    pub initial_members: Vec<Member>,
    /// Whether this member joins an existing cluster. A joining member starts with an empty log, and receives the
    /// entries from the leader.
    pub joins: bool,
    /// Whether to continue as the only member of the cluster, and to remove all other members.
    pub force_new_cluster: bool,
    pub wal_dir: String,
    pub wal: wal::Options,
    pub store: mvcc::Options,
    pub raft: RaftConfig,
}

/// The settings of consensus, except for the member id and the boot epoch, which [`boot`] adds.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    pub pre_vote: bool,
    pub check_quorum: bool,
    pub log_cache_bytes: u64,
    pub log_slack_entries: u64,
    pub log_catch_up_entries: u64,
    pub dice: Arc<dyn Dice>,
}

/// A member that is ready to run.
pub struct Booted {
    pub member_id: u64,
    pub cluster_id: u64,
    pub epoch: u64,
    /// Whether this boot created the member. If not, the member was read from disk.
    pub is_new: bool,
    /// What was cut off the write-ahead log, if the log had a torn tail.
    pub repaired: Option<String>,
    pub consensus: Consensus,
    pub applier: Applier,
    pub wal: Wal,
    pub backend: Backend,
}

/// Why a member does not start. Each message names the cause, and what the operator can do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Store(#[from] mvcc::OpenError),
    #[error("reading the store: {0}")]
    Read(#[from] mvcc::read::Error),
    #[error("preparing the data directory: {0}")]
    Io(#[from] std::io::Error),
    #[error(
        "{STORE_PATH} exists, but there is no write-ahead log in {0}: the log was lost or --wal-dir points \
         elsewhere; {DOCTOR}"
    )]
    LogMissing(String),
    #[error(
        "the write-ahead log ends at entry {last}, but the store is at entry {applied}: the log was truncated or \
         belongs to another member; {DOCTOR}"
    )]
    LogTooShort { last: u64, applied: u64 },
    #[error(
        "the write-ahead log begins after entry {before}, but the store {STORE_PATH} is only at entry {applied}: it \
         was lost, is an old copy, or its last commits are damaged (nothing was changed); {DOCTOR}"
    )]
    LogTooLate { before: u64, applied: u64 },
    #[error(
        "member {0:x} has been removed from the cluster: it cannot start again, not even with --force-new-cluster. \
         If the cluster is lost, this directory may have the last copy of the data; {DOCTOR}"
    )]
    Removed(u64),
    #[error("--force-new-cluster: according to its log, member {0:x} does not belong to the cluster; {DOCTOR}")]
    NotOfTheCluster(u64),
    #[error("the member cannot be bootstrapped: the initial members of its cluster are not configured")]
    NotBootstrapped,
    #[error(
        "the write-ahead log is empty and was created for member {member:x} of cluster {cluster:x}, which the flags \
         do not describe: start with the flags of the first boot, or with another --data-dir; {DOCTOR}"
    )]
    OtherInitialMembers { member: u64, cluster: u64 },
    #[error(
        "the data directory has {RESTORING_DIR}: restoring a snapshot into it was cut short, or an import is not \
         complete; restore again into another directory, or repeat the import"
    )]
    Restoring,
    #[error(
        "the data directory has only {PREPARED_DIR}, a store that was prepared for an import: stop etcd, then run \
         `lockstepctl import --from-etcd DIR` with this --data-dir"
    )]
    Prepared,
    #[error("{0}")]
    Raft(String),
}

/// Boots the member whose data is on `disk`, or bootstraps a new member there. `wal_disk` is the same disk unless
/// the write-ahead log is stored elsewhere.
pub fn boot(disk: Arc<dyn Disk>, wal_disk: Arc<dyn Disk>, config: &Config) -> Result<Booted, Error> {
    boot_at(disk, wal_disk, config, 0)
}

/// Like [`boot`], with a boot epoch of at least `unix_s`. A disk that was rolled back would otherwise repeat an epoch,
/// and a leader that remembers a later one would drop all requests of this member. A new history takes its term from
/// `unix_s`, too. Raft's safety does not need the clock.
pub fn boot_at(disk: Arc<dyn Disk>, wal_disk: Arc<dyn Disk>, config: &Config, unix_s: u64) -> Result<Booted, Error> {
    if disk.exists(RESTORING_DIR)? {
        return Err(Error::Restoring);
    }
    disk.create_dir_all(SNAP_DIR)?;
    let is_new = !Wal::exists(&*wal_disk, &config.wal_dir)?;
    finish_install(&*disk, &wal_disk, config, is_new)?;
    let files = Files { disk: disk.clone(), wal_disk: wal_disk.clone(), wal_dir: config.wal_dir.clone() };
    let (mut store, mut backend) = Store::open_lazily(disk, STORE_PATH, config.store)?;
    let (applied, history) = (store.durable_index(), history::at_boot(&mut store)?);
    if history.is_pending() {
        skip::plan(&mut store);
    }
    let is_restored = store.view().term() == 1 && skip::Plan::load(&store)?.is_some();
    let unused_term = skip::by_clock(unix_s.saturating_mul(1_000));
    if is_new {
        if applied > 0 {
            check_restored_log(&files, history)?;
            return Err(Error::LogMissing(config.wal_dir.clone()));
        }
        if config.initial_members.is_empty() && !config.joins {
            return Err(Error::NotBootstrapped);
        }
        files.forget_former_log()?;
        wal_disk.create_dir_all(&config.wal_dir)?;
        let metadata = wal::Metadata { member_id: config.member_id, cluster_id: config.cluster_id };
        drop(Wal::create(wal_disk.clone(), &config.wal_dir, metadata, config.wal)?);
    }
    if let Some(noted) = other_history(&files, history) {
        check_restored_log(&files, history)?;
        let (log, store) = (noted.shown(), history.shown());
        return Err(Error::Raft(format!("the log is of history {log}, but the store is of history {store}; {DOCTOR}")));
    }
    let opened = Wal::open_for_store(wal_disk, &config.wal_dir, config.wal, applied);
    if !opened.as_ref().is_ok_and(|(wal, _)| wal.last_index() == applied) {
        check_restored_log(&files, history)?;
    }
    let (mut wal, mut log) = opened?;
    if wal.last_index() == 0 && applied == 0 {
        // The log is empty: this is the first boot, an earlier boot crashed before it had written the bootstrap
        // entries, or this member joins a cluster and has not received any entries yet.
        sometimes!(!is_new, "bootstrap finished by a later boot");
        if config.initial_members.is_empty() && !config.joins {
            return Err(Error::NotBootstrapped);
        }
        let wal::Metadata { member_id, cluster_id } = log.metadata;
        let is_named = match config.joins {
            true => member_id == config.member_id,
            false => config.initial_members.iter().any(|m| m.id == member_id),
        };
        if cluster_id != config.cluster_id || !is_named {
            return Err(Error::OtherInitialMembers { member: member_id, cluster: cluster_id });
        }
        if !config.joins {
            bootstrap(&mut wal, &config.initial_members)?;
            log.hard_state = bootstrap_state(&config.initial_members);
            log.entries = bootstrap_entries(&config.initial_members);
            log.term_runs = vec![(1, 1)];
        }
    }
    let (first, last, mark) = (wal.first_index(), wal.last_index(), log.snapshot);
    let oldest = check_log_continues(first, last, mark, applied)?;
    if log.epoch == 0 && (mark.index, mark.term) == (last, 1) {
        files.forget_former_files()?;
    }
    let epoch = if mutation!(EpochReused) { log.epoch.max(1) } else { unix_s.max(log.epoch + 1) };
    wal.append_epoch(epoch)?;
    wal.sync()?;

    sometimes!(last > applied && epoch > 1, "boot found entries that the store had not yet");
    backend.keep()?;
    let term = match oldest {
        0 => 0,
        _ if oldest == mark.index => mark.term,
        _ => wal.term(oldest)?,
    };
    let truncated = (oldest, term);
    let applier = Applier::new(store)?;
    let membership = applier.membership();
    if membership.is_removed(log.metadata.member_id) {
        return Err(Error::Removed(log.metadata.member_id));
    }
    if config.force_new_cluster {
        force(&mut wal, &mut log, membership, &files, &*config.raft.dice, unused_term)?;
    }
    let recovered = Recovered {
        hard_state: log.hard_state,
        conf_state: if applied == 0 { Default::default() } else { membership.conf_state() },
        applied,
        truncated,
        term_runs: log.term_runs,
        last_index: wal.last_index(),
        entries: log.entries,
        removed: membership.removed().collect(),
    };
    let member_id = log.metadata.member_id;
    let raft = super::raft::Config {
        id: member_id,
        election_ticks: config.raft.election_ticks,
        heartbeat_ticks: config.raft.heartbeat_ticks,
        pre_vote: config.raft.pre_vote,
        check_quorum: config.raft.check_quorum,
        log_cache_bytes: config.raft.log_cache_bytes,
        log_slack_entries: config.raft.log_slack_entries,
        log_catch_up_entries: config.raft.log_catch_up_entries,
        epoch,
        dice: config.raft.dice.clone(),
    };
    let mut consensus = Consensus::new(raft, recovered).map_err(Error::Raft)?;
    consensus.learn_log_sizes(wal.sizes());
    consensus.least_term = super::bump::first_term(&applier.view()).max(if is_restored { unused_term } else { 0 });
    Ok(Booted {
        member_id,
        cluster_id: log.metadata.cluster_id,
        epoch,
        is_new,
        repaired: log.repaired,
        consensus,
        applier,
        wal,
        backend,
    })
}

/// Checks that no entry is missing between the store and the log. The store has applied all entries up to
/// `applied`, and the log contains the entries `first` to `last`. `mark` is the last snapshot that has replaced all
/// entries of the log; its index is 0 if there is none.
///
/// Returns the lowest index whose term is known: `mark.index` if the log starts right after it, otherwise `first`.
/// Consensus treats all entries up to this index as released.
pub fn check_log_continues(first: u64, last: u64, mark: SnapshotMark, applied: u64) -> Result<u64, Error> {
    if last < applied {
        return Err(Error::LogTooShort { last, applied });
    }
    let oldest = match first {
        _ if first == mark.index + 1 => mark.index,
        first => first,
    };
    match oldest > applied {
        true => Err(Error::LogTooLate { before: first - 1, applied }),
        false => Ok(oldest),
    }
}

/// The history of the log, if that is not the store's.
pub fn other_history(files: &Files, store: History) -> Option<History> {
    let is_outdated = |noted: &History| {
        noted.is_pending() && store.is_inherited() || files.is_unbooted_restore() || mutation!(FormerLogReplayed)
    };
    files.history().filter(|noted| noted.is_unrelated(store) && !is_outdated(noted))
}

/// Fails if a restore has put its log into the data directory, where a member with `--wal-dir` does not look. That is
/// no damage: a repair would undo the restore, and so would the former log.
fn check_restored_log(files: &Files, store: History) -> Result<(), Error> {
    match store.is_pending() && files.has_unused_log() && !mutation!(FormerLogReplayed) {
        true => Err(Error::Raft(format!(
            "the store has been restored without --wal-dir, so its log is in {WAL_DIR}, and --wal-dir has no log of \
             this history; {DOCTOR}"
        ))),
        false => Ok(()),
    }
}

/// The index and term of the snapshot from which a restored cluster with this number of initial members starts.
///
/// An initial member that starts without data, instead of with the restored data, writes the bootstrap entries to
/// its log: one for each initial member. The restored data is not in these entries. So the index of the snapshot is
/// one higher than the last bootstrap entry: the leader then sees that this member lags behind, and sends it the
/// snapshot.
pub fn restored_at(initial_members: usize) -> SnapshotMark {
    SnapshotMark { index: initial_members as u64 + 1, term: 1 }
}

/// If a crash interrupted the installation of a received snapshot, completes or undoes the installation. If the log
/// already starts after the snapshot, the snapshot's store replaces the member's store. All other files of received
/// snapshots are deleted.
fn finish_install(disk: &dyn Disk, wal_disk: &Arc<dyn Disk>, config: &Config, is_new: bool) -> Result<(), Error> {
    let names = disk.list(SNAP_DIR)?;
    let unfinished: Vec<&String> = names.iter().filter(|name| snapshot::is_unfinished(name)).collect();
    if unfinished.is_empty() {
        return Ok(());
    }
    let mark = match is_new {
        true => 0,
        false => {
            let (wal, log) = Wal::open(wal_disk.clone(), &config.wal_dir, config.wal, u64::MAX)?;
            // A snapshot can arrive again after its installation. Once later entries are released, only the store has
            // them.
            if wal.first_index() > log.snapshot.index + 1 { 0 } else { log.snapshot.index }
        }
    };
    for name in unfinished {
        let path = format!("{SNAP_DIR}/{name}");
        if path == snapshot::path(mark) {
            sometimes!("boot put a received snapshot in place");
            snapshot::put_in_place(disk, mark)?;
        } else {
            sometimes!("boot removed a snapshot that was on its way");
            disk.remove(&path)?;
        }
    }
    Ok(())
}

/// Writes the first entries of a new cluster's log: the conf changes that add the initial members. All initial
/// members write the same entries, with term 1, and mark them as committed.
fn bootstrap(wal: &mut Wal, initial_members: &[Member]) -> Result<(), wal::Error> {
    wal.append(Some(&bootstrap_state(initial_members)), &bootstrap_entries(initial_members))?;
    wal.sync()
}

/// Whether one of these entries removes the member. Such a log cannot be forced into a cluster of its own.
pub fn removes(entries: &[raftpb::Entry], member: u64) -> bool {
    let changes = entries.iter().filter(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange);
    changes
        .filter_map(|entry| raftpb::ConfChange::decode(entry.data()).ok())
        .any(|change| change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode && change.node_id() == member)
}

/// Appends log entries that remove all other members and, if this member is a learner, promote it. Marks these
/// entries as committed, although no majority has agreed. They begin a new history.
///
/// A single member keeps its history, but skips revisions all the same, because its directory may be an old copy. Its
/// entry removes the ID 0, which is nobody's.
///
/// All earlier entries of the log become committed too, even if this member did not know them to be committed. A
/// quorum may have committed them, and clients may have received the answers.
fn force(
    wal: &mut Wal,
    log: &mut wal::Recovered,
    membership: &Membership,
    files: &Files,
    dice: &dyn Dice,
    unused_term: u64,
) -> Result<(), Error> {
    use raftpb::ConfChangeType as T;
    let own = log.metadata.member_id;
    // The ids that may be members after all entries of the log are applied, and whether each is a learner.
    let mut members: BTreeMap<u64, bool> = membership.members().map(|m| (m.id, m.is_learner)).collect();
    for entry in log.entries.iter().filter(|e| e.r#type() == raftpb::EntryType::EntryConfChange) {
        let Ok(change) = raftpb::ConfChange::decode(entry.data.as_deref().unwrap_or_default()) else { continue };
        match change.r#type() {
            T::ConfChangeAddNode => drop(members.insert(change.node_id(), false)),
            T::ConfChangeAddLearnerNode => drop(members.entry(change.node_id()).or_insert(true)),
            T::ConfChangeRemoveNode if change.node_id() == own => drop(members.remove(&own)),
            // The removal of another member may be uncommitted, or be refused when it is applied. A second one is
            // harmless.
            T::ConfChangeRemoveNode | T::ConfChangeUpdateNode => {}
        }
    }
    let is_learner = members.remove(&own).ok_or(Error::NotOfTheCluster(own))?;
    let mut changes = Vec::new();
    if is_learner {
        let member = Member { id: own, ..Member::default() };
        let context = ChangeContext { member, is_promote: true, max_learners: None };
        changes.push((T::ConfChangeAddNode, own, Some(context.to_json())));
    }
    let forced = membership.forced_history(files.history().unwrap_or_default(), dice.roll(own, u32::MAX.into()));
    changes.extend(members.keys().map(|id| (T::ConfChangeRemoveNode, *id, Some(forced.for_entry().into()))));
    let is_single = changes.is_empty();
    if is_single {
        changes.push((T::ConfChangeRemoveNode, 0, Some(History::default().for_entry().into())));
    }
    sometimes!(!is_single, "cluster forced down to one member");
    let last = if mutation!(ForcedLogCut) { log.hard_state.commit() } else { wal.last_index() };
    let (first, term) = (last + 1, log.hard_state.term());
    let entries: Vec<raftpb::Entry> = changes
        .into_iter()
        .zip(first..)
        .map(|((kind, id, context), index)| change_entry(kind, id, context, term, index))
        .collect();
    log.hard_state.commit = entries.last().map(raftpb::Entry::index);
    if unused_term > term {
        (log.hard_state.term, log.hard_state.vote) = (Some(unused_term), Some(0));
    }
    wal.append(Some(&log.hard_state), &entries)?;
    wal.sync()?;
    if log.term_runs.last().is_none_or(|run| run.1 != term) {
        log.term_runs.push((first, term));
    }
    log.entries.extend(entries);
    // The member must refuse its former leader before it has applied these entries.
    if is_single { Ok(()) } else { Ok(files.set_history(forced)?) }
}

fn change_entry(
    kind: raftpb::ConfChangeType,
    id: u64,
    context: Option<Vec<u8>>,
    term: u64,
    index: u64,
) -> raftpb::Entry {
    let change = raftpb::ConfChange {
        id: None,
        r#type: Some(kind as i32),
        node_id: Some(id),
        context: context.map(Bytes::from),
    };
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange as i32),
        term: Some(term),
        index: Some(index),
        data: Some(change.encode_to_vec().into()),
    }
}

fn bootstrap_state(initial_members: &[Member]) -> raftpb::HardState {
    raftpb::HardState { term: Some(1), vote: Some(0), commit: Some(initial_members.len() as u64) }
}

fn bootstrap_entries(initial_members: &[Member]) -> Vec<raftpb::Entry> {
    let mut sorted: Vec<&Member> = initial_members.iter().collect();
    sorted.sort_by_key(|m| m.id);
    sorted
        .into_iter()
        .zip(1..)
        .map(|(member, index)| {
            let kind = raftpb::ConfChangeType::ConfChangeAddNode;
            change_entry(kind, member.id, Some(member.to_json()), 1, index)
        })
        .collect()
}
