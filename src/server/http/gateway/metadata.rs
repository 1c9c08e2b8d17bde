//! Converts a request's headers to gRPC metadata, by grpc-gateway's rules.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::auth::users::FROM_GATEWAY;
use crate::connection::limits::Account;

/// The request headers that grpc-gateway regards as permanent headers of HTTP. They are forwarded with the prefix
/// `grpcgateway-`.
const PERMANENT: [&str; 24] = [
    "accept",
    "accept-charset",
    "accept-language",
    "accept-ranges",
    "authorization",
    "cache-control",
    "content-type",
    "cookie",
    "date",
    "expect",
    "from",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-schedule-tag-match",
    "if-unmodified-since",
    "max-forwards",
    "origin",
    "pragma",
    "referer",
    "user-agent",
    "via",
    "warning",
];

/// Headers that gRPC itself sets. A client may not set them with the prefix `grpc-metadata-`.
const RESERVED: [&str; 9] = [
    "content-type",
    "user-agent",
    "te",
    "host",
    "connection",
    "grpc-timeout",
    "grpc-encoding",
    "grpc-status",
    "grpc-message",
];

/// Returns the metadata of the call, and the time limit that the header `grpc-timeout` sets.
pub(super) fn of(headers: &HeaderMap, account: Option<&Account>) -> Result<(MetadataMap, Option<Duration>), Status> {
    let limit = match headers.get("grpc-timeout").map(|v| v.to_str().unwrap_or_default()).filter(|v| !v.is_empty()) {
        Some(text) => {
            Some(duration(text).ok_or_else(|| Status::invalid_argument(format!("invalid grpc-timeout: {text}")))?)
        }
        None => None,
    };
    let mut out = HeaderMap::new();
    for (name, value) in headers {
        let name = name.as_str();
        if name == "authorization" {
            out.append(header::AUTHORIZATION, value.clone());
        }
        if PERMANENT.contains(&name) {
            if let Ok(name) = HeaderName::try_from(format!("grpcgateway-{name}")) {
                out.append(name, value.clone());
            }
        } else if let Some(inner) = name.strip_prefix("grpc-metadata-")
            && !RESERVED.contains(&inner)
            && let Ok(name) = HeaderName::try_from(inner)
        {
            out.append(name, value.clone());
        }
    }
    // This mark keeps the name in the connection's certificate from becoming the user, also without `Accept`.
    if account.and_then(Account::user).is_some_and(|name| !name.is_empty()) {
        out.entry(&FROM_GATEWAY).or_insert(HeaderValue::from_static("*/*"));
    }
    let host = headers.get("x-forwarded-host").or(headers.get(header::HOST));
    if let Some(host) = host {
        out.insert(HeaderName::from_static("x-forwarded-host"), HeaderValue::clone(host));
    }
    Ok((MetadataMap::from_headers(out), limit.filter(|limit| !limit.is_zero())))
}

/// Parses a timeout in gRPC's format: a number, followed by a letter for the unit.
fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3_600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}
