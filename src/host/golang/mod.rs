//! Go's text formats, as etcd and etcdctl print and read them: strings, base64, durations, numbers, sizes, times.
//!
//! Scripts parse the output of etcd and etcdctl, so the texts here equal those of Go byte for byte. Only
//! [`now_iso8601`] reads the clock; nothing else here does I/O.

pub mod json_scan;
pub mod v2;

use std::time::{SystemTime, UNIX_EPOCH};

pub use lockstep_core::base64::encode as base64;
use lockstep_core::calendar;

/// Formats a string like Go's `%q`: in double quotes, with all characters escaped that are not printable Unicode.
pub fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while !rest.is_empty() {
            let plain = rest.bytes().position(|byte| !(b' '..=b'~').contains(&byte) || byte == b'"' || byte == b'\\');
            let (plain, other) = rest.split_at(plain.unwrap_or(rest.len()));
            out.push_str(plain);
            let mut chars = other.chars();
            chars.next().into_iter().for_each(|c| quote_char(&mut out, c));
            rest = chars.as_str();
        }
        chunk.invalid().iter().for_each(|b| out.push_str(&format!("\\x{b:02x}")));
    }
    out.push('"');
    out
}

/// Like [`quote`], without the quotes. So a key or a name is safe in a terminal.
pub fn printable(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    quoted[1..quoted.len() - 1].to_owned()
}

fn quote_char(out: &mut String, c: char) {
    match c {
        '"' => out.push_str("\\\""),
        '\\' => out.push_str("\\\\"),
        '\x07' => out.push_str("\\a"),
        '\x08' => out.push_str("\\b"),
        '\x0c' => out.push_str("\\f"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        '\x0b' => out.push_str("\\v"),
        _ if c.is_ascii_control() => out.push_str(&format!("\\x{:02x}", c as u32)),
        // `escape_debug` escapes a combining mark at the start of a text, but Go does not escape it. So an `a` is
        // put before the character. If the escaped text then has two characters, the character is printable.
        _ if format!("a{c}").escape_debug().count() == 2 => out.push(c),
        _ if (c as u32) < 0x10000 => out.push_str(&format!("\\u{:04x}", c as u32)),
        _ => out.push_str(&format!("\\U{:08x}", c as u32)),
    }
}

/// Returns the content of a Go string literal, which is passed with its quotes. Returns `None` where Go reports
/// "invalid syntax".
pub fn unquote(literal: &[u8]) -> Option<Vec<u8>> {
    let (&mark, body) = literal.split_first()?;
    let (&end, body) = body.split_last()?;
    if mark != end {
        return None;
    }
    match mark {
        b'`' => (!body.contains(&b'`')).then(|| body.iter().copied().filter(|&b| b != b'\r').collect()),
        b'"' => unescape(body),
        _ => None,
    }
}

fn unescape(mut body: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(body.len());
    while let Some((&byte, rest)) = body.split_first() {
        body = rest;
        if byte == b'"' || byte == b'\n' {
            return None;
        }
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        let (&escape, rest) = body.split_first()?;
        body = rest;
        match escape {
            b'a' => out.push(7),
            b'b' => out.push(8),
            b'f' => out.push(12),
            b'n' => out.push(b'\n'),
            b'r' => out.push(b'\r'),
            b't' => out.push(b'\t'),
            b'v' => out.push(11),
            b'\\' | b'"' => out.push(escape),
            b'x' => out.push(u8::try_from(digits(&mut body, 2, 16)?).ok()?),
            b'0'..=b'7' => {
                let rest = digits(&mut body, 2, 8)?;
                out.push(u8::try_from(u32::from(escape - b'0') * 64 + rest).ok()?);
            }
            b'u' | b'U' => {
                let code = digits(&mut body, if escape == b'u' { 4 } else { 8 }, 16)?;
                out.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes());
            }
            _ => return None,
        }
    }
    Some(out)
}

fn digits(body: &mut &[u8], count: usize, radix: u32) -> Option<u32> {
    let text = std::str::from_utf8(body.get(..count)?).ok()?;
    *body = &body[count..];
    if text.starts_with('+') { None } else { u32::from_str_radix(text, radix).ok() }
}

/// Formats a string as Go's JSON does: `<`, `>`, `&`, U+2028 and U+2029 are escaped, and invalid UTF-8 is replaced.
pub fn json_string(bytes: &[u8]) -> String {
    quoted(bytes, |c| "<>&\u{2028}\u{2029}".contains(c))
}

/// Formats a string for a log line. Unlike in [`json_string`], `<`, `>`, `&`, U+2028 and U+2029 are not escaped.
pub fn log_string(bytes: &[u8]) -> String {
    quoted(bytes, |_| false)
}

