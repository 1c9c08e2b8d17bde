//! What the command of `lockstep-sim real --run` has printed. The lines are taken from the trace.

use crate::timeline::Timeline;
use crate::words::parse_time_us;

/// Follows the time in a line of the trace. `sim/lab/src/record.rs` writes it.
const PREFIX: &str = "command says: ";

pub(super) struct Printed<'a> {
    pub at_us: u64,
    pub text: &'a str,
    /// The number of its line in the trace.
    pub line: u64,
}

pub(super) fn printed(timeline: &Timeline) -> impl Iterator<Item = Printed<'_>> {
    (1..).zip(&timeline.lines).filter_map(|(line, text)| {
        let (seconds, rest) = text.trim_start().split_once(' ')?;
        let text = rest.strip_prefix(PREFIX)?;
        Some(Printed { at_us: parse_time_us(&format!("{seconds}s"))?, text, line })
    })
}
