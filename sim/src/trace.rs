//! The trace: one line per event. The SHA-256 of its text identifies the run.
//!
//! Two runs with equal hashes did exactly the same. If one seed gives different hashes on two machines, or in two
//! builds of the same code, the simulator or a member depends on something outside of the simulation.

use std::fmt::{self, Write};

use sha2::{Digest, Sha256};

use crate::profiler::{self, Part};

/// The number of lines that [`Trace::tail`] returns.
const TAIL: usize = 120;

#[derive(Debug, Default)]
pub struct Trace {
    text: String,
    lines: u64,
    is_off: bool,
}

impl Trace {
    /// A trace that `is_off` only counts its lines.
    pub(crate) fn new(is_off: bool) -> Trace {
        Trace { is_off, ..Trace::default() }
    }

    /// A part of a line that is costly to make.
    pub(crate) fn words(&self, make: impl FnOnce() -> String) -> String {
        if self.is_off { String::new() } else { make() }
    }

    /// Appends a line like `   1.250000 what`, which begins with the time in seconds. Returns the number of the
    /// line, counted from 1.
    pub fn line(&mut self, now_us: u64, what: fmt::Arguments<'_>) -> u64 {
        let _inside = profiler::inside(Part::Trace);
        let (s, us) = (now_us / 1_000_000, now_us % 1_000_000);
        if !self.is_off {
            writeln!(self.text, "{s:>4}.{us:06} {what}").expect("writing to a string cannot fail");
        }
        self.lines += 1;
        self.lines
    }

    pub fn lines(&self) -> u64 {
        self.lines
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn into_text(self) -> String {
        self.text
    }

    pub fn tail(&self) -> String {
        let from = self.text.trim_end().rmatch_indices('\n').nth(TAIL - 1).map_or(0, |(position, _)| position + 1);
        self.text[from..].to_owned()
    }

    pub fn hash(&self) -> String {
        let _inside = profiler::inside(Part::Trace);
        Sha256::digest(self.text.as_bytes()).iter().fold(String::new(), |mut hex, byte| {
            write!(hex, "{byte:02x}").expect("writing to a string cannot fail");
            hex
        })
    }
}
