//! Feeds arbitrary bytes to the readers of an archive's objects, and as text to the parsers of names, keys, URLs,
//! profiles and times. What is accepted must be accepted again in the form in which it is written.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_core::member::archive::format::{self, ClockStep, Header, Segment, Snapshot};
use lockstep_host::archive::credentials::syntax;
use lockstep_host::archive::keys::{Identity, Recipient};
use lockstep_host::archive::{Place, envelope};
use lockstep_host::text::time;

/// A key of `age-keygen` that protects nothing.
const PRIVATE: &str = "AGE-SECRET-KEY-1C2538GM8UFSVHV5C4XNF4N2A8EN60L5RJH8R2LV7GLHS38S2R7QSRZNM7J";

fuzz_target!(|data: &[u8]| {
    let _ = envelope::open("a", data, &Identity::parse(PRIVATE).expect("a key"));
    if let Ok(header) = Header::decode("a", data) {
        assert_eq!(Header::decode("a", &header.encode()), Ok(header));
    }
    if let Ok(segment) = Segment::decode(1, data.to_vec().into()) {
        assert_eq!(Segment::decode(1, segment.encode().into()), Ok(segment));
    }
    let text = String::from_utf8_lossy(data);
    let _ = (Snapshot::parse(1, &text), format::parse_log_name(1, &text), format::parse_timeline_name(&text));
    let _ = ClockStep::parse(1, &text);
    let _ = (Identity::parse(&text), Recipient::parse(&text), Place::parse(&text));
    let _ = (syntax::sections(&text), syntax::connection_string(&text));
    let parse = |text: &str| time::parse_at(text, 1 << 41, "CET-1CEST,M3.5.0,M10.5.0/3");
    if let Ok(unix_ms) = parse(&text) {
        assert_eq!(parse(&time::show(unix_ms)), Ok(unix_ms));
    }
});
