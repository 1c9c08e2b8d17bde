//! Asks before a command changes what it has shown.

use std::io::{BufRead, IsTerminal};

use crate::flags::{Flag, Flags, Kind, flag, flag_short};
use crate::{Failure, code, say_error_bytes};

pub(super) const DRY_RUN: Flag = flag("dry-run", Kind::Bool, "false", "show the plan, and change nothing");
pub(super) const YES: Flag = flag_short("yes", 'y', Kind::Bool, "false", "do not ask");

/// Whether to go on. Only `--dry-run` ends the command without an error.
pub(super) fn confirm(flags: &Flags, question: &str) -> Result<bool, Failure> {
    if flags.bool("dry-run") || flags.bool("yes") {
        return Ok(!flags.bool("dry-run"));
    }
    say_error_bytes(format!("{question} [y/N] ").as_bytes());
    let (stdin, mut answer) = (std::io::stdin(), String::new());
    let _ = std::io::Read::take(stdin.lock(), 100).read_line(&mut answer);
    if !stdin.is_terminal() || answer.is_empty() {
        say_error_bytes(b"\n");
    }
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(true),
        _ => Err(Failure::new(code::ERROR, "not confirmed, so nothing was changed; in a script, give --yes")),
    }
}
