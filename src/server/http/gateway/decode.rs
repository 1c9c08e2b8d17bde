//! Converts the JSON of a request to the bytes of its protobuf message. Accepts all that etcd 3.7 accepts, and also
//! what only etcd 3.5 and earlier accepted. Like etcd's errors, the errors name the position, the field and the
//! value.
//!
//! Unknown fields are ignored. An unknown name of an enum counts as 0. If a key occurs several times, its last value
//! counts. Fields have two names, such as `range_end` and `rangeEnd`, and both are accepted. Numbers may be quoted.
//! A field that is `null` counts as absent. The services check each message, whether it comes from here or from a
//! gRPC client, so this module does not repeat their checks.

use lockstep_core::base64;
use lockstep_host::golang::json_scan;
use lockstep_proto::schema::{Field, Kind, Message};
use prost::encoding::{WireType, encode_key, encode_varint};

/// The maximum nesting of messages. It is the same as in prost, which decodes the result.
const MAX_MESSAGES: usize = 100;

/// Converts `text` to the protobuf bytes of a `message`. `text` must be one JSON value that [`scan`] has accepted.
pub fn decode(message: &Message, text: &[u8]) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(text.len());
    let containers = Containers::of(text);
    let reader = Reader { text, containers: &containers };
    reader.message(message, (0, text.len()), &mut out, 0)?;
    Ok(out)
}

/// The start and the end of a value in the text, without the white space around it.
type Span = (usize, usize);

/// The start and the end of each object and array, sorted by start. With this list, the end of a value is found
/// without scanning the value again, however deep its nesting.
struct Containers(Vec<(u32, u32)>);

impl Containers {
    fn of(text: &[u8]) -> Containers {
        let mut all: Vec<(u32, u32)> = Vec::new();
        let mut open = Vec::new();
        let mut at = 0;
        while at < text.len() {
            match text[at] {
                b'{' | b'[' => {
                    open.push(all.len());
                    all.push((at as u32, 0));
                }
                b'}' | b']' => {
                    if let Some(index) = open.pop() {
                        all[index].1 = at as u32 + 1;
                    }
                }
                b'"' => at = end_of_string(text, at) - 1,
                _ => {}
            }
            at += 1;
        }
        Containers(all)
    }

    fn end(&self, start: usize) -> usize {
        match self.0.binary_search_by_key(&(start as u32), |(start, _)| *start) {
            Ok(index) => self.0[index].1 as usize,
            Err(_) => start + 1,
        }
    }
}

struct Reader<'a> {
    text: &'a [u8],
    containers: &'a Containers,
}