fn quoted(bytes: &[u8], is_escaped: impl Fn(char) -> bool) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    // Most texts need no escape. Without an early end, the compiler checks many bytes at a time.
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) & !matches!(byte, b'"' | b'\\' | b'<' | b'>' | b'&');
    if let (true, Ok(plain)) = (bytes.iter().fold(true, |all, byte| all & is_plain(byte)), str::from_utf8(bytes)) {
        return out + plain + "\"";
    }
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => out.push_str("\\\""),
                '\\' => out.push_str("\\\\"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\x08' => out.push_str("\\b"),
                '\x0c' => out.push_str("\\f"),
                _ if c < ' ' || is_escaped(c) => out.push_str(&format!("\\u{:04x}", c as u32)),
                _ => out.push(c),
            }
        }
        chunk.invalid().iter().for_each(|_| out.push_str("\\ufffd"));
    }
    out.push('"');
    out
}

/// A duration in nanoseconds as Go prints it: `1h30m0s`, `7.012124ms`, `0s`.
pub fn format_duration(ns: i64) -> String {
    let sign = if ns < 0 { "-" } else { "" };
    let abs = ns.unsigned_abs();
    let fraction = |value: u64, unit: u64| {
        let digits = format!("{:0width$}", value % unit, width = unit.ilog10() as usize);
        let digits = digits.trim_end_matches('0');
        if digits.is_empty() || unit == 1 { format!("{}", value / unit) } else { format!("{}.{digits}", value / unit) }
    };
    match abs {
        0 => "0s".into(),
        1..1_000 => format!("{sign}{abs}ns"),
        1_000..1_000_000 => format!("{sign}{}µs", fraction(abs, 1_000)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", fraction(abs, 1_000_000)),
        _ => {
            let minutes = abs / 60_000_000_000;
            let seconds = fraction(abs % 60_000_000_000, 1_000_000_000);
            match minutes {
                0 => format!("{sign}{seconds}s"),
                1..60 => format!("{sign}{minutes}m{seconds}s"),
                _ => format!("{sign}{}h{}m{seconds}s", minutes / 60, minutes % 60),
            }
        }
    }
}

/// Escapes a path for a URL.
pub fn escape_path(path: &[u8]) -> String {
    escape(path, b"-_.~$&+,/:;=@")
}

/// Escapes a name or a value of a form or a query. A space becomes `+`.
pub(crate) fn escape_query(text: &[u8]) -> String {
    escape(text, b"-_.~").replace("%20", "+")
}

/// Escapes all bytes but letters, digits and those in `kept`.
fn escape(bytes: &[u8], kept: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for &byte in bytes {
        match byte.is_ascii_alphanumeric() || kept.contains(&byte) {
            true => out.push(char::from(byte)),
            false => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

/// Formats a lease id as etcdctl does: with sixteen hexadecimal digits, or with a minus sign and fifteen digits.
pub fn hex16(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

/// Parses a duration like Go's `time.ParseDuration`, with the same error texts. The result is in nanoseconds.
pub fn parse_duration(text: &str) -> Result<i64, String> {
    let invalid = || format!("time: invalid duration {}", quote_ascii(text));
    let (negative, mut rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let most = if negative { 1 << 63 } else { i128::from(i64::MAX) };
    let mut total: i128 = 0;
    while !rest.is_empty() {
        let (whole, after) = leading_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), leading_digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let whole: i128 = match whole {
            "" => 0,
            whole => whole.parse().ok().filter(|whole| *whole <= 1 << 63).ok_or_else(invalid)?,
        };
        let (unit, next) = after.split_at(after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len()));
        let unit_ns: i128 = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60 * 1_000_000_000,
            "h" => 3_600 * 1_000_000_000,
            "" => return Err(format!("time: missing unit in duration {}", quote_ascii(text))),
            _ => return Err(format!("time: unknown unit {} in duration {}", quote_ascii(unit), quote_ascii(text))),
        };
        total += whole * unit_ns;
        let mut scale = unit_ns;
        for digit in fraction.bytes() {
            scale /= 10;
            total += i128::from(digit - b'0') * scale;
        }
        if total > most {
            return Err(invalid());
        }
        rest = next;
    }
    i64::try_from(if negative { -total } else { total }).map_err(|_| invalid())
}

/// Splits a text after its leading digits.
fn leading_digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
}

/// Quotes a text as the errors of Go's package `time` do: bytes below 0x20 or above 0x7f are escaped.
fn quote_ascii(text: &str) -> String {
    let mut out = String::from("\"");
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => out.extend(['\\', char::from(byte)]),
            b' '..=0x7f => out.push(char::from(byte)),
            _ => out.push_str(&format!("\\x{byte:02x}")),
        }
    }
    out.push('"');
    out
}

