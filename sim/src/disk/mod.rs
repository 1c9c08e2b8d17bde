//! An in-memory disk. In a crash it loses only data that a real disk may lose, and it fails in the ways in which
//! real disks fail.
//!
//! # Fault model
//!
//! * A write is visible at once, and durable after `sync_data` of its file. The disk writes sectors of 512 bytes
//!   atomically. At a crash, each sector keeps the first few of the unsynced writes that touched it: none, some or
//!   all of them. This is decided for each sector independently. So sectors reach the disk in any order (a write to
//!   one sector may survive although an earlier write to another sector is lost), a long write may be torn
//!   anywhere, and a sector that was written twice may keep its first version.
//! * The length of a file is durable after `sync_data`, too. Data beyond the surviving length is gone. If a write
//!   extended the file, and only the new length survives, the file contains zeros there. An unsynced truncation may
//!   be lost; all later unsynced changes of the file are then lost, too.
//! * A created, renamed or removed name is durable after `sync_dir` of its directory. At a crash, any subset of the
//!   pending changes of a directory survives, and is applied in the original order. A rename within a directory is
//!   atomic. A rename between two directories consists of two changes.
//! * A file that has no name in any directory after a crash is gone, even if its data was synced.
//! * [`Loss`] selects among these outcomes (`unsynced_loss`). The caller of the crash makes the remaining
//!   decisions, a few for each file; the answer 0 always means that the data is lost.
//! * [`MemDisk::crash_after`] cuts the power between two operations, and [`MemDisk::crash_before_dir_sync`] between
//!   a change of names and the sync of their directory. Every later call fails with "simulated crash", including
//!   calls from destructors, until [`MemDisk::restart`]. Handles that were opened before the restart stay invalid
//!   ("stale handle").
//! * `sync_data` may fail with EIO ([`MemDisk::fail_sync`]). Even if later syncs succeed, they do not write the
//!   data that was unsynced at the time of the failure, as on Linux. Reads return this data until the next crash,
//!   as from the page cache. With [`FailedSync::Revert`], reads return the old bytes at once, as if the kernel had
//!   evicted the pages.
//! * The disk may be full ([`MemDisk::full_after`]): a call that needs space fails with `StorageFull` and changes
//!   nothing. A file uses as much space as its length.
//! * A single read, write, or write-back from the page cache may fail ([`MemDisk::fail_once`]).
//! * Bits may be corrupted ([`MemDisk::flip_bit`]) until they are overwritten or repaired ([`MemDisk::repair`]). A
//!   file may be unreadable ([`MemDisk::read_error`]).
//! * A write may land at another offset or in another file (`misdirected`).
//!
//! Two faults are not modelled: a sector that is written only in part, and a disk that loses the data of its newest
//! sync although it has reported this sync as successful.
//!
//! The disk is deterministic: it draws nothing at random, and does not depend on memory addresses or hash order.
//! The same calls and decisions always give the same contents. Writes are cheap, because they copy only their own
//! bytes; a crash copies all files.
//!
//! `tests/it/storage/disk_contract.rs` runs the same contract against this disk and the real one.
//!
//! A running member seldom reads its files again. To expose damage, the simulator crashes the affected member after up
//! to half of the corruptions and read errors. Half of the flipped bits of a log are in its last used sectors.

mod dir;
mod faults;
mod file;
mod images;
mod misdirected;
mod unsynced_loss;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use lockstep_core::ports::disk::{Disk, DiskFile, Open};

use self::dir::{Change, Dir};
pub use self::faults::{FailedSync, Once};
use self::faults::{Faults, Fuse};
use self::file::{File, MemFile};
use self::misdirected::MisdirectedWrite;
pub use self::unsynced_loss::{Loss, chance};

pub(crate) const SECTOR_BYTES: u64 = 512;
const ROOT: u64 = 0;

/// Number of calls of each kind since the disk was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub reads: u64,
    pub writes: u64,
    pub bytes_written: u64,
    pub set_lens: u64,
    pub allocates: u64,
    pub syncs: u64,
    pub dir_syncs: u64,
    pub creates: u64,
    pub renames: u64,
    pub removes: u64,
}

impl Counters {
    /// The number of operations so far that change the disk, including syncs. [`MemDisk::crash_after`] counts the
    /// same operations.
    pub fn mutations(&self) -> u64 {
        self.writes
            + self.set_lens
            + self.allocates
            + self.syncs
            + self.dir_syncs
            + self.creates
            + self.renames
            + self.removes
    }
}

/// An in-memory disk. A clone is cheap, and is the same disk; [`MemDisk::fork`] makes an independent copy.
#[derive(Clone, Default)]
pub struct MemDisk {
    state: Arc<Mutex<State>>,
}

impl MemDisk {
    pub fn new() -> MemDisk {
        MemDisk::default()
    }

    /// An independent disk with the same contents, pending changes and faults. Open handles stay with the original.
    pub fn fork(&self) -> MemDisk {
        let mut state = self.state().clone();
        state.incarnation += 1;
        state.sampler = None;
        MemDisk { state: Arc::new(Mutex::new(state)) }
    }

