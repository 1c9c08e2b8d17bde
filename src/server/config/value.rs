//! Parses flag values with Go's rules for booleans, numbers and durations, and with Go's error texts.

use lockstep_host::golang::{self, NumberError, parse_duration};
use lockstep_host::net::url;

use super::flags::Kind;
use super::gates;

const PARSE_ERROR: &str = "parse error";

pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    golang::parse_bool(text.as_bytes()).map_err(|_| PARSE_ERROR.to_owned())
}

/// Parses an unsigned number. As in Go, a prefix chooses the base: `0x1f` is 31.
pub(crate) fn parse_u64(text: &str) -> Result<u64, String> {
    golang::uint(text, 0).map_err(flag_error)
}

pub(crate) fn parse_i64(text: &str) -> Result<i64, String> {
    golang::int(text, 0).map_err(flag_error)
}

/// Returns the text that Go prints for an invalid flag. For a syntax error, Go's package `flag` replaces the text
/// of `strconv`.
fn flag_error(error: NumberError) -> String {
    match error {
        NumberError::Syntax => PARSE_ERROR.to_owned(),
        NumberError::Range => error.to_string(),
    }
}

/// Checks that `text` is a valid value of a flag of this kind. The error is the part of Go's message that follows
/// the flag's name.
pub fn check(kind: Kind, text: &str) -> Result<(), String> {
    match kind {
        Kind::Bool => parse_bool(text).map(|_| ()),
        Kind::Uint => parse_u64(text).map(|_| ()),
        // For a flag of this kind, Go prints the complete error of `strconv`. For the other kinds, it prints less.
        Kind::Uint32 => {
            let error = match golang::uint(text, 0) {
                Ok(n) if n <= u64::from(u32::MAX) => return Ok(()),
                Ok(_) => NumberError::Range,
                Err(error) => error,
            };
            Err(format!("strconv.ParseUint: parsing {text:?}: {error}"))
        }
        Kind::Int => parse_i64(text).map(|_| ()),
        Kind::Duration => parse_duration(text).map(|_| ()).map_err(|_| PARSE_ERROR.to_string()),
        Kind::Urls => url::parse_list(text).map(|_| ()),
        Kind::Origins => origins(text).map(|_| ()),
        Kind::OneOf(values) if values.contains(&text) => Ok(()),
        Kind::OneOf(_) => Err("invalid value".to_string()),
        Kind::SomeOf(values) => match text.split(',').find(|value| !values.contains(value)) {
            Some(value) => Err(format!("invalid value {value:?}")),
            None => Ok(()),
        },
        Kind::Gates => gates::parse(text).map(|_| ()),
        Kind::Text | Kind::List | Kind::Ignored => Ok(()),
    }
}

/// Whether two texts mean the same value. Both must have passed [`check`].
pub fn same(kind: Kind, a: &str, b: &str) -> bool {
    match kind {
        Kind::Bool => parse_bool(a) == parse_bool(b),
        Kind::Uint | Kind::Uint32 => parse_u64(a) == parse_u64(b),
        Kind::Int => parse_i64(a) == parse_i64(b),
        Kind::Duration => parse_duration(a) == parse_duration(b),
        Kind::Urls => url::parse_list(a) == url::parse_list(b),
        Kind::Origins => origins(a) == origins(b),
        Kind::Text | Kind::List | Kind::OneOf(_) | Kind::SomeOf(_) | Kind::Gates | Kind::Ignored => a == b,
    }
}

/// The origins in `--cors`, as browsers send them: in lower case, and without a default port.
pub(super) fn origins(text: &str) -> Result<std::collections::BTreeSet<String>, String> {
    let origin = |item: &str| match ::url::Url::parse(item) {
        _ if item == "*" => Ok(item.to_owned()),
        Ok(page) if ["http", "https"].contains(&page.scheme()) && page.path() == "/" => {
            Ok(page.origin().ascii_serialization())
        }
        // Desktop applications have origins such as `tauri://localhost` and `file://`.
        Ok(page) if page.has_authority() && ["", "/"].contains(&page.path()) => {
            Ok(format!("{}://{}", page.scheme(), page.authority()))
        }
        // etcd's errors, and its URLs of sockets.
        _ => url::Url::parse(item).map(|url| url.to_string()),
    };
    text.split(',').map(str::trim).map(origin).collect()
}
