//! `top --callers`: the heaviest users, addresses and prefixes of all members together, and the largest prefixes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use lockstep_host::golang::human_bytes;
use lockstep_host::report::{CallersReport, Load, LoadReport, SizeReport};
use lockstep_host::text::amount::leading;

use super::table::{cut, line, ms, plain, statuses, summary, wrap};
use crate::printer::Rows;
use crate::survey::Survey;

pub(super) const HEAD: [&str; 9] =
    ["requests", "bytes", "written", "time", "events", "watches", "unread", "name", "kind"];
pub(super) const MISSING: &str =
    "callers are on Lockstep's status page; it needs --enable-status-page, and a user with the role root";
const KINDS: [(Table, &str); 3] =
    [(|it| &it.users, "user"), (|it| &it.addresses, "address"), (|it| &it.prefixes, "prefix")];
const WIDTHS: [usize; 7] = [8, 8, 8, 8, 8, 7, 8];
/// The rows for each measure.
const SHOWN: usize = 4;

type Table = fn(&CallersReport) -> &[LoadReport];

/// What the members that tell about their callers say.
pub(super) fn reports(answers: &Survey) -> impl Iterator<Item = &CallersReport> {
    statuses(answers).filter(|status| status.version.is_some()).map(|status| &status.callers)
}

pub(super) fn lines(answers: &Survey, width: usize) -> Vec<String> {
    let mut lines = vec![summary(answers)];
    let silent = statuses(answers).count() - reports(answers).count();
    if silent > 0 {
        lines.extend(wrap(&format!("! not counted: {silent} of the members; {MISSING}"), width));
    }
    let covered_ms = reports(answers).map(|callers| callers.covered_ms).max();
    lines.extend(covered_ms.map(|covered_ms| format!("the load of the last {} s", covered_ms.div_ceil(1_000))));
    let mut section = |head: &[&str], rows: Rows| {
        if !rows.is_empty() {
            let widths = &WIDTHS[..head.len() - 1];
            lines.extend([String::new(), line(&Vec::from_iter(head.iter().map(|title| title.to_uppercase())), widths)]);
            lines.extend(rows.iter().map(|row| line(row, widths)));
        }
    };
    for (table, kind) in KINDS {
        section(&[&HEAD[..7], &[kind]].concat(), heaviest(answers, table));
    }
    let largest = reports(answers).take(1).flat_map(|callers| &callers.largest);
    let row = |SizeReport { name, resource, keys, bytes, history_bytes, .. }: &SizeReport| {
        vec![keys.to_string(), human_bytes(*bytes), human_bytes(*history_bytes), shown(name, resource.as_deref())]
    };
    section(&["keys", "size", "history", "largest prefix"], largest.map(row).collect());
    lines.iter().map(|line| cut(line, width)).collect()
}

pub(super) fn rows(answers: &Survey) -> Rows {
    let of = |(table, kind): (Table, &'static str)| {
        heaviest(answers, table).into_iter().map(|row| [row, vec![kind.to_owned()]].concat())
    };
    KINDS.into_iter().flat_map(of).collect()
}

fn heaviest(answers: &Survey, table: Table) -> Rows {
    let mut sums = BTreeMap::<String, Load>::new();
    for LoadReport { name, resource, load } in reports(answers).flat_map(table) {
        sums.entry(shown(name, resource.as_deref())).or_default().add(*load);
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, load)| Reverse(load.measures()));
    let row = |(name, load): &(String, Load)| [&load.cells(ms)[..], std::slice::from_ref(name)].concat();
    leading(&sums, SHOWN, |(_, load)| load.measures()).map(row).collect()
}

fn shown(name: &str, resource: Option<&str>) -> String {
    match resource {
        _ if name.is_empty() => "(no folder)".to_owned(),
        None => plain(name),
        Some(resource) => plain(&format!("{name}  ({resource})")),
    }
}
