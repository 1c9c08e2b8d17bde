//! Reads arbitrary text as the server's configuration file. The result may be an error. The same text with a byte order
//! mark, with CRLF line ends or in UTF-16 must give the same result.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_server::config::file;
use lockstep_fuzz::encodings;

fuzz_target!(|data: &[u8]| encodings::check(data, read));

/// The flags or the error, and the notes for the log.
fn read(data: &[u8]) -> String {
    let mut notes = Vec::new();
    let flags = file::parse("file", data, &mut notes);
    format!("{flags:?} {notes:?}")
}
