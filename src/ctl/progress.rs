//! Progress displays: [`Flow`] for transfers, [`Bar`] for the command `check`, and [`waiting`] for work of unknown
//! length. The bar looks like that of etcdctl. All displays are written to standard error, and only if standard error
//! is a terminal.

use std::future::Future;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockstep_host::golang::human_bytes;

use crate::say_error_bytes;

/// The time between two updates of a display.
pub const REFRESH: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct Bar {
    total: u64,
    current: AtomicU64,
    start: Instant,
}

impl Bar {
    pub fn new(total: u64) -> Bar {
        Bar { total, current: AtomicU64::new(0), start: Instant::now() }
    }

    pub fn add_one(&self) {
        self.current.fetch_add(1, Ordering::Relaxed);
    }

    pub fn draw(&self) {
        if !std::io::stderr().is_terminal() {
            return;
        }
        let current = self.current.load(Ordering::Relaxed);
        let speed = current as f64 / self.start.elapsed().as_secs_f64().max(0.001);
        let before = format!("{current} / {} ", self.total);
        let after = format!(" {:.2}% {speed:.0} p/s", current as f64 * 100.0 / self.total as f64);
        let columns = terminal_size(libc::STDERR_FILENO).map_or(0, |(columns, _)| columns);
        let bar = bar(columns.saturating_sub(before.len() + after.len()), current, self.total);
        say_error_bytes(format!("\r{before}{bar}{after}").as_bytes());
    }

    pub fn finish(&self) {
        self.draw();
        if std::io::stderr().is_terminal() {
            say_error_bytes(b"\n");
        }
    }
}

/// The display for a transfer whose length is known.
#[derive(Debug)]
pub struct Flow {
    total_bytes: u64,
    started: Instant,
    drawn: Option<Instant>,
    is_seen: bool,
}

impl Flow {
    pub fn new(total_bytes: u64) -> Flow {
        Flow { total_bytes, started: Instant::now(), drawn: None, is_seen: std::io::stderr().is_terminal() }
    }

    /// Shows that `bytes` bytes have been transferred so far. Redraws at most once per [`REFRESH`], and at the end.
    pub fn at(&mut self, bytes: u64) {
        let is_due = || self.drawn.is_none_or(|drawn| drawn.elapsed() >= REFRESH) || bytes >= self.total_bytes;
        if !self.is_seen || !is_due() {
            return;
        }
        self.drawn = Some(Instant::now());
        let (done, total) = (human_bytes(bytes), human_bytes(self.total_bytes));
        let rate = human_bytes((bytes as f64 / self.started.elapsed().as_secs_f64().max(0.001)) as u64);
        let percent = (bytes * 100).checked_div(self.total_bytes).unwrap_or(100).min(100);
        let full = "=".repeat(percent as usize * DOWNLOAD_COLUMNS / 100);
        let line = format!("\r[{full:DOWNLOAD_COLUMNS$}] {percent:3}% {done} / {total}, {rate}/s ");
        say_error_bytes(line.as_bytes());
    }

    pub fn finish(self) {
        if self.drawn.is_some() {
            say_error_bytes(b"\n");
        }
    }
}

/// Waits for `work`. If that takes longer than [`PATIENCE`], shows what is being done and for how long, until the work
/// is complete.
pub async fn waiting<T>(doing: &str, work: impl Future<Output = T>) -> T {
    tokio::pin!(work);
    if !std::io::stderr().is_terminal() {
        return work.await;
    }
    let started = Instant::now();
    let mut limit = PATIENCE;
    loop {
        if let Ok(done) = tokio::time::timeout(limit, &mut work).await {
            if limit != PATIENCE {
                // Erases the line.
                say_error_bytes(b"\r\x1b[K");
            }
            return done;
        }
        limit = REFRESH;
        say_error_bytes(format!("\r{doing}, {} s ", started.elapsed().as_secs()).as_bytes());
    }
}

/// Work that takes no longer than this needs no display.
const PATIENCE: Duration = Duration::from_secs(2);
const DOWNLOAD_COLUMNS: usize = 40;

fn bar(width: usize, current: u64, total: u64) -> String {
    let Some(width) = width.checked_sub(2) else { return String::new() };
    let full = ((current as f64 / total as f64 * width as f64).ceil() as usize).min(width);
    let done = match full {
        0 => String::new(),
        _ if full == width => "-".repeat(full),
        _ => "-".repeat(full - 1) + ">",
    };
    format!("[{done}{}]", "_".repeat(width - full))
}

/// Columns and rows of the terminal behind this file descriptor. `None` if it has no size.
pub fn terminal_size(fd: libc::c_int) -> Option<(usize, usize)> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the call writes to `size`, which stays valid during the call.
    let rc = unsafe { libc::ioctl(fd, libc::TIOCGWINSZ, &mut size) };
    (rc == 0 && size.ws_col > 0 && size.ws_row > 0).then(|| (size.ws_col.into(), size.ws_row.into()))
}

/// The display for work in several stages, on one line that is erased at the end.
#[derive(Debug)]
pub struct Stages {
    /// `None` if standard error is no terminal.
    draw_at: Option<Instant>,
    is_drawn: bool,
}

impl Default for Stages {
    fn default() -> Stages {
        Stages { draw_at: std::io::stderr().is_terminal().then(|| Instant::now() + 2 * REFRESH), is_drawn: false }
    }
}

impl Stages {
    pub fn share(&mut self, doing: &str, done: u64, total: u64) {
        let percent = (done * 100).checked_div(total).unwrap_or(100).min(100);
        let full = || "=".repeat(percent as usize * DOWNLOAD_COLUMNS / 100);
        self.draw(|| format!("[{:DOWNLOAD_COLUMNS$}] {percent:3}% {doing}", full()));
    }

    pub fn count(&mut self, what: &str, done: u64) {
        self.draw(|| format!("{done} {what}"));
    }

    /// Makes room for other output.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            say_error_bytes(b"\r\x1b[K");
        }
    }

    fn draw(&mut self, line: impl FnOnce() -> String) {
        if self.draw_at.is_some_and(|at| at <= Instant::now()) {
            (self.draw_at, self.is_drawn) = (Some(Instant::now() + REFRESH), true);
            say_error_bytes(format!("\r{}\x1b[K", line()).as_bytes());
        }
    }
}

impl Drop for Stages {
    fn drop(&mut self) {
        self.clear();
    }
}
