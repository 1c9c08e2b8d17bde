//! Times as people and programs write them: RFC 3339, the output of `date`, Unix seconds, or `10 minutes ago`.
//!
//! A text that could mean two moments is refused.

mod written;
mod zone;

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::fmt::friendly::SpanParser;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, SpanRelativeTo, Timestamp};
use lockstep_core::calendar;

const FORMS: &str = "write 2026-03-01T14:30:00Z, a local time like \"2026-03-01 14:30\", or \"10m ago\"";

pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// RFC 3339 in UTC, with milliseconds.
pub fn show(unix_ms: u64) -> String {
    format!("{}.{:03}Z", calendar::of_unix((unix_ms / 1_000) as i64), unix_ms % 1_000)
}

/// Parses a time in the past, with the time zone of this process.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_in(text, unix_ms(), &zone::of_process()).map_err(|why| format!("{text:?} {why}"))
}

/// `local` is a zone as POSIX writes it. The error continues a sentence that begins with the text.
pub fn parse_at(text: &str, now_ms: u64, local: &str) -> Result<u64, String> {
    parse_in(text, now_ms, &TimeZone::posix(local).map_err(|error| error.to_string()))
}

/// Whether the text counts back from now, so that its time is one of this machine's clock.
pub fn is_relative(text: &str) -> bool {
    age_in(text.trim()).is_some()
}

fn parse_in(text: &str, now_ms: u64, local: &zone::Local) -> Result<u64, String> {
    let text = text.trim();
    let no_duration = || format!("has no duration like 90s, 10 minutes, 1h30m or 2 days; {FORMS}");
    let unix_ms = match (age_in(text), counted_ms(text)) {
        (Some(age), _) => now_ms as i64 - age_ms(age).ok_or_else(no_duration)?,
        (None, Some(unix_ms)) => unix_ms,
        _ if age_ms(text).is_some() => return Err(format!("is a duration, not a time; write \"{text} ago\"")),
        _ => written::unix_ms(text, Timestamp::from_millisecond(now_ms as i64).unwrap_or(Timestamp::MAX), local)?,
    };
    match u64::try_from(unix_ms) {
        Ok(unix_ms) if unix_ms <= now_ms => Ok(unix_ms),
        Ok(_) => Err(format!("is in the future: it is {} now", show(now_ms))),
        Err(_) => Err("is before 1970".to_owned()),
    }
}

fn age_in(text: &str) -> Option<&str> {
    match text.split_at_checked(text.len().checked_sub(3)?)? {
        ("", last) if last.eq_ignore_ascii_case("now") => Some("0s"),
        // America/Chicago is a time zone.
        (age, last) => Some(age).filter(|age| last.eq_ignore_ascii_case("ago") && !age.contains('/')),
    }
}

fn age_ms(text: &str) -> Option<i64> {
    // `1 30m`, `1,500s` and `1:30:00` can each be read in two ways.
    if text.as_bytes().windows(3).any(|three| matches!(three, [b'0'..=b'9', b' ' | b',' | b':', b'0'..=b'9'])) {
        return None;
    }
    // A capital M alone could be a month.
    let text = if text.trim().ends_with('M') { text.to_owned() } else { text.to_ascii_lowercase() };
    let duration = SpanParser::new().parse_span(text.trim()).ok()?.to_duration(SpanRelativeTo::days_are_24_hours());
    i64::try_from(duration.ok()?.as_millis()).ok().filter(|age_ms| *age_ms >= 0)
}

/// Unix time. The number of digits tells its unit, and tells it from a revision or a date like 20260301.
fn counted_ms(text: &str) -> Option<i64> {
    let count = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = count.split_once('.').unwrap_or((count, ""));
    match is_digits(whole).then_some(whole.len())? {
        digits @ ..=10 if digits == 10 || text.starts_with('@') => {
            format!("PT{count}S").parse::<SignedDuration>().ok()?.as_millis().try_into().ok()
        }
        13 | 16 | 19 if fraction.is_empty() => whole[..13].parse().ok(),
        _ => None,
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}
