//! Adds the `Date` header. hyper can add one too, but renews its date only when the clock is later than at the last
//! renewal. If the clock is set back, hyper's date therefore stands still until the clock has caught up.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::http::{HeaderMap, HeaderValue, header};

pub(crate) fn add(headers: &mut HeaderMap) {
    if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now().max(UNIX_EPOCH))) {
        headers.insert(header::DATE, date);
    }
}
