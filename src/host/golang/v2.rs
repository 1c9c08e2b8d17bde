//! Prints nodes of the v2 API as Go's `encoding/json` does.

use std::io::Write;

use lockstep_core::calendar;
use lockstep_core::member::v2::Image;

use super::json_string;

/// Prints the fields of a node that come before those below it. The root has no key.
pub fn begin(out: &mut Vec<u8>, key: &[u8], image: &Image) {
    out.push(b'{');
    let first = out.len();
    let mut field = |name: &str, value: &str| {
        let comma = if out.len() > first { "," } else { "" };
        [comma, "\"", name, "\":", value].iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
    };
    if !key.is_empty() {
        field("key", &json_string(key));
    }
    image.value.iter().for_each(|value| field("value", &json_string(value)));
    if image.is_dir {
        field("dir", "true");
    }
    if image.expires != 0 {
        field("expiration", &format!("\"{}\"", time(image.expires)));
    }
    if image.ttl_s != 0 {
        field("ttl", &image.ttl_s.to_string());
    }
}

/// Prints the fields of a node that come last.
pub fn end(out: &mut Vec<u8>, modified: u64, created: u64) {
    for (name, index) in [("modifiedIndex", modified), ("createdIndex", created)] {
        if index != 0 {
            write!(out, ",\"{name}\":{index}").expect("a list takes everything");
        }
    }
    out.push(b'}');
}

/// Formats a Unix time in nanoseconds as RFC 3339, without zeros at the end.
pub fn time(ns: i64) -> String {
    const SECOND_NS: i64 = 1_000_000_000;
    let fraction = format!(".{:09}", ns.rem_euclid(SECOND_NS));
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    format!("{}{fraction}Z", calendar::of_unix(ns.div_euclid(SECOND_NS)))
}
