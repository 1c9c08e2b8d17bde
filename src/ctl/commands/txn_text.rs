//! The grammar of a transaction's lines: `mod("key") > "5"`, and `put`, `get`, `del` with their flags.
//!
//! etcdctl parses compares with Go's `Sscanf`. If a compare is refused, etcdctl's error shows which parts of the
//! line were parsed before the failure. The error of this program shows the same parts.

use lockstep_host::golang::{parse_int, quote, unquote};
use lockstep_host::text::lines::{look_alike, strip_space};
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{Compare, RequestOp};

use super::{del, get, put};
use crate::flags::Flags;
use crate::{Failure, code, program_help, surplus};

/// Parses a line of the first section, which is a compare.
pub(super) fn parse_compare(line: &[u8], number: usize) -> Result<Compare, Failure> {
    compare(line, number).map_err(|failure| explained(failure, line))
}

/// Parses a line of the second or third section, which is a request.
pub(super) fn parse_request(line: &[u8], number: usize) -> Result<RequestOp, Failure> {
    request(line, number).map_err(|failure| explained(failure, line))
}

/// If the line has a typographic quote or space that only looks like the right character, adds that to the error.
fn explained(failure: Failure, line: &[u8]) -> Failure {
    let Some(why) = look_alike(line) else { return failure };
    Failure { message: failure.message.map(|message| format!("{message} ({why})")), ..failure }
}

/// The error for input that etcdctl would drop in silence.
pub(super) fn dropped(number: usize, why: &str) -> Failure {
    Failure::new(code::INVALID_INPUT, format!("line {number}: {why}"))
}

fn compare(line: &[u8], line_number: usize) -> Result<Compare, Failure> {
    let fail = |text: String| Err(Failure::new(code::INVALID_INPUT, text));
    let shown = String::from_utf8_lossy(line);
    let Some(open) = line.iter().position(|&b| b == b'(') else {
        return fail(format!("malformed comparison: {shown}"));
    };
    let (target, rest) = (&line[..open], &line[open + 1..]);
    let target_shown = String::from_utf8_lossy(target);
    let mut scan = Scan { rest, key: Vec::new(), operator: Vec::new(), value: Vec::new() };
    if scan.run().is_none() {
        let (key, operator) = (quote(&scan.key), String::from_utf8_lossy(&scan.operator));
        let value = quote(&scan.value);
        return fail(format!("malformed comparison: {shown}; got {target_shown}({key}) {operator} {value}"));
    }
    let number = |base| {
        let refused = format!("invalid txn compare request: {shown}");
        parse_int(&scan.value, base).map_err(|_| Failure::new(code::INVALID_INPUT, refused))
    };
    let (target, union) = match target {
        b"ver" | b"version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        b"c" | b"create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        b"m" | b"mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        b"val" | b"value" => (CompareTarget::Value, TargetUnion::Value(scan.value.clone().into())),
        b"lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => return fail(format!("malformed comparison: {shown} (unknown target {target_shown})")),
    };
    let result = match scan.operator.as_slice() {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        other => {
            let other = String::from_utf8_lossy(other);
            return fail(format!("malformed comparison: {shown} (unknown operator {other}; use =, !=, > or <)"));
        }
    };
    scan.skip_space();
    if !scan.rest.is_empty() {
        let why = format!("{} would be ignored: give each compare a line of its own", quote(scan.rest));
        return Err(dropped(line_number, &why));
    }
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: scan.key.into(),
        range_end: Default::default(),
        target_union: Some(union),
    })
}

/// Parses a compare, from its key on, like Go's `Sscanf` with the format `%q) %s %q`. If that fails, the fields
/// hold the parts that were parsed before.
struct Scan<'a> {
    rest: &'a [u8],
    key: Vec<u8>,
    operator: Vec<u8>,
    value: Vec<u8>,
}

