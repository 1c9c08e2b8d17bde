//! Time zones. Their rules come from the system's files, or else from the copy that is compiled in.

use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ToSpan};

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

/// The local zone, or the setting that names none. That is an error only for a local time.
pub(super) type Local = Result<TimeZone, String>;

pub(super) fn of_process() -> Local {
    match (TimeZone::try_system(), std::env::var("TZ")) {
        (Ok(rules), _) if !rules.is_unknown() => Ok(rules),
        (_, Ok(name)) if name == ":" => Ok(TimeZone::UTC),
        (_, Ok(name)) => rules_of(name.trim_start_matches(':')).ok_or(format!("TZ={name:?}")),
        _ if std::fs::symlink_metadata(SYSTEM_ZONE).is_ok() => Err(SYSTEM_ZONE.to_owned()),
        _ => Ok(TimeZone::UTC),
    }
}

/// The zone that the words after the time `wall` name.
pub(super) fn named(words: &[&str], wall: DateTime, local: &Local) -> Result<TimeZone, String> {
    match *words {
        [] => local.clone().map_err(|setting| {
            format!(
                "is a local time, but {setting} is not a known time zone; set TZ to a name like Europe/Paris, or add \
                 an offset like +02:00"
            )
        }),
        [name] if name.contains('/') => Ok(rules_of(name).ok_or(UNKNOWN)?),
        [word] => fixed(word).map_or_else(|| abbreviated(&word.to_ascii_uppercase(), wall, local), Ok),
        // Go and RFC 9557 write the zone's name after its offset.
        [offset, name] if offset.contains(['+', '-']) => {
            let is_name = || name.bytes().all(|byte| byte.is_ascii_uppercase()) || rules_of(name).is_some();
            Ok(fixed(offset).filter(|zone| fixed(name).map_or_else(is_name, |other| other == *zone)).ok_or(UNKNOWN)?)
        }
        _ => Err(UNKNOWN.to_owned()),
    }
}

/// Whether the local zone has the name of another offset. With `TZ=UTC-8`, `date` calls its local time UTC.
pub(super) fn is_misnamed(local: &Local, name: &str, now: Timestamp) -> bool {
    let Ok(info) = local.as_ref().map(|zone| zone.to_offset_info(now)) else { return false };
    info.abbreviation() == name && fixed(name).is_some_and(|named| named.to_offset(now) != info.offset())
}

/// When the clocks of a zone showed this time.
pub(super) fn moment(zone: &TimeZone, wall: DateTime) -> Result<Timestamp, String> {
    match zone.to_ambiguous_timestamp(wall).offset() {
        AmbiguousOffset::Unambiguous { offset } => {
            offset.to_timestamp(wall).map_err(|_| "is not in the calendar".into())
        }
        AmbiguousOffset::Fold { before, after } => {
            let [one, other] =
                [before, after].map(|offset| Some(offset.to_timestamp(wall).ok()?.display_with_offset(offset)));
            let both = one.zip(other).map(|(one, other)| format!("; write {one} or {other}")).unwrap_or_default();
            Err(format!("occurred twice in this time zone, because the clocks were put back{both}"))
        }
        AmbiguousOffset::Gap { .. } => {
            Err("did not occur in this time zone, because the clocks were put forward".into())
        }
    }
}

/// The offset that an abbreviation stands for.
fn abbreviated(name: &str, wall: DateTime, local: &Local) -> Result<TimeZone, String> {
    let usual = ABBREVIATIONS.iter().find(|(names, _)| names.contains(&name)).and_then(|(_, zone)| rules_of(zone));
    for zone in local.iter().chain(&usual) {
        let used_at = |wall| {
            let both = zone.to_ambiguous_timestamp(wall);
            let mut infos = [both.earlier(), both.later()].into_iter().flatten().map(|at| zone.to_offset_info(at));
            infos.find(|info| info.abbreviation().eq_ignore_ascii_case(name)).map(|info| info.offset())
        };
        if let Some(offset) = used_at(wall) {
            return Ok(TimeZone::fixed(offset));
        }
        // People write CET in summer, too, and mean their clock.
        if (1..4).any(|quarters| used_at(wall.saturating_sub((3 * quarters).months())).is_some()) {
            return Err(format!("has {name}, which was not in force then; write an offset like +02:00"));
        }
    }
    Err(UNKNOWN.to_owned())
}

fn rules_of(name: &str) -> Option<TimeZone> {
    TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok().filter(|rules| !rules.is_unknown())
}

/// `Z`, `UTC`, `GMT`, `+02`, `+0200` or `+02:00`.
fn fixed(word: &str) -> Option<TimeZone> {
    let offset = if ["Z", "UTC", "GMT"].iter().any(|utc| word.eq_ignore_ascii_case(utc)) { "+00" } else { word };
    let parsed = ["%z", "%:::z"].iter().find_map(|format| jiff::fmt::strtime::parse(format, offset).ok());
    Some(TimeZone::fixed(parsed?.offset().filter(|offset| offset.seconds().abs() < 24 * 3_600)?))
}
