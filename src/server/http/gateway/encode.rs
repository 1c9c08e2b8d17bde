//! Converts the protobuf bytes of a message to the same JSON as etcd's gateway. Fields have the names and the order
//! of the `.proto` file. 64-bit numbers are strings, bytes are in base64, and enum values are names. Fields that are
//! zero are omitted.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockstep_proto::schema::{Field, Kind, Message};
use prost::bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Appends the JSON of a message to `out`. Returns `None` if `bytes` is not a valid `message`. That would be a bug,
/// because our own services have encoded the bytes.
pub fn encode(message: &Message, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // The values of each field. They are collected first, because JSON needs the fields in the order of the
    // `.proto` file, and the elements of a list together.
    let mut found: Vec<Vec<WireValue>> = vec![Vec::new(); message.fields.len()];
    let mut rest = bytes;
    while rest.has_remaining() {
        let (number, wire) = decode_key(&mut rest).ok()?;
        let Some(index) = message.fields.iter().position(|field| field.number == number) else {
            skip_field(wire, number, &mut rest, DecodeContext::default()).ok()?;
            continue;
        };
        let field = &message.fields[index];
        match wire {
            WireType::Varint => found[index].push(WireValue::Number(decode_varint(&mut rest).ok()?)),
            WireType::LengthDelimited => {
                let length = decode_varint(&mut rest).ok()? as usize;
                let (mut value, after) = rest.split_at_checked(length)?;
                rest = after;
                if matches!(field.kind, Kind::Text | Kind::Bytes | Kind::Message(_)) {
                    found[index].push(WireValue::Bytes(value));
                } else {
                    while value.has_remaining() {
                        found[index].push(WireValue::Number(decode_varint(&mut value).ok()?));
                    }
                }
            }
            _ => return None,
        }
    }
    out.push(b'{');
    let mut first = true;
    for (field, values) in message.fields.iter().zip(found) {
        let Some(last) = values.last() else { continue };
        if !first {
            out.push(b',');
        }
        first = false;
        out.push(b'"');
        out.extend_from_slice(field.name.as_bytes());
        out.extend_from_slice(b"\":");
        if !field.repeated {
            value(field, last, out)?;
            continue;
        }
        for (at, one) in values.iter().enumerate() {
            out.push(if at == 0 { b'[' } else { b',' });
            value(field, one, out)?;
        }
        out.push(b']');
    }
    out.push(b'}');
    Some(())
}

/// A value in protobuf's wire format.
#[derive(Clone, Copy)]
pub(super) enum WireValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

pub(super) fn value(field: &Field, value: &WireValue<'_>, out: &mut Vec<u8>) -> Option<()> {
    match (field.kind, *value) {
        (Kind::Message(message), WireValue::Bytes(bytes)) => encode(message, bytes, out)?,
        (Kind::Text, WireValue::Bytes(bytes)) => string(std::str::from_utf8(bytes).ok()?, out),
        (Kind::Bytes, WireValue::Bytes(bytes)) => base64(bytes, out),
        (Kind::Bool, WireValue::Number(number)) => out.extend_from_slice(if number == 0 { b"false" } else { b"true" }),
        (Kind::Int32, WireValue::Number(number)) => out.extend_from_slice((number as i32).to_string().as_bytes()),
        (Kind::Uint32, WireValue::Number(number)) => out.extend_from_slice((number as u32).to_string().as_bytes()),
        (Kind::Int64, WireValue::Number(number)) => out.extend_from_slice(format!("\"{}\"", number as i64).as_bytes()),
        (Kind::Uint64, WireValue::Number(number)) => out.extend_from_slice(format!("\"{number}\"").as_bytes()),
        (Kind::Enum(values), WireValue::Number(number)) => {
            let number = number as i32;
            match values.values.iter().find(|(_, value)| *value == number) {
                Some((name, _)) => string(name, out),
                None => out.extend_from_slice(number.to_string().as_bytes()),
            }
        }
        _ => return None,
    }
    Some(())
}

/// Appends a string as Go's `encoding/json` writes it, with escapes that make the JSON safe in HTML.
pub(crate) fn string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    for c in text.chars() {
        match c {
            '"' => out.extend_from_slice(b"\\\""),
            '\\' => out.extend_from_slice(b"\\\\"),
            '\n' => out.extend_from_slice(b"\\n"),
            '\r' => out.extend_from_slice(b"\\r"),
            '\t' => out.extend_from_slice(b"\\t"),
            '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.extend_from_slice(format!("\\u{:04x}", u32::from(c)).as_bytes());
            }
            _ => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    out.push(b'"');
}

fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    let length = bytes.len().div_ceil(3) * 4;
    out.reserve(length + 2);
    out.push(b'"');
    let start = out.len();
    out.resize(start + length, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("the length is that of padded base64");
    out.push(b'"');
}
