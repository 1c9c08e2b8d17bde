//! Lays out the status of members as lines of text. Names, keys and errors come from others, so control characters in
//! them are escaped, and long ones are cut.

use std::collections::BTreeSet;

use lockstep_host::golang::{human_bytes, quote};
use lockstep_host::report::{LatencyReport, Listed, Report, Severity, SlowReport};

use crate::printer::{Rows, columns};
use crate::survey::{Silence, Survey, host};

pub(super) const HEAD: [&str; 8] = ["member", "role", "state", "behind", "data", "quota", "fsync p99", "apply p99"];
/// With a space between the columns, these are 79.
const WIDTHS: [usize; 8] = [16, 8, 11, 7, 7, 5, 9, 9];
const SLOW_HEAD: [&str; 5] = ["time", "member", "took", "stage", "slow request"];
const SLOW_WIDTHS: [usize; 4] = [8, 12, 7, 8];
const MOST_PROBLEMS: usize = 6;
const MOST_SLOW: usize = 10;
/// An older latency is not the present one.
const PRESENT_MS: u64 = 30_000;
const UNKNOWN: &str = "-";

/// The whole display, with lines of at most `width` columns.
pub(super) fn lines(answers: &Survey, width: usize) -> Vec<String> {
    let mut lines = vec![summary(answers)];
    lines.extend(backup(answers));
    lines.extend(problems(answers).iter().take(MOST_PROBLEMS).flat_map(|problem| wrap(&format!("! {problem}"), width)));
    lines.push(String::new());
    lines.push(line(&HEAD.map(str::to_uppercase), &WIDTHS));
    lines.extend(rows(answers).iter().map(|row| line(row, &WIDTHS)));
    let slow = slow_requests(answers);
    if !slow.is_empty() {
        lines.push(String::new());
        lines.push(line(&SLOW_HEAD.map(str::to_uppercase), &SLOW_WIDTHS));
        lines.extend(slow.iter().map(|row| line(row, &SLOW_WIDTHS)));
    }
    lines.iter().map(|line| cut(line, width)).collect()
}

/// A row for each member, by name.
pub(super) fn rows(answers: &Survey) -> Rows {
    let mut rows = Rows::from_iter(statuses(answers).map(|status| row(status, answers)));
    rows.extend(answers.silent.iter().map(|(endpoint, why)| silent_row(endpoint, why, answers)));
    // Members of which no endpoint is known.
    let shown: BTreeSet<String> = rows.iter().map(|row| row[0].clone()).collect();
    let mut others = BTreeSet::new();
    for member in statuses(answers).flat_map(|status| &status.members).filter(|member| member.client_urls.is_empty()) {
        let name = plain(member.name());
        if !shown.contains(&name) && others.insert(name.clone()) {
            let mut row = vec![UNKNOWN.to_owned(); HEAD.len()];
            (row[0], row[2]) = (name, "not started".to_owned());
            rows.push(row);
        }
    }
    rows.sort();
    rows
}

pub(super) fn statuses(answers: &Survey) -> impl Iterator<Item = &Report> {
    answers.members.iter().map(|member| &member.status)
}

/// The other members tell who is at the endpoint.
fn silent_row(endpoint: &str, why: &str, answers: &Survey) -> Vec<String> {
    let known = || statuses(answers).flat_map(|status| &status.members).filter(|member| member.is_at(endpoint));
    let state = match Silence::of(why) {
        Silence::Unreachable => "unreachable",
        Silence::CertificateExpired => "expired",
        Silence::Refused | Silence::OwnCertificateExpired => "refuses",
        Silence::OtherTls | Silence::Unknown => "no answer",
    };
    let mut row = vec![UNKNOWN.to_owned(); HEAD.len()];
    row[0] = plain(known().next().map_or(host(endpoint), Listed::name));
    row[1] = plain(known().next().map_or(UNKNOWN, role));
    row[2] = state.to_owned();
    // Only the leader knows how far another member is.
    row[3] = known().find_map(|member| member.lag_entries).map_or_else(|| UNKNOWN.to_owned(), |lag| lag.to_string());
    row
}

