//! Converts the data directory of a stopped Lockstep member into that of an etcd. The result is the same member of the
//! same cluster, at the same position in the raft log.
//!
//! ```text
//! member/snap/db        the store, as of the last entry that it has applied
//! member/snap/*.snap    the index and term of that entry, and the members as the v2 store of etcd up to 3.6
//! member/wal/*.wal      the hard state, and all entries that the store does not contain
//! ```
//!
//! Entries that are not known to be committed stay in the log, because raft has to decide about them. So a cluster can
//! be converted one member at a time, as if each member had only been restarted.
//!
//! The same files suit etcd 3.5, 3.6 and 3.7. But an etcd does not start in a cluster whose version is newer than the
//! etcd itself.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use lockstep_core::interop::raft_snapshot::{self, RaftSnapshot};
use lockstep_core::interop::store::{self, Export, For};
use lockstep_core::interop::wal::request::EtcdEntry;
use lockstep_core::interop::wal::write::{FIRST_FILE, Writer};
use lockstep_core::interop::wal::{Mark, Metadata};
use lockstep_core::member::apply::{self, Unsupported};
use lockstep_core::member::membership::Membership;
use lockstep_core::member::membership::version::Version;
use lockstep_core::member::{boot, portable, snapshot};
use lockstep_core::mvcc::Bucket;
use lockstep_core::mvcc::read::Error as StoreError;
use lockstep_core::wal::{self, Recovered, Wal};
use lockstep_host::datadir::leftovers;
use lockstep_host::golang::human_bytes;
use lockstep_host::os::disk::free_bytes;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::{Entry, EntryType, HardState};
use prost::Message;

use super::directory::{self, Unfinished, check_apart};
use super::file::reason;
use super::inspect::{self, Looked, Stopped, is_store};
use super::swap::{Place, Program, Swap};

/// The maximum size of the entries that are in memory at a time.
const CHUNK_BYTES: u64 = 4 << 20;
const BUFFER_BYTES: usize = 1 << 20;

/// The oldest release that can be a member of a cluster with Lockstep members.
const OLDEST: Version = Version::OLDEST_PEER;
/// The first release without the v2 API. It does not start if it finds keys of that API.
const WITHOUT_V2_API: Version = Version { major: 3, minor: 6 };

/// What to export, and the directories to create.
#[derive(Clone, Debug)]
pub struct Request {
    /// The `--data-dir` of the stopped `lockstepd`.
    pub data_dir: PathBuf,
    /// The `--wal-dir` of the stopped `lockstepd`, if it had one.
    pub wal_dir: Option<PathBuf>,
    pub to: PathBuf,
    pub to_wal_dir: Option<PathBuf>,
    /// The release that is to start with the result. `None` if any release will do that can.
    pub release: Option<Version>,
    /// Whether to leave out the keys, users and roles of the v2 API.
    pub ignore_v2_keys: bool,
}