impl Reader<'_> {
    fn message(&self, message: &Message, span: Span, out: &mut Vec<u8>, depth: usize) -> Result<(), String> {
        let text = self.at(span);
        if text == b"null" {
            return Ok(());
        }
        if text.first() != Some(&b'{') {
            return Err(self.unexpected(span));
        }
        if depth == MAX_MESSAGES {
            return Err("proto: exceeded max recursion depth".to_owned());
        }
        let mut values: Vec<(Option<Span>, Option<Span>)> = vec![(None, None); message.fields.len()];
        let mut at = self.skip_space(span.0 + 1);
        while self.text[at] == b'"' {
            let key_end = end_of_string(self.text, at);
            let key = unquote(&self.text[at..key_end]);
            // A colon follows, because the text is valid JSON.
            let start = self.skip_space(self.skip_space(key_end) + 1);
            let end = self.end_of_value(start);
            for (field, value) in message.fields.iter().zip(&mut values) {
                if field.name == key {
                    value.0 = Some((start, end));
                }
                if field.json_name == key {
                    value.1 = Some((start, end));
                }
            }
            at = self.skip_space(end);
            if self.text[at] == b',' {
                at = self.skip_space(at + 1);
            }
        }
        for (field, (by_name, by_json_name)) in message.fields.iter().zip(values) {
            let Some(span) = by_json_name.or(by_name) else { continue };
            if self.at(span) != b"null" {
                self.field(field, span, out, depth)?;
            }
        }
        Ok(())
    }

    fn field(&self, field: &Field, span: Span, out: &mut Vec<u8>, depth: usize) -> Result<(), String> {
        if !field.repeated {
            return self.value(field, span, out, depth);
        }
        let text = self.at(span);
        if text.first() != Some(&b'[') {
            return Err(self.unexpected(span));
        }
        self.elements(span, |element| match (self.at(element), field.kind) {
            (b"null", Kind::Message(_)) => Err(self.unexpected(element)),
            (b"null", _) => Err(self.invalid(field, element)),
            _ => self.value(field, element, out, depth),
        })
    }

    /// Visits the elements of an array.
    fn elements(&self, span: Span, mut visit: impl FnMut(Span) -> Result<(), String>) -> Result<(), String> {
        let mut at = self.skip_space(span.0 + 1);
        while self.text[at] != b']' {
            let end = self.end_of_value(at);
            visit((at, end))?;
            at = self.skip_space(end);
            if self.text[at] == b',' {
                at = self.skip_space(at + 1);
            }
        }
        Ok(())
    }

    fn value(&self, field: &Field, span: Span, out: &mut Vec<u8>, depth: usize) -> Result<(), String> {
        let text = self.at(span);
        let invalid = || self.invalid(field, span);
        // proto3 does not encode a zero, except in a list or a `oneof`, where its presence has a meaning.
        let always = field.repeated || field.in_oneof;
        let mut varint = |value: u64| {
            if value != 0 || always {
                encode_key(field.number, WireType::Varint, out);
                encode_varint(value, out);
            }
        };
        match field.kind {
            Kind::Bool => varint(match text {
                b"true" => 1,
                b"false" | b"null" => 0,
                _ => return Err(invalid()),
            }),
            // Protobuf encodes a negative number with 64 bits, even if its type is int32.
            Kind::Int32 => varint(i64::from(number::<i32>(trim_quotes(text)).ok_or_else(invalid)?) as u64),
            Kind::Int64 => varint(number::<i64>(trim_quotes(text)).ok_or_else(invalid)? as u64),
            Kind::Uint32 => varint(u64::from(number::<u32>(trim_quotes(text)).ok_or_else(invalid)?)),
            Kind::Uint64 => varint(number::<u64>(trim_quotes(text)).ok_or_else(invalid)?),
            Kind::Enum(values) if text[0] == b'"' => {
                // An unknown name counts as 0.
                let named = values.values.iter().find(|(name, _)| name.as_bytes() == trim_quotes(text));
                varint(named.map_or(0, |(_, value)| i64::from(*value) as u64));
            }
            Kind::Enum(_) => varint(i64::from(number::<i32>(text).ok_or_else(invalid)?) as u64),
            Kind::Text => {
                let value = match text[0] {
                    b'"' => unquote(text),
                    _ if text == b"null" => String::new(),
                    _ => return Err(invalid()),
                };
                bytes(field.number, value.as_bytes(), always, out);
            }
            Kind::Bytes => {
                let value = match text[0] {
                    b'"' => base64::decode(unquote(text).as_bytes()).ok_or_else(invalid)?,
                    b'[' => self.bytes_of_numbers(span).ok_or_else(invalid)?,
                    _ if text == b"null" => Vec::new(),
                    _ => return Err(invalid()),
                };
                bytes(field.number, &value, always, out);
            }
            Kind::Message(message) => {
                let mut inner = Vec::new();
                self.message(message, span, &mut inner, depth + 1)?;
                bytes(field.number, &inner, true, out);
            }
        }
        Ok(())
    }

    /// Reads bytes that are written as an array of numbers from 0 to 255, which etcd accepted before 3.6.
    fn bytes_of_numbers(&self, span: Span) -> Option<Vec<u8>> {
        let mut all = Vec::new();
        let read = self.elements(span, |element| {
            all.push(number::<u8>(self.at(element)).ok_or_else(String::new)?);
            Ok(())
        });
        read.ok().map(|()| all)
    }

    /// The error for a value that does not fit its field.
    fn invalid(&self, field: &Field, span: Span) -> String {
        let kind = match field.kind {
            Kind::Bool => "bool",
            Kind::Int32 => "int32",
            Kind::Int64 => "int64",
            Kind::Uint32 => "uint32",
            Kind::Uint64 => "uint64",
            Kind::Text => "string",
            Kind::Bytes => "bytes",
            Kind::Enum(_) => "enum",
            Kind::Message(_) => "message",
        };
        let (place, token) = (self.place(span), self.token(span));
        match std::str::from_utf8(token) {
            Ok(token) => format!("proto: {place}: invalid value for {kind} field {}: {token}", field.json_name),
            Err(_) => format!("proto: syntax error {place}: invalid UTF-8 in string"),
        }
    }

    /// The error for a value that is found where an object or an array must be.
    fn unexpected(&self, span: Span) -> String {
        let token = String::from_utf8_lossy(self.token(span));
        format!("proto: syntax error {}: unexpected token {token}", self.place(span))
    }

    /// The first token of a value: the opening bracket of an object or an array, or else the whole value.
    fn token(&self, span: Span) -> &[u8] {
        let text = self.at(span);
        if matches!(text[0], b'{' | b'[') { &text[..1] } else { text }
    }

    /// The line and the column of a value. Both are counted from 1.
    fn place(&self, (start, _): Span) -> String {
        let before = &self.text[..start];
        let line_start = before.iter().rposition(|&b| b == b'\n').map_or(0, |at| at + 1);
        let line = 1 + before.iter().filter(|&&b| b == b'\n').count();
        format!("(line {line}:{})", 1 + String::from_utf8_lossy(&before[line_start..]).chars().count())
    }

    fn at(&self, (start, end): Span) -> &[u8] {
        &self.text[start..end]
    }

    fn skip_space(&self, mut at: usize) -> usize {
        while matches!(self.text[at], b' ' | b'\t' | b'\r' | b'\n') {
            at += 1;
        }
        at
    }

    fn end_of_value(&self, start: usize) -> usize {
        match self.text[start] {
            b'{' | b'[' => self.containers.end(start),
            b'"' => end_of_string(self.text, start),
            _ => {
                let rest = &self.text[start..];
                let ends = |b: &u8| matches!(b, b',' | b'}' | b']' | b' ' | b'\t' | b'\r' | b'\n');
                start + rest.iter().position(ends).unwrap_or(rest.len())
            }
        }
    }
}

