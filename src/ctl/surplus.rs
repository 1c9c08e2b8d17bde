//! Arguments beyond those that a command takes. etcdctl drops them in silence, and scripts rely on that. They are
//! refused only if dropping them can change the result.

use std::net::IpAddr;

use lockstep_host::golang::{parse_bool, quote};
use lockstep_host::os::process::masked;

use crate::flags::Flags;
use crate::say_error;

/// Judges the arguments after the first `max_args`. Warns of those that are dropped, unless they say nothing.
pub(crate) fn check(flags: &Flags, max_args: usize) -> Result<(), String> {
    (max_args..flags.args.len()).try_for_each(|index| check_at(flags, index, max_args > 0))
}

/// Judges the surplus argument at `index`. `has_operands`: the command takes keys or values.
pub(crate) fn check_at(flags: &Flags, index: usize, has_operands: bool) -> Result<(), String> {
    let word = &flags.args[index];
    match (flags.switch_before(index), parse_bool(word)) {
        (Some(_), Ok(true)) => Ok(()),
        (Some(name), Ok(false)) => Err(refusal(word, &format!("write --{name}=false"))),
        _ if has_operands => check_operand(word),
        _ if is_place(word) => Err(refusal(word, "name endpoints in --endpoints, with commas, and a path in its flag")),
        _ if is_blank(word) => Ok(()),
        _ => {
            // It may be the second word of a password.
            say_error(&format!("Warning: the command's argument number {} is ignored", index + 1));
            Ok(())
        }
    }
}

/// Judges a surplus argument of a command that takes keys or values. It may be another key, or the rest of a value.
pub(crate) fn check_operand(word: &[u8]) -> Result<(), String> {
    if is_blank(word) { Ok(()) } else { Err(refusal(word, "remove it, or put text with spaces in quotes")) }
}

fn refusal(word: &[u8], remedy: &str) -> String {
    format!("the argument {} would be ignored: {remedy}", quote(&masked(b"", word)))
}

/// Whether a word is what a quoted variable without a value leaves.
fn is_blank(word: &[u8]) -> bool {
    word.trim_ascii().is_empty()
}

/// Whether a word looks like an endpoint or a path. Without it, the command would act on another one.
fn is_place(word: &[u8]) -> bool {
    let word = String::from_utf8_lossy(word);
    word.contains([':', '/']) || word.parse::<IpAddr>().is_ok()
}
