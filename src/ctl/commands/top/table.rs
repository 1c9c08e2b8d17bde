//! Lays out the status of members as lines of text. Names, keys and errors come from others, so control characters in
//! them are escaped, and long ones are cut.

use std::collections::BTreeSet;

use lockstep_host::golang::{human_bytes, quote};
use serde_json::Value;

use super::ask::{Answer, members, statuses, texts, without_scheme};
use crate::printer::{Rows, columns};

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
pub(super) fn lines(answers: &[Answer], width: usize) -> Vec<String> {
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
pub(super) fn rows(answers: &[Answer]) -> Rows {
    let mut rows: Rows = answers.iter().map(|answer| row(answer, answers)).collect();
    // Members of which no endpoint is known.
    let shown: BTreeSet<String> = rows.iter().map(|row| row[0].clone()).collect();
    let mut others = BTreeSet::new();
    for member in statuses(answers).flat_map(members).filter(|member| texts(&member["client_urls"]).next().is_none()) {
        let name = name_of(member);
        if !shown.contains(&name) && others.insert(name.clone()) {
            let mut row = vec![UNKNOWN.to_owned(); HEAD.len()];
            (row[0], row[2]) = (name, "not started".to_owned());
            rows.push(row);
        }
    }
    rows.sort();
    rows
}

fn row(answer: &Answer, answers: &[Answer]) -> Vec<String> {
    let unknown = || UNKNOWN.to_owned();
    let status = match &answer.status {
        Ok(status) => status,
        Err(why) => {
            // Look up the endpoint's member in the other members' answers.
            let at = without_scheme(&answer.endpoint).trim_end_matches('/');
            let is_here = |member: &&Value| texts(&member["client_urls"]).any(|url| without_scheme(url) == at);
            let known = || statuses(answers).flat_map(members);
            let member = known().find(is_here);
            let state = match why.split_once(' ') {
                Some(("dial", _)) => "unreachable",
                Some(("etcdserver:", _)) => "refuses",
                _ => "no answer",
            };
            let mut row = vec![unknown(); HEAD.len()];
            row[0] = member.map_or_else(|| plain(at), name_of);
            row[1] = member.and_then(role).map_or_else(unknown, plain);
            row[2] = state.to_owned();
            // Only the leader knows how far another member is.
            let lag = known().filter(is_here).find_map(|member| member["lag_entries"].as_u64());
            row[3] = lag.map_or_else(unknown, |lag| lag.to_string());
            return row;
        }
    };
    let id = status["member_id"].as_str().unwrap_or_default();
    let of = |status| members(status).find(|member| member["id"].as_str() == Some(id));
    let role = of(status).and_then(role).unwrap_or(UNKNOWN);
    // The leader knows best how far a member is.
    let leader = answers.iter().find(|answer| answer.member_id().is_some_and(|id| status["leader_id"] == id));
    let leads = |answer: &&Answer| answer.status.as_ref().is_ok_and(|it| it["leader_id"] == it["member_id"]);
    let leader = leader.or_else(|| answers.iter().find(leads).filter(|_| role == "replica"));
    let lag = [leader.and_then(|leader| leader.status.as_ref().ok()), Some(status)].into_iter().flatten();
    let lag = lag.filter_map(of).find_map(|member| member["lag_entries"].as_u64());
    let lag = lag.filter(|lag| *lag > 0 || !status["leader_id"].is_null());
    let (size, quota) = (status["db_size_bytes"].as_u64(), status["quota_bytes"].as_u64());
    let percent = size.zip(quota).map(|(size, quota)| format!("{} %", size.saturating_mul(100) / quota.max(1)));
    vec![
        if status["member_name"] == "" { plain(id) } else { text(&status["member_name"]) },
        plain(role),
        state(status),
        lag.map_or_else(unknown, |lag| lag.to_string()),
        size.map_or_else(unknown, human_bytes),
        percent.unwrap_or_else(unknown),
        latency(status, "fsync_p99_ms"),
        latency(status, "apply_p99_ms"),
    ]
}

fn role(member: &Value) -> Option<&str> {
    if member["is_replica"] == true { Some("replica") } else { member["role"].as_str() }
}

/// The worst that a member says about itself.
fn state(status: &Value) -> String {
    let mut alarms = status["alarms"].as_array().into_iter().flatten();
    match alarms.find(|alarm| alarm["member_id"] == status["member_id"]) {
        _ if status["leader_id"].is_null() => "no leader".to_owned(),
        Some(alarm) => text(&alarm["alarm"]),
        None if status["damaged_rows"].as_u64() > Some(0) => "damaged".to_owned(),
        None if !status["full_disk"].is_null() => "disk full".to_owned(),
        None if !status["lag_reason"].is_null() => format!("lags: {}", text(&status["lag_reason"])),
        None => "ok".to_owned(),
    }
}

/// The newest scheduled backup of all members. `None` if no member takes any.
fn backup(answers: &[Answer]) -> Option<String> {
    let scheduled = statuses(answers).filter(|status| status["backups"].is_object());
    let status = scheduled.max_by_key(|&status| status["backups"]["last_time"].as_str())?;
    let backups = &status["backups"];
    let Some(time) = backups["last_time"].as_str() else { return Some("last backup: none yet".to_owned()) };
    let time = plain(time.replace('T', " ").trim_end_matches('Z'));
    let size = human_bytes(backups["last_size_bytes"].as_u64().unwrap_or(0));
    Some(format!("last backup: {time} UTC, {size}, at {}", text_of_name(status)))
}

/// The newest latency of this name.
fn latency(status: &Value, name: &str) -> String {
    let points = status["latencies"].as_array().into_iter().flatten().rev();
    let mut present = points.take_while(|point| point["age_ms"].as_u64().is_some_and(|age| age <= PRESENT_MS));
    present.find_map(|point| point[name].as_f64()).map_or_else(|| UNKNOWN.to_owned(), ms)
}

pub(super) fn ms(value: f64) -> String {
    match value {
        10_000.0.. => format!("{:.0} s", value / 1_000.0),
        10.0.. => format!("{value:.0} ms"),
        1.0.. => format!("{value:.1} ms"),
        _ => format!("{value:.2} ms"),
    }
}

pub(super) fn summary(answers: &[Answer]) -> String {
    let statuses: Vec<&Value> = statuses(answers).collect();
    let count = format!("{} of {} members answer", statuses.len(), rows(answers).len());
    let led = statuses.iter().find(|status| !status["leader_id"].is_null());
    let leader = led.and_then(|status| members(status).find(|member| member["id"] == status["leader_id"]));
    let time = statuses.iter().filter_map(|status| status["time"].as_str()).max();
    let time = time.map_or_else(String::new, |time| format!("{} UTC  ", plain(clock(time))));
    match (leader, led) {
        (Some(leader), _) => format!("{time}{count}, {} leads", name_of(leader)),
        (None, Some(_)) => format!("{time}{count}"),
        (None, None) if statuses.is_empty() => count,
        (None, None) => format!("{time}{count}, and there is no leader"),
    }
}

/// What the members say is wrong. Several members may have noticed the same.
fn problems(answers: &[Answer]) -> Vec<String> {
    let mut found = Vec::new();
    let mut known = BTreeSet::new();
    // The leader comes first.
    let (leaders, others): (Vec<&Value>, Vec<&Value>) =
        statuses(answers).partition(|status| status["leader_id"] == status["member_id"]);
    for status in leaders.into_iter().chain(others) {
        for problem in status["problems"].as_array().into_iter().flatten() {
            let text = text(&problem["text"]);
            // What follows is the time, which is not the same for all members.
            let subject = text.split(" for ").next().unwrap_or_default().to_owned();
            if known.insert(subject) {
                found.push((problem["severity"] != "critical", format!("{}: {text}", text_of_name(status))));
            }
        }
    }
    found.sort_by_key(|(is_minor, _)| *is_minor);
    found.into_iter().map(|(_, text)| text).collect()
}

fn text_of_name(status: &Value) -> String {
    text(if status["member_name"] == "" { &status["member_id"] } else { &status["member_name"] })
}

/// The newest slow requests of all members.
fn slow_requests(answers: &[Answer]) -> Rows {
    let mut found = Vec::new();
    for status in statuses(answers) {
        for slow in status["slow_requests"].as_array().into_iter().flatten() {
            let time = slow["time"].as_str().unwrap_or_default();
            let mut request = format!("{} {}", text(&slow["method"]), text(&slow["request"])).trim_end().to_owned();
            if let Some(error) = slow["error"].as_str() {
                request += &format!(" ({})", plain(error));
            }
            let caller = format!("{} {}", text(&slow["user"]), text(&slow["address"]));
            if !caller.trim().is_empty() {
                request += &format!(" from {}", caller.trim());
            }
            let took = slow["took_ms"].as_f64().map_or_else(String::new, ms);
            let row = vec![plain(clock(time)), text_of_name(status), took, text(&slow["stage"]), request];
            found.push((time, row));
        }
    }
    found.sort_by(|(a, _), (b, _)| b.cmp(a));
    found.into_iter().take(MOST_SLOW).map(|(_, row)| row).collect()
}

/// The time of day in a text such as `2026-11-22T07:59:16Z`.
fn clock(time: &str) -> &str {
    time.split('T').nth(1).unwrap_or_default().trim_end_matches('Z')
}

fn name_of(member: &Value) -> String {
    text(if member["name"] == "" { &member["id"] } else { &member["name"] })
}

pub(super) fn text(value: &Value) -> String {
    plain(value.as_str().unwrap_or_default())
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
