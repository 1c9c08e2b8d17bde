//! `txn`: reads compares and two lists of requests from standard input, line by line, and runs them as one
//! transaction.
//!
//! Each of these three sections ends with an empty line. The last section may instead end with the input, unless the
//! input is a terminal. If the input ends in an earlier section, it was probably truncated, and the transaction is
//! not executed. Nor is it if anything follows the last section. `-i` prompts for each section.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};

use lockstep_host::text::lines::{Line, Lines, trim};
use lockstep_proto::etcdserverpb::TxnRequest;

use super::txn_text::{dropped, parse_compare, parse_request};
use crate::client::Client;
use crate::flags::{Flag, Kind, flag_short};
use crate::{Context, Failure, code, emit};

/// How long to wait for a rest of the input.
const REST_LIMIT_MS: i32 = 500;

pub static FLAGS: &[Flag] = &[flag_short("interactive", 'i', Kind::Bool, "false", "prompt for each section")];

pub(crate) static LONG: &str =
    "Reads the transaction from standard input: compares, the requests to carry out if all of them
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
    // On a terminal, the user ends the input with Ctrl-D to abort the transaction.
    let may_just_end = !io::stdin().is_terminal();
    let is_complete = Cell::new(false);
    let request = read(BufReader::new(Input(&is_complete)), may_just_end, |heading| match heading {
        Some(text) if is_interactive => emit(format!("{text}\n").as_bytes()),
        Some(_) => {}
        None => is_complete.set(true),
    })?;
    let response = client.txn(request)?;
    context.printer.txn(&response)
}

/// Standard input. A program may keep its pipe open for the result, so a pause ends the input of a complete
/// transaction.
struct Input<'a>(&'a Cell<bool>);

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut input = libc::pollfd { fd: libc::STDIN_FILENO, events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer is that of one entry.
        if self.0.get() && unsafe { libc::poll(&mut input, 1, REST_LIMIT_MS) } == 0 {
            return Ok(0);
        }
        Ok(rustix::io::read(io::stdin(), buffer)?)
    }
}

/// Parses a transaction. `prompt` is called with the heading of each section, and with `None` after the last one. If
/// `may_just_end` is set, the last section may end with the input instead of an empty line, and nothing may follow it.
pub fn read(input: impl BufRead, may_just_end: bool, prompt: impl Fn(Option<&str>)) -> Result<TxnRequest, Failure> {
    let mut lines = (Lines::new(input), 0);
    prompt(Some("compares:"));
    let compare = section(&mut lines, parse_compare, |count| match count {
        0 => Some(
            "the transaction is empty: compares, an empty line, the requests if they hold, an empty line, and the \
                   requests if not",
        ),
        _ => Some("the transaction ends within its compares: an empty line and the requests are missing"),
    })?;
    prompt(Some("success requests (get, put, del):"));
    let success = section(&mut lines, parse_request, |_| {
        Some(
            "the transaction ends within its success requests: an empty line has to end them, then the failure \
             requests follow, if there are any",
        )
    })?;
    prompt(Some("failure requests (get, put, del):"));
    let is_empty = compare.is_empty() && success.is_empty();
    let failure = section(&mut lines, parse_request, |count| match count {
        _ if !may_just_end => Some("the transaction ends within its failure requests: an empty line has to end them"),
        0 if is_empty => Some("the transaction is empty: there are neither compares nor requests"),
        _ => None,
    })?;
    prompt(None);
    while may_just_end && let Some(line) = next_line(&mut lines)? {
        if !trim(&line.text).is_empty() {
            let why =
                "the transaction has ended before this line: only one empty line may end each of its three sections";
            return Err(dropped(lines.1, why));
        }
    }
    Ok(TxnRequest { compare, success, failure })
}

/// The input, and the number of its last line.
type Numbered<'a> = (Lines<'a>, usize);

fn next_line((lines, number): &mut Numbered<'_>) -> Result<Option<Line>, Failure> {
    *number += 1;
    lines.next_line().map_err(|why| Failure::new(code::INVALID_INPUT, why.to_string()))
}

/// Reads the lines of a section, up to an empty line. If the input ends before the empty line, `missing` is called
/// with the number of lines in the section. If this section must not end with the input, `missing` returns an error
/// text.
fn section<T>(
    lines: &mut Numbered<'_>,
    parse: impl Fn(&[u8], usize) -> Result<T, Failure>,
    missing: impl Fn(usize) -> Option<&'static str>,
) -> Result<Vec<T>, Failure> {
    let mut items = Vec::new();
    loop {
        let line = next_line(lines)?;
        let (text, is_ended) = line.as_ref().map_or((&b""[..], false), |line| (trim(&line.text), line.is_ended));
        if !is_ended && let Some(what) = missing(items.len() + usize::from(!text.is_empty())) {
            return Err(Failure::new(code::INVALID_INPUT, what));
        }
        if text.is_empty() {
            return Ok(items);
        }
        items.push(parse(text, lines.1)?);
    }
}
