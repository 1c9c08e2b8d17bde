//! Reads the store for a backup, on a thread that never touches the backup directory.
//!
//! A view pins pages: while it is held, the store's file cannot reuse the space of overwritten or compacted rows. The
//! thread that writes a backup can hang for good, so it must not hold the view. This thread holds it, and drops it when
//! a chunk is not taken in time.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use super::watchdog::Watchdog;
use crate::node::Node;
use crate::node::snapshots::export;

const CHUNK_BYTES: usize = 1 << 20;
/// While the store is read, the watchdog is told at this interval that the backup does not wait for the directory.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The bytes of one backup. Dropping this value releases the view.
pub(super) struct Source {
    pub bytes: u64,
    pub revision: i64,
    chunks: Receiver<Result<Vec<u8>, String>>,
    taken: Sender<()>,
    watchdog: Arc<Watchdog>,
}

struct ToChunks {
    chunks: Sender<Result<Vec<u8>, String>>,
    taken: Receiver<()>,
    limit: Duration,
    buffer: Vec<u8>,
}

impl Source {
    pub(super) fn open(node: Arc<Node>, watchdog: Arc<Watchdog>) -> Result<Source, String> {
        let ((to_head, head), (to_chunks, chunks), (taken, is_taken)) = (channel(), channel(), channel());
        let mut out = ToChunks { chunks: to_chunks, taken: is_taken, limit: watchdog.limit, buffer: Vec::new() };
        let read = move || {
            let export = match export(&node) {
                Ok(export) => export,
                Err(error) => return drop(to_head.send(Err(error.to_string()))),
            };
            let _ = to_head.send(Ok((export.bytes(), export.revision())));
            let written = export.write(&mut out).map_err(|error| error.to_string());
            let flushed = written.and_then(|out| out.flush().map_err(|error| error.to_string()));
            // An empty chunk is the end.
            let _ = out.chunks.send(flushed.map(|()| Vec::new()));
        };
        std::thread::Builder::new().name("backup-source".to_owned()).spawn(read).map_err(|error| error.to_string())?;
        let (bytes, revision) = receive(&head, &watchdog)?;
        Ok(Source { bytes, revision, chunks, taken, watchdog })
    }

    pub(super) fn write_to(self, out: &mut impl Write) -> Result<(), String> {
        loop {
            let chunk = receive(&self.chunks, &self.watchdog)?;
            if chunk.is_empty() {
                return Ok(());
            }
            let _ = self.taken.send(());
            out.write_all(&chunk).map_err(|error| error.to_string())?;
        }
    }
}

fn receive<T>(from: &Receiver<Result<T, String>>, watchdog: &Watchdog) -> Result<T, String> {
    loop {
        watchdog.progress();
        match from.recv_timeout(PROGRESS_INTERVAL) {
            Ok(message) => return message,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Err("reading the store has panicked".to_owned()),
        }
    }
}

impl Write for ToChunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let _ = self.chunks.send(Ok(std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES))));
        let gave_up = |_| io::Error::other(format!("abandoned after {}s without progress", self.limit.as_secs()));
        self.taken.recv_timeout(self.limit).map_err(gave_up)
    }
}