fn row(status: &Report, answers: &Survey) -> Vec<String> {
    let (id, size) = (&status.member_id, status.facts.db_size_bytes);
    let role = status.member(id).map_or(UNKNOWN, role);
    // The leader knows best how far a member is.
    let leader = statuses(answers).find(|other| status.leader_id.as_ref() == Some(&other.member_id));
    let leader = leader.or_else(|| statuses(answers).find(|other| other.leads() && role == "replica"));
    let lag = leader.into_iter().chain([status]).find_map(|status| status.member(id)?.lag_entries);
    let lag = lag.filter(|lag| *lag > 0 || status.leader_id.is_some());
    let percent = status.quota_bytes.map(|quota| format!("{} %", size.saturating_mul(100) / quota.max(1)));
    vec![
        name_of(status),
        plain(role),
        state(status),
        lag.map_or_else(|| UNKNOWN.to_owned(), |lag| lag.to_string()),
        human_bytes(size),
        percent.unwrap_or_else(|| UNKNOWN.to_owned()),
        latency(status, |point| point.fsync_p99_ms),
        latency(status, |point| point.apply_p99_ms),
    ]
}

fn role(member: &Listed) -> &str {
    if member.is_replica { "replica" } else { &member.role }
}

/// The worst that a member says about itself.
fn state(status: &Report) -> String {
    match status.alarms.iter().find(|alarm| alarm.member_id == status.member_id) {
        _ if status.leader_id.is_none() => "no leader".to_owned(),
        Some(alarm) => plain(&alarm.alarm),
        None if status.damaged_rows > 0 => "damaged".to_owned(),
        None if status.full_disk.is_some() => "disk full".to_owned(),
        None => status.lag_reason.as_ref().map_or_else(|| "ok".to_owned(), |why| format!("lags: {}", plain(why))),
    }
}

/// The newest scheduled backup of all members. `None` if no member takes any.
fn backup(answers: &Survey) -> Option<String> {
    let scheduled = statuses(answers).filter_map(|status| Some((status, status.backups.as_ref()?)));
    let (status, backups) = scheduled.max_by_key(|&(_, backups)| &backups.last_time)?;
    let Some(time) = &backups.last_time else { return Some("last backup: none yet".to_owned()) };
    let time = plain(time.replace('T', " ").trim_end_matches('Z'));
    Some(format!("last backup: {time} UTC, {}, at {}", human_bytes(backups.last_size_bytes), name_of(status)))
}

/// The newest latency of one kind.
fn latency(status: &Report, of: fn(&LatencyReport) -> Option<f64>) -> String {
    let mut present = status.latencies.iter().rev().take_while(|point| point.age_ms <= PRESENT_MS);
    present.find_map(of).map_or_else(|| UNKNOWN.to_owned(), ms)
}

pub(super) fn ms(value: f64) -> String {
    match value {
        10_000.0.. => format!("{:.0} s", value / 1_000.0),
        10.0.. => format!("{value:.0} ms"),
        1.0.. => format!("{value:.1} ms"),
        _ => format!("{value:.2} ms"),
    }
}

pub(super) fn summary(answers: &Survey) -> String {
    let count = format!("{} of {} members answer", answers.members.len(), rows(answers).len());
    let led = statuses(answers).find(|status| status.leader_id.is_some());
    let time = statuses(answers).map(|status| &status.time).max().filter(|time| !time.is_empty());
    let time = time.map_or_else(String::new, |time| format!("{} UTC  ", plain(clock(time))));
    match led.map(Report::leader) {
        Some(Some(leader)) => format!("{time}{count}, {} leads", plain(leader.name())),
        Some(None) => format!("{time}{count}"),
        None if answers.members.is_empty() => count,
        None => format!("{time}{count}, and there is no leader"),
    }
}