/// The member that was exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exported {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The index of the last entry that the store contains.
    pub applied: u64,
    /// The index of the last entry in the log.
    pub last: u64,
    pub revision: i64,
    pub compact_revision: i64,
    /// The hash of the store, as `etcdctl endpoint hashkv` prints it.
    pub hash: u32,
    /// The oldest release that can start with the result.
    pub oldest: Version,
    /// Whether there are keys of the v2 API. Then no other release than `oldest` can start.
    pub has_v2_keys: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Directory(#[from] directory::Error),
    #[error("{}", .0.advised())]
    Look(#[from] inspect::Error),
    #[error("entry {index} of the log {why}")]
    Entry { index: u64, why: Unsupported },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Export(#[from] store::Error),
    #[error(transparent)]
    Snapshot(#[from] raft_snapshot::Error),
    #[error(transparent)]
    Log(#[from] wal::Error),
    #[error("writing the files of etcd: {}", reason(.0))]
    Io(#[from] io::Error),
}

/// Exports a stopped member's data directory. `writing` receives the number of bytes of the database that have been
/// written, and the length of the database. After an error, everything that was created is removed.
pub fn export(request: &Request, writing: &mut dyn FnMut(u64, u64)) -> Result<Exported, Error> {
    beside(request, writing).map(|(exported, _)| exported)
}

/// Like [`export`], and also returns the number of learners.
pub(crate) fn beside(request: &Request, writing: &mut dyn FnMut(u64, u64)) -> Result<(Exported, usize), Error> {
    let (to, to_wal_dir) = (&*request.to, request.to_wal_dir.as_deref());
    Unfinished::check_named(["to-etcd", "to-wal-dir"], to, to_wal_dir)?;
    let source = Source::open(request)?;
    let read = [Some(&*request.data_dir), request.wal_dir.as_deref()];
    check_apart([("to-etcd", Some(to)), ("to-wal-dir", to_wal_dir)], read, "lockstepd")?;
    let state = source.state(request)?;
    write(&source, state, source.database()?, Unfinished::begin(to, to_wal_dir)?, request, writing)
}

/// Like [`beside`], but etcd's files take the place of the member's. The caller has resumed an earlier swap.
/// `deleted` receives the outdated files that had to make room.
pub(crate) fn in_place(
    place: &Place,
    request: &Request,
    deleted: fn(&Path),
    writing: &mut dyn FnMut(u64, u64),
) -> Result<(Exported, usize), Error> {
    let source = Source::open(request)?;
    let state = source.state(request)?;
    let (database, store_bytes) = (source.database()?, source.looked.store.size_bytes());
    // The space for etcd's log is not needed yet, so the smaller size will do. `write_database` checks the exact one.
    let least_bytes = store_bytes.min(database.database_bytes());
    for bytes in [database.database_bytes(), least_bytes] {
        leftovers::make_room(place, Program::Etcd, bytes)?.iter().for_each(|path| deleted(path));
    }
    let swap = Swap::begin(place, Program::Etcd, least_bytes)?;
    let (data_dir, wal_dir) = swap.new_directories();
    let exported = write(&source, state, database, Unfinished::begin(&data_dir, Some(&wal_dir))?, request, writing)?;
    swap.commit()?;
    Ok(exported)
}

fn write(
    source: &Source,
    (state, oldest): (RaftSnapshot, Version),
    database: Export,
    unfinished: Unfinished<'_>,
    request: &Request,
    writing: &mut dyn FnMut(u64, u64),
) -> Result<(Exported, usize), Error> {
    let snap_dir = unfinished.root().join("snap");
    Source::write_database(database, &snap_dir, writing)?;
    let has_v2_keys = state.v2.as_ref().is_some_and(|v2| v2.is_used());
    write_file(&snap_dir.join(state.file_name()), |mut file| Ok(file.write_all(&state.write()?)?))?;
    let RaftSnapshot { index, term, conf_state, .. } = state;
    let learners = conf_state.learners.len();
    let mark = Mark { index, term, conf_state: Some(conf_state) };
    let log = unfinished.etcd_wal_dir()?.join(FIRST_FILE);
    write_file(&log, |file| source.write_log(file, &mark, has_v2_keys, request.ignore_v2_keys))?;
    unfinished.finish()?;

    let hash = source.looked.store.view().hash_kv(0)?;
    let exported = Exported {
        member_id: source.log.metadata.member_id,
        cluster_id: source.log.metadata.cluster_id,
        applied: index,
        last: source.log.last_index,
        revision: hash.hash_revision,
        compact_revision: hash.compact_revision,
        hash: hash.hash,
        oldest,
        has_v2_keys,
    };
    Ok((exported, learners))
}

/// The stopped member. It cannot be started while this value exists.
struct Source {
    looked: Looked,
    wal: Wal,
    log: Recovered,
    _stopped: Stopped,
}

impl Source {
    fn open(request: &Request) -> Result<Source, Error> {
        let store = request.data_dir.join(boot::STORE_PATH);
        let stopped = Stopped::open(&request.data_dir, request.wal_dir.as_deref())?;
        if store.exists() && !is_store(&store) {
            return Err(Error::Refused(format!(
                "{} is not a store of lockstepd: if this is the data directory of an etcd, there is nothing to export",
                store.display()
            )));
        }
        let looked = stopped.store()?;
        if let Some(why) = looked.files.as_ref().and_then(|files| files.divergence()) {
            return Err(Error::Refused(format!(
                "this member has other data than its cluster, which etcd would serve ({why}): replace the member, or \
                 delete member/diverged.json to export its data anyway"
            )));
        }
        let (wal, log) = stopped.log()?;
        stopped.check(&looked.store, &log)?;
        Ok(Source { looked, wal, log, _stopped: stopped })
    }

    /// The position in the log and the members, as etcd has them in its `.snap` file. Also returns the oldest release
    /// that can start with them.
    fn state(&self, request: &Request) -> Result<(RaftSnapshot, Version), Error> {
        let (view, refused) = (self.looked.store.view(), |text: String| Err(Error::Refused(text)));
        let (index, term) = (self.looked.store.consistent_index(), view.term());
        let membership = Membership::load(&*view)?;
        let member_id = self.log.metadata.member_id;
        if index == 0 {
            return refused("this member has not applied any entry: there is nothing to export".to_owned());
        }
        if membership.member(member_id).is_none() {
            return refused(format!(
                "member {member_id:x} is no longer part of the cluster: export another member's directory, or add the \
                 member again"
            ));
        }
        let cluster = membership.version().and_then(Version::parse_target);
        let oldest = cluster.map_or(OLDEST, |cluster| cluster.max(OLDEST));
        if let Some(release) = request.release {
            check_release(release, oldest)?;
        }
        let mut v2 = snapshot::v2_store(&view)?;
        if request.ignore_v2_keys {
            v2.clear();
        }
        let release = request.release.unwrap_or(oldest);
        if v2.is_used() && release >= WITHOUT_V2_API {
            return refused(format!(
                "there are keys of the v2 API, which etcd {} does not have: copy them to the v3 API with `lockstepctl \
                 migrate` if they are needed, and leave them out with --ignore-v2-keys",
                release.short()
            ));
        }
        Ok((RaftSnapshot { index, term, conf_state: membership.conf_state(), v2: Some(v2) }, oldest))
    }

    fn database(&self) -> Result<Export, Error> {
        Ok(Export::new(self.looked.store.view(), For::Etcd)?)
    }

    fn write_database(export: Export, dir: &Path, writing: &mut dyn FnMut(u64, u64)) -> Result<(), Error> {
        let (path, of) = (dir.join("db"), export.database_bytes());
        let free = free_bytes(dir)?;
        if free < of {
            return Err(Error::Refused(format!(
                "the database needs {} in {}, where {} are free: free some space, or choose another disk",
                human_bytes(of),
                dir.display(),
                human_bytes(free)
            )));
        }
        write_file(&path, |file| {
            let mut bytes = 0;
            let counted = Counted {
                file,
                count: |more| {
                    bytes += more as u64;
                    writing(bytes, of);
                },
            };
            let mut out = export.write_database(BufWriter::with_capacity(BUFFER_BYTES, counted))?;
            Ok(out.flush()?)
        })
    }

    fn write_log(&self, file: &File, mark: &Mark, has_v2_keys: bool, ignores_v2_keys: bool) -> Result<(), Error> {
        let wal::Metadata { member_id, cluster_id } = self.log.metadata;
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut writer = Writer::new(out, Metadata { member_id, cluster_id }, mark)?;
        let (reader, end) = (self.wal.reader(), self.log.last_index + 1);
        let mut next = mark.index + 1;
        let mut may_have_alarms = !self.looked.store.bucket_scan(Bucket::Alarm)?.is_empty();
        while next < end {
            for entry in reader.read(next, end, CHUNK_BYTES)? {
                next = entry.index() + 1;
                check_portable(&entry, &mut may_have_alarms)?;
                writer.entry(&translated(entry, has_v2_keys, ignores_v2_keys)?)?;
            }
        }
        // The store contains the entries up to the mark, so they are committed.
        let commit = Some(self.log.hard_state.commit().max(mark.index));
        writer.finish(&HardState { commit, ..self.log.hard_state })?;
        Ok(())
    }
}

/// Refuses an entry that the etcd could apply differently from the other members.
fn check_portable(entry: &Entry, may_have_alarms: &mut bool) -> Result<(), Error> {
    let Ok(EtcdEntry::Request(request)) = EtcdEntry::of(entry) else { return Ok(()) };
    *may_have_alarms |= request.alarm.is_some();
    if portable::is_disputed(&request, *may_have_alarms) {
        return Err(Error::Refused(format!(
            "etcd could apply entry {} of the log differently: start this member again so that it applies the entry, \
             and stop it with SIGTERM",
            entry.index()
        )));
    }
    Ok(())
}

/// Converts an entry to what every release of etcd reads. An entry that comes from an older release may have another
/// form.
fn translated(entry: Entry, has_v2_keys: bool, ignores_v2_keys: bool) -> Result<Entry, Error> {
    let index = entry.index();
    apply::check(&entry).map_err(|why| Error::Entry { index, why })?;
    if entry.r#type() != EntryType::EntryNormal {
        return Ok(entry);
    }
    let unknown = |why| Error::Entry { index, why: Unsupported::Unknown(why) };
    let data: Bytes = match EtcdEntry::of(&entry).map_err(unknown)? {
        EtcdEntry::V2(_) if ignores_v2_keys => Bytes::new(),
        EtcdEntry::V2(_) if !has_v2_keys => {
            return Err(Error::Refused(format!(
                "entry {index} of the log changes keys of the v2 API: start this member again so that it applies the \
                 entry, or leave out these keys with --ignore-v2-keys"
            )));
        }
        EtcdEntry::Request(request) if request.revision_skip.is_some() => {
            return Err(Error::Refused(format!(
                "entry {index} of the log skips revisions: start this member again so that it applies the entry"
            )));
        }
        EtcdEntry::Request(request) if request.tenant_change.is_some() => Bytes::new(),
        EtcdEntry::Request(mut request) => {
            let data = entry.data.clone().unwrap_or_default();
            let is_current = InternalRaftRequest::decode(data.clone()).is_ok_and(|request| request.v2.is_none());
            // etcd would obey a checkpoint at every renewal, and never reset it.
            let checkpoints = request.lease_checkpoint.iter_mut().flat_map(|request| &mut request.checkpoints);
            let resets = checkpoints.map(|checkpoint| std::mem::take(&mut checkpoint.remaining_ttl)).count();
            if is_current && resets == 0 && (request.header.is_some() || request.id != 0) {
                data
            } else {
                request.header.get_or_insert_default();
                request.encode_to_vec().into()
            }
        }
        _ => return Ok(entry),
    };
    Ok(Entry { data: Some(data), ..entry })
}

fn check_release(release: Version, oldest: Version) -> Result<(), Error> {
    if release < OLDEST {
        return Err(Error::Refused(format!("an etcd {} cannot start with this: use 3.5 or later", release.short())));
    }
    if release >= oldest {
        return Ok(());
    }
    // etcd lowers the version of a cluster by one release at a time.
    let next = oldest.previous().short();
    let further = match release < oldest.previous() {
        true => format!(" for an etcd {next}; when all members run that, they can be downgraded further"),
        false => String::new(),
    };
    Err(Error::Refused(format!(
        "the cluster version is {}, so an etcd {} does not start: start this member again, run `lockstepctl downgrade \
         enable {next}`, wait until `lockstepctl endpoint status -w table` shows the storage version {next}.0 at all \
         members, then stop this one and export it{further}",
        oldest.short(),
        release.short()
    )))
}

/// Creates a file, and syncs it after `write` has written it.
fn write_file(path: &Path, write: impl FnOnce(&File) -> Result<(), Error>) -> Result<(), Error> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    write(&file)?;
    Ok(file.sync_all()?)
}

/// A file that reports how many bytes are written.
struct Counted<'a, F> {
    file: &'a File,
    count: F,
}

impl<F: FnMut(usize)> Write for Counted<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        (self.count)(written);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
