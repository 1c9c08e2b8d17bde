//! Conversion between dates in UTC and Unix time. Reads no clock.

use jiff::SignedDuration;
pub use jiff::civil::DateTime;

const EPOCH: DateTime = jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0);

/// The result is displayed as `2026-11-22T07:59:16`. Unlike jiff's timestamps, it reaches the last second of the year
/// 9999, which certificates use for "never".
pub fn of_unix(unix_s: i64) -> DateTime {
    EPOCH.saturating_add(SignedDuration::from_secs(unix_s))
}

pub fn unix_s(time: DateTime) -> i64 {
    time.duration_since(EPOCH).as_secs()
}
