//! Prints nodes of the v2 API as Go's `encoding/json` does.

use lockstep_core::calendar;
use lockstep_core::member::v2::Image;

use super::json_string;

/// Prints the fields of a node that come before those below it. The root has no key.
pub fn begin(out: &mut Vec<u8>, key: &[u8], image: &Image) {
    let mut fields = Vec::new();
    if !key.is_empty() {
        fields.push(format!("\"key\":{}", json_string(key)));
    }
    fields.extend(image.value.as_ref().map(|value| format!("\"value\":{}", json_string(value))));
    if image.is_dir {
        fields.push("\"dir\":true".to_owned());
    }
    if image.expires != 0 {
        fields.push(format!("\"expiration\":\"{}\"", time(image.expires)));
    }
    if image.ttl_s != 0 {
        fields.push(format!("\"ttl\":{}", image.ttl_s));
    }
    out.push(b'{');
    out.extend_from_slice(fields.join(",").as_bytes());
}

/// Prints the fields of a node that come last.
pub fn end(out: &mut Vec<u8>, modified: u64, created: u64) {
    for (name, index) in [("modifiedIndex", modified), ("createdIndex", created)] {
        if index != 0 {
            out.extend_from_slice(format!(",\"{name}\":{index}").as_bytes());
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
