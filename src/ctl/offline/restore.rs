//! Creates a member's data directory from a snapshot. Instead of a snapshot, the data directory of a stopped member is
//! accepted as well, and so is its store alone, because they may be all that is left of a cluster. The data directory
//! of a stopped etcd is accepted, too, and a folder that `etcdctl backup` has written: they have keys of the v2 API,
//! which are in no snapshot of an etcd.
//!
//! From a data directory, all entries of the log are taken over, although this member may not know that they are
//! committed: clients may have received the answers. A store that still lies in its data directory stands for that
//! directory, because it lacks the newest writes after a crash.
//!
//! While a snapshot is loaded into the new store, one thread verifies the snapshot's digest, and another one
//! creates the log. The data directory is renamed into place only after the snapshot is loaded and verified, and
//! the log is created.
//!
//! Members that are restored from the same file with the same `--initial-cluster` and token are the initial members
//! of one new cluster. Their logs do not contain the restored state, but start after it, like the log of a member
//! that has received a snapshot from its leader: see [`boot::restored_at`].

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use lockstep_core::interop::snapshot;
use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::boot;
use lockstep_core::member::membership::Member;
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::skip::Plan;
use lockstep_core::member::summary::Summary;
use lockstep_core::mvcc::{self, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{self, Wal};
use lockstep_host::datadir::damage::Damage;
use lockstep_proto::raftpb::Entry;

use super::alarms::Noting;
use super::directory::{self, MEMBER, STORE, Unfinished, real_disk};
use super::ending::Ending;
use super::etcd_dir::{self, EtcdDir};
use super::file::{self, Snapshot, Watched, reason};
use super::inspect::{self, Looked, data_dir_of, is_store, open_file, open_member};
use super::replay::{self, Replay};

/// Which file to restore (`snapshot`), and which member to create. The other fields are named after the flags of
/// `snapshot restore`.
#[derive(Clone, Debug)]
pub struct Request {
    pub snapshot: PathBuf,
    /// The directory of the log, if `snapshot` is the data directory or the store of a member that had `--wal-dir`.
    pub snapshot_wal_dir: Option<PathBuf>,
    pub name: String,
    pub initial_cluster: String,
    pub initial_cluster_token: String,
    pub initial_advertise_peer_urls: String,
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub skip_hash_check: bool,
    pub bump_revision: i64,
    pub keep_revision: bool,
}

/// The checks that the operator has overruled, named after the flags `--skip-…`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Skipped {
    pub log: bool,
    pub member_check: bool,
}

impl Request {
    pub(crate) fn snap_dir(&self) -> PathBuf {
        self.data_dir.join(MEMBER).join("snap")
    }

    /// See [`Plan::Skip`].
    pub(super) fn plan(&self, after: i64, seen: i64) -> Plan {
        if self.keep_revision { Plan::Keep } else { Plan::Skip { after, seen } }
    }

    /// The directory of the new log.
    pub(crate) fn wal_path(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join(MEMBER).join("wal"))
    }
}

