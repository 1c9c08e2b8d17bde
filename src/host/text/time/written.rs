//! A date with a time of day.
//!
//! `date`, Go, git, systemd and mail headers write the same parts in different orders. So the text is first sorted into
//! date, time of day and time zone.

use jiff::civil::Date;
use lockstep_core::calendar;

use super::zone::Zone;
use super::{DAY_S, FORMS, fraction_ms, is_digits, number};

/// Formats of `strptime`. Each may follow a weekday.
const DATES: [&str; 8] = ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%Y%m%d", "%b %d %Y", "%B %d %Y", "%d %b %Y", "%d %B %Y"];

pub(super) fn unix_ms(text: &str, now_s: i64, local: &Zone<'_>) -> Result<i64, String> {
    let refused = |why: &str| format!("{why}; {FORMS}");
    let Some((before, clock, after)) = around_clock(text) else {
        let is_date = date(&words(text), now_s).is_ok();
        return Err(refused(if is_date { "has no time of day" } else { "is not a time" }));
    };
    let (mut date_words, mut zone_words, mut is_pm) = (words(before), Vec::new(), None);
    for word in words(after) {
        match word.to_ascii_lowercase().as_str() {
            half @ ("am" | "pm" | "a.m." | "p.m.") if is_pm.is_none() => is_pm = Some(half.starts_with('p')),
            // Go appends the reading of its monotonic clock.
            reading if reading.starts_with("m=") => {}
            "today" | "yesterday" => date_words.push(word),
            year if is_digits(year) => date_words.push(word),
            _ => zone_words.push(word),
        }
    }
    let (of_day_s, millisecond) = time_of_day(clock, is_pm).map_err(refused)?;
    // `date` begins with the weekday.
    if let [name] = zone_words[..]
        && text.starts_with(char::is_alphabetic)
        && local.is_misnamed(name, now_s)
    {
        return Err(format!("has {name}, but TZ gives that name to the local time, too; write an offset like +02:00"));
    }
    // Which day is today depends on the zone, and what a zone's abbreviation means depends on the day.
    let zone = local.named(&zone_words, date(&date_words, now_s).map_err(refused)? + of_day_s)?;
    let day_s = date(&date_words, now_s + zone.offset_s(now_s)?).map_err(refused)?;
    Ok(zone.unix_s(day_s + of_day_s)? * 1_000 + millisecond)
}

/// The text before the time of day, the time of day, and the text after it.
fn around_clock(text: &str) -> Option<(&str, &str, &str)> {
    let is_t = |three: &[u8]| matches!(three, [b'0'..=b'9', b'T' | b't', b'0'..=b'9' | b' ']);
    let (before, rest) = match text.as_bytes().windows(3).position(is_t) {
        Some(at) => (&text[..=at], text[at + 2..].trim_start()),
        None => text.split_at(text[..text.find(':')?].trim_end_matches(|c: char| c.is_ascii_digit()).len()),
    };
    let after = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
    Some((before, &rest[..rest.len() - after.len()], after))
}

fn words(text: &str) -> Vec<&str> {
    text.split(|c: char| c.is_whitespace() || ",[]()".contains(c)).filter(|word| !["", "at"].contains(word)).collect()
}

/// The seconds since midnight, and the millisecond.
fn time_of_day(clock: &str, is_pm: Option<bool>) -> Result<(i64, i64), &'static str> {
    let unknown = "has no time of day like 14:30, 14:30:45 or 14:30:45.5";
    let (clock, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, ""));
    let numbers: Option<Vec<i64>> = clock.split(':').map(number).collect();
    let (hour, minute, second) = match numbers.ok_or(unknown)?[..] {
        [all] if clock.len() == 6 => (all / 10_000, all / 100 % 100, all % 100),
        [hour, minute] if fraction.bytes().all(|digit| digit == b'0') => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return Err(unknown),
    };
    let hours = if is_pm.is_some() { 1..=12 } else { 0..=23 };
    if !hours.contains(&hour) || minute > 59 || second > 59 {
        return Err("is not in the calendar");
    }
    let hour = is_pm.map_or(hour, |is_pm| hour % 12 + 12 * i64::from(is_pm));
    Ok((hour * 3_600 + minute * 60 + second, fraction_ms(fraction).ok_or(unknown)?))
}

/// The start of the day, as if it were in UTC. `today_s` is a time of today in the same scale.
fn date(words: &[&str], today_s: i64) -> Result<i64, &'static str> {
    let text = words.join(" ").to_ascii_lowercase();
    let digits: Vec<usize> = text.split(|c: char| !c.is_ascii_digit()).map(str::len).filter(|len| *len > 0).collect();
    match (text.as_str(), &digits[..]) {
        ("", _) => return Err("has no date, so it could mean any day"),
        ("today", _) => return Ok(today_s.div_euclid(DAY_S) * DAY_S),
        ("yesterday", _) => return Ok((today_s.div_euclid(DAY_S) - 1) * DAY_S),
        (_, [4, _, _] | [1 | 2, 4] | [8]) => {}
        (_, [_, _, _]) => return Err("does not say which number is the day and which the month"),
        (_, [1 | 2] | [1 | 2, 1 | 2]) => return Err("has no year of four digits"),
        _ => return Err("is not a time"),
    }
    let mut formats = ["", "%a ", "%A "].into_iter().flat_map(|weekday| DATES.map(|date| format!("{weekday}{date}")));
    let date = formats.find_map(|format| Date::strptime(format, &text).ok());
    let date = date.ok_or("is not in the calendar, or not in English")?;
    Ok(calendar::unix_s(date.into()))
}