    pub fn counters(&self) -> Counters {
        self.state().counters
    }

    /// Total length of all files.
    pub fn used(&self) -> u64 {
        self.state().used()
    }

    /// The current contents of a file, including corruption and misdirected writes. This call is for tests and for
    /// drawing faults: it works even if reads fail or the power is off, and the [`Counters`] do not count it.
    pub fn contents(&self, path: &str) -> io::Result<Vec<u8>> {
        let mut state = self.state();
        let inode = state.find(path)?;
        state.file_mut(inode)?.read(0, None)
    }

    /// Creates a file and its parent directories, all of them durable. This call is for preparing a disk: no fault
    /// affects it, and the [`Counters`] do not count it.
    pub fn plant(&self, path: &str, contents: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        let (dir, name) = split(path);
        let dir = state.make_dirs(dir)?;
        let inode = state.new_inode(Node::File(File::durable(contents)));
        state.dir_mut(dir)?.link(name, inode);
        for node in state.nodes.values_mut() {
            if let Node::Dir(dir) = node {
                dir.sync();
            }
        }
        Ok(())
    }

    /// The paths of all files, sorted.
    pub fn files(&self) -> Vec<String> {
        let state = self.state();
        let mut files = Vec::new();
        state.walk(ROOT, "", &mut files);
        files
    }

    /// The state, unless the power is off.
    fn powered(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        state.check_power().map(|()| state)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned lock is used all the same: the panic already fails the test, and the state is never left
        // half-changed.
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl fmt::Debug for MemDisk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("MemDisk").field("files", &self.files()).finish()
    }
}