/// Progress of a restore, for the caller to log.
#[derive(Debug)]
pub enum Event<'a> {
    Started,
    /// A message for the operator, such as about a file that is not used.
    Note(&'a str),
    /// The first `bytes` bytes of the database have been read. The whole database has `of` bytes.
    Loading {
        bytes: u64,
        of: u64,
    },
    /// The store is complete, and its current revision is `revision`.
    Loaded {
        rows: u64,
        revision: i64,
    },
    /// `--bump-revision` was given: the newest revision was `from`, and is now higher by `by`.
    Bumped {
        from: i64,
        by: i64,
    },
    Added {
        cluster_id: u64,
        member: &'a Member,
    },
    Finished,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Directory(#[from] directory::Error),
    #[error(transparent)]
    Snapshot(#[from] file::Error),
    #[error(transparent)]
    Etcd(#[from] etcd_dir::Error),
    #[error("{}", .0.advised())]
    Look(#[from] inspect::Error),
    #[error("{}", .0.advised())]
    Store(#[from] store::Error),
    #[error(transparent)]
    Replay(#[from] replay::Error),
    #[error("creating the write-ahead log: {0}")]
    Log(#[from] wal::Error),
}

/// The path, relative to the root of the disk, of a store to which entries of the old log are applied before it is
/// copied.
const OLD_STORE: &str = "snap/old";

/// What a member is restored from.
enum Source {
    Snapshot(Snapshot),
    /// A store, and the entries that it lacks.
    Store(Box<Looked>, Vec<Entry>),
    Etcd(Box<EtcdDir>),
}

impl Source {
    fn open(request: &Request, skipped: Skipped, say: &mut dyn FnMut(Event<'_>)) -> Result<Source, Error> {
        let (path, wal_dir) = (&request.snapshot, request.snapshot_wal_dir.as_deref());
        let source = match path.is_dir() {
            true if skipped.log => {
                return Err(Error::Refused(format!("--skip-log is for the file {}", boot::STORE_PATH)));
            }
            true => Source::of_directory(path, wal_dir, false, say)?,
            false => Source::of_file(request, skipped, say)?,
        };
        if source.files().is_some_and(|files| files.divergence().is_some()) && !skipped.member_check {
            return Err(unsound(
                "this member stopped because its data differs from the voters', so it may mix two histories",
            ));
        }
        Ok(source)
    }

    /// The markers of the member whose store this is. `None` for a copy of the store alone.
    fn files(&self) -> Option<&Files> {
        if let Source::Store(looked, _) = self { looked.files.as_ref() } else { None }
    }

    fn of_directory(
        path: &Path,
        wal_dir: Option<&Path>,
        ignores_v2_keys: bool,
        say: &mut dyn FnMut(Event<'_>),
    ) -> Result<Source, Error> {
        let store = path.join(boot::STORE_PATH);
        let log = wal_dir.map_or_else(|| path.join(boot::WAL_DIR), Path::to_owned);
        if is_store(&store) {
            if !has_log(&log) {
                let log = log.display();
                return Err(Error::Refused(format!(
                    "{log} has no log. Name the member's --wal-dir as --source-wal-dir"
                )));
            }
            let (looked, entries) = open_member(path, wal_dir)?;
            return Ok(Source::Store(Box::new(looked), entries));
        }
        if !store.exists() && !log.exists() {
            return Err(Error::Refused(format!(
                "{} is a folder without {}: give a snapshot, the data directory of a \
                 stopped member, or a folder that `etcdctl backup` has written",
                path.display(),
                boot::STORE_PATH
            )));
        }
        let note = &mut |note: &str| say(Event::Note(note));
        Ok(Source::Etcd(Box::new(EtcdDir::open(path, wal_dir, ignores_v2_keys, note)?)))
    }

    fn of_file(request: &Request, skipped: Skipped, say: &mut dyn FnMut(Event<'_>)) -> Result<Source, Error> {
        let (path, wal_dir) = (&request.snapshot, request.snapshot_wal_dir.as_deref());
        let (snapshot, is_own) = (Snapshot::open(path, "open")?, is_store(path));
        if is_own && !request.skip_hash_check {
            return Err(file::Error::from(snapshot::Error::Missing).into());
        }
        let is_database = is_own || request.skip_hash_check && snapshot.database_bytes() == snapshot.bytes();
        // Only a server creates the lock, so its store had a log. etcd leaves no such sign.
        let had_log = |dir: &PathBuf| {
            wal_dir.is_some() || has_log(&dir.join(boot::WAL_DIR)) || is_own && dir.join(MEMBER).join("lock").exists()
        };
        match data_dir_of(path).filter(|_| is_database && !skipped.log).filter(had_log) {
            Some(dir) => Source::with_log(&dir, wal_dir, say),
            None if wal_dir.is_some() => Err(Error::Refused(format!(
                "--source-wal-dir needs a data directory, or its {} without --skip-log",
                boot::STORE_PATH
            ))),
            None if is_own => {
                say(Event::Note(
                    "A store without its log lacks the last 100 ms of writes (--backend-batch-interval), unless its \
                     member had stopped in order. Restore the data directory, if you have it.",
                ));
                Ok(Source::Store(Box::new(open_file(path)?), Vec::new()))
            }
            None => Ok(Source::Snapshot(snapshot)),
        }
    }

    /// For the store in the data directory `dir`.
    fn with_log(dir: &Path, wal_dir: Option<&Path>, say: &mut dyn FnMut(Event<'_>)) -> Result<Source, Error> {
        let source = Source::of_directory(dir, wal_dir, true, say).map_err(|error| {
            let advice = "The store is restored with its log, which can have newer writes. --skip-log gives these up";
            Error::Refused(format!("{error}\n{advice}"))
        })?;
        if matches!(&source, Source::Store(_, entries) if !entries.is_empty()) {
            say(Event::Note("The log's newer entries are restored, too. A copy of the store alone lacks them."));
        }
        Ok(source)
    }
}

/// Whether a folder has a log of etcd or Lockstep.
fn has_log(dir: &Path) -> bool {
    let is_log = |file: fs::DirEntry| file.path().extension().is_some_and(|end| end == "wal" || end == "seg");
    fs::read_dir(dir).into_iter().flatten().flatten().any(is_log)
}

/// The ID of the member whose files these are, or 0.
fn owner_of(files: &Files) -> u64 {
    let owner = Wal::owner(&*files.wal_disk, &files.wal_dir).ok().map(|owner| owner.member_id);
    owner.or_else(|| Some(files.peers()?.member_id)).unwrap_or(0)
}

fn unsound(doubt: &str) -> Error {
    Error::Refused(format!(
        "{doubt}. Use another member's data or a backup, or `salvage`, which reports what is doubtful. \
         `snapshot restore --skip-member-check` takes it as it is"
    ))
}

/// Restores a snapshot into a new data directory. If this fails, everything that was created is removed.
pub fn restore(request: &Request, say: &mut dyn FnMut(Event<'_>)) -> Result<(), Error> {
    summarized(request, Skipped::default(), say).map(drop)
}

/// Like [`restore`], and describes the new cluster.
pub(crate) fn summarized(
    request: &Request,
    skipped: Skipped,
    say: &mut dyn FnMut(Event<'_>),
) -> Result<Summary, Error> {
    let (data_dir, wal_dir) = (&*request.data_dir, request.wal_dir.as_deref());
    let ending = Ending::of(request, "").map_err(Error::Refused)?;
    Unfinished::check(data_dir, wal_dir)?;
    say(Event::Started);
    let source = Source::open(request, skipped, say)?;
    let unfinished = Unfinished::begin(data_dir, wal_dir)?;
    let summary = build(&unfinished, request, source, skipped, &ending, say)?;
    unfinished.finish()?;
    say(Event::Finished);
    Ok(summary)
}

fn build(
    unfinished: &Unfinished<'_>,
    request: &Request,
    source: Source,
    skipped: Skipped,
    ending: &Ending,
    say: &mut dyn FnMut(Event<'_>),
) -> Result<Summary, Error> {
    let plan = request.plan(0, 0);
    let mut keep = Noting::new(ending.keep(request.bump_revision, plan));
    let make_log = || ending.write_log(unfinished).map_err(Error::from);
    let disk = unfinished.disk()?;
    let checked_member = source.files().filter(|_| !skipped.member_check).map(owner_of);
    let loaded = match source {
        Source::Snapshot(snapshot) => load(&snapshot, request.skip_hash_check, &disk, &mut keep, make_log, say)?,
        Source::Store(looked, entries) => {
            make_log()?;
            let view = looked.store.view();
            let of = view.size_bytes();
            let loading = &mut |bytes: u64| say(Event::Loading { bytes: bytes.min(of), of });
            if entries.is_empty() {
                store::copy(&disk, STORE, &view, loading, &mut keep)?
            } else {
                store::copy(&disk, OLD_STORE, &view, loading, &mut Everything)?;
                let mut replay = Replay::open(disk.clone(), OLD_STORE)?;
                replay.apply(entries)?;
                finish(&disk, replay, &mut keep)?
            }
        }
        Source::Etcd(mut dir) => {
            make_log()?;
            let (of, last) = (dir.database_bytes(), dir.last_index());
            let (_, replay) = dir.build(&disk, OLD_STORE, last, &mut |bytes| say(Event::Loading { bytes, of }))?;
            finish(&disk, replay, &mut keep)?
        }
    };
    // Only now is the log applied, which may raise or disarm the alarm.
    if checked_member.is_some_and(|id| keep.is_corrupt(id)) {
        return Err(unsound("this member has a CORRUPT alarm"));
    }
    // Alarms stay, as in etcd: another member of the new cluster may be restored by `etcdutl`. The
    // cluster disarms them by a proposal.
    keep.warnings().for_each(|warning| say(Event::Note(&warning)));
    let (latest, revision) = keep.cluster.revisions(&loaded);
    if request.bump_revision > 0 {
        say(Event::Bumped { from: latest, by: request.bump_revision });
    }
    say(Event::Loaded { rows: loaded.rows, revision });
    let summary = ending.summary(latest, revision, plan);
    for member in &ending.members {
        say(Event::Added { cluster_id: summary.cluster_id, member });
    }
    Ok(summary)
}

/// Copies the old store to the new one, and removes it.
fn finish(disk: &Arc<dyn Disk>, old: Replay, keep: &mut Noting) -> Result<store::Loaded, Error> {
    let loaded = store::copy(disk, STORE, &old.applier.view(), &mut |_| {}, keep)?;
    drop(old);
    disk.remove(OLD_STORE).map_err(|error| Error::Refused(format!("removing {OLD_STORE}: {}", reason(&error))))?;
    Ok(loaded)
}

/// Loads a snapshot into the new store. In parallel, verifies the snapshot's digest and creates the log.
fn load(
    snapshot: &Snapshot,
    skip_hash_check: bool,
    disk: &Arc<dyn Disk>,
    keep: &mut Noting,
    make_log: impl FnOnce() -> Result<(), Error> + Send,
    say: &mut dyn FnMut(Event<'_>),
) -> Result<store::Loaded, Error> {
    let of = snapshot.database_bytes();
    let mut report = |bytes| say(Event::Loading { bytes, of });
    let database = Watched::new(snapshot, &mut report);
    let (verified, loaded, logged) = thread::scope(|scope| {
        let verifying = scope.spawn(|| snapshot.verify(skip_hash_check));
        let logging = scope.spawn(make_log);
        let loaded = store::load(disk, STORE, database, of, keep).map_err(Error::from);
        let joined = "neither verifying the digest nor creating the log panics";
        (verifying.join().expect(joined), loaded, logging.join().expect(joined))
    });
    // The error of the verification takes precedence over that of the loading: a digest mismatch shows that the
    // file is corrupt, which explains why it could not be loaded.
    snapshot.check_unchanged()?;
    verified?;
    logged?;
    loaded
}

/// Revision and hashes of a restored store. They are equal for all members that were restored from the same file
/// into the same new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreHashes {
    pub revision: i64,
    /// Hash of the key history, as `endpoint hashkv` prints it.
    pub hash: u32,
    /// Hash of the whole store, including the member list.
    pub whole: u32,
}

/// Reads the revision and the hashes of a restored store, and changes nothing in its data directory.
pub(crate) fn sums(data_dir: &Path) -> Result<StoreHashes, String> {
    let disk = real_disk(data_dir).map_err(|error| error.to_string())?;
    let (store, backend) =
        Store::open(disk, boot::STORE_PATH, mvcc::Options::default()).map_err(|error| error.to_string())?;
    let view = store.view();
    let hash = view.hash_kv(0).map_err(|error| error.to_string())?.hash;
    let whole = view.hash().map_err(|error| error.to_string())?;
    backend.poison();
    Ok(StoreHashes { revision: store.revision(), hash, whole })
}
