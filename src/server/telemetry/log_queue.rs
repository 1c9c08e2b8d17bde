//! The lines that wait for one output of the log.
//!
//! An output can hang: a pipe that nobody reads, a file on a disk that does not answer, a journal that is overloaded.
//! So the thread that logs only appends to this queue, and a thread of the output writes. A full queue drops its
//! oldest lines, because the newest ones say why a process has ended.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// [`LogQueue::flush`] gives up on an output that has spent this long on one line.
const HUNG_AFTER: Duration = Duration::from_secs(1);

pub(super) struct LogQueue<T> {
    capacity_bytes: usize,
    state: Mutex<State<T>>,
    arrived: Condvar,
    written: Condvar,
}

/// The next line to write, and what was dropped before it.
pub(super) struct Next<T> {
    pub line: T,
    pub dropped: u64,
    /// Whether no other line waits.
    pub is_last: bool,
}

struct State<T> {
    /// Each line has its size in bytes.
    lines: VecDeque<(T, usize)>,
    bytes: usize,
    /// The lines that were dropped since the output took the last one.
    dropped: u64,
    pushed: u64,
    /// The first `finished` lines of all that were pushed are written or dropped.
    finished: u64,
    writing_since: Option<Instant>,
}

impl<T> LogQueue<T> {
    pub(super) fn new(capacity_bytes: usize) -> LogQueue<T> {
        let state = State { lines: VecDeque::new(), bytes: 0, dropped: 0, pushed: 0, finished: 0, writing_since: None };
        LogQueue { capacity_bytes, state: Mutex::new(state), arrived: Condvar::new(), written: Condvar::new() }
    }

    /// Appends a line, even one that exceeds the capacity by itself. Returns how many older lines were dropped for it.
    pub(super) fn push(&self, line: T, bytes: usize) -> u64 {
        let mut state = self.state.lock();
        let mut dropped = 0;
        while state.bytes + bytes > self.capacity_bytes && state.pop().is_some() {
            dropped += 1;
        }
        state.lines.push_back((line, bytes));
        state.bytes += bytes;
        state.dropped += dropped;
        state.pushed += 1;
        drop(state);
        self.arrived.notify_one();
        dropped
    }

    /// Waits for a line. The output's thread calls this when it has written the previous one.
    pub(super) fn next(&self) -> Next<T> {
        let mut state = self.state.lock();
        state.writing_since = None;
        state.finished = state.pushed - state.lines.len() as u64;
        self.written.notify_all();
        loop {
            if let Some(line) = state.pop() {
                state.writing_since = Some(Instant::now());
                return Next { line, dropped: std::mem::take(&mut state.dropped), is_last: state.lines.is_empty() };
            }
            self.arrived.wait(&mut state);
        }
    }

    /// Waits until the lines that were pushed so far are written, the output hangs, or the deadline has passed.
    pub(super) fn flush(&self, deadline: Instant) {
        let mut state = self.state.lock();
        let pushed = state.pushed;
        while state.finished < pushed {
            let now = Instant::now();
            let until = deadline.min(state.writing_since.unwrap_or(now) + HUNG_AFTER);
            if until <= now {
                return;
            }
            self.written.wait_until(&mut state, until);
        }
    }
}

impl<T> State<T> {
    fn pop(&mut self) -> Option<T> {
        let (line, bytes) = self.lines.pop_front()?;
        self.bytes -= bytes;
        Some(line)
    }
}
