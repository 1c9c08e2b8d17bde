//! Time zones. Their rules come from the system's files, or else from the copy that is compiled in.
//!
//! A `wall_s` is what the clocks of a zone show, counted as if it were a Unix time.

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use lockstep_core::calendar;

use super::{DAY_S, number};

/// Abbreviations with one meaning, and a zone that uses them. Others, like CST and IST, count only in the local zone.
const ABBREVIATIONS: [(&[&str], &str); 8] = [
    (&["WET", "WEST"], "Europe/Lisbon"),
    (&["CET", "CEST"], "Europe/Paris"),
    (&["EET", "EEST"], "Europe/Athens"),
    (&["JST"], "Asia/Tokyo"),
    (&["AEST", "AEDT"], "Australia/Sydney"),
    (&["EST", "EDT"], "America/New_York"),
    (&["MST", "MDT"], "America/Denver"),
    (&["PDT"], "America/Los_Angeles"),
];
const SYSTEM_ZONE: &str = "/etc/localtime";
const UNKNOWN: &str = "has a time zone that is not known, or has several meanings; write UTC, an offset like +02:00, \
                       or a name like Europe/Paris";

#[derive(Clone)]
pub(super) enum Zone<'a> {
    Rules(TimeZone),
    Fixed {
        offset_s: i64,
    },
    Offsets(&'a dyn Fn(i64) -> i64),
    /// This setting names no zone. That is an error only for a local time.
    Unknown(String),
}

impl<'a> Zone<'a> {
    pub(super) fn of_process() -> Zone<'a> {
        match (TimeZone::try_system(), std::env::var_os("TZ")) {
            (Ok(rules), _) if !rules.is_unknown() => Zone::Rules(rules),
            (_, Some(name)) => {
                let rules = rules_of_variable(name.to_string_lossy().trim_start_matches(':'));
                rules.map_or_else(|| Zone::Unknown(format!("TZ={name:?}")), Zone::Rules)
            }
            _ if std::fs::symlink_metadata(SYSTEM_ZONE).is_ok() => Zone::Unknown(SYSTEM_ZONE.to_owned()),
            _ => Zone::Fixed { offset_s: 0 },
        }
    }

    /// The zone that the words after a time name. `self` is the local zone.
    pub(super) fn named(&self, words: &[&str], wall_s: i64) -> Result<Zone<'a>, String> {
        let fixed = |offset_s| Zone::Fixed { offset_s };
        match *words {
            [] => Ok(self.clone()),
            [name] if name.contains('/') => Ok(Zone::Rules(rules_of(name).ok_or(UNKNOWN)?)),
            [word] => {
                offset_in(word).map_or_else(|| self.abbreviated(&word.to_ascii_uppercase(), wall_s), Ok).map(fixed)
            }
            // Go and RFC 9557 write the zone's name after its offset.
            [offset, name] if offset.contains(['+', '-']) => {
                let agrees = |offset_s: &i64| match offset_in(name) {
                    Some(other_s) => other_s == *offset_s,
                    None => name.bytes().all(|byte| byte.is_ascii_uppercase()) || rules_of(name).is_some(),
                };
                Ok(fixed(offset_in(offset).filter(agrees).ok_or(UNKNOWN)?))
            }
            _ => Err(UNKNOWN.to_owned()),
        }
    }

    /// Whether this zone has the name of another offset. With `TZ=UTC-8`, `date` calls its local time UTC.
    pub(super) fn is_misnamed(&self, name: &str, unix_s: i64) -> bool {
        let Zone::Rules(rules) = self else { return false };
        let info = rules.to_offset_info(timestamp(unix_s));
        info.abbreviation() == name
            && offset_in(name).is_some_and(|named_s| named_s != i64::from(info.offset().seconds()))
    }

    pub(super) fn offset_s(&self, unix_s: i64) -> Result<i64, String> {
        match self {
            Zone::Rules(rules) => Ok(rules.to_offset(timestamp(unix_s)).seconds().into()),
            Zone::Fixed { offset_s } => Ok(*offset_s),
            Zone::Offsets(offset_s) => Ok(offset_s(unix_s)),
            Zone::Unknown(setting) => Err(format!(
                "is a local time, but {setting} is not a known time zone; set TZ to a name like Europe/Paris, or add \
                 an offset like +02:00"
            )),
        }
    }

    pub(super) fn unix_s(&self, wall_s: i64) -> Result<i64, String> {
        let zoned = |offset_s: i64| {
            let (sign, minutes) = (if offset_s < 0 { '-' } else { '+' }, offset_s.abs() / 60);
            format!("{}{sign}{:02}:{:02}", calendar::of_unix(wall_s), minutes / 60, minutes % 60)
        };
        match self.offsets_at(wall_s)?[..] {
            [offset_s] => Ok(wall_s - offset_s),
            [one, other] => Err(format!(
                "occurred twice in this time zone, because the clocks were put back; write {} or {}",
                zoned(one),
                zoned(other)
            )),
            _ => Err("did not occur in this time zone, because the clocks were put forward".to_owned()),
        }
    }

    /// The offsets with which the clocks showed this time. They change at most once within two days.
    fn offsets_at(&self, wall_s: i64) -> Result<Vec<i64>, String> {
        let mut offsets = vec![self.offset_s(wall_s - DAY_S)?, self.offset_s(wall_s + DAY_S)?];
        offsets.dedup();
        offsets.retain(|offset_s| self.offset_s(wall_s - offset_s) == Ok(*offset_s));
        Ok(offsets)
    }

    /// The offset that an abbreviation stands for.
    fn abbreviated(&self, name: &str, wall_s: i64) -> Result<i64, String> {
        let usual = ABBREVIATIONS.iter().find(|(names, _)| names.contains(&name)).and_then(|(_, zone)| rules_of(zone));
        for zone in std::iter::once(self).chain(&usual.map(Zone::Rules)) {
            let Zone::Rules(rules) = zone else { continue };
            let is_used = |unix_s| rules.to_offset_info(timestamp(unix_s)).abbreviation().eq_ignore_ascii_case(name);
            if let Some(offset_s) = zone.offsets_at(wall_s)?.into_iter().find(|offset_s| is_used(wall_s - offset_s)) {
                return Ok(offset_s);
            }
            // People write CET in summer, too, and mean their clock.
            if (1..4).any(|quarters| is_used(wall_s - quarters * 91 * DAY_S)) {
                return Err(format!("has {name}, which was not in force then; write an offset like +02:00"));
            }
        }
        Err(UNKNOWN.to_owned())
    }
}

