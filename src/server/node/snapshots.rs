//! Transfers of snapshots between members: writes the one that is sent, and saves one that is received.
//!
//! Each snapshot is sent or received in chunks and on a separate thread. So a large store needs no more memory than
//! a small one, and does not delay other work.

use std::io::{self, Read as _, Write};
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, Bytes};
use lockstep_core::interop::ReadAt;
use lockstep_core::interop::store::{Error, Export, For};
use lockstep_core::interop::v2_store::V2Store;
use lockstep_core::member::boot::SNAP_DIR;
use lockstep_core::member::driver::{self, Received, Turn};
use lockstep_core::member::raft::SnapshotMeta;
use lockstep_core::member::snapshot;
use lockstep_core::mvcc::read::{Error as StoreError, Read, Revision};
use lockstep_core::mvcc::transfer;
use lockstep_core::ports::disk::{Disk, DiskFile, Open, read_with_retry};
use lockstep_proto::raftpb::Message;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::{Clearance, Node};
use crate::peer::Chunks;
use crate::telemetry::metrics::Metrics;

/// The size of a chunk of a snapshot that is being sent.
const CHUNK_BYTES: usize = 64 << 10;
/// How many chunks may wait until the peer transport sends them.
const CHUNKS: usize = 8;

/// Sends and receives the snapshots of one member.
pub(crate) struct Snapshots {
    pub driver: Arc<driver::Snapshots>,
    pub metrics: Arc<Metrics>,
}

impl Snapshots {
    /// Reads the v2 store that goes with the snapshot at log index `index`.
    pub(crate) async fn v2_store(&self, index: u64) -> Result<V2Store, String> {
        let view = self.driver.view(index).ok_or("the snapshot is no longer kept")?;
        let read = tokio::task::spawn_blocking(move || snapshot::v2_store(&view));
        read.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Starts a thread that writes the snapshot at log index `index`, and returns the stream of its chunks. Returns
    /// `None` if its view is no longer kept. With `from` it is a [`transfer`], otherwise an etcd database.
    pub(crate) fn open(&self, index: u64, from: Option<Revision>) -> Option<Chunks> {
        let view = self.driver.view(index)?;
        let metrics = self.metrics.clone();
        // If no thread can be started, raft asks for the snapshot again.
        stream(move |out| {
            let started = Instant::now();
            match from {
                Some(from) => lockstep_core::mvcc::transfer::send(&view, from, out)?,
                None => snapshot::write(&view, out).map_err(io::Error::other)?,
            }
            out.flush().inspect(|()| metrics.snapshot_seconds.observe(started.elapsed().as_secs_f64()))
        })
    }

    /// Receives a snapshot from a peer. When the snapshot's store is durable, `hand_over` passes it to consensus.
    ///
    /// This future is dropped if the sender goes away. So the blocking task has the snapshot's turn, and does all that
    /// follows the transfer.
    pub(crate) async fn receive(
        &self,
        message: Message,
        body: Chunks,
        hand_over: impl FnOnce(Received) -> io::Result<()> + Send + 'static,
    ) -> Result<(), String> {
        let index = SnapshotMeta::of(&message).ok_or("the message has no snapshot metadata")?.index;
        let turn = self.driver.take_turn().ok_or("another snapshot is being received")?;
        let disk = self.driver.disk().clone();
        let metrics = self.metrics.clone();
        let took =
            tokio::task::spawn_blocking(move || take(&*disk, &metrics, turn, index, message, body).and_then(hand_over));
        let took = took.await.unwrap_or_else(|error| Err(io::Error::other(error.to_string())));
        took.map_err(|error| format!("receiving the snapshot of entry {index}: {error}"))
    }
}

/// Starts a thread that writes a snapshot, and returns its chunks. `None` if no thread can be started.
pub(crate) fn stream(write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Option<Chunks> {
    let (chunks, body) = mpsc::channel(CHUNKS);
    let write = move || {
        let mut out = ToChunks { chunks, buffer: Vec::with_capacity(CHUNK_BYTES) };
        if let Err(error) = write(&mut out).and_then(|()| out.flush()) {
            if error.kind() != io::ErrorKind::BrokenPipe {
                warn!(%error, "failed to write a snapshot for a lagging member");
            }
            drop(out.chunks.blocking_send(Err(error)));
        }
    };
    std::thread::Builder::new().name("snapshot".into()).spawn(write).ok().map(|_| body)
}

/// Stores a body of either kind.
fn take(
    disk: &dyn Disk,
    metrics: &Metrics,
    turn: Turn,
    index: u64,
    message: Message,
    chunks: Chunks,
) -> io::Result<Received> {
    let (started, mut rest, mut start) = (Instant::now(), FromChunks::new(chunks), Vec::new());
    rest.by_ref().take(transfer::MAGIC.len() as u64).read_to_end(&mut start)?;
    let mut body = io::Read::chain(&start[..], &mut rest);
    let received = match start == transfer::MAGIC {
        true => turn.transfer(Box::new(message), &mut body)?,
        false => convert(disk, turn, index, message, &mut body)?,
    };
    crate::pool::heap::release();
    info!(index, bytes = rest.bytes, "received and saved database snapshot");
    metrics.snapshot_save_seconds.observe(started.elapsed().as_secs_f64());
    Ok(received)
}

/// Saves the received database to a file, and then converts the file into a store. The conversion needs the complete
/// file, because the pages of a database refer to each other in any order.
fn convert(
    disk: &dyn Disk,
    turn: Turn,
    index: u64,
    mut message: Message,
    body: &mut dyn io::Read,
) -> io::Result<Received> {
    // The data is the JSON of the v2 store, if there is any. Consensus handles only the metadata.
    let v2_store = message.snapshot.as_mut().and_then(|snapshot| snapshot.data.take()).unwrap_or_default();
    let v2_store = (!v2_store.is_empty()).then(|| V2Store::read(&v2_store)).transpose();
    let v2_store = v2_store.map_err(io::Error::other)?;
    let path = format!("{SNAP_DIR}/{index:016x}.snap.db");
    let spool = Spool { disk, path: &path };
    let file = spool.create()?;
    let (mut length, mut chunk) = (0, vec![0; CHUNK_BYTES]);
    while let read @ 1.. = body.read(&mut chunk)? {
        file.write_at(length, &chunk[..read])?;
        length += read as u64;
    }
    turn.store(Box::new(message), &Image(&*file), length, v2_store)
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

pub(crate) struct FromChunks {
    chunks: Chunks,
    /// What is left of the last chunk.
    chunk: Bytes,
    bytes: u64,
}

impl FromChunks {
    pub(crate) fn new(chunks: Chunks) -> FromChunks {
        FromChunks { chunks, chunk: Bytes::new(), bytes: 0 }
    }
}

impl io::Read for FromChunks {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.chunk = chunk?;
            self.bytes += self.chunk.len() as u64;
        }
        (&mut self.chunk).reader().read(out)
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
    let mut view = node.newest(Clearance::MEMBER);
    loop {
        match Export::new(view.clone(), For::Restore) {
            Err(Error::Store(StoreError::Overtaken)) => {
                let fresh = node.newest(Clearance::MEMBER);
                if Arc::ptr_eq(&fresh, &view) || fresh.rev() <= view.rev() {
                    return Err(StoreError::Overtaken.into());
                }
                view = fresh;
            }
            made => return made,
        }
    }
}
