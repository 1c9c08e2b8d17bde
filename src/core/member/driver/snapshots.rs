//! The state of snapshots between members: the view from which one is sent, and whose turn it is to be received.
//!
//! At most one snapshot is received at a time. Its [`Turn`] travels with it: from the transfer to consensus, and from
//! there to the job that removes it, if it is refused. Wherever the turn is dropped, the next snapshot may come.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lockstep_proto::raftpb::Message;
use parking_lot::Mutex;

use crate::interop::ReadAt;
use crate::interop::v2_store::V2Store;
use crate::member::raft::SnapshotMeta;
use crate::member::snapshot;
use crate::mvcc::read::{Read, Revision};
use crate::mvcc::transfer::{Failure, Receiver};
use crate::mvcc::{self, Backend, Store, View};
use crate::ports::disk::Disk;

pub struct Snapshots {
    disk: Arc<dyn Disk>,
    store: mvcc::Options,
    /// The view that is sent to members that need entries which the log no longer has.
    kept: Mutex<Option<Arc<View>>>,
    /// Whether a [`Turn`] exists.
    is_taken: AtomicBool,
    /// What a broken transfer has left. Only the owner of the turn takes it.
    partial: Mutex<Option<Receiver>>,
}

/// The right of one snapshot to be received.
pub struct Turn {
    snapshots: Arc<Snapshots>,
    is_stored: bool,
}

/// A snapshot whose store is complete and durable, in a file of its own.
pub struct Received {
    pub(super) index: u64,
    pub(super) message: Box<Message>,
    pub(super) turn: Turn,
}

/// A received snapshot that consensus has refused.
pub struct Refused {
    pub index: u64,
    turn: Turn,
}

impl Snapshots {
    pub fn new(disk: Arc<dyn Disk>, store: mvcc::Options) -> Snapshots {
        Snapshots { disk, store, kept: Mutex::default(), is_taken: AtomicBool::new(false), partial: Mutex::default() }
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The view of the snapshot at this log index, if it is still kept.
    pub fn view(&self, index: u64) -> Option<Arc<View>> {
        self.kept.lock().clone().filter(|view| view.applied_index() == index)
    }

    /// Call this when a snapshot begins to arrive. Returns `None` while it is the turn of another one.
    pub fn take_turn(self: &Arc<Snapshots>) -> Option<Turn> {
        let was_taken = self.is_taken.swap(true, Ordering::AcqRel);
        (!was_taken).then(|| Turn { snapshots: self.clone(), is_stored: false })
    }

    /// The revision from which the next transfer has to send rows. `None` while it is the turn of another one.
    pub fn wanted(&self) -> Option<Revision> {
        let wanted = || self.partial.lock().as_ref().map(Receiver::wanted).unwrap_or_default();
        (!self.is_taken.load(Ordering::Acquire)).then(wanted)
    }

    /// Removes what a broken transfer has left, unless another one is under way.
    pub(super) fn drop_partial(self: &Arc<Snapshots>) {
        let has_partial = self.partial.lock().is_some();
        if has_partial && let Some(turn) = self.take_turn() {
            drop(turn.partial());
        }
    }

    pub(super) fn keep(&self, view: Option<Arc<View>>) {
        *self.kept.lock() = view;
    }

    pub(super) fn install(&self, index: u64, former: &Backend) -> Result<(Store, Backend), mvcc::OpenError> {
        snapshot::install(&*self.disk, index, former, self.store)
    }
}

impl Turn {
    /// Converts the database of `bytes` bytes that came with a `MsgSnap` into a store. `v2` is the v2 store that an
    /// etcd sends beside it. The result is for consensus.
    pub fn store(
        mut self,
        message: Box<Message>,
        image: &dyn ReadAt,
        bytes: u64,
        v2: Option<V2Store>,
    ) -> io::Result<Received> {
        let meta = meta_of(&message)?;
        drop(self.partial());
        snapshot::receive_with(&self.snapshots.disk, image, bytes, &meta, v2).map_err(io::Error::other)?;
        self.is_stored = true;
        Ok(Received { index: meta.index, message, turn: self })
    }

    /// Like [`Turn::store`], for a [transfer](mvcc::transfer). If that breaks off, its rows stay for the next one.
    pub fn transfer(mut self, message: Box<Message>, body: &mut dyn io::Read) -> io::Result<Received> {
        let (meta, disk) = (meta_of(&message)?, &self.snapshots.disk);
        let receiver = self.partial().map_or_else(|| Receiver::create(disk, &snapshot::path(meta.index)), Ok);
        let mut receiver = receiver.map_err(io::Error::other)?;
        match receiver.read(body) {
            Ok(entries) => snapshot::complete(&**disk, receiver.into_loader(), entries, &meta)?,
            Err(failure) => {
                if let Failure::Broken(_) = failure {
                    *self.snapshots.partial.lock() = Some(receiver);
                }
                return Err(io::Error::other(failure));
            }
        }
        self.is_stored = true;
        Ok(Received { index: meta.index, message, turn: self })
    }

    fn partial(&self) -> Option<Receiver> {
        self.snapshots.partial.lock().take()
    }

    pub(super) fn refused(self, index: u64) -> Refused {
        Refused { index, turn: self }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.is_stored || !mutation!(SnapshotTurnKept) {
            self.snapshots.is_taken.store(false, Ordering::Release);
        }
    }
}

impl Refused {
    /// Removes the snapshot's file. If that fails, the next start removes it.
    pub fn remove(self) -> io::Result<()> {
        snapshot::discard(&*self.turn.snapshots.disk, self.index)
    }
}

/// For a replica, whose store `own` may be the last copy of writes that the voters have lost. Removes a snapshot that
/// lacks such writes, and returns `None`: the replica must stop. `commit` is the commit index of its log.
pub fn unless_diverged(received: Received, own: &View, commit: u64) -> io::Result<Option<Received>> {
    let Snapshots { disk, store, .. } = &*received.turn.snapshots;
    let may_follow = match own.applied_index() {
        applied if applied.max(commit) >= received.index => Ok(true),
        applied if applied < commit => Err(io::Error::other("this replica is still applying its own log")),
        _ if own.rev() <= 1 => Ok(true),
        _ => Store::open_lazily(disk.clone(), &snapshot::path(received.index), *store)
            // An unreadable row proves nothing, and the snapshot repairs it.
            .map(|(store, _backend)| store.view().may_follow(own).unwrap_or(true))
            .map_err(io::Error::other),
    };
    if !matches!(may_follow, Ok(true)) {
        // If this fails, the next start removes the file.
        let _ = snapshot::discard(&**disk, received.index);
    }
    Ok(may_follow?.then_some(received))
}

fn meta_of(message: &Message) -> io::Result<SnapshotMeta> {
    SnapshotMeta::of(message).ok_or_else(|| io::Error::other("the message has no snapshot metadata"))
}
