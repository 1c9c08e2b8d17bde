//! Adds the `Date` header. hyper can add one too, but renews its date only when the clock is later than at the last
//! renewal. If the clock is set back, hyper's date therefore stands still until the clock has caught up.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::http::{HeaderMap, HeaderValue, header};
use lockstep_core::calendar::http_date;

pub(crate) fn add(headers: &mut HeaderMap) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
    if let Ok(date) = HeaderValue::try_from(http_date(now as i64)) {
        headers.insert(header::DATE, date);
    }
}
