//! The audit log's lines on their way to the file. No request waits for the disk: a thread writes what has gathered.
//!
//! Lines that cannot be written stay in memory, and are tried again. Only those that find no room there are lost. The
//! log then says how many.
//!
//! Ordinary lines, long lines and denials wait in one buffer, in order, but each kind has its own capacity. Denials
//! also have an [`Allowance`], which protects the history in the files.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_host::os::errno_text;
use parking_lot::{Condvar, Mutex};
use prometheus::IntCounter;
use tracing::{error, info};

use super::line::{BRIEF, FULL, Line};
use super::{Sender, Setup};
use crate::telemetry::allowance::Allowance;
use crate::telemetry::log_file::LogFile;

const GATHER: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(200);
const HUNG_AFTER: Duration = Duration::from_secs(2);
/// With so much waiting, the log counts as failing.
const WAITING_BYTES: usize = 4 << 20;
/// A log that refuses writes has this much room for the lines of those that are under way.
const RESERVE_BYTES: usize = 28 << 20;
/// The file is rotated only between two writes of about this size.
const WRITE_BYTES: usize = 128 << 10;
const LONG_LINE_BYTES: usize = 4 << 10;
/// The most that the denials of strangers may take at once, and likewise those of users. With a smaller history than
/// the default, it is less.
const DENIAL_BURST_BYTES: u64 = 2 << 20;
const DEFAULT_HISTORY_BYTES: u64 = 1_000 << 20;
/// An endless flood of denials takes this long to write as much as the rotated files hold.
const FLOOD_DAYS: u64 = 100;
/// The least time between two lines that count omitted denials.
const OMITTED_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Output(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    most_bytes: usize,
    /// Of strangers and of users.
    allowances: [Mutex<Allowance>; 2],
    lines_lost: IntCounter,
}

#[derive(Default)]
struct State {
    waiting: String,
    /// The parts of `waiting` that are not ordinary lines.
    long_bytes: usize,
    denial_bytes: usize,
    lost: u64,
    /// The denials without a line, and when they are to be reported.
    omitted: Option<(u64, Instant)>,
    /// When the current write began; `None` while the thread has no lines.
    writing_since: Option<Instant>,
    has_failed: bool,
    /// The thread ends when it has no more lines, or cannot write them.
    is_closed: bool,
}

