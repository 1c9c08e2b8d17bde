//! `txn`: reads compares and two lists of requests from standard input, line by line, and runs them as one
//! transaction.
//!
//! Each of these three sections ends with an empty line. The last section may instead end with the input, unless the
//! input is a terminal. If the input ends in an earlier section, it was probably truncated, and the transaction is
//! not executed. `-i` prompts for each section.

use std::io::{BufRead, IsTerminal};

use lockstep_host::text::lines::{Lines, trim};
use lockstep_proto::etcdserverpb::TxnRequest;

use super::txn_text::{parse_compare, parse_request};
use crate::client::Client;
use crate::flags::{Flag, Kind, flag_short};
use crate::{Context, Failure, code, emit};

pub static FLAGS: &[Flag] = &[flag_short("interactive", 'i', Kind::Bool, "false", "prompt for each section")];

pub static LONG: &str = "Reads the transaction from standard input: compares, the requests to carry out if all of them
hold, and those to carry out otherwise. An empty line ends each of the three:

$ txn <<END
mod(\"key1\") > \"0\"

put key1 \"overwritten\"

put key1 \"created\"
put key2 \"something else\"
END

A compare is of mod, create, version, value or lease, with =, !=, < or >.
";

pub fn run(context: &mut Context) -> Result<(), Failure> {
    if !context.flags.args.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "txn command does not accept argument"));
    }
    let client = Client::open(context)?;
    let is_interactive = context.flags.bool("interactive");
    let input = std::io::stdin().lock();
    // On a terminal, the user ends the input with Ctrl-D to abort the transaction.
    let may_just_end = !input.is_terminal();
    let request = read(input, may_just_end, |text| {
        if is_interactive {
            emit(format!("{text}\n").as_bytes());
        }
    })?;
    let response = client.txn(request)?;
    context.printer.txn(&response)
}

/// Parses a transaction. `prompt` is called with the heading of each section. If `may_just_end` is set, the last
/// section may end with the input instead of an empty line.
pub fn read(input: impl BufRead, may_just_end: bool, prompt: impl Fn(&str)) -> Result<TxnRequest, Failure> {
    let mut lines = Lines::new(input);
    prompt("compares:");
    let compare = section(&mut lines, parse_compare, |count| match count {
        0 => Some(
            "the transaction is empty: compares, an empty line, the requests if they hold, an empty line, and the \
                   requests if not",
        ),
        _ => Some("the transaction ends within its compares: an empty line and the requests are missing"),
    })?;
    prompt("success requests (get, put, del):");
    let success = section(&mut lines, parse_request, |_| {
        Some(
            "the transaction ends within its success requests: an empty line has to end them, then the failure \
             requests follow, if there are any",
        )
    })?;
    prompt("failure requests (get, put, del):");
    let is_empty = compare.is_empty() && success.is_empty();
    let failure = section(&mut lines, parse_request, |count| match count {
        _ if !may_just_end => Some("the transaction ends within its failure requests: an empty line has to end them"),
        0 if is_empty => Some("the transaction is empty: there are neither compares nor requests"),
        _ => None,
    })?;
    Ok(TxnRequest { compare, success, failure })
}

/// Reads the lines of a section, up to an empty line. If the input ends before the empty line, `missing` is called
/// with the number of lines in the section. If this section must not end with the input, `missing` returns an error
/// text.
fn section<T>(
    lines: &mut Lines<impl BufRead>,
    parse: impl Fn(&[u8]) -> Result<T, Failure>,
    missing: impl Fn(usize) -> Option<&'static str>,
) -> Result<Vec<T>, Failure> {
    let invalid = |why: String| Failure::new(code::INVALID_INPUT, why);
    let mut items = Vec::new();
    loop {
        let line = lines.next_line().map_err(|why| invalid(why.to_string()))?;
        let (text, is_ended) = line.as_ref().map_or((&b""[..], false), |line| (trim(&line.text), line.is_ended));
        if !is_ended && let Some(what) = missing(items.len() + usize::from(!text.is_empty())) {
            return Err(invalid(what.to_owned()));
        }
        if text.is_empty() {
            return Ok(items);
        }
        items.push(parse(text)?);
    }
}
