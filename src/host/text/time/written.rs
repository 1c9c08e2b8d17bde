//! A date with a time of day.
//!
//! `date`, Go, git, systemd and mail headers write the same parts in different orders. So the text is first sorted into
//! date, time of day and time zone.

use jiff::Timestamp;
use jiff::civil::{Date, Time};

use super::zone::{self, Local};
use super::{FORMS, is_digits};

/// Formats of `strptime`. Each may follow a weekday.
const DATES: [&str; 8] = ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%Y%m%d", "%b %d %Y", "%B %d %Y", "%d %b %Y", "%d %B %Y"];

pub(super) fn unix_ms(text: &str, now: Timestamp, local: &Local) -> Result<i64, String> {
    let refused = |why: &str| format!("{why}; {FORMS}");
    let today = jiff::tz::TimeZone::UTC.to_datetime(now).date();
    let Some((before, clock, after)) = around_clock(text) else {
        let is_date = date(&words(text), today).is_ok();
        return Err(refused(if is_date { "has no time of day" } else { "is not a time" }));
    };
    let (mut date_words, mut zone_words, mut half) = (words(before), Vec::new(), None);
    for word in words(after) {
        match word.to_ascii_lowercase().as_str() {
            "am" | "pm" if half.is_none() => half = Some(word),
            // Go appends the reading of its monotonic clock.
            reading if reading.starts_with("m=") => {}
            "today" | "yesterday" => date_words.push(word),
            year if is_digits(year) => date_words.push(word),
            _ => zone_words.push(word),
        }
    }
    let formats = if half.is_some() { ["%I:%M:%S%.f%p", "%I:%M%p"] } else { ["%H:%M:%S%.f", "%H:%M"] };
    let time =
        formats.iter().find_map(|format| Time::strptime(format, [clock, half.unwrap_or_default()].concat()).ok());
    // ISO 8601 also has `143000` and `14:30:00,5`.
    let time = time.or_else(|| clock.parse().ok().filter(|_| half.is_none() && clock.len() > 2));
    let time = time.ok_or_else(|| refused("has no time of day like 14:30, 14:30:45 or 2:30 pm"))?;
    // `date` begins with the weekday.
    if let [name] = zone_words[..]
        && text.starts_with(char::is_alphabetic)
        && zone::is_misnamed(local, name, now)
    {
        return Err(format!("has {name}, but TZ gives that name to the local time, too; write an offset like +02:00"));
    }
    // Which day is today depends on the zone, and what a zone's abbreviation means depends on the day.
    let on = |today| date(&date_words, today).map(|date| date.to_datetime(time)).map_err(refused);
    let zone = zone::named(&zone_words, on(today)?, local)?;
    Ok(zone::moment(&zone, on(zone.to_datetime(now).date())?)?.as_millisecond())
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

fn date(words: &[&str], today: Date) -> Result<Date, &'static str> {
    let text = words.join(" ").to_ascii_lowercase();
    let digits: Vec<usize> = text.split(|c: char| !c.is_ascii_digit()).map(str::len).filter(|len| *len > 0).collect();
    match (text.as_str(), &digits[..]) {
        ("", _) => return Err("has no date, so it could mean any day"),
        ("today", _) => return Ok(today),
        ("yesterday", _) => return today.yesterday().map_err(|_| "is not in the calendar"),
        (_, [4, _, _] | [1 | 2, 4] | [8]) => {}
        (_, [_, _, _]) => return Err("does not say which number is the day and which the month"),
        (_, [1 | 2] | [1 | 2, 1 | 2]) => return Err("has no year of four digits"),
        _ => return Err("is not a time"),
    }
    let mut formats = ["", "%a ", "%A "].into_iter().flat_map(|weekday| DATES.map(|date| format!("{weekday}{date}")));
    formats.find_map(|format| Date::strptime(format, &text).ok()).ok_or("is not in the calendar, or not in English")
}
