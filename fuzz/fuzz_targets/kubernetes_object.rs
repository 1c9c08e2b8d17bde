//! Reads arbitrary bytes as two versions of a stored object of Kubernetes. Each gives JSON or an error, and the line
//! that compares them is safe for a terminal.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use lockstep_ctl::kubernetes::changes::{ChangeDetail, fields_and_writers};
use lockstep_ctl::kubernetes::manifest::{SecretData, manifest};
use lockstep_ctl::kubernetes::value::StoredValue;

fuzz_target!(|data: &[u8]| {
    let (old, new) = data.split_at(data.len() / 2);
    let [old, new] = [old, new].map(|half| StoredValue::of(&Bytes::copy_from_slice(half), true));
    if let Some(Ok(json)) = new.object().map(|object| manifest(object, SecretData::Hidden)) {
        serde_json::from_slice::<&serde_json::value::RawValue>(&json.text).expect("JSON");
    }
    let line = fields_and_writers(Some(&old), &new, ChangeDetail::OneKey).unwrap_or_default();
    assert!(!line.contains(char::is_control), "{line:?}");
});
