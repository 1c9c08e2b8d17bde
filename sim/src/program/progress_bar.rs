//! A progress bar on stderr, drawn only on a terminal.

use std::time::Instant;

use indicatif::{ProgressBar, ProgressStyle};

pub struct Progress {
    /// `None` if stderr is not a terminal.
    begun: Option<Instant>,
    total: u64,
    bar: Option<ProgressBar>,
}

impl Progress {
    pub fn new(terminal: bool, total: u64) -> Progress {
        Progress { begun: terminal.then(Instant::now), total, bar: None }
    }

    /// `done` is the number of finished seeds.
    pub fn show(&mut self, done: u64, note: &str) {
        let Some(begun) = self.begun else { return };
        let bar = self.bar.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("[{bar:30}] {pos}/{len} in {elapsed}{msg}").expect("a template");
            ProgressBar::new(self.total).with_style(style.progress_chars("#-")).with_elapsed(begun.elapsed())
        });
        bar.set_position(done);
        bar.set_message(note.to_owned());
    }

    /// Removes the bar, so that other output can be printed.
    pub fn clear(&mut self) {
        self.bar = None;
    }
}