/// What the members say is wrong. Several members may have noticed the same.
fn problems(answers: &Survey) -> Vec<String> {
    let (mut found, mut known) = (Vec::new(), BTreeSet::new());
    // The leader comes first.
    let (leaders, others): (Vec<&Report>, Vec<&Report>) = statuses(answers).partition(|status| status.leads());
    for status in leaders.into_iter().chain(others) {
        for problem in &status.problems {
            if known.insert((problem.code, if problem.code.is_some() { &problem.subject } else { &problem.text })) {
                found.push((problem.severity, format!("{}: {}", name_of(status), plain(&problem.text))));
            }
        }
    }
    for (endpoint, why) in answers.silent.iter().filter(|(_, why)| Silence::of(why) == Silence::CertificateExpired) {
        found.push((Severity::Critical, plain(&format!("{}: its certificate has expired: {why}", host(endpoint)))));
    }
    found.sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
    found.into_iter().map(|(_, text)| text).collect()
}

fn name_of(status: &Report) -> String {
    plain(if status.member_name.is_empty() { &status.member_id } else { &status.member_name })
}

/// The newest slow requests of all members.
fn slow_requests(answers: &Survey) -> Rows {
    let mut found = Vec::new();
    for status in statuses(answers) {
        for SlowReport { time, took_ms, stage, user, address, method, request, error } in &status.slow_requests {
            let mut request = format!("{method} {request}").trim_end().to_owned();
            if let Some(error) = error {
                request += &format!(" ({error})");
            }
            let caller = format!("{user} {address}");
            if !caller.trim().is_empty() {
                request += &format!(" from {}", caller.trim());
            }
            found.push((time, vec![plain(clock(time)), name_of(status), ms(*took_ms), plain(stage), plain(&request)]));
        }
    }
    found.sort_by(|(a, _), (b, _)| b.cmp(a));
    found.into_iter().take(MOST_SLOW).map(|(_, row)| row).collect()
}

/// The time of day in a text such as `2026-11-22T07:59:16Z`.
fn clock(time: &str) -> &str {
    time.split('T').nth(1).unwrap_or_default().trim_end_matches('Z')
}

/// Escapes control characters and others that do not print, which a terminal could obey.
pub(crate) fn plain(text: &str) -> String {
    let escaped = |c: char| match c {
        '"' | '\\' => c.to_string(),
        c => {
            let quoted = quote(c.encode_utf8(&mut [0; 4]).as_bytes());
            quoted[1..quoted.len() - 1].to_owned()
        }
    };
    text.chars().map(escaped).collect()
}

/// Joins cells. Those beyond `widths` are not cut.
pub(super) fn line(cells: &[String], widths: &[usize]) -> String {
    let widths = widths.iter().map(|width| Some(*width)).chain(std::iter::repeat(None));
    let cells = cells.iter().zip(widths).map(|(cell, width)| match width {
        Some(width) => {
            let cell = cut(cell, width);
            let gap = " ".repeat(width - columns(&cell));
            cell + &gap
        }
        None => cell.clone(),
    });
    cells.collect::<Vec<_>>().join(" ").trim_end().to_owned()
}

/// Breaks a text into lines of at most `width` columns, if no word is longer. All but the first are indented.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    for word in text.split(' ') {
        if line.is_empty() {
            line.push_str(word);
        } else if columns(&line) + 1 + columns(word) <= width {
            line = line + " " + word;
        } else {
            lines.push(std::mem::replace(&mut line, format!("  {word}")));
        }
    }
    lines.push(line);
    lines
}

/// Cuts a text that takes more than `width` columns, and marks its end.
pub(super) fn cut(text: &str, width: usize) -> String {
    if columns(text) <= width {
        return text.to_owned();
    }
    let mut kept = String::new();
    for c in text.chars() {
        if columns(&kept) + columns(c.encode_utf8(&mut [0; 4])) >= width {
            break;
        }
        kept.push(c);
    }
    kept + "…"
}
