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
use crate::mvcc::{self, Backend, Store, View};
use crate::ports::disk::Disk;

pub struct Snapshots {
    disk: Arc<dyn Disk>,
    store: mvcc::Options,
    /// The view that is sent to members that need entries which the log no longer has.
    kept: Mutex<Option<Arc<View>>>,
    /// Whether a [`Turn`] exists.
    is_taken: AtomicBool,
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
        Snapshots { disk, store, kept: Mutex::default(), is_taken: AtomicBool::new(false) }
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

    pub(super) fn keep(&self, view: Option<Arc<View>>) {
        *self.kept.lock() = view;
    }

    pub(super) fn install(&self, index: u64) -> Result<(Store, Backend), mvcc::OpenError> {
        snapshot::install(&self.disk, index, self.store)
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
        let meta =
            SnapshotMeta::of(&message).ok_or_else(|| io::Error::other("the message has no snapshot metadata"))?;
        snapshot::receive_with(&self.snapshots.disk, image, bytes, &meta, v2).map_err(io::Error::other)?;
        self.is_stored = true;
        Ok(Received { index: meta.index, message, turn: self })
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
