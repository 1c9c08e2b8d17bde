//! Snapshots between members: keeps the view from which a snapshot is sent, and saves a snapshot that is received.
//!
//! Each snapshot is sent or received in chunks and on a separate thread. So a large store needs no more memory than
//! a small one, and does not delay other work. At most one snapshot is received at a time. The next one is accepted
//! only after consensus has installed or refused the previous one.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use lockstep_core::interop::ReadAt;
use lockstep_core::interop::store::{Error, Export, For};
use lockstep_core::interop::v2_store::V2Store;
use lockstep_core::member::boot::SNAP_DIR;
use lockstep_core::member::raft::SnapshotMeta;
use lockstep_core::member::snapshot;
use lockstep_core::mvcc::read::{Error as StoreError, Read};
use lockstep_core::mvcc::{self, Backend, Store, View};
use lockstep_core::ports::disk::{Disk, DiskFile, Open, read_with_retry};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::Node;
use crate::peer::Chunks;
use crate::telemetry::metrics::METRICS;

/// The size of a chunk of a snapshot that is being sent.
const CHUNK_BYTES: usize = 64 << 10;
/// How many chunks may wait until the peer transport sends them.
const CHUNKS: usize = 8;

/// Sends and receives the snapshots of one member.
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    store: mvcc::Options,
    /// The view that is sent as a snapshot to members that need entries which the log no longer has.
    kept: Mutex<Option<Arc<View>>>,
    /// Whether a snapshot is being received, or has been received and waits for consensus to install or refuse it.
    receiving: Mutex<bool>,
}

impl Snapshots {
    pub fn new(disk: Arc<dyn Disk>, store: mvcc::Options) -> Snapshots {
        Snapshots { disk, store, kept: Mutex::default(), receiving: Mutex::default() }
    }

    pub fn keep(&self, view: Arc<View>) {
        *self.kept.lock() = Some(view);
    }

    pub fn drop_kept(&self) {
        *self.kept.lock() = None;
    }

    /// The view of the snapshot at log index `index`, if it is still kept.
    fn view(&self, index: u64) -> Option<Arc<View>> {
        self.kept.lock().clone().filter(|view| view.applied_index() == index)
    }