impl Disk for MemDisk {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.powered()?;
        let inode = match (state.find(path), how) {
            (Ok(_), Open::CreateNew) => return Err(error(io::ErrorKind::AlreadyExists, path)),
            (Ok(inode), _) => inode,
            (Err(missing), Open::Existing) => return Err(missing),
            (Err(_), Open::CreateNew | Open::CreateOrExisting) => {
                let (dir, name) = split(path);
                check_path(path)?;
                let dir = state.find(dir)?;
                state.dir_mut(dir)?;
                state.mutate()?;
                state.counters.creates += 1;
                let inode = state.new_inode(Node::File(File::default()));
                state.dir_mut(dir)?.link(name, inode);
                inode
            }
        };
        state.file_mut(inode)?.handles += 1;
        let incarnation = state.incarnation;
        Ok(Arc::new(MemFile::new(self.clone(), inode, incarnation, path)))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        match self.powered()?.find(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn create_dir_all(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.powered()?;
        if let Ok(inode) = state.find(path) {
            return state.dir_mut(inode).map(drop);
        }
        state.mutate()?;
        state.counters.creates += 1;
        state.make_dirs(path).map(drop)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let mut state = self.powered()?;
        let inode = state.find(path)?;
        Ok(state.dir_mut(inode)?.live.keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_path(to)?;
        let mut state = self.powered()?;
        let inode = state.find(from)?;
        let ((from_dir, from_name), (to_dir, to_name)) = (split(from), split(to));
        let (from_dir, to_dir) = (state.find(from_dir)?, state.find(to_dir)?);
        state.dir_mut(to_dir)?;
        if let Ok(target) = state.find(to) {
            let kinds = (&state.nodes[&inode], &state.nodes[&target]);
            if !matches!(kinds, (Node::File(_), Node::File(_))) && target != inode {
                return Err(error(io::ErrorKind::AlreadyExists, to));
            }
        }
        state.mutate()?;
        state.counters.renames += 1;
        if from_dir == to_dir {
            state.dir_mut(from_dir)?.change(Change::Rename(from_name.to_owned(), to_name.to_owned(), inode));
        } else {
            state.dir_mut(from_dir)?.change(Change::Unlink(from_name.to_owned()));
            state.dir_mut(to_dir)?.link(to_name, inode);
        }
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.powered()?;
        let inode = state.find(path)?;
        state.file_mut(inode)?;
        let (dir, name) = split(path);
        let dir = state.find(dir)?;
        state.mutate()?;
        state.counters.removes += 1;
        state.dir_mut(dir)?.change(Change::Unlink(name.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        let mut state = self.powered()?;
        let inode = state.find(path)?;
        if state.dir_mut(inode)?.is_changed() && state.fuse == Some(Fuse::DirSync) {
            state.crashed = true;
            return state.check_power();
        }
        state.mutate()?;
        state.counters.dir_syncs += 1;
        state.before_sync(path);
        if state.dir_mut(inode)?.sync() {
            state.sweep();
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
struct State {
    nodes: BTreeMap<u64, Node>,
    next_inode: u64,
    /// Counts restarts. Handles of an earlier incarnation are invalid.
    incarnation: u64,
    crashed: bool,
    fuse: Option<Fuse>,
    faults: Faults,
    /// A misdirected write that has no effect on reads yet.
    misdirected: Option<MisdirectedWrite>,
    counters: Counters,
    sampler: Option<images::Sampler>,
}

#[derive(Clone, Debug)]
enum Node {
    Dir(Dir),
    File(File),
}

impl Default for State {
    fn default() -> State {
        State {
            nodes: BTreeMap::from([(ROOT, Node::Dir(Dir::default()))]),
            next_inode: ROOT + 1,
            incarnation: 0,
            crashed: false,
            fuse: None,
            faults: Faults::default(),
            misdirected: None,
            counters: Counters::default(),
            sampler: None,
        }
    }
}

impl State {
    fn check_power(&self) -> io::Result<()> {
        if self.crashed { Err(io::Error::other("simulated crash")) } else { Ok(()) }
    }

    /// Called before every operation that changes the disk. If a power failure is armed for this operation, the
    /// power fails here.
    fn mutate(&mut self) -> io::Result<()> {
        match &mut self.fuse {
            Some(Fuse::Operations(0)) => self.crashed = true,
            Some(Fuse::Operations(left)) => *left -= 1,
            Some(Fuse::DirSync) | None => {}
        }
        self.check_power()
    }

    fn check_free_space(&mut self, inode: u64, len: u64) -> io::Result<()> {
        let old = self.file_mut(inode)?.len();
        match self.faults.capacity {
            Some(capacity) if len > old && self.used() + (len - old) > capacity => {
                Err(io::Error::new(io::ErrorKind::StorageFull, "simulated disk full"))
            }
            _ => Ok(()),
        }
    }

    fn used(&self) -> u64 {
        let files = self.nodes.values().filter_map(|node| if let Node::File(file) = node { Some(file) } else { None });
        files.map(|file| file.len()).sum()
    }

    fn find(&self, path: &str) -> io::Result<u64> {
        check_path(path)?;
        let mut inode = ROOT;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            inode = match &self.nodes[&inode] {
                Node::Dir(dir) => *dir.live.get(part).ok_or_else(|| error(io::ErrorKind::NotFound, path))?,
                Node::File(_) => return Err(error(io::ErrorKind::NotADirectory, path)),
            };
        }
        Ok(inode)
    }

    fn file_mut(&mut self, inode: u64) -> io::Result<&mut File> {
        match self.nodes.get_mut(&inode) {
            Some(Node::File(file)) => Ok(file),
            Some(Node::Dir(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn dir_mut(&mut self, inode: u64) -> io::Result<&mut Dir> {
        match self.nodes.get_mut(&inode) {
            Some(Node::Dir(dir)) => Ok(dir),
            _ => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    fn new_inode(&mut self, node: Node) -> u64 {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.nodes.insert(inode, node);
        inode
    }

    fn make_dirs(&mut self, path: &str) -> io::Result<u64> {
        let mut inode = ROOT;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            inode = match self.dir_mut(inode)?.live.get(part) {
                Some(existing) => *existing,
                None => {
                    let made = self.new_inode(Node::Dir(Dir::default()));
                    self.dir_mut(inode)?.link(part, made);
                    made
                }
            };
        }
        self.dir_mut(inode)?;
        Ok(inode)
    }

    fn walk(&self, inode: u64, path: &str, out: &mut Vec<String>) {
        match &self.nodes[&inode] {
            Node::File(_) => out.push(path.to_owned()),
            Node::Dir(dir) => {
                for (name, child) in &dir.live {
                    let below = if path.is_empty() { name.clone() } else { format!("{path}/{name}") };
                    self.walk(*child, &below, out);
                }
            }
        }
    }

    /// Deletes files and directories that have no name any more, neither a visible nor a durable nor a pending one.
    /// Files with open handles are kept.
    fn sweep(&mut self) {
        let mut reachable = BTreeSet::from([ROOT]);
        for node in self.nodes.values() {
            if let Node::Dir(dir) = node {
                reachable.extend(dir.live.values().chain(dir.durable.values()));
                reachable.extend(dir.pending.iter().filter_map(Change::inode));
            }
        }
        self.nodes
            .retain(|inode, node| reachable.contains(inode) || matches!(node, Node::File(file) if file.handles > 0));
    }

    fn crash(&mut self, loss: Loss, choose: &mut dyn FnMut(usize) -> usize) {
        for node in self.nodes.values_mut() {
            match node {
                Node::Dir(dir) => dir.crash(loss, choose),
                Node::File(file) => file.crash(loss, choose),
            }
        }
        self.sweep();
        self.misdirected = None;
        self.incarnation += 1;
        self.crashed = false;
        self.fuse = None;
    }
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

fn check_path(path: &str) -> io::Result<()> {
    if path.starts_with('/') || path.split('/').any(|part| part == "." || part == "..") || path.contains('\0') {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("path {path:?} leaves the disk")));
    }
    Ok(())
}

fn error(kind: io::ErrorKind, path: &str) -> io::Error {
    io::Error::new(kind, path.to_owned())
}

/// EIO, as the kernel returns it.
fn input_output_error() -> io::Error {
    io::Error::from_raw_os_error(5)
}
