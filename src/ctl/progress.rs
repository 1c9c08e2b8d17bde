//! Progress displays on standard error, if that is a terminal. Each is erased when it is dropped.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

/// The time between two updates of a display.
pub(crate) const REFRESH: Duration = Duration::from_millis(200);
/// Work that takes no longer than this needs no display.
const PATIENCE: Duration = Duration::from_secs(2);

/// The display for a transfer whose length is known.
#[derive(Debug)]
pub(crate) struct Flow(ProgressBar);

/// The display for work in several stages, on one line.
#[derive(Debug)]
pub(crate) struct Stages {
    bar: Option<ProgressBar>,
    draw_at: Instant,
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("a valid template").progress_chars("=> ")
}

/// A bar for so many steps.
pub(crate) fn bar(total: u64) -> ProgressBar {
    let style = style("{pos} / {len} [{wide_bar}] {percent}%");
    ProgressBar::new(total).with_style(style)
}

/// Waits for `work`. If that takes longer than [`PATIENCE`], shows what is being done and for how long.
pub(crate) async fn waiting<T>(doing: &str, work: impl Future<Output = T>) -> T {
    tokio::pin!(work);
    let (started, mut stages, mut limit) = (Instant::now(), Stages::default(), PATIENCE);
    loop {
        if let Ok(done) = tokio::time::timeout(std::mem::replace(&mut limit, REFRESH), &mut work).await {
            return done;
        }
        stages.draw("{msg}", 0, || format!("{doing}, {} s", started.elapsed().as_secs()));
    }
}

impl Flow {
    pub(crate) fn new(total_bytes: u64) -> Flow {
        let style = style("[{bar:40}] {percent:>3}% {decimal_bytes} / {decimal_total_bytes}, {decimal_bytes_per_sec}");
        Flow(bar(total_bytes).with_style(style))
    }

    pub(crate) fn at(&mut self, bytes: u64) {
        self.0.set_position(bytes);
    }

    /// Makes room for other output.
    pub(crate) fn finish(self) {
        self.0.finish_and_clear();
    }
}

impl Default for Stages {
    fn default() -> Stages {
        Stages { bar: None, draw_at: Instant::now() + 2 * REFRESH }
    }
}

impl Stages {
    pub(crate) fn share(&mut self, doing: &str, done: u64, total: u64) {
        let percent = (done * 100).checked_div(total).unwrap_or(100);
        self.draw("[{bar:40}] {percent:>3}% {msg}", percent, || doing.to_owned());
    }

    pub(crate) fn count(&mut self, what: &str, done: u64) {
        self.draw("{msg}", 0, || format!("{done} {what}"));
    }

    /// Makes room for other output.
    pub(crate) fn clear(&mut self) {
        self.bar = None;
    }

    fn draw(&mut self, template: &str, percent: u64, message: impl FnOnce() -> String) {
        if self.draw_at <= Instant::now() {
            self.draw_at = Instant::now() + REFRESH;
            self.clear();
            let bar = ProgressBar::new(100).with_style(style(template)).with_position(percent).with_message(message());
            self.bar.insert(bar).tick();
        }
    }
}
