//! `top --callers`: the heaviest users, addresses and prefixes of all members together, and the largest prefixes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use lockstep_host::golang::human_bytes;
use lockstep_host::text::amount::leading;
use serde_json::Value;

use super::ask::{Answer, statuses};
use super::table::{cut, line, ms, summary, text, wrap};
use crate::printer::Rows;

pub(super) const HEAD: [&str; 6] = ["requests", "bytes", "time", "events", "name", "kind"];
pub(super) const MISSING: &str =
    "callers are on the status page of Lockstep 0.3; it needs --enable-status-page, and a user with the role root";
const KINDS: [(&str, &str); 3] = [("users", "user"), ("addresses", "address"), ("prefixes", "prefix")];
const WIDTHS: [usize; 4] = [10, 8, 9, 10];
/// The rows for each measure.
const SHOWN: usize = 4;

/// What the members that tell about their callers say.
pub(super) fn reports(answers: &[Answer]) -> impl Iterator<Item = &Value> {
    statuses(answers).map(|status| &status["callers"]).filter(|callers| callers.is_object())
}

pub(super) fn lines(answers: &[Answer], width: usize) -> Vec<String> {
    let mut lines = vec![summary(answers)];
    let silent = statuses(answers).count() - reports(answers).count();
    if silent > 0 {
        lines.extend(wrap(&format!("! not counted: {silent} of the members; {MISSING}"), width));
    }
    let covered_ms = reports(answers).filter_map(|callers| callers["covered_ms"].as_u64()).max();
    lines.extend(covered_ms.map(|covered_ms| format!("the load of the last {} s", covered_ms.div_ceil(1_000))));
    let mut section = |head: &[&str], rows: Rows| {
        if !rows.is_empty() {
            let widths = &WIDTHS[..head.len() - 1];
            lines.extend([String::new(), line(&Vec::from_iter(head.iter().map(|title| title.to_uppercase())), widths)]);
            lines.extend(rows.iter().map(|row| line(row, widths)));
        }
    };
    for (field, kind) in KINDS {
        section(&[&HEAD[..4], &[kind]].concat(), heaviest(answers, field));
    }
    let largest = reports(answers).take(1).flat_map(|callers| list(&callers["largest"]));
    let row = |row: &Value| vec![number(&row["keys"]).to_string(), human_bytes(number(&row["bytes"])), name(row)];
    section(&["keys", "size", "largest prefix"], largest.map(row).collect());
    lines.iter().map(|line| cut(line, width)).collect()
}

pub(super) fn rows(answers: &[Answer]) -> Rows {
    let of = |(field, kind): (&str, &'static str)| {
        heaviest(answers, field).into_iter().map(|row| [row, vec![kind.to_owned()]].concat())
    };
    KINDS.into_iter().flat_map(of).collect()
}

fn heaviest(answers: &[Answer], field: &str) -> Rows {
    let mut sums = BTreeMap::<String, [u64; 4]>::new();
    for row in reports(answers).flat_map(|callers| list(&callers[field])) {
        let measures = ["time_us", "bytes", "requests", "watch_events"].map(|measure| number(&row[measure]));
        sums.entry(name(row))
            .or_default()
            .iter_mut()
            .zip(measures)
            .for_each(|(sum, more)| *sum = sum.saturating_add(more));
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, measures)| Reverse(*measures));
    let row = |(name, [time_us, bytes, requests, events]): &(String, [u64; 4])| {
        vec![requests.to_string(), human_bytes(*bytes), ms(*time_us as f64 / 1e3), events.to_string(), name.clone()]
    };
    leading(&sums, SHOWN, |(_, measures)| *measures).map(row).collect()
}

fn name(row: &Value) -> String {
    match (text(&row["name"]), text(&row["resource"])) {
        (name, _) if name.is_empty() => "(no folder)".to_owned(),
        (name, resource) if resource.is_empty() => name,
        (name, resource) => format!("{name}  ({resource})"),
    }
}

fn list(rows: &Value) -> impl Iterator<Item = &Value> {
    rows.as_array().into_iter().flatten()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}
