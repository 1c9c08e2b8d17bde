//! Parses arbitrary text as the identity of a history. One that is accepted must be read back from its own text.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_core::member::membership::history::History;

fuzz_target!(|text: &str| {
    if let Ok(history) = text.parse::<History>() {
        assert_eq!(history.to_string().parse(), Ok(history));
    }
});
