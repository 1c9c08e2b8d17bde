//! Reads text that users type or save in files: configuration files, the input of `txn` and `watch`, and passwords.
//!
//! Editors, shells and Windows save the same text in different ways: as UTF-8 with or without a byte-order mark, as
//! UTF-16 in either byte order, with LF, CRLF or CR as line ends, and often without a line end after the last line.
//! [`Lines`] returns the same lines in all these cases. A line is returned as soon as its LF or CRLF has been
//! read, so users can also type the lines one by one.
//!
//! Bytes that are not UTF-8 are kept, because keys and values may be arbitrary bytes. A value that `put` reads from
//! standard input is not split into lines, so `put` does not use this module.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// All lines so far were empty, and an empty line does not show the encoding.
    Unknown,
    /// The text is UTF-8, or contains arbitrary bytes.
    Bytes,
    Utf16(Order),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Little,
    Big,
}

/// Reads a text line by line. The encoding is detected from the first line that is not empty.
#[derive(Debug)]
pub struct Lines<R> {
    input: R,
    encoding: Encoding,
    /// The number of the line that was read last, counted from 1. Errors name it.
    read: usize,
    /// The lines that were already read, but not returned yet. Only a text with CR line ends has such lines: it
    /// contains no LF, so it is read and split as a whole.
    waiting: VecDeque<Line>,
}

impl<R: BufRead> Lines<R> {
    pub fn new(input: R) -> Lines<R> {
        Lines { input, encoding: Encoding::Unknown, read: 0, waiting: VecDeque::new() }
    }

    /// The next line; `None` at the end of the text.
    pub fn next_line(&mut self) -> Result<Option<Line>, Error> {
        if let Some(line) = self.waiting.pop_front() {
            return Ok(Some(line));
        }
        self.read += 1;
        let mut raw = Vec::new();
        self.read_on(&mut raw)?;
        if self.encoding == Encoding::Unknown {
            self.encoding = detect(&mut raw, self.read > 1);
        }
        if self.encoding == Encoding::Bytes && raw.len() >= LINE_BYTES_MAX {
            return Err(Error::TooLong(self.read));
        }
        let mut text = match self.encoding {
            Encoding::Utf16(order) => {
                self.complete(&mut raw, order)?;
                decode(&raw, order).ok_or(Error::Encoding(self.read))?
            }
            _ => raw,
        };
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

    /// Reads up to and including the next LF byte. In UTF-16, this byte need not be a line end. Returns `false` if
    /// the input has ended.
    fn read_on(&mut self, raw: &mut Vec<u8>) -> Result<bool, Error> {
        // The limit is doubled because UTF-16 takes two bytes for an ASCII character.
        let limit = 2 * LINE_BYTES_MAX;
        let left = limit.saturating_sub(raw.len()) as u64;
        let count = self.input.by_ref().take(left).read_until(b'\n', raw)?;
        if raw.len() >= limit { Err(Error::TooLong(self.read)) } else { Ok(count > 0) }
    }

    /// Reads the rest of a UTF-16 line. The LF byte that was read last may be half of another character, or only
    /// the first half of the line end.
    fn complete(&mut self, raw: &mut Vec<u8>, order: Order) -> Result<(), Error> {
        loop {
            if order == Order::Little && raw.len() % 2 == 1 && raw.ends_with(b"\n") {
                self.input.by_ref().take(1).read_to_end(raw)?;
            }
            let end = if order == Order::Little { b"\n\0" } else { b"\0\n" };
            if (raw.len().is_multiple_of(2) && raw.ends_with(end)) || !self.read_on(raw)? {
                return Ok(());
            }
        }
    }
}

/// Detects the encoding from the first line that is not empty, and removes the byte-order mark of UTF-16. Text
/// without this mark is assumed to start with an ASCII character. If a zero byte precedes or follows that
/// character, the text is UTF-16.
fn detect(raw: &mut Vec<u8>, after_empty_lines: bool) -> Encoding {
    let (encoding, mark) = match raw.as_slice() {
        [0xff, 0xfe, ..] => (Encoding::Utf16(Order::Little), 2),
        [0xfe, 0xff, ..] => (Encoding::Utf16(Order::Big), 2),
        // This is little-endian UTF-16: the zero byte is the second half of the LF that ended the previous line.
        [0, ..] if after_empty_lines => (Encoding::Utf16(Order::Little), 1),
        [0, second, ..] if *second != 0 => (Encoding::Utf16(Order::Big), 0),
        [first, 0, ..] if *first != 0 => (Encoding::Utf16(Order::Little), 0),
        [b'\n'] | [] => (Encoding::Unknown, 0),
        _ => (Encoding::Bytes, 0),
    };
    raw.drain(..mark);
    encoding
}

fn decode(raw: &[u8], order: Order) -> Option<Vec<u8>> {
    let (pairs, []) = raw.as_chunks::<2>() else { return None };
    let units = pairs.iter().map(|pair| match order {
        Order::Little => u16::from_le_bytes(*pair),
        Order::Big => u16::from_be_bytes(*pair),
    });
    let text: String = char::decode_utf16(units).collect::<Result<_, _>>().ok()?;
    Some(text.into_bytes())
}

/// Reads a whole text. Its line ends become LF, and byte-order marks are removed.
pub fn read_all(input: impl BufRead) -> Result<String, Error> {
    let mut lines = Lines::new(input);
    let mut all = String::new();
    let mut number = 0;
    while let Some(line) = lines.next_line()? {
        number += 1;
        all.push_str(&String::from_utf8(line.text).map_err(|_| Error::Encoding(number))?);
        all.push('\n');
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
