//! Reads arbitrary bytes as the response to a DNS query. The result may be an error. The beginning of the response is
//! always right, because any other message is ignored.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_host::net::srv::message::Query;

/// The ID, the flags and the numbers of questions, answers, authorities and additional records.
const HEADER_BYTES: usize = 12;
/// The additional record at the end of a query.
const ADDITIONAL_BYTES: usize = 11;

fuzz_target!(|data: &[u8]| {
    check(&Query::new(7, "_a._tcp.example.test."), data);
    check(&Query::reverse(7, [127, 0, 0, 1].into()), data);
});

fn check(query: &Query, data: &[u8]) {
    let _ = query.is_answered_by(data);
    let _ = query.read(data);
    let Some((answers, data)) = data.split_first() else { return };
    let question = &query.bytes()[HEADER_BYTES..query.bytes().len() - ADDITIONAL_BYTES];
    let header = [0, 7, 0x81, 0x80, 0, 1, 0, *answers, 0, 0, 0, 0];
    let response = [&header[..], question, data].concat();
    assert!(query.is_answered_by(&response));
    if let Ok(records) = query.read(&response) {
        assert!(!records.is_empty() && records.len() <= usize::from(*answers));
        assert!(records.iter().all(|record| record.target.ends_with('.')));
    }
}
