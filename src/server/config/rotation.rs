//! `--enable-log-rotation` and `--log-rotation-config-json`, with etcd's rules and errors.

use std::fmt;

use lockstep_host::golang::json_scan;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::telemetry::log::LogOutput;
use crate::telemetry::log_file::Rotation;

const MEGABYTE: u64 = 1 << 20;
/// The size for `"maxsize": 0`.
const DEFAULT_MEGABYTES: u64 = 100;

/// The fields of a JSON object in their order, with their values as they were written.
struct Fields(Vec<(String, Box<RawValue>)>);

/// Checks the outputs, and reads the settings.
pub(super) fn parse(json: &str, outputs: &[LogOutput]) -> Result<Rotation, String> {
    let files = outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count();
    if files > 1 || matches!(outputs, [LogOutput::Stderr | LogOutput::Stdout]) {
        return Err("--log-outputs requires a single file path when --log-rotate-config-json is defined".to_owned());
    }
    json_scan::check(json.as_bytes()).map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
    settings(json).map_err(|error| format!("invalid log rotation config: {error}"))
}

fn settings(json: &str) -> Result<Rotation, String> {
    let (mut megabytes, mut max_age_days, mut max_backups) = (0, 0, 0);
    let (mut local_time, mut compress) = (false, false);
    let json = json.trim();
    // `null` and `{}` leave everything at its default.
    let fields = match json {
        "null" => Vec::new(),
        _ if json.starts_with('{') => serde_json::from_str::<Fields>(json).map_err(|error| error.to_string())?.0,
        _ => {
            return Err(format!("json: cannot unmarshal {} into Go value of type embed.logRotationConfig", kind(json)));
        }
    };
    for (name, value) in fields.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.get())) {
        match &*name {
            _ if value == "null" => {}
            "maxsize" => megabytes = number(&name, value)?,
            "maxage" => max_age_days = number(&name, value)?,
            "maxbackups" => max_backups = number(&name, value)?,
            "localtime" => local_time = boolean(&name, value)?,
            "compress" => compress = boolean(&name, value)?,
            // etcd replaces it by the name in --log-outputs.
            "filename" if !value.starts_with('"') => return Err(mismatch(&name, value, "string")),
            _ => {}
        }
    }
    // With a negative size, etcd writes no log at all.
    let megabytes =
        u64::try_from(megabytes).map_err(|_| format!("maxsize must not be negative (set to {megabytes})"))?;
    let megabytes = if megabytes == 0 { DEFAULT_MEGABYTES } else { megabytes };
    Ok(Rotation {
        max_bytes: megabytes.saturating_mul(MEGABYTE),
        max_age_days: u64::try_from(max_age_days).unwrap_or(0),
        max_backups: u64::try_from(max_backups).unwrap_or(0),
        local_time,
        compress,
    })
}

fn number(name: &str, value: &str) -> Result<i64, String> {
    value.parse().map_err(|_| match kind(value) {
        "number" => mismatch(name, &format!("number {value}"), "int"),
        _ => mismatch(name, value, "int"),
    })
}

fn boolean(name: &str, value: &str) -> Result<bool, String> {
    value.parse().map_err(|_| mismatch(name, value, "bool"))
}

/// `value` is JSON, or already the description of a value.
fn mismatch(name: &str, value: &str, wanted: &str) -> String {
    let value = if value.starts_with("number ") { value } else { kind(value) };
    format!("json: cannot unmarshal {value} into Go struct field logRotationConfig.Logger.{name} of type {wanted}")
}

fn kind(json: &str) -> &'static str {
    match json.as_bytes().first() {
        Some(b'"') => "string",
        Some(b'[') => "array",
        Some(b'{') => "object",
        Some(b't' | b'f') => "bool",
        _ => "number",
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Fields, D::Error> {
        struct Collect;
        impl<'de> Visitor<'de> for Collect {
            type Value = Fields;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        from.deserialize_map(Collect)
    }
}