impl Output {
    pub(super) fn start(setup: &Setup, lines_lost: IntCounter) -> Result<Output, String> {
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
        let history_bytes = match setup.rotation.max_bytes.saturating_mul(setup.rotation.max_backups) {
            0 => DEFAULT_HISTORY_BYTES,
            bytes => bytes,
        };
        let burst_bytes = DENIAL_BURST_BYTES.min(history_bytes / 4) as u32;
        let bytes_per_day = (history_bytes / FLOOD_DAYS).try_into().unwrap_or(u32::MAX);
        let allowances = [(); 2].map(|()| Mutex::new(Allowance::new(burst_bytes, bytes_per_day)));
        let output = Output(Arc::new(Shared {
            state: Mutex::default(),
            changed: Condvar::new(),
            most_bytes,
            allowances,
            lines_lost,
        }));
        let writer = output.clone();
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run(file, &path)).map_err(failed)?;
        Ok(output)
    }

    pub(super) fn push(&self, line: impl Fn(Line<'_>)) {
        let mut state = self.0.state.lock();
        if state.ordinary_bytes() >= self.0.most_bytes {
            return self.lose(&mut state);
        }
        let start = state.waiting.len();
        if start == 0 {
            self.0.changed.notify_all();
        }
        line(Line::begin(&mut state.waiting, FULL));
        let bytes = state.waiting.len() - start;
        if bytes <= LONG_LINE_BYTES {
            return;
        }
        if state.long_bytes < self.0.most_bytes {
            state.long_bytes += bytes;
            return;
        }
        state.waiting.truncate(start);
        // A file that works takes the brief line soon. Otherwise the capacity is kept for ordinary lines.
        if state.has_failed { self.lose(&mut state) } else { line(Line::begin(&mut state.waiting, BRIEF)) }
    }

    pub(super) fn push_denial(&self, sender: Sender<'_>, line: impl FnOnce(Line<'_>)) {
        let (allowance, mut text) = (&self.0.allowances[usize::from(sender.is_user)], String::new());
        if allowance.lock().allows(sender.name) {
            // Describing a large request takes time, so no lock is held.
            line(Line::begin(&mut text, BRIEF));
            allowance.lock().charge(sender.name, text.len());
        }
        let mut state = self.0.state.lock();
        let is_omitted = text.is_empty() || state.denial_bytes >= WAITING_BYTES;
        if state.waiting.is_empty() && !(is_omitted && state.omitted.is_some()) {
            self.0.changed.notify_all();
        }
        if is_omitted {
            state.omitted.get_or_insert_with(|| (0, Instant::now() + OMITTED_INTERVAL)).0 += 1;
        } else {
            state.denial_bytes += text.len();
            state.waiting.push_str(&text);
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        let mut state = self.0.state.lock();
        if !state.has_failed && state.writing_since.is_some_and(|since| since.elapsed() > HUNG_AFTER) {
            state.has_failed = true;
            error!("the audit log hangs; check its disk, or the reader of its pipe");
        }
        state.has_failed || state.ordinary_bytes() >= WAITING_BYTES || state.long_bytes >= RESERVE_BYTES / 2
    }

    pub(super) fn flush(&self) {
        self.0.state.lock().report_omitted();
        self.0.changed.notify_all();
        let is_busy = |state: &mut State| state.writing_since.is_some() || !state.waiting.is_empty();
        if self.0.changed.wait_while_for(&mut self.0.state.lock(), is_busy, 3 * RETRY).timed_out() {
            error!("the last lines of the audit log could not be written, and are lost");
        }
    }

    pub(super) fn close(&self) {
        self.0.state.lock().is_closed = true;
        self.0.changed.notify_all();
    }

    fn lose(&self, state: &mut State) {
        state.lost += 1;
        self.0.lines_lost.inc();
    }

    fn run(&self, mut file: LogFile, path: &str) {
        let mut lines = String::new();
        while self.take(&mut lines) {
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
                    Err(_) if self.0.state.lock().is_closed => return,
                    Err(_) if had_failed => std::thread::sleep(RETRY),
                    Err(error) => error!(path, error = errno_text(&error), "cannot write the audit log; retrying"),
                }
            }
        }
    }

    /// Waits for lines, and replaces those that were written by them. Returns `false` if none will come.
    fn take(&self, lines: &mut String) -> bool {
        lines.clear();
        lines.shrink_to(WAITING_BYTES / 4);
        let mut state = self.0.state.lock();
        (state.writing_since, state.has_failed) = (None, false);
        self.0.changed.notify_all();
        loop {
            match state.omitted {
                Some((_, due)) if due <= Instant::now() => state.report_omitted(),
                _ if !state.waiting.is_empty() => break,
                _ if state.is_closed => return false,
                Some((_, due)) => _ = self.0.changed.wait_until(&mut state, due),
                None => self.0.changed.wait(&mut state),
            }
        }
        self.0.changed.wait_for(&mut state, GATHER);
        std::mem::swap(lines, &mut state.waiting);
        (state.long_bytes, state.denial_bytes) = (0, 0);
        state.writing_since = Some(Instant::now());
        if state.lost > 0 {
            Line::begin(lines, FULL).count("lost_lines", std::mem::take(&mut state.lost));
        }
        true
    }
}

impl State {
    fn ordinary_bytes(&self) -> usize {
        self.waiting.len() - self.long_bytes - self.denial_bytes
    }

    fn report_omitted(&mut self) {
        if let Some((denials, _)) = self.omitted.take() {
            Line::begin(&mut self.waiting, FULL).count("omitted_denials", denials);
        }
    }
}