impl Scan<'_> {
    fn run(&mut self) -> Option<()> {
        self.key = self.quoted()?;
        self.rest = self.rest.strip_prefix(b")")?;
        self.space()?;
        let end = (0..self.rest.len()).find(|at| strip_space(&self.rest[*at..]).is_some()).unwrap_or(self.rest.len());
        if end == 0 {
            return None;
        }
        self.operator = self.rest[..end].to_vec();
        self.rest = &self.rest[end..];
        self.space()?;
        self.value = self.quoted()?;
        Some(())
    }

    /// Does what a space in the format string of Go's `Sscanf` does: skips white space in the input. Fails if there
    /// is none, unless the input ends here.
    fn space(&mut self) -> Option<()> {
        if !self.rest.is_empty() {
            self.rest = strip_space(self.rest)?;
        }
        self.skip_space();
        Some(())
    }

    fn skip_space(&mut self) {
        while let Some(rest) = strip_space(self.rest) {
            self.rest = rest;
        }
    }

    fn quoted(&mut self) -> Option<Vec<u8>> {
        self.skip_space();
        let length = literal_length(self.rest)?;
        let (literal, rest) = self.rest.split_at(length);
        self.rest = rest;
        unquote(literal)
    }
}

/// The length of the string literal at the start of `text`, including its quotes.
fn literal_length(text: &[u8]) -> Option<usize> {
    let mark = *text.first().filter(|&&b| b == b'"' || b == b'`')?;
    let mut at = 1;
    while let Some(&byte) = text.get(at) {
        at += 1;
        if byte == mark {
            return Some(at);
        }
        if byte == b'\\' && mark == b'"' {
            at += 1;
        }
    }
    None
}

fn request(line: &[u8], number: usize) -> Result<RequestOp, Failure> {
    let shown = String::from_utf8_lossy(line);
    let words = words(line, number)?;
    let [name, rest @ ..] = words.as_slice() else {
        return Err(Failure::new(code::INVALID_INPUT, format!("invalid txn compare request: {shown}")));
    };
    if rest.is_empty() {
        return Err(Failure::new(code::INVALID_INPUT, format!("invalid txn compare request: {shown}")));
    }
    let names: &[&str] = &["put", "get", "del"];
    let matching: Vec<_> = names.iter().filter(|known| known.as_bytes().starts_with(name)).collect();
    let invalid = || Failure::new(code::INVALID_INPUT, format!("invalid txn request: {shown}"));
    let &[&command] = matching.as_slice() else { return Err(invalid()) };
    let table = match command {
        "put" => put::FLAGS,
        "get" => get::FLAGS,
        _ => del::FLAGS,
    };
    let mut flags = Flags::new(&[table]);
    // As in etcdctl, invalid flags lead to the help text of the command (`put`, `get` or `del`). After `--help`,
    // etcdctl prints the help text and hangs; this program prints it and fails.
    if flags.parse(rest).is_err() || flags.bool("help") {
        return Err(Failure { logged: Some(program_help(command)), ..invalid() });
    }
    let request = match command {
        "put" => Request::RequestPut(put::request(&flags, || None)?),
        "get" => Request::RequestRange(get::request(&flags)?),
        _ => Request::RequestDeleteRange(del::request(&flags)?),
    };
    surplus::check(&flags, 2).map_err(|why| dropped(number, &why))?;
    Ok(RequestOp { request: Some(request) })
}

/// Splits a line into words. A word is `"double quoted"` with Go's escapes, `'single quoted'` without escapes, or
/// any other text up to the next space.
pub(super) fn words(line: &[u8], number: usize) -> Result<Vec<Vec<u8>>, Failure> {
    let mut words = Vec::new();
    let mut at = 0;
    while at < line.len() {
        let rest = &line[at..];
        let length = match rest[0] {
            b'"' => literal_length(rest).unwrap_or(0),
            b'\'' => rest[1..].iter().position(|&b| b == b'\'').map_or(0, |end| end + 2),
            byte if byte.is_ascii_whitespace() => 0,
            _ => rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len()),
        };
        let ends_word = length > 0 && rest.get(length).is_none_or(u8::is_ascii_whitespace);
        if matches!(rest[0], b'"' | b'\'') && !ends_word {
            let why = format!("the quotes of {} do not enclose one word: escape those inside it", quote(rest));
            return Err(dropped(number, &why));
        }
        if length == 0 {
            at += 1;
            continue;
        }
        let word = &rest[..length];
        words.push(match word[0] {
            b'"' => unquote(word).ok_or_else(|| Failure::new(code::INVALID_INPUT, "invalid syntax"))?,
            b'\'' => word[1..length - 1].to_vec(),
            _ => word.to_vec(),
        });
        at += length;
    }
    Ok(words)
}