fn rules_of(name: &str) -> Option<TimeZone> {
    TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok().filter(|rules| !rules.is_unknown())
}

/// The values of `TZ` that the C library reads, and jiff does not.
fn rules_of_variable(value: &str) -> Option<TimeZone> {
    if matches!(value, "" | "Z") || (value == SYSTEM_ZONE && std::fs::symlink_metadata(value).is_err()) {
        return Some(TimeZone::UTC);
    }
    let name = value.strip_prefix("posix/").or(value.strip_prefix("right/")).unwrap_or(value);
    // A summer time without dates has those of the USA, also for `date`.
    let posix = |dates: &str| TimeZone::posix(&format!("{value}{dates}")).ok();
    rules_of(name).or_else(|| posix("")).or_else(|| posix(",M3.2.0,M11.1.0"))
}

fn timestamp(unix_s: i64) -> Timestamp {
    Timestamp::from_second(unix_s).unwrap_or(Timestamp::MAX)
}

/// The seconds of `Z`, `UTC`, `+02`, `+0200`, `+02:00` or `UTC+2`.
fn offset_in(word: &str) -> Option<i64> {
    let word = word.to_ascii_uppercase();
    let offset = word.strip_prefix("UTC").or(word.strip_prefix("GMT")).unwrap_or(&word);
    if offset.is_empty() || word == "Z" {
        return Some(0);
    }
    let digits = offset.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(both) => both,
        None if digits.len() <= 2 => (digits, "00"),
        None => digits.split_at_checked(2)?,
    };
    let (hours, minutes) = (number(hours)?, number(minutes).filter(|_| minutes.len() == 2)?);
    let sign = if offset.starts_with('-') { -1 } else { 1 };
    (hours < 24 && minutes < 60).then_some(sign * (hours * 3_600 + minutes * 60))
}
