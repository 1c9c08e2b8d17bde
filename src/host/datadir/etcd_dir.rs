//! Reads the data directory of a stopped etcd, or a folder that `etcdctl backup` has written, and creates a store from
//! it.
//!
//! The database is loaded like a snapshot. Then the member's own apply code applies the committed log entries that
//! are not in the database yet. The membership is determined as in a starting etcd: it is the membership of the
//! last raft snapshot plus all later configuration changes. What belongs to the v2 API is not in the database. It comes
//! from the last raft snapshot and all later entries, too.
//!
//! An etcd 2 has no database, but the same log and snapshots. All its keys belong to the v2 API.
//!
//! A [prepared store](super::prepared) takes the place of the database, if the log reaches back to its last entry. That
//! entry may come before the last raft snapshot.
//!
//! etcd's files are never written to. They are locked while they are read.

use std::fs::{self, File};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::base64;
use lockstep_core::interop::bbolt::Db;
use lockstep_core::interop::etcd::{self, CLUSTER_VERSION, CONF_STATE, Etcd, STORAGE_VERSION};
use lockstep_core::interop::raft_snapshot::{self, RaftSnapshot};
use lockstep_core::interop::store::{self, Keep, Loaded, member_entry, progress};
use lockstep_core::interop::v2_store::V2Store;
use lockstep_core::interop::wal::request::{EtcdEntry, add_v2_steps, is_about_keys};
use lockstep_core::interop::wal::{self, Log, Mark, Metadata};
use lockstep_core::member::apply::v2;
use lockstep_core::member::lease::min_ttl_s;
use lockstep_core::member::membership::history;
use lockstep_core::member::repair::with_doctor;
use lockstep_core::member::replay::{self, Replay};
use lockstep_core::mvcc::Bucket;
use lockstep_core::ports::disk::Disk;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::{Entry, EntryType, HardState};

use super::damage::Damage;
use super::directory::MEMBER;
use super::file::{self, Snapshot, Watched, reason};
use super::prepared::Origin;