/// The position after the closing quote of the string at `start`.
fn end_of_string(text: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while at < text.len() && text[at] != b'"' {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(text.len())
}

fn bytes(number: u32, value: &[u8], always: bool, out: &mut Vec<u8>) {
    if !value.is_empty() || always {
        encode_key(number, WireType::LengthDelimited, out);
        encode_varint(value.len() as u64, out);
        out.extend_from_slice(value);
    }
}

/// Removes the quotes around a value, if it has any. A number may be quoted, too: as in jsonpb, `"1"` is the number
/// 1, and `"x"` is an invalid number.
fn trim_quotes(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\"").and_then(|text| text.strip_suffix(b"\"")).unwrap_or(text)
}

trait Number: Sized + Default {
    fn parse(text: &str) -> Option<Self>;
}

macro_rules! numbers {
    ($($kind:ty),*) => {$(
        impl Number for $kind {
            fn parse(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )*};
}
numbers!(i32, i64, u8, u32, u64);

fn number<T: Number>(text: &[u8]) -> Option<T> {
    json_scan::check(text).ok()?;
    let text = text.trim_ascii();
    match text[0] {
        b'-' | b'0'..=b'9' => {
            // Rust's parser accepts the same integers as Go's. They differ only for a number with a plus sign,
            // which JSON does not allow. Both refuse `-0` for unsigned types.
            let text = String::from_utf8_lossy(text);
            T::parse(&text).or_else(|| T::parse(&whole_number(&text)?))
        }
        _ if text == b"null" => Some(T::default()),
        _ => None,
    }
}

/// Removes the exponent and the fraction from a JSON number: `1e1` and `10.0` become `10`. Returns `None` if the
/// number is not a whole number, or is far too large.
fn whole_number(text: &str) -> Option<String> {
    const MAX_DIGITS: i32 = 20;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent: i32 = exponent.parse().ok()?;
    let (sign, mantissa) = if let Some(rest) = mantissa.strip_prefix('-') { ("-", rest) } else { ("", mantissa) };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');
    let zeros = exponent.checked_sub(i32::try_from(fraction.len()).ok()?).filter(|zeros| *zeros <= MAX_DIGITS)?;
    let digits = format!("{whole}{fraction}");
    match usize::try_from(zeros) {
        Ok(zeros) => Some(format!("{sign}{digits}{}", "0".repeat(zeros))),
        Err(_) => {
            // `zeros` is negative: `-zeros` is the number of digits to remove from the end. All of these must be 0.
            let kept = digits.len().checked_sub(zeros.unsigned_abs() as usize)?;
            let (kept, gone) = digits.split_at(kept);
            let is_whole = !kept.is_empty() && gone.bytes().all(|digit| digit == b'0');
            is_whole.then(|| format!("{sign}{kept}"))
        }
    }
}

/// Removes the quotes of a string and replaces its escape sequences. As in Go, invalid Unicode becomes U+FFFD.
fn unquote(text: &[u8]) -> String {
    let text = trim_quotes(text);
    if !text.contains(&b'\\') {
        return lossy(text);
    }
    let mut out = Vec::with_capacity(text.len());
    let mut at = 0;
    while at < text.len() {
        if text[at] != b'\\' {
            out.push(text[at]);
            at += 1;
            continue;
        }
        let plain = match text[at + 1] {
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let first = hex(text, at + 2);
                at += 6;
                let mut read = char::from_u32(first);
                if (0xd800..0xdc00).contains(&first) && text[at..].starts_with(b"\\u") {
                    let second = hex(text, at + 2);
                    if (0xdc00..0xe000).contains(&second) {
                        at += 6;
                        read = char::from_u32(0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00));
                    }
                }
                let read = read.unwrap_or(char::REPLACEMENT_CHARACTER);
                out.extend_from_slice(read.encode_utf8(&mut [0; 4]).as_bytes());
                continue;
            }
            other => other,
        };
        out.push(plain);
        at += 2;
    }
    lossy(&out)
}

fn hex(text: &[u8], at: usize) -> u32 {
    text[at..at + 4].iter().fold(0, |sum, &b| sum * 16 + char::from(b).to_digit(16).unwrap_or(0))
}

/// Replaces each byte that is not valid UTF-8 by U+FFFD.
fn lossy(text: &[u8]) -> String {
    let mut out = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        out.push_str(chunk.valid());
        chunk.invalid().iter().for_each(|_| out.push(char::REPLACEMENT_CHARACTER));
    }
    out
}
