//! Turns the bytes of a file or a pipe into text, for all programs.

use std::io::{self, BufRead, BufReader};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Gives UTF-8 for UTF-8 or UTF-16 with a byte-order mark, and all other bytes as they are. Broken UTF-16 becomes
/// U+FFFD. Waits for the first bytes.
pub fn decoded<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    match input.fill_buf()? {
        [0, ..] | [_, 0, ..] => {
            let why = "the text seems to be UTF-16 without a byte-order mark: save it as UTF-8";
            Err(io::Error::new(io::ErrorKind::InvalidData, why))
        }
        // The decoder waits for three bytes, and a person may have typed only one.
        [] | [0..0xef, ..] => Ok(Box::new(input)),
        // What follows a password belongs to another reader, so nothing is read ahead.
        _ => Ok(Box::new(BufReader::with_capacity(
            1,
            DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input),
        ))),
    }
}