/// The maximum number of log entries in a chunk. Only one chunk is in memory at a time.
const CHUNK_ENTRIES: usize = 1_000;
/// A chunk also ends when its entries have this many bytes.
const CHUNK_BYTES: usize = 4 << 20;
/// etcd's default for `--heartbeat-interval`, and that for `--election-timeout` in heartbeats.
const DEFAULT_HEARTBEAT_MS: u64 = 100;
const DEFAULT_ELECTION_TICKS: u64 = 10;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    File(#[from] file::Error),
    #[error("{}", .0.advised())]
    Database(#[from] etcd::Error),
    #[error("{}", .0.advised())]
    Log(#[from] wal::Error),
    #[error("entry {index} of the write-ahead log: {what}")]
    Entry { index: u64, what: String },
    #[error("{}", .0.advised())]
    Load(#[from] store::Error),
    #[error(transparent)]
    Replay(#[from] replay::Error),
}

/// The contents of the directory.
pub struct EtcdDir {
    database: Database,
    log: Log<Snapshot>,
    /// Index and term of the entry after which the replay begins. Both are 0 if it begins with the first entry of
    /// the log.
    start: (u64, u64),
    /// The index of the last entry whose changes of the membership and of the v2 API are known before the replay.
    described: u64,
    /// The v2 store as of the entry `described`. `None` if only the database has the membership.
    v2: Option<V2Store>,
    /// Whether to take over what belongs to the v2 API.
    takes_v2_keys: bool,
    /// Index and term of the last entry that is known to be committed.
    committed: (u64, u64),
    /// A store that is used instead of the database.
    prepared: Option<Loaded>,
    /// A lock that keeps etcd from starting while its files are read.
    _lock: File,
}

/// etcd's database.
#[derive(Default)]
struct Database {
    /// `None`: an etcd 2 has written the directory.
    file: Option<Snapshot>,
    consistent_index: u64,
    /// Whether `etcdctl backup` has written it. It has no members then, and without `--with-v3` no keys either.
    is_backup: bool,
    /// Whether etcd 3.6 or later has written it. These releases have no v2 API.
    is_versioned: bool,
    /// The members by their role in consensus.
    conf_state: Option<Bytes>,
}

impl EtcdDir {
    /// Opens the directory. `wal_dir` is etcd's `--wal-dir`, if it had one. `note` receives messages for the operator.
    pub fn open(
        dir: &Path,
        wal_dir: Option<&Path>,
        ignore_v2_keys: bool,
        note: &mut dyn FnMut(&str),
    ) -> Result<EtcdDir, Error> {
        let snap_dir = dir.join(MEMBER).join("snap");
        let wal_dir = wal_dir.map_or_else(|| dir.join(MEMBER).join("wal"), Path::to_owned);
        let lock = lock(&snap_dir.join("db"), &wal_dir)?;
        let log = Log::read(wal_files(&wal_dir)?)?;
        if let Some(torn) = log.torn() {
            note(&format!("{torn}: ignored, as in etcd"));
        }
        let snapshot = newest_snapshot(&snap_dir, &log, note)?;
        let at = snapshot.as_ref().map_or((0, 0), |snapshot| (snapshot.index, snapshot.term));
        if log.first_index() > at.0 + 1 {
            return Err(damaged(format!(
                "the write-ahead log in {} begins with entry {}, and no snapshot (*.snap) covers the entries before \
                 it: copy the whole data directory, or restore from a snapshot",
                wal_dir.display(),
                log.first_index()
            )));
        }
        let database = Database::choose(&snap_dir, at.0)?;
        if let Some(snapshot) = &snapshot {
            check_members(snapshot)?;
            if database.file.is_none() && !is_of_etcd_2(snapshot) {
                return Err(damaged(format!(
                    "{} does not exist, and the log does not reach back to the first key: import another member's \
                     directory, or restore from a snapshot",
                    snap_dir.join("db").display()
                )));
            }
        }
        let start = match &snapshot {
            // This raft snapshot does not contain the membership. The database does, as of its consistent index, so
            // the replay begins after that index.
            Some(snapshot) if snapshot.v2.is_none() => database.consistent_index.max(at.0),
            _ => at.0,
        };
        // `etcdctl backup` changes the indexes of entries, but not the consistent index of a database with keys.
        let applied = if database.is_backup { 0 } else { database.consistent_index };
        let committed = log.hard_state().commit().max(applied).max(at.0);
        if committed > log.last_index().max(at.0) {
            return Err(damaged(format!(
                "the write-ahead log in {} ends at entry {}, but entry {committed} was committed: the end of the log \
                 is missing; import another member's directory, or restore from a snapshot",
                wal_dir.display(),
                log.last_index()
            )));
        }
        if committed == 0 {
            return Err(Error::Refused("this member has not committed any entry: there is nothing to import".into()));
        }
        let term_at = |index| if index == at.0 { Ok(at.1) } else { log.entry(index).map(|entry| entry.term()) };
        let described = start;
        let (start, committed) = ((start, term_at(start)?), (committed, term_at(committed)?));
        // Without a raft snapshot, the log begins with the cluster's bootstrap, so the replay begins with no
        // members.
        let v2 = snapshot.map_or_else(|| Some(V2Store::default()), |snapshot| snapshot.v2);
        let takes_v2_keys = !ignore_v2_keys && !database.is_versioned;
        Ok(EtcdDir { database, log, start, described, v2, takes_v2_keys, committed, prepared: None, _lock: lock })
    }

    /// Continues from a prepared store of the same cluster instead of the database. The error says why the log does not
    /// allow that; the database is then used as before.
    pub(crate) fn continue_from(&mut self, prepared: &Origin) -> Result<(), String> {
        let Origin { index, term, rows, revision, .. } = *prepared;
        let (first, committed) = (self.log.first_index(), self.committed.0);
        if index > committed {
            return Err(format!("it has log entry {index}, and this member has only the entries up to {committed}"));
        }
        if first > index + 1 {
            return Err(format!("it ends at log entry {index}, and the log begins with entry {first}"));
        }
        // The log may begin right after the store.
        if let Some(entry) = self.log.entry(index).ok().filter(|entry| entry.term() != term) {
            return Err(format!(
                "log entry {index} has term {}, and term {term} there: it has other data",
                entry.term()
            ));
        }
        if self.v2.is_none() {
            self.described = index;
        }
        if self.v2.is_none() || index < self.start.0 {
            self.start = (index, term);
        }
        self.database.consistent_index = index;
        self.prepared = Some(Loaded { rows, revision });
        Ok(())
    }

    pub fn metadata(&self) -> Metadata {
        self.log.metadata()
    }

    pub(crate) fn hard_state(&self) -> HardState {
        *self.log.hard_state()
    }

    pub(crate) fn is_backup(&self) -> bool {
        self.database.is_backup
    }

    /// The index of the last entry that the database has.
    pub fn consistent_index(&self) -> u64 {
        self.database.consistent_index
    }

    /// Index and term of the last entry that is known to be committed.
    pub fn committed(&self) -> (u64, u64) {
        self.committed
    }

    /// The index of the last entry. Entries after the committed one may have been acknowledged all the same.
    pub fn last_index(&self) -> u64 {
        self.log.last_index().max(self.committed.0)
    }

    pub fn database_bytes(&self) -> u64 {
        self.database.file.as_ref().map_or(0, Snapshot::database_bytes)
    }

    /// Creates a store at `path` with everything up to the entry `last`. `loading` receives the number of bytes that
    /// have been read from the database. After [`EtcdDir::continue_from`], the prepared store has to be at `path`. Call
    /// this once.
    pub fn build(
        &mut self,
        disk: &Arc<dyn Disk>,
        path: &str,
        last: u64,
        loading: &mut dyn FnMut(u64),
    ) -> Result<(Loaded, Replay), Error> {
        let conf_state = self.database.conf_state.clone().filter(|_| self.prepared.is_some() && self.v2.is_some());
        let mut keep = Kept { v2: self.v2.take(), takes_v2_keys: self.takes_v2_keys, start: self.start, conf_state };
        let loaded = match (self.prepared, &self.database.file) {
            (Some(loaded), _) => loaded,
            (None, Some(file)) => {
                let database = Db::open(Watched::new(file, loading), file.database_bytes());
                store::load_etcd(disk, path, &Etcd::of_backup(database.map_err(etcd::Error::from)?)?, &mut keep)?
            }
            (None, None) => store::create(disk, path, &mut keep)?,
        };
        let mut replay = match self.prepared {
            Some(loaded) => Replay::open_changed(disk.clone(), path, |store| {
                store::revise(store, &loaded, &mut keep)?;
                store.set_consistent_index(self.start.0, self.start.1);
                Ok::<_, Error>(())
            })?,
            None => Replay::open_written(disk.clone(), path)?,
        };
        // The data directory does not tell the flags of its etcd, so these are etcd's defaults.
        replay.applier.set_min_lease_ttl(min_ttl_s(DEFAULT_ELECTION_TICKS, DEFAULT_HEARTBEAT_MS));
        self.each(self.start.0 + 1..=last, |entries| replay.apply(entries).map_err(Error::from))?;
        Ok((loaded, replay))
    }

    /// Converts the entries at `indexes` to Lockstep's format, and passes them to `f` in chunks. If the changes of
    /// an entry are already in the database, its data is removed, so that it has no effect. For changes of the
    /// membership and of the v2 API, the same applies to what the raft snapshot has.
    pub fn each<E: From<Error>>(
        &self,
        indexes: RangeInclusive<u64>,
        mut f: impl FnMut(Vec<Entry>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut chunk, mut bytes, mut term) = (Vec::new(), 0, self.start.1);
        for index in indexes {
            let entry = self.log.entry(index).map_err(Error::from)?;
            let wrong = |what: String| Error::Entry { index, what };
            if entry.term() < term || entry.term() > self.log.hard_state().term() {
                return Err(wrong(with_doctor(format!("its term {} is out of order", entry.term()))).into());
            }
            term = entry.term();
            let entry = self.translated(entry).map_err(wrong)?;
            bytes += entry.data.as_ref().map_or(0, Bytes::len);
            chunk.push(entry);
            if chunk.len() == CHUNK_ENTRIES || bytes >= CHUNK_BYTES {
                f(std::mem::take(&mut chunk))?;
                bytes = 0;
            }
        }
        if chunk.is_empty() { Ok(()) } else { f(chunk) }
    }

    fn translated(&self, entry: Entry) -> Result<Entry, String> {
        let is_stored = entry.index() <= self.database.consistent_index;
        if is_stored && is_about_keys(&entry) {
            return Ok(Entry { data: Some(Bytes::new()), ..entry });
        }
        let mut meaning = EtcdEntry::of(&entry)?;
        let is_described = entry.index() <= self.described;
        let is_kept = match &meaning {
            EtcdEntry::V2(_) => self.takes_v2_keys && !is_described,
            meaning if meaning.is_of_the_membership() => !is_described,
            _ => !is_stored,
        };
        if !is_kept {
            let r#type = Some(EntryType::EntryNormal as i32);
            return Ok(Entry { r#type, data: Some(Bytes::new()), ..entry });
        }
        if let EtcdEntry::Request(request) = &mut meaning {
            hash_password(request)?;
        }
        let mut data = meaning.data();
        if self.takes_v2_keys {
            add_v2_steps(&mut data, meaning.v2_steps());
        }
        Ok(Entry { data: Some(data.into()), ..entry })
    }
}

/// Up to etcd 3.4, an entry has the password itself, and each member hashes it. Apply takes only hashes.
fn hash_password(request: &mut InternalRaftRequest) -> Result<(), String> {
    const DEFAULT_COST: u32 = 10;
    let (password, hashed) = match (&mut request.auth_user_add, &mut request.auth_user_change_password) {
        (Some(add), _) => (&mut add.password, &mut add.hashed_password),
        (_, Some(change)) => (&mut change.password, &mut change.hashed_password),
        _ => return Ok(()),
    };
    if hashed.is_empty() && !password.is_empty() {
        let hash = bcrypt::hash_with_result(std::mem::take(password), DEFAULT_COST).map_err(|e| e.to_string())?;
        *hashed = base64::encode(hash.format_for_version(bcrypt::Version::TwoA).as_bytes());
    }
    Ok(())
}

/// Selects what the new store takes over from etcd's database. The storage version is left out. The position in the
/// log is replaced, and so are the members and the cluster version if the raft snapshot has them.
struct Kept {
    v2: Option<V2Store>,
    takes_v2_keys: bool,
    start: (u64, u64),
    /// For a prepared store, which may be older than the membership in `v2`.
    conf_state: Option<Bytes>,
}

impl Keep for Kept {
    fn entry(&mut self, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        let is_kept = match bucket {
            // A Lockstep member has sent them to the etcd, which does not update them.
            _ if self.takes_v2_keys && v2::is_of_the_tree(bucket, key) => false,
            Bucket::Members | Bucket::MembersRemoved => self.v2.is_none(),
            // etcd's restore keeps this row, although it begins another history.
            Bucket::Cluster if key == history::KEY => false,
            Bucket::Cluster => self.v2.is_none() || key != CLUSTER_VERSION.as_bytes(),
            // The position in the log is not left out here, because `extra_entries` replaces it.
            Bucket::Meta => key != STORAGE_VERSION,
            _ => true,
        };
        Ok(is_kept.then_some(value))
    }

    fn extra_entries(&mut self, _: &Loaded) -> Vec<(Bucket, Bytes, Bytes)> {
        let mut entries = Vec::from(progress(self.start));
        entries.extend(self.conf_state.take().map(|state| (Bucket::Meta, Bytes::from_static(CONF_STATE), state)));
        let Some(known) = self.v2.take() else { return entries };
        entries.extend(known.members.iter().map(|m| member_entry(m.id, m.json.clone())));
        let id = |id: u64| Bytes::from(format!("{id:x}"));
        let removed = Bytes::from_static(b"removed");
        entries.extend(known.removed.iter().map(|member| (Bucket::MembersRemoved, id(*member), removed.clone())));
        let version = known.cluster_version.clone().map(Bytes::from);
        entries.extend(version.map(|v| (Bucket::Cluster, Bytes::from_static(CLUSTER_VERSION.as_bytes()), v)));
        if self.takes_v2_keys {
            entries.extend(v2::entries_of(known));
        }
        entries
    }
}

/// Takes the lock that keeps etcd from starting: that on its database, or that on its log if there is no database.
fn lock(db: &Path, wal_dir: &Path) -> Result<File, Error> {
    let opened = match File::open(db) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match newest_log(wal_dir) {
            Some(log) => File::open(&log).map(|file| (file, log)),
            None => {
                return Err(Error::Refused(format!(
                    "{} does not exist: this is not the --data-dir of an etcd",
                    db.display()
                )));
            }
        },
        opened => opened.map(|file| (file, db.to_owned())),
    };
    let (file, path) = opened.map_err(|error| Error::Refused(format!("open {}: {}", db.display(), reason(&error))))?;
    file::lock(&file, &path)?;
    Ok(file)
}

/// Whether the log has neither a vote nor an entry that its member may have acknowledged. etcd syncs its first entries
/// together with a term.
pub(super) fn has_blank_log(wal_dir: &Path) -> bool {
    wal_files(wal_dir).ok().and_then(|files| Log::read(files).ok()).is_some_and(|log| {
        let state = log.hard_state();
        state.commit() == 0 && state.vote() == 0 && (state.term() == 0 || log.last_index() == 0)
    })
}

fn newest_log(wal_dir: &Path) -> Option<PathBuf> {
    let logs = names(wal_dir).ok()?.into_iter().filter(|name| numbers(name, ".wal").is_some());
    logs.max().map(|name| wal_dir.join(name))
}

fn wal_files(dir: &Path) -> Result<Vec<wal::File<Snapshot>>, Error> {
    let mut files = Vec::new();
    for name in names(dir)? {
        if name.ends_with(".seg") && newest_log(dir).is_none() {
            let shown = dir.display();
            return Err(Error::Refused(format!(
                "{shown} holds a log of lockstepd, not of etcd: there is nothing to import"
            )));
        }
        let Some(sequence) = numbers(&name, ".wal").map(|(sequence, _)| sequence) else { continue };
        let data = Snapshot::open(&dir.join(&name), "open")?;
        files.push(wal::File { name: data.path().display().to_string(), sequence, bytes: data.bytes(), data });
    }
    files.sort_by_key(|file| file.sequence);
    Ok(files)
}

/// Returns the newest intact `.snap` file that the log refers to. A starting etcd chooses the same file.
fn newest_snapshot(dir: &Path, log: &Log<Snapshot>, note: &mut dyn FnMut(&str)) -> Result<Option<RaftSnapshot>, Error> {
    let mut files = names(dir)?;
    files.retain(|name| numbers(name, ".snap").is_some());
    files.sort_unstable();
    for name in files.iter().rev() {
        let path = dir.join(name);
        let refused = |why: String| Error::Refused(format!("{}: {why}", path.display()));
        let bytes = fs::metadata(&path).map_or(0, |found| found.len());
        if bytes > raft_snapshot::MAX_BYTES {
            return Err(refused(format!(
                "{bytes} bytes are more than the limit of {}, which is that of a protobuf message: delete keys of the \
                 v2 API that are not needed, and let etcd write a new snapshot with --snapshot-count=1",
                raft_snapshot::MAX_BYTES
            )));
        }
        let read = fs::read(&path).map_err(|error| reason(&error));
        let why = match read.map(|file| RaftSnapshot::read(file.into())) {
            Ok(Ok(found)) => {
                let is_known = |mark: &&Mark| (mark.index, mark.term) == (found.index, found.term);
                if found.index <= log.hard_state().commit() && log.marks().iter().find(is_known).is_some() {
                    return Ok(Some(found));
                }
                "the log does not refer to it".to_owned()
            }
            Ok(Err(error @ raft_snapshot::Error::V2(_))) => return Err(refused(error.to_string())),
            Ok(Err(error)) => error.to_string(),
            Err(why) => why,
        };
        note(&format!("{} is not used: {why}", path.display()));
    }
    Ok(None)
}

impl Database {
    /// Opens the database that will be loaded. Normally this is the file `db`. If etcd crashed after it had received a
    /// snapshot, but before it renamed the snapshot to `db`, the received snapshot is opened instead.
    fn choose(snap_dir: &Path, snapshot_index: u64) -> Result<Database, Error> {
        let path = snap_dir.join("db");
        if !path.exists() {
            return Ok(Database::default());
        }
        let database = Database::open(&path)?;
        if database.consistent_index >= snapshot_index {
            return Ok(database);
        }
        let received = snap_dir.join(format!("{snapshot_index:016x}.snap.db"));
        if !received.exists() {
            return Err(damaged(format!(
                "{} ends at entry {}, but the last raft snapshot is at entry {snapshot_index}: the database is an old \
                 copy; import another member's directory, or restore from a snapshot",
                path.display(),
                database.consistent_index
            )));
        }
        let database = Database::open(&received)?;
        Ok(Database { consistent_index: database.consistent_index.max(snapshot_index), ..database })
    }

    fn open(path: &Path) -> Result<Database, Error> {
        let file = Snapshot::open(path, "open")?;
        let (is_backup, progress) = {
            let database = file.database()?;
            let is_backup = database.bucket("members").map_err(etcd::Error::from)?.is_none();
            let etcd = if is_backup { Etcd::of_backup(database)? } else { Etcd::new(database)? };
            (is_backup, etcd.progress()?)
        };
        let consistent_index = progress.consistent_index.unwrap_or_default();
        let is_versioned = progress.storage_version.is_some();
        Ok(Database { file: Some(file), consistent_index, is_backup, is_versioned, conf_state: progress.conf_state })
    }
}

/// Whether the cluster had no v3 API yet.
fn is_of_etcd_2(snapshot: &RaftSnapshot) -> bool {
    let version = snapshot.v2.as_ref().map(|v2| v2.cluster_version.as_deref());
    version.is_some_and(|version| version.is_none_or(|version| version.starts_with("2.")))
}

fn check_members(snapshot: &RaftSnapshot) -> Result<(), Error> {
    let Some(v2) = &snapshot.v2 else { return Ok(()) };
    let sorted = |mut ids: Vec<u64>| {
        ids.sort_unstable();
        ids
    };
    let configured = sorted([&snapshot.conf_state.voters[..], &snapshot.conf_state.learners].concat());
    let listed = sorted(v2.members.iter().map(|member| member.id).collect());
    if configured != listed {
        return Err(damaged(format!(
            "the raft configuration ({configured:x?}) and the member list ({listed:x?}) in the last raft snapshot \
             differ: save a snapshot of the cluster and restore that instead"
        )));
    }
    Ok(())
}

fn damaged(text: String) -> Error {
    Error::Refused(with_doctor(text))
}

fn names(dir: &Path) -> Result<Vec<String>, Error> {
    let failed = |error: io::Error| Error::Refused(format!("open {}: {}", dir.display(), reason(&error)));
    let entries = fs::read_dir(dir).map_err(failed)?;
    entries.map(|entry| Ok(entry.map_err(failed)?.file_name().to_string_lossy().into_owned())).collect()
}

/// Parses the two hexadecimal numbers in the name of one of etcd's log or snapshot files.
fn numbers(name: &str, suffix: &str) -> Option<(u64, u64)> {
    let (first, second) = name.strip_suffix(suffix)?.split_once('-')?;
    let number = |text: &str| (text.len() == 16).then(|| u64::from_str_radix(text, 16).ok()).flatten();
    Some((number(first)?, number(second)?))
}
