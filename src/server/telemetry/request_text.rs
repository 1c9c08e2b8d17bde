//! Prints requests for the log in protobuf's text format, as etcd does. Values are left out, because they are long
//! and may be secret: `put:<key:"foo" value_size:3>`.

use std::fmt::Write;

use lockstep_host::golang::quote;
use lockstep_proto::method::Method;
use lockstep_proto::schema::{self, Field, Kind, Message};
use prost::encoding::{WireType, decode_key, decode_varint};

/// A text is cut after about this many bytes.
const MOST_BYTES: usize = 4 << 10;

/// Prints an encoded message. If `bytes` are malformed, the text ends there.
pub fn text(message: &Message, bytes: &[u8]) -> String {
    let mut out = String::new();
    if print(message, bytes, &mut out).is_none() {
        out.push_str("...");
    }
    out
}

pub(crate) fn of_request<T: Method + prost::Message>(request: &T) -> String {
    let message = match T::PATH {
        "/locksteppb.Tenancy/Change" => Some(&schema::LOCKSTEPPB_TENANTCHANGE),
        "/locksteppb.Tenancy/Sizes" => Some(&schema::LOCKSTEPPB_SIZESREQUEST),
        path => schema::Method::find(path).map(|method| method.input),
    };
    message.map(|message| text(message, &request.encode_to_vec())).unwrap_or_default()
}

/// Appends the fields of a message, in the order of the `.proto` file. Returns `None` if the text is too long, or the
/// message malformed.
fn print(message: &Message, mut rest: &[u8], out: &mut String) -> Option<()> {
    let mut found = Vec::new();
    while !rest.is_empty() {
        let (number, wire) = decode_key(&mut rest).ok()?;
        let scalar = decode_varint(&mut rest).ok()?;
        let mut bytes: &[u8] = &[];
        match wire {
            WireType::Varint => {}
            WireType::LengthDelimited => (bytes, rest) = rest.split_at_checked(usize::try_from(scalar).ok()?)?,
            // etcd's messages have no other types.
            _ => return None,
        }
        found.extend(message.fields.iter().position(|field| field.number == number).map(|at| (at, scalar, bytes)));
    }
    found.sort_by_key(|(at, ..)| *at);
    let start = out.len();
    for (at, scalar, bytes) in found {
        // This also limits how deep the messages are nested.
        if out.len() > MOST_BYTES {
            return None;
        }
        if out.len() > start {
            out.push(' ');
        }
        value(&message.fields[at], scalar, bytes, out)?;
    }
    Some(())
}

/// Whether a field has a password, its hash, or a token.
fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.contains("password") || name.contains("token")
}

fn value(field: &Field, scalar: u64, bytes: &[u8], out: &mut String) -> Option<()> {
    let name = field.name;
    // Writing to a string cannot fail.
    let _ = match field.kind {
        Kind::Message(message) => {
            let _ = write!(out, "{name}:<");
            print(message, bytes, out)?;
            out.push('>');
            Ok(())
        }
        Kind::Text | Kind::Bytes if is_secret(name) => write!(out, "{name}:\"***\""),
        Kind::Bytes if ["value", "Val", "PrevValue"].contains(&name) => write!(out, "{name}_size:{}", bytes.len()),
        Kind::Text | Kind::Bytes => {
            let shown = &bytes[..bytes.len().min(MOST_BYTES)];
            write!(out, "{name}:{}", quote(shown))
        }
        Kind::Bool => write!(out, "{name}:{}", scalar != 0),
        Kind::Int32 | Kind::Int64 => write!(out, "{name}:{}", scalar as i64),
        Kind::Uint32 | Kind::Uint64 => write!(out, "{name}:{scalar}"),
        Kind::Enum(values) => match values.values.iter().find(|(_, number)| *number == scalar as i32) {
            Some((value, _)) => write!(out, "{name}:{value}"),
            None => write!(out, "{name}:{}", scalar as i32),
        },
    };
    Some(())
}
