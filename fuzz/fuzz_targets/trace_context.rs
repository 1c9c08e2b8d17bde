//! Feeds arbitrary headers to the parsers of trace contexts. A context that is accepted must be accepted again in the
//! form in which it is passed on.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_server::telemetry::traces::context::{TraceParent, trace_state};

fuzz_target!(|data: &[u8]| {
    if let Some(parent) = TraceParent::parse(data) {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let text = format!("00-{}-{}-{:02x}", hex(&parent.trace_id), hex(&parent.span_id), parent.flags);
        assert_eq!(TraceParent::parse(text.as_bytes()), Some(parent));
    }
    let state = trace_state(&String::from_utf8_lossy(data));
    assert_eq!(trace_state(&state), state);
});
