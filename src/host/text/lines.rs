//! Reads text that users type or save in files: configuration files, the input of `txn` and `watch`, and passwords.
//!
//! Editors, shells and Windows save the same text in different ways: as UTF-8 with or without a byte-order mark, as
//! UTF-16 with that mark, with LF, CRLF or CR as line ends, and often without a line end after the last line.
//! [`Lines`] returns the same lines in all these cases. A line is returned as soon as its LF or CRLF has been
//! read, so users can also type the lines one by one.
//!
//! Bytes that are not UTF-8 are kept, because keys and values may be arbitrary bytes. A value that `put` reads from
//! standard input is not split into lines, so `put` does not use this module.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use lockstep_core::encoding::decoded;

/// The maximum length of a line. A request may have 1.5 MiB, and each of its bytes may be written as an escape
/// sequence of four bytes, like `\x00`.
const LINE_BYTES_MAX: usize = 8 << 20;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("line {0} too long")]
    TooLong(usize),
    #[error("line {0} is neither valid UTF-8 nor valid UTF-16: save the text as UTF-8")]
    Encoding(usize),
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// A line of text, without its line end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub text: Vec<u8>,
    /// Whether the line has a line end; only the last line of a text may lack one.
    pub is_ended: bool,
}

/// Reads a text line by line.
pub struct Lines<'a> {
    input: Box<dyn BufRead + 'a>,
    /// Whether the text begins with the byte-order mark of UTF-16.
    is_marked: bool,
    /// The number of the line that was read last, counted from 1. Errors name it.
    read: usize,
    /// The lines that were already read, but not returned yet. Only a text with CR line ends has such lines: it
    /// contains no LF, so it is read and split as a whole.
    waiting: VecDeque<Line>,
}

impl<'a> Lines<'a> {
    pub fn new(input: impl BufRead + 'a) -> Lines<'a> {
        Lines { input: Box::new(input), is_marked: false, read: 0, waiting: VecDeque::new() }
    }

    /// The next line; `None` at the end of the text.
    pub fn next_line(&mut self) -> Result<Option<Line>, Error> {
        if let Some(line) = self.waiting.pop_front() {
            return Ok(Some(line));
        }
        if self.read == 0 {
            self.is_marked = matches!(self.input.fill_buf()?, [0xfe | 0xff, ..]);
            self.input = decoded(std::mem::replace(&mut self.input, Box::new(io::empty())))?;
        }
        self.read += 1;
        let mut text = Vec::new();
        if self.input.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut text)? == LINE_BYTES_MAX {
            return Err(Error::TooLong(self.read));
        }
        if self.is_marked && text.windows(3).any(|three| three == "\u{fffd}".as_bytes()) {
            return Err(Error::Encoding(self.read));
        }
        if text.starts_with(BYTE_ORDER_MARK) {
            // A byte-order mark can also be in the middle of a text, if two files were concatenated.
            text.drain(..BYTE_ORDER_MARK.len());
        }
        let is_ended = text.pop_if(|byte| *byte == b'\n').is_some();
        if text.is_empty() && !is_ended {
            return Ok(None);
        }
        if !is_ended && self.read == 1 && text.contains(&b'\r') {
            self.waiting = split_at_returns(&text);
            return Ok(self.waiting.pop_front());
        }
        if is_ended {
            text.pop_if(|byte| *byte == b'\r');
        }
        Ok(Some(Line { text, is_ended }))
    }
}

/// Reads a whole text. Its line ends become LF, and byte-order marks are removed.
pub fn read_all(input: impl BufRead) -> Result<String, Error> {
    let mut lines = Lines::new(input);
    let mut all = String::new();
    let mut number = 0;
    while let Some(line) = lines.next_line()? {
        number += 1;
        all.push_str(&String::from_utf8(line.text).map_err(|_| Error::Encoding(number))?);
        all.extend(line.is_ended.then_some('\n'));
    }
    Ok(all)
}

fn split_at_returns(text: &[u8]) -> VecDeque<Line> {
    let mut lines: VecDeque<Line> =
        text.split(|byte| *byte == b'\r').map(|line| Line { text: line.to_vec(), is_ended: true }).collect();
    // Text after the last line end is a line only if it is not empty.
    match lines.pop_back() {
        Some(last) if !last.text.is_empty() => lines.push_back(Line { is_ended: false, ..last }),
        _ => {}
    }
    lines
}

/// Removes white space at both ends of a line, including white space outside of ASCII.
pub fn trim(mut line: &[u8]) -> &[u8] {
    while let Some(rest) = strip_space(line) {
        line = rest;
    }
    let end = line.utf8_chunks().fold((0, 0), |(end, at), chunk| {
        let solid = chunk.valid().trim_end().len();
        let end = if solid > 0 { at + solid } else { end };
        let next = at + chunk.valid().len() + chunk.invalid().len();
        (if chunk.invalid().is_empty() { end } else { next }, next)
    });
    &line[..end.0]
}

/// Removes the first character if it is white space; otherwise returns `None`.
pub fn strip_space(text: &[u8]) -> Option<&[u8]> {
    // A character has at most four bytes, so only the first four bytes are decoded.
    let first = text[..text.len().min(4)].utf8_chunks().next()?.valid().chars().next()?;
    if !first.is_whitespace() {
        return None;
    }
    Some(&text[first.len_utf8()..])
}

/// Explains why a line that looks correct was refused, if the reason is a special space or a typographic quote.
/// Word processors and web pages insert such characters.
pub fn look_alike(line: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(line);
    let is_space = |c: char| (c.is_whitespace() && !c.is_ascii()) || "\u{200b}\u{feff}".contains(c);
    let found = text.chars().find(|c| is_space(*c) || "“”„‟″‘’‚‛′".contains(*c))?;
    let (what, right) = if is_space(found) { ("space", "a plain space") } else { ("quote", "\"") };
    Some(format!("U+{:04X} looks like a {what} but is not one: use {right}", found as u32))
}

/// The Levenshtein distance: how many characters a typing error has added, removed or replaced.
pub fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, ca) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, cb) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(ca != *cb);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(row[j + 1] + 1);
        }
    }
    row[b.len()]
}
