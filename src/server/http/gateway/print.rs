//! Converts a long answer to JSON while its bytes arrive. The output is the same as that of [`super::encode`], but
//! the answer is never held in memory as a whole.
//!
//! The JSON must have the fields of a message in the order of the `.proto` file, while our own services encode them
//! in the order of their numbers. In every message that can be long, both orders are the same. So each field can be
//! printed when it arrives. The largest part that is held as a whole is a single value, which is never larger than
//! the largest value that a client can put.

use lockstep_proto::schema::{Kind, Message};
use prost::bytes::{Buf, BytesMut};
use prost::encoding::{DecodeContext, WireType, decode_varint, skip_field};

use super::encode::{self, WireValue};

/// An incremental converter of one message.
pub(super) struct Printer {
    /// The messages that have begun and not ended, the outermost first.
    open: Vec<Open>,
    /// The received bytes of a field that is not complete yet.
    kept: BytesMut,
}

struct Open {
    message: &'static Message,
    left: u64,
    /// The index of the last printed field.
    last: Option<usize>,
    /// Whether the last printed field is a list whose closing bracket has not been printed yet.
    in_list: bool,
}

/// Why a field cannot be printed.
enum Stop {
    /// The field is incomplete. It is tried again when more bytes have arrived.
    Later,
    /// The bytes are not a valid message of the expected type. That would be a bug, because our own services have
    /// encoded them.
    Malformed,
}

impl Printer {
    /// Begins to print a message whose encoded length is `bytes`.
    pub(super) fn new(message: &'static Message, bytes: u64, out: &mut Vec<u8>) -> Printer {
        out.push(b'{');
        Printer { open: vec![Open { message, left: bytes, last: None, in_list: false }], kept: BytesMut::new() }
    }

    /// Adds the next bytes of the message, and prints all fields that are now complete. Returns `None` if the bytes
    /// are malformed.
    pub(super) fn feed(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let mut kept = std::mem::take(&mut self.kept);
        kept.extend_from_slice(bytes);
        let outcome = loop {
            let mut rest = &kept[..];
            match self.field(&mut rest, out) {
                Ok(()) => {
                    let used = kept.len() - rest.len();
                    kept.advance(used);
                    if self.open.is_empty() {
                        break kept.is_empty().then_some(());
                    }
                }
                Err(Stop::Later) => break Some(()),
                Err(Stop::Malformed) => break None,
            }
        };
        self.kept = kept;
        outcome
    }

    /// Whether the complete message was printed.
    pub(super) fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Prints one field, the start of a nested message, or the end of a message.
    fn field(&mut self, rest: &mut &[u8], out: &mut Vec<u8>) -> Result<(), Stop> {
        let open = self.open.last_mut().ok_or(Stop::Malformed)?;
        if open.left == 0 {
            out.extend_from_slice(if open.in_list { b"]}" } else { b"}" });
            self.open.pop();
            return Ok(());
        }
        let available = rest.len();
        let key = varint(rest)?;
        let wire = WireType::try_from(key & 7).map_err(|_| Stop::Malformed)?;
        let number = u32::try_from(key >> 3).map_err(|_| Stop::Malformed)?;
        let Some(index) = open.message.fields.iter().position(|field| field.number == number) else {
            skip_field(wire, number, rest, DecodeContext::default()).map_err(|_| Stop::Later)?;
            open.left = open.left.checked_sub((available - rest.len()) as u64).ok_or(Stop::Malformed)?;
            return Ok(());
        };
        let field = &open.message.fields[index];
        let value = match wire {
            WireType::Varint => WireValue::Number(varint(rest)?),
            WireType::LengthDelimited => {
                let length = varint(rest)?;
                if let Kind::Message(message) = field.kind {
                    let head = (available - rest.len()) as u64;
                    open.left =
                        head.checked_add(length).and_then(|n| open.left.checked_sub(n)).ok_or(Stop::Malformed)?;
                    open.name(index, out)?;
                    out.push(b'{');
                    self.open.push(Open { message, left: length, last: None, in_list: false });
                    return Ok(());
                }
                let length = usize::try_from(length).map_err(|_| Stop::Malformed)?;
                let (value, after) = rest.split_at_checked(length).ok_or(Stop::Later)?;
                *rest = after;
                WireValue::Bytes(value)
            }
            _ => return Err(Stop::Malformed),
        };
        open.left = open.left.checked_sub((available - rest.len()) as u64).ok_or(Stop::Malformed)?;
        open.name(index, out)?;
        encode::value(field, &value, out).ok_or(Stop::Malformed)
    }
}

impl Open {
    /// Prints what precedes the value of a field: commas, brackets and the field's name.
    fn name(&mut self, index: usize, out: &mut Vec<u8>) -> Result<(), Stop> {
        let field = &self.message.fields[index];
        match self.last {
            Some(last) if last == index && field.repeated => {
                out.push(b',');
                return Ok(());
            }
            Some(last) if last >= index => return Err(Stop::Malformed),
            Some(_) => out.extend_from_slice(if self.in_list { b"]," } else { b"," }),
            None => {}
        }
        self.last = Some(index);
        self.in_list = field.repeated;
        out.push(b'"');
        out.extend_from_slice(field.name.as_bytes());
        out.extend_from_slice(if field.repeated { b"\":[" } else { b"\":" });
        Ok(())
    }
}

fn varint(rest: &mut &[u8]) -> Result<u64, Stop> {
    const LONGEST: usize = 10;
    let enough = rest.len() >= LONGEST || rest.iter().any(|byte| byte & 0x80 == 0);
    if !enough {
        return Err(Stop::Later);
    }
    decode_varint(rest).map_err(|_| Stop::Malformed)
}
