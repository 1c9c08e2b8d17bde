//! `Maintenance.Snapshot`: sends a view of the store as an etcd database with its digest, in blobs of the same size
//! as etcd's.
//!
//! A separate thread produces the snapshot while it is sent, so only a few blobs are in memory. The store still
//! accepts writes, but its file may grow, because it cannot reuse the pages that the view pins. So the snapshot is
//! canceled if the client does not read [`LEAST_BYTES_PER_S`] on average, after a grace period of [`ALLOWANCE`]. (A
//! snapshot that is first copied to the disk would pin nothing while it is sent, but might take disk space that the
//! member needs.)

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep_core::interop::snapshot::DIGEST_BYTES;
use lockstep_core::interop::store::Error;
use lockstep_core::member::membership::version::Version;
use lockstep_proto::etcdserverpb::SnapshotResponse;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout_at;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::{info, warn};

use super::{damage, store_status, too_many_requests};
use crate::node::snapshots::export;
use crate::node::{Clearance, Node};

/// The size of a blob, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// The capacity of each of the two channels: from the thread that writes the snapshot to [`pass_on`], and from
/// [`pass_on`] to the client.
const BLOBS: usize = 32;
/// So many blobs are handed over together, because each hand-over may wake a thread.
const BATCH_BLOBS: usize = 16;
const LEAST_BYTES_PER_S: u64 = 64 << 10;
const ALLOWANCE: Duration = Duration::from_secs(60);
/// The maximum number of concurrent snapshots. Each of them takes a thread and holds a view.
const MAX_CONCURRENT: usize = 4;

type Blob = Result<SnapshotResponse, Status>;

pub(super) type SnapshotStream = ReceiverStream<Blob>;

/// Sends snapshots, and limits their number.
pub(super) struct Snapshots {
    permits: Arc<Semaphore>,
}

impl Default for Snapshots {
    fn default() -> Snapshots {
        Snapshots { permits: Arc::new(Semaphore::new(MAX_CONCURRENT)) }
    }
}

impl Snapshots {
    /// Starts to send a snapshot of the newest view.
    pub(super) fn send(&self, node: &Arc<Node>, _: Clearance) -> Result<SnapshotStream, Status> {
        let permit = self.permits.clone().try_acquire_owned().map_err(|_| too_many_requests())?;
        let (written, blobs) = mpsc::channel(BLOBS);
        let (sent, stream) = mpsc::channel(BLOBS);
        let node = node.clone();
        let runtime = Handle::current();
        let work = move || write(&node, permit, written, runtime);
        std::thread::Builder::new().name("snapshot".into()).spawn(work).map_err(|e| {
            Status::resource_exhausted(format!("failed to start the thread that writes the snapshot: {e}"))
        })?;
        tokio::spawn(pass_on(blobs, sent));
        Ok(ReceiverStream::new(stream))
    }
}

/// Passes the blobs on to the client, and cancels the snapshot if the client reads too slowly. The thread that
/// writes the snapshot then ends, and releases the view.
pub async fn pass_on(mut blobs: mpsc::Receiver<Blob>, client: mpsc::Sender<Blob>) {
    let started = tokio::time::Instant::now();
    let mut bytes = 0;
    while let Some(blob) = blobs.recv().await {
        bytes += blob.as_ref().map_or(0, |blob| blob.blob.len() as u64);
        let until = started + ALLOWANCE + Duration::from_secs(bytes / LEAST_BYTES_PER_S);
        match timeout_at(until, client.send(blob)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                drop(blobs);
                warn!(bytes, took = ?started.elapsed(), "canceled a snapshot because its client reads too slowly");
                let text = format!(
                    "lockstep: snapshot canceled, the client read less than {LEAST_BYTES_PER_S} bytes per second"
                );
                // This waits while the stream's buffer is full: until the client reads on, or the connection
                // closes.
                let _ = client.send(Err(Status::deadline_exceeded(text))).await;
                return;
            }
        }
    }
}

fn write(node: &Node, _permit: OwnedSemaphorePermit, out: mpsc::Sender<Blob>, runtime: Handle) {
    let started = Instant::now();
    let written = export(node).and_then(|export| {
        let total_bytes = export.bytes() - DIGEST_BYTES as u64;
        info!("total-bytes" = total_bytes, "sending database snapshot to client");
        // The storage of an etcd up to 3.5 does not record its version.
        let version = Some(node.membership().storage_version()).filter(|version| *version > Version::OLDEST_PEER);
        let version = version.map(|version| version.to_string()).unwrap_or_default();
        let mut blobs = Blobs { version, out: &out, left: total_bytes, buffer: Vec::new(), runtime };
        export.write(&mut blobs)?;
        blobs.flush()?;
        Ok(total_bytes)
    });
    match written {
        Ok(bytes) => {
            node.telemetry.metrics.snapshot_seconds.observe(started.elapsed().as_secs_f64());
            info!("total-bytes" = bytes, took = ?started.elapsed(), "sent database snapshot to client");
        }
        Err(_) if out.is_closed() => info!(took = ?started.elapsed(), "the client disconnected during a snapshot"),
        Err(error) => {
            warn!(%error, "failed to send database snapshot to client");
            let status = match error {
                Error::Store(error) => damage::for_root(store_status(error)),
                error => Status::internal(error.to_string()),
            };
            let _ = out.blocking_send(Err(status));
        }
    }
}

/// Splits the output into blobs. No blob has bytes of both the database and its digest.
struct Blobs<'a> {
    /// The version of the storage.
    version: String,
    out: &'a mpsc::Sender<Blob>,
    /// How many bytes of the database have not been sent yet.
    left: u64,
    buffer: Vec<u8>,
    runtime: Handle,
}

impl Write for Blobs<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut capacity = BATCH_BLOBS * BLOB_BYTES - self.buffer.len();
        if self.left > 0 {
            capacity = capacity.min(self.left as usize - self.buffer.len());
        }
        let taken = capacity.min(bytes.len());
        self.buffer.reserve_exact(capacity);
        self.buffer.extend_from_slice(&bytes[..taken]);
        if taken == capacity {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut batch = Bytes::from(std::mem::take(&mut self.buffer));
        let places = self.runtime.block_on(self.out.reserve_many(batch.len().div_ceil(BLOB_BYTES)));
        for place in places.map_err(|_| io::ErrorKind::BrokenPipe)? {
            let blob = batch.split_to(batch.len().min(BLOB_BYTES));
            self.left = self.left.saturating_sub(blob.len() as u64);
            let version = self.version.clone();
            // etcd sends no header here.
            place.send(Ok(SnapshotResponse { header: None, remaining_bytes: self.left, blob, version }));
        }
        Ok(())
    }
}
