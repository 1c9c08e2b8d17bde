//! Times as people write them: RFC 3339, a local date and time, or `10m ago`.

use std::time::{SystemTime, UNIX_EPOCH};

use lockstep_core::calendar::Civil;

use crate::golang::parse_duration;

const FORMS: &str = "write 2026-03-01T14:30:00Z, a local time like \"2026-03-01 14:30\", or \"10m ago\"";
const DAY_S: i64 = 86_400;

pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// RFC 3339 in UTC, with milliseconds.
pub fn show(unix_ms: u64) -> String {
    format!("{}.{:03}Z", Civil::of_unix((unix_ms / 1_000) as i64), unix_ms % 1_000)
}

/// Parses a time in the past, with the time zone of this process.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_at(text, unix_ms(), &local_offset_s).map_err(|why| format!("{text:?} {why}"))
}

/// `offset_s` returns by how much the local time is ahead of UTC at a Unix time. The error continues a sentence that
/// begins with the text.
pub fn parse_at(text: &str, now_ms: u64, offset_s: &dyn Fn(i64) -> i64) -> Result<u64, String> {
    let text = text.trim();
    let unix_ms = match text.strip_suffix("ago") {
        Some(age) => {
            now_ms as i64 - age_ms(age).ok_or_else(|| format!("has no duration like 90s, 10m, 1h30m or 2d; {FORMS}"))?
        }
        None if age_ms(text).is_some() => return Err(format!("is a duration, not a time; write \"{text} ago\"")),
        None => absolute_ms(text, offset_s)?,
    };
    match u64::try_from(unix_ms) {
        Ok(unix_ms) if unix_ms <= now_ms => Ok(unix_ms),
        Ok(_) => Err(format!("is in the future: it is {} now", show(now_ms))),
        Err(_) => Err("is before 1970".to_owned()),
    }
}

fn age_ms(text: &str) -> Option<i64> {
    let text: String = text.split_whitespace().collect();
    let (days, rest) = text.split_once('d').map_or(Some((0, &text[..])), |(days, rest)| Some((number(days)?, rest)))?;
    let rest_ns =
        if rest.is_empty() && !text.is_empty() { 0 } else { parse_duration(rest).ok().filter(|ns| *ns >= 0)? };
    Some(days * DAY_S * 1_000 + rest_ns / 1_000_000)
}

fn absolute_ms(text: &str, offset_s: &dyn Fn(i64) -> i64) -> Result<i64, String> {
    let unknown = || format!("is not a time; {FORMS}");
    let (date, rest) = text.split_once(['T', 't', ' ']).unwrap_or((text, ""));
    if date.contains(':') {
        return Err(format!("has no date, so it could mean any day; {FORMS}"));
    }
    if date.contains(['/', '.']) {
        return Err(format!("does not say which number is the day and which the month; {FORMS}"));
    }
    let [year, month, day] = numbers(date, '-').ok_or_else(unknown)?[..] else { return Err(unknown()) };
    if rest.is_empty() {
        return Err(format!("has no time of day; {FORMS}"));
    }
    let rest = rest.trim_start();
    let (clock, zone) =
        rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c)).unwrap_or(rest.len()));
    let (clock, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, "0"));
    let millisecond = fraction.bytes().all(|byte| byte.is_ascii_digit()).then(|| number(&format!("{fraction:0<3.3}")));
    let (hour, minute, second) = match numbers(clock, ':').ok_or_else(unknown)?[..] {
        [hour, minute] => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return Err(unknown()),
    };
    let civil = Civil { year, month, day, hour, minute, second };
    if !(1_000..=9_999).contains(&year) || !(1..=12).contains(&month) || Civil::of_unix(civil.unix_s()) != civil {
        return Err(format!("is not in the calendar; {FORMS}"));
    }
    let unix_s = match zone.trim() {
        "" => local_s(civil, offset_s)?,
        "Z" | "z" | "UTC" | "GMT" => civil.unix_s(),
        zone => civil.unix_s() - zone_s(zone).ok_or("has a time zone that is not Z, UTC or an offset like +02:00")?,
    };
    Ok(unix_s * 1_000 + millisecond.flatten().ok_or_else(unknown)?)
}

/// The clocks change at most once within two days.
fn local_s(civil: Civil, offset_s: &dyn Fn(i64) -> i64) -> Result<i64, String> {
    let as_utc = civil.unix_s();
    let mut offsets = vec![offset_s(as_utc - DAY_S), offset_s(as_utc + DAY_S)];
    offsets.dedup();
    offsets.retain(|offset| offset_s(as_utc - offset) == *offset);
    let zoned = |offset: i64| {
        format!(
            "{civil}{}{:02}:{:02}",
            if offset < 0 { '-' } else { '+' },
            offset.abs() / 3_600,
            offset.abs() / 60 % 60
        )
    };
    match offsets[..] {
        [offset] => Ok(as_utc - offset),
        [one, other] => Err(format!(
            "occurred twice in this time zone, because the clocks were put back; write {} or {}",
            zoned(one),
            zoned(other)
        )),
        _ => Err("did not occur in this time zone, because the clocks were put forward".to_owned()),
    }
}

fn zone_s(zone: &str) -> Option<i64> {
    let (sign, digits) =
        zone.strip_prefix('+').map(|rest| (1, rest)).or_else(|| Some((-1, zone.strip_prefix('-')?)))?;
    let (hours, minutes) = digits.split_at_checked(2)?;
    let minutes = if minutes.is_empty() { 0 } else { number(minutes.strip_prefix(':').unwrap_or(minutes))? };
    number(hours).filter(|hours| *hours < 24 && minutes < 60).map(|hours| sign * (hours * 3_600 + minutes * 60))
}

fn numbers(text: &str, separator: char) -> Option<Vec<i64>> {
    text.split(separator).map(number).collect()
}

fn number(digits: &str) -> Option<i64> {
    digits.parse().ok().filter(|_| digits.len() <= 6 && digits.bytes().all(|byte| byte.is_ascii_digit()))
}

fn local_offset_s(unix_s: i64) -> i64 {
    // SAFETY: `tm` is plain data, for which zeros are valid, and both pointers are valid during the call.
    unsafe {
        let mut local: libc::tm = std::mem::zeroed();
        if libc::localtime_r(&unix_s, &mut local).is_null() { 0 } else { local.tm_gmtoff }
    }
}
