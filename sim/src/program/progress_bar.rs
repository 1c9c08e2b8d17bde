//! A progress bar on stderr, drawn only on a terminal.

use std::io::Write;
use std::time::{Duration, Instant};

const BAR_COLUMNS: u64 = 30;
const REDRAW: Duration = Duration::from_millis(100);

pub struct Progress {
    /// The time at which the bar was created; `None` if stderr is not a terminal, so that no bar is drawn.
    begun: Option<Instant>,
    total: u64,
    drawn: Option<Instant>,
}

impl Progress {
    pub fn new(terminal: bool, total: u64) -> Progress {
        Progress { begun: terminal.then(Instant::now), total, drawn: None }
    }

    /// Redraws the bar; `done` is the number of finished seeds.
    pub fn show(&mut self, err: &mut dyn Write, done: u64, note: &str) {
        let Some(begun) = self.begun else { return };
        if self.drawn.is_some_and(|drawn| drawn.elapsed() < REDRAW) {
            return;
        }
        self.drawn = Some(Instant::now());
        let filled = (done * BAR_COLUMNS).checked_div(self.total).unwrap_or(0).min(BAR_COLUMNS) as usize;
        let bar = "#".repeat(filled) + &"-".repeat(BAR_COLUMNS as usize - filled);
        let elapsed_s = begun.elapsed().as_secs_f64();
        let left = match done {
            0 => String::new(),
            _ => format!(", {:.0} s left", elapsed_s / done as f64 * self.total.saturating_sub(done) as f64),
        };
        // An error of stderr is ignored, because there is no other place to report it.
        let _ = write!(err, "\r\x1b[K[{bar}] {done}/{}{left}{note}", self.total);
        let _ = err.flush();
    }

    /// Removes the bar, so that other output can be printed.
    pub fn clear(&mut self, err: &mut dyn Write) {
        if self.drawn.take().is_some() {
            let _ = write!(err, "\r\x1b[K");
            let _ = err.flush();
        }
    }
}