    /// Reads the v2 store that goes with the snapshot at log index `index`.
    pub async fn v2_store(&self, index: u64) -> Result<V2Store, String> {
        let view = self.view(index).ok_or("the snapshot is no longer kept")?;
        let read = tokio::task::spawn_blocking(move || snapshot::v2_store(&view));
        read.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Starts a thread that writes the snapshot at log index `index`, and returns the stream of its chunks. Returns
    /// `None` if the view of this index is no longer kept.
    pub fn open(&self, index: u64) -> Option<Chunks> {
        let view = self.view(index)?;
        let (chunks, body) = mpsc::channel(CHUNKS);
        let write = move || {
            let mut out = ToChunks { chunks, buffer: Vec::with_capacity(CHUNK_BYTES) };
            let started = Instant::now();
            let written = snapshot::write(&view, &mut out).map_err(io::Error::other).and_then(|()| out.flush());
            match written {
                Ok(()) => METRICS.snapshot_seconds.observe(started.elapsed().as_secs_f64()),
                Err(error) => {
                    if error.kind() != io::ErrorKind::BrokenPipe {
                        warn!(%error, index, "failed to write a snapshot for a lagging member");
                    }
                    drop(out.chunks.blocking_send(Err(error)));
                }
            }
        };
        // If no thread can be started, this method returns `None`, and raft asks for the snapshot again.
        std::thread::Builder::new().name("snapshot".into()).spawn(write).ok()?;
        Some(body)
    }

    /// Receives a snapshot from a peer. `v2_store` is the JSON that came with it; it may be empty. When the snapshot's
    /// store is durable, `hand_over` passes the snapshot to consensus.
    ///
    /// This future is dropped if the sender goes away. So the blocking task does all that follows the transfer: it
    /// either hands the snapshot over, or allows the next one.
    pub async fn receive(
        self: &Arc<Snapshots>,
        meta: SnapshotMeta,
        v2_store: Bytes,
        body: Chunks,
        hand_over: impl FnOnce() + Send + 'static,
    ) -> Result<(), String> {
        if std::mem::replace(&mut *self.receiving.lock(), true) {
            return Err("another snapshot is being received".into());
        }
        let receiving = Receiving { snapshots: self.clone(), is_handed_over: false };
        let index = meta.index;
        let took = tokio::task::spawn_blocking(move || {
            receiving.snapshots.take(&meta, &v2_store, body)?;
            receiving.leave_to_consensus();
            hand_over();
            Ok(())
        });
        let took = took.await.unwrap_or_else(|error| Err(io::Error::other(error.to_string())));
        took.map_err(|error| format!("receiving the snapshot of entry {index}: {error}"))
    }

    /// Allows the next snapshot to be received. Call this when consensus has installed or refused the previous one.
    pub fn finish_receiving(&self) {
        *self.receiving.lock() = false;
    }

    pub fn install(&self, index: u64) -> Result<(Store, Backend), String> {
        snapshot::install(&self.disk, index, self.store)
            .map_err(|error| format!("installing the received snapshot of entry {index}: {error}"))
    }

    /// Removes a refused snapshot, on a thread of its own: consensus must not wait for the disk, and the backend
    /// thread may be waiting for the space that the snapshot takes.
    pub fn discard(self: &Arc<Snapshots>, index: u64) {
        let receiving = Receiving { snapshots: self.clone(), is_handed_over: false };
        let remove = move || {
            if let Err(error) = snapshot::discard(&*receiving.snapshots.disk, index) {
                warn!(%error, index, "failed to remove a refused snapshot");
            }
            drop(receiving);
        };
        if let Err(error) = std::thread::Builder::new().name("snapshot".into()).spawn(remove) {
            warn!(%error, index, "failed to remove a refused snapshot; the next start removes it");
        }
    }

    /// Saves the received database to a file, and then converts the file into a store. The conversion needs the
    /// complete file, because the pages of a database refer to each other in any order.
    fn take(&self, meta: &SnapshotMeta, v2_store: &[u8], mut body: Chunks) -> io::Result<()> {
        let started = Instant::now();
        let v2_store = (!v2_store.is_empty()).then(|| V2Store::read(v2_store)).transpose();
        let v2_store = v2_store.map_err(io::Error::other)?;
        let path = format!("{SNAP_DIR}/{:016x}.snap.db", meta.index);
        let spool = Spool { disk: &*self.disk, path: &path };
        let file = spool.create()?;
        let mut length = 0;
        while let Some(chunk) = body.blocking_recv() {
            let chunk = chunk?;
            file.write_at(length, &chunk)?;
            length += chunk.len() as u64;
        }
        info!(index = meta.index, bytes = length, "received and saved database snapshot");
        snapshot::receive_with(&self.disk, &Image(&*file), length, meta, v2_store).map_err(io::Error::other)?;
        METRICS.snapshot_save_seconds.observe(started.elapsed().as_secs_f64());
        Ok(())
    }
}

/// The turn of one snapshot. Dropping it allows the next snapshot, unless consensus has taken over.
struct Receiving {
    snapshots: Arc<Snapshots>,
    is_handed_over: bool,
}

impl Receiving {
    fn leave_to_consensus(mut self) {
        self.is_handed_over = true;
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        if !self.is_handed_over {
            self.snapshots.finish_receiving();
        }
    }
}

/// A temporary file. Dropping the `Spool` removes the file.
struct Spool<'a> {
    disk: &'a dyn Disk,
    path: &'a str,
}

impl Spool<'_> {
    fn create(&self) -> io::Result<Arc<dyn DiskFile>> {
        if self.disk.exists(self.path)? {
            self.disk.remove(self.path)?;
        }
        self.disk.open(self.path, Open::CreateNew)
    }
}

impl Drop for Spool<'_> {
    fn drop(&mut self) {
        let _ = self.disk.remove(self.path);
    }
}

struct Image<'a>(&'a dyn DiskFile);

impl ReadAt for Image<'_> {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        read_with_retry(self.0, offset, out)
    }
}

struct ToChunks {
    chunks: mpsc::Sender<io::Result<Bytes>>,
    buffer: Vec<u8>,
}

impl Write for ToChunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        let gone = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the receiver of the snapshot is gone");
        if chunk.is_empty() { Ok(()) } else { self.chunks.blocking_send(Ok(chunk.into())).map_err(gone) }
    }
}

/// Prepares an export of the store for a client or a backup. If a compaction has meanwhile removed something that
/// the view needs, the export is prepared again from a newer view.
pub(crate) fn export(node: &Node) -> Result<Export, Error> {
    let mut view = node.local_view();
    loop {
        match Export::new(view.clone(), For::Restore) {
            Err(Error::Store(StoreError::Overtaken)) => {
                let fresh = node.local_view();
                if Arc::ptr_eq(&fresh, &view) || fresh.rev() <= view.rev() {
                    return Err(StoreError::Overtaken.into());
                }
                view = fresh;
            }
            made => return made,
        }
    }
}
