//! The audit log's lines on their way to the file. No request waits for the disk: a thread writes what has gathered.
//!
//! Lines that cannot be written stay in memory, and are tried again. Only those that find no room there are lost. The
//! log then says how many.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_host::os::errno_text;
use parking_lot::{Condvar, Mutex};
use tracing::{error, info};

use super::Setup;
use super::line::Line;
use crate::telemetry::log_file::LogFile;
use crate::telemetry::metrics::METRICS;

const GATHER: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(200);
const HUNG_AFTER: Duration = Duration::from_secs(2);
/// With so much waiting, the log counts as failing.
const WAITING_BYTES: usize = 4 << 20;
/// A log that refuses writes has this much room for the lines of those that are under way.
const RESERVE_BYTES: usize = 28 << 20;
/// The file is rotated only between two writes of about this size.
const WRITE_BYTES: usize = 128 << 10;

#[derive(Clone)]
pub(super) struct Output(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    most_bytes: usize,
}

#[derive(Default)]
struct State {
    waiting: String,
    lost: u64,
    /// When the current write began; `None` while the thread has no lines.
    writing_since: Option<Instant>,
    has_failed: bool,
}

impl Output {
    pub(super) fn start(setup: &Setup) -> Result<Output, String> {
        let path = setup.path.clone();
        let failed =
            |error| format!("--audit-log {}: {}; name a file that this user may write", setup.path, errno_text(&error));
        // Something like /dev/stdout must not be renamed. Opening a pipe waits for its reader.
        let is_file = fs::symlink_metadata(&path).map_or(true, |found| found.is_file());
        let mut file = LogFile::unopened(&path, is_file.then_some(setup.rotation), false);
        if !fs::metadata(&path).is_ok_and(|found| found.file_type().is_fifo()) {
            file.write_lines(&mut "").map_err(failed)?;
        }
        let most_bytes = WAITING_BYTES + if setup.refuses { RESERVE_BYTES } else { 0 };
        let output = Output(Arc::new(Shared { state: Mutex::default(), changed: Condvar::new(), most_bytes }));
        let writer = output.clone();
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run(file, &path)).map_err(failed)?;
        Ok(output)
    }

    pub(super) fn push(&self, line: impl FnOnce(&mut String)) {
        let mut state = self.0.state.lock();
        if state.waiting.len() >= self.0.most_bytes {
            state.lost += 1;
            return METRICS.audit_lines_lost.inc();
        }
        if state.waiting.is_empty() {
            self.0.changed.notify_all();
        }
        line(&mut state.waiting);
    }

    pub(super) fn is_failing(&self) -> bool {
        let mut state = self.0.state.lock();
        if !state.has_failed && state.writing_since.is_some_and(|since| since.elapsed() > HUNG_AFTER) {
            state.has_failed = true;
            error!("the audit log hangs; check its disk, or the reader of its pipe");
        }
        state.has_failed || state.waiting.len() >= WAITING_BYTES
    }

    pub(super) fn flush(&self) {
        let is_busy = |state: &mut State| state.writing_since.is_some() || !state.waiting.is_empty();
        if self.0.changed.wait_while_for(&mut self.0.state.lock(), is_busy, 3 * RETRY).timed_out() {
            error!("the last lines of the audit log could not be written, and are lost");
        }
    }

    fn run(&self, mut file: LogFile, path: &str) {
        let mut lines = String::new();
        loop {
            self.take(&mut lines);
            let mut rest = lines.as_str();
            while !rest.is_empty() {
                let least = rest.floor_char_boundary(WRITE_BYTES);
                let length = rest[least..].find('\n').map_or(rest.len(), |end| least + end + 1);
                let mut part = &rest[..length];
                self.0.state.lock().writing_since = Some(Instant::now());
                let written = file.write_lines(&mut part);
                rest = &rest[length - part.len()..];
                let had_failed = std::mem::replace(&mut self.0.state.lock().has_failed, written.is_err());
                match written {
                    Ok(()) if had_failed => info!(path, "the audit log is written again"),
                    Ok(()) => {}
                    Err(_) if had_failed => std::thread::sleep(RETRY),
                    Err(error) => error!(path, error = errno_text(&error), "cannot write the audit log; retrying"),
                }
            }
        }
    }

    /// Waits for lines, and replaces those that were written by them.
    fn take(&self, lines: &mut String) {
        lines.clear();
        lines.shrink_to(WAITING_BYTES / 4);
        let mut state = self.0.state.lock();
        (state.writing_since, state.has_failed) = (None, false);
        self.0.changed.notify_all();
        self.0.changed.wait_while(&mut state, |state| state.waiting.is_empty());
        self.0.changed.wait_for(&mut state, GATHER);
        std::mem::swap(lines, &mut state.waiting);
        state.writing_since = Some(Instant::now());
        if state.lost > 0 {
            Line::begin(lines).lost(std::mem::take(&mut state.lost));
        }
    }
}