/// Why a text is not a valid number. The error texts are those of Go's `strconv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumberError {
    #[error("invalid syntax")]
    Syntax,
    #[error("value out of range")]
    Range,
}

/// Parses a number like Go's `strconv.ParseUint(text, base, 64)`. If `base` is 0, a prefix of `0x`, `0o`, `0b` or
/// `0` selects the base, and underscores may separate digits.
pub fn uint(text: &str, base: u32) -> Result<u64, NumberError> {
    let lower = text.to_ascii_lowercase();
    let (digits, radix) = match lower.as_bytes() {
        _ if base != 0 => (lower.as_str(), base),
        [b'0', b'x', ..] => (&lower[2..], 16),
        [b'0', b'o', ..] => (&lower[2..], 8),
        [b'0', b'b', ..] => (&lower[2..], 2),
        [b'0', _, ..] => (&lower[1..], 8),
        _ => (lower.as_str(), 10),
    };
    // An underscore is valid only between two digits, or between the prefix and a digit.
    let is_prefixed = digits.len() < lower.len();
    if digits.ends_with('_') || digits.contains("__") || (!is_prefixed && digits.starts_with('_')) {
        return Err(NumberError::Syntax);
    }
    let digits = if base == 0 { digits.replace('_', "") } else { digits.to_owned() };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(NumberError::Syntax);
    }
    u64::from_str_radix(&digits, radix).map_err(|_| NumberError::Range)
}

/// Parses a number like Go's `strconv.ParseInt(text, base, 64)`.
pub fn int(text: &str, base: u32) -> Result<i64, NumberError> {
    let (negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let magnitude = i128::from(uint(digits, base)?);
    i64::try_from(if negative { -magnitude } else { magnitude }).map_err(|_| NumberError::Range)
}

/// Parses a number like [`int`]. The error is the complete text of Go's error.
pub fn parse_int(text: &[u8], base: u32) -> Result<i64, String> {
    let parsed = std::str::from_utf8(text).map_err(|_| NumberError::Syntax).and_then(|text| int(text, base));
    parsed.map_err(|error| format!("strconv.ParseInt: parsing {}: {error}", quote(text)))
}

/// Parses a hexadecimal id like Go's `strconv.ParseUint`. The error is the complete text of Go's error.
pub fn parse_id(text: &[u8]) -> Result<u64, String> {
    let parsed = std::str::from_utf8(text).map_err(|_| NumberError::Syntax).and_then(|digits| uint(digits, 16));
    parsed.map_err(|error| format!("strconv.ParseUint: parsing {}: {error}", quote(text)))
}

/// Parses a boolean like Go's `strconv.ParseBool`, with the same error text.
pub fn parse_bool(text: &[u8]) -> Result<bool, String> {
    match text {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Ok(true),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Ok(false),
        _ => Err(format!("strconv.ParseBool: parsing {}: invalid syntax", quote(text))),
    }
}

/// A size in SI units: `29 kB`, `1.5 MB`.
pub fn human_bytes(size: u64) -> String {
    if size < 10 {
        return format!("{size} B");
    }
    let mut exponent = 0;
    let mut scale = 1u64;
    while exponent < 6 && size / scale >= 1000 {
        scale *= 1000;
        exponent += 1;
    }
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][exponent];
    let value = (size as f64 / scale as f64 * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// The current time in the format of etcd's loggers: `2026-11-22T08:03:23.005123Z`.
pub fn now_iso8601() -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}.{:06}Z", calendar::of_unix(since.as_secs() as i64), since.subsec_micros())
}

/// Decodes `%XX` as Go's `net/url` does, and with `is_query` also `+`, which then stands for a space.
pub fn unescape_url(text: &[u8], is_query: bool) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut at = 0;
    while let Some(byte) = text.get(at) {
        at += 1;
        match byte {
            b'%' => {
                let digits = text.get(at..at + 2).and_then(|digits| std::str::from_utf8(digits).ok());
                let digits = digits.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
                let Some(byte) = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) else {
                    let shown = &text[at - 1..text.len().min(at + 2)];
                    return Err(format!("invalid URL escape {}", quote(shown)));
                };
                bytes.push(byte);
                at += 2;
            }
            b'+' if is_query => bytes.push(b' '),
            byte => bytes.push(*byte),
        }
    }
    Ok(bytes)
}
