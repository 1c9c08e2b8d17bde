//! Parses arbitrary text as a size. One that is accepted must be read back from the form in which it is shown.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_host::text::amount::{parse, show_bytes};

fuzz_target!(|text: &str| {
    if let Some(bytes) = parse(text, "B") {
        assert_eq!(parse(&show_bytes(bytes), "B"), Some(bytes));
    }
});
