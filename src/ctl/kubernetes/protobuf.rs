//! Turns an object of a built-in kind from protobuf into the API server's JSON, in one pass and without a tree.
//!
//! Fields that the API server would print as `null` are absent. A field that the schema lacks is printed as
//! `unknownFieldN`, with its protobuf encoding in base64, so `kubectl` rejects the object instead of dropping the
//! field.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::Write;

use jiff::Timestamp;
use lockstep_host::golang::base64;
use prost::encoding::decode_varint;
use serde::de::IgnoredAny;

use super::schema::{FieldShape, FieldType, MessageType, OBJECT_META, ValueType};

/// No built-in kind is nested half as deeply.
const MAX_DEPTH: usize = 40;
/// The number of that field in `ObjectMeta`.
pub(super) const MANAGED_FIELDS: u32 = 17;

/// The bytes are no protobuf, or not of the types that the schema has.
#[derive(Debug)]
pub(super) struct MalformedProtobuf;

type Result<T> = std::result::Result<T, MalformedProtobuf>;

/// The fields of an encoded message that have not been read yet.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct WireFields<'a>(pub &'a [u8]);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WireValue<'a> {
    Varint(u64),
    Delimited(&'a [u8]),
    /// No built-in kind has such a field.
    Fixed,
}

/// The occurrences of one field that follow each other.
struct RepeatedField<'a> {
    number: u32,
    all: WireFields<'a>,
    /// This one counts if the field is no list or map.
    last: WireValue<'a>,
}

#[derive(Default)]
pub(super) struct JsonWriter {
    pub text: Vec<u8>,
    /// The fields that the schema lacks, for a person.
    pub unknown: BTreeSet<String>,
    pub omits_managed_fields: bool,
    depth: usize,
}

impl<'a> WireFields<'a> {
    #[inline(always)]
    pub(super) fn read(&mut self) -> Result<Option<(u32, WireValue<'a>)>> {
        if self.0.is_empty() {
            return Ok(None);
        }
        // A key has the field's number above three bits for its wire type.
        let key = u32::try_from(self.varint()?).map_err(|_| MalformedProtobuf)?;
        let value = match key & 7 {
            0 => WireValue::Varint(self.varint()?),
            1 => self.take(8).map(|_| WireValue::Fixed)?,
            2 => WireValue::Delimited(self.varint().and_then(|length| self.take(length))?),
            5 => self.take(4).map(|_| WireValue::Fixed)?,
            _ => return Err(MalformedProtobuf),
        };
        Ok(Some((key >> 3, value)))
    }

    /// The bytes of a field, which are empty if it is absent.
    pub(super) fn bytes(self, number: u32) -> Result<&'a [u8]> {
        self.last(number)?.map_or(Ok(&[]), WireValue::bytes)
    }

    pub(super) fn int(self, number: u32) -> Result<i64> {
        self.last(number)?.map_or(Ok(0), WireValue::int)
    }

    fn last(mut self, wanted: u32) -> Result<Option<WireValue<'a>>> {
        let mut found = None;
        while let Some((number, value)) = self.read()? {
            found = if number == wanted { Some(value) } else { found };
        }
        Ok(found)
    }

    /// Reads the next field with its repetitions.
    #[inline(always)]
    fn read_repeated(&mut self) -> Result<Option<RepeatedField<'a>>> {
        let start = self.0;
        let Some((number, mut last)) = self.read()? else { return Ok(None) };
        while self.next_number() == Some(number) {
            last = self.read()?.ok_or(MalformedProtobuf)?.1;
        }
        Ok(Some(RepeatedField { number, all: WireFields(&start[..start.len() - self.0.len()]), last }))
    }

    /// Skips to a field, and reads it with its repetitions. An API server writes fields in the order of their numbers.
    fn seek(&mut self, wanted: u32) -> Result<WireFields<'a>> {
        while self.next_number().is_some_and(|number| number <= wanted) {
            if let Some(field) = self.read_repeated()?.filter(|field| field.number == wanted) {
                return Ok(field.all);
            }
        }
        Ok(WireFields::default())
    }

    #[inline(always)]
    fn next_number(mut self) -> Option<u32> {
        if self.0.is_empty() { None } else { self.varint().ok().map(|key| (key >> 3) as u32) }
    }

    /// Most have one byte.
    #[inline(always)]
    fn varint(&mut self) -> Result<u64> {
        if let [byte @ ..0x80, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(u64::from(*byte));
        }
        decode_varint(&mut self.0).map_err(|_| MalformedProtobuf)
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        usize::try_from(length).ok().and_then(|length| self.0.split_off(..length)).ok_or(MalformedProtobuf)
    }
}

impl<'a> WireValue<'a> {
    pub(super) fn bytes(self) -> Result<&'a [u8]> {
        if let WireValue::Delimited(bytes) = self { Ok(bytes) } else { Err(MalformedProtobuf) }
    }

    fn int(self) -> Result<i64> {
        if let WireValue::Varint(number) = self { Ok(number as i64) } else { Err(MalformedProtobuf) }
    }

    fn is_empty(self) -> bool {
        matches!(self, WireValue::Varint(0) | WireValue::Delimited([]))
    }
}

impl JsonWriter {
    /// Writes a whole object, but for the fields that are the same in `other`, another version of it.
    pub(super) fn object(&mut self, api_version: &str, kind: &str, body: &[u8], other: &[u8]) -> Result<()> {
        let message = MessageType::of_kind(api_version, kind);
        self.text.extend(br#"{"apiVersion":"#);
        self.string(api_version.as_bytes());
        self.text.extend(br#","kind":"#);
        self.string(kind.as_bytes());
        self.members(message.unwrap_or(MessageType::of_unknown_kind()), WireFields(body), WireFields(other))?;
        self.text.push(b'}');
        if message.is_none() {
            self.unknown = BTreeSet::from([format!("the kind {kind} of {api_version}")]);
        }
        Ok(())
    }

    fn members(&mut self, message: &MessageType, mut fields: WireFields<'_>, mut other: WireFields<'_>) -> Result<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(MalformedProtobuf);
        }
        while let Some(repeated) = fields.read_repeated()? {
            let number = repeated.number;
            let theirs = if other.0.is_empty() { other } else { other.seek(number)? };
            let is_omitted = self.omits_managed_fields && number == MANAGED_FIELDS && message.name == OBJECT_META;
            match message.field(number) {
                _ if repeated.all == theirs || is_omitted => {}
                Some(field) => self.member(field, repeated, theirs)?,
                None => {
                    self.unknown.insert(format!("field {number} of {}", message.name));
                    self.name(&format!("unknownField{number}"));
                    self.string(base64(repeated.all.0).as_bytes());
                }
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn member(&mut self, field: FieldType, repeated: RepeatedField<'_>, theirs: WireFields<'_>) -> Result<()> {
        let RepeatedField { number, mut all, last: value } = repeated;
        if let FieldShape::Single | FieldShape::OmittedIfEmpty = field.shape {
            let is_null = matches!(field.value, ValueType::Time | ValueType::MicroTime | ValueType::Json);
            if value.is_empty() && (is_null || field.shape == FieldShape::OmittedIfEmpty) {
                return Ok(());
            }
            let ValueType::Message(position) = field.value else {
                self.name(field.name);
                return self.value(field.value, value);
            };
            let (ours, theirs) = (WireFields(value.bytes()?), WireFields(theirs.bytes(number)?));
            if field.name.is_empty() {
                return self.members(MessageType::at(position), ours, theirs);
            }
            self.name(field.name);
            return self.message(position, ours, theirs);
        }
        let is_map = field.shape == FieldShape::Map;
        self.name(field.name);
        self.text.push(if is_map { b'{' } else { b'[' });
        while let Some((_, mut value)) = all.read()? {
            self.comma();
            if is_map {
                let entry = WireFields(value.bytes()?);
                self.string(entry.bytes(1)?);
                self.text.push(b':');
                value = entry.last(2)?.unwrap_or(WireValue::Delimited(&[]));
            }
            self.value(field.value, value)?;
        }
        self.text.push(if is_map { b'}' } else { b']' });
        Ok(())
    }

    fn message(&mut self, position: usize, fields: WireFields<'_>, other: WireFields<'_>) -> Result<()> {
        self.text.push(b'{');
        self.members(MessageType::at(position), fields, other)?;
        self.text.push(b'}');
        Ok(())
    }

    fn value(&mut self, kind: ValueType, value: WireValue<'_>) -> Result<()> {
        let inner = || value.bytes().map(WireFields);
        match kind {
            ValueType::String => self.string(value.bytes()?),
            ValueType::Bytes => self.print(format_args!("\"{}\"", base64(value.bytes()?))),
            ValueType::Int => self.print(format_args!("{}", value.int()?)),
            ValueType::Bool => self.text.extend_from_slice(if value.int()? == 0 { b"false" } else { b"true" }),
            ValueType::Time | ValueType::MicroTime | ValueType::Json if value.is_empty() => self.text.extend(b"null"),
            ValueType::Time => self.print(format_args!("\"{:.0}\"", time(inner()?)?)),
            ValueType::MicroTime => self.print(format_args!("\"{:.6}\"", time(inner()?)?)),
            ValueType::Quantity => self.string(inner()?.bytes(1)?),
            ValueType::IntOrString if inner()?.int(1)? == 0 => self.print(format_args!("{}", inner()?.int(2)?)),
            ValueType::IntOrString => self.string(inner()?.bytes(3)?),
            ValueType::Json => {
                let json = str::from_utf8(inner()?.bytes(1)?).map_err(|_| MalformedProtobuf)?;
                serde_json::from_str::<IgnoredAny>(json).map_err(|_| MalformedProtobuf)?;
                self.text.extend(json.as_bytes());
            }
            ValueType::Strings => {
                let mut items = inner()?;
                self.text.push(b'[');
                while let Some((_, item)) = items.read()? {
                    self.comma();
                    self.string(item.bytes()?);
                }
                self.text.push(b']');
            }
            ValueType::Message(position) => self.message(position, inner()?, WireFields::default())?,
        }
        Ok(())
    }

    /// No name of a field needs escapes.
    fn name(&mut self, name: &str) {
        self.comma();
        self.text.push(b'"');
        self.text.extend_from_slice(name.as_bytes());
        self.text.extend_from_slice(b"\":");
    }

    fn comma(&mut self) {
        if !matches!(self.text.last(), Some(b'{' | b'[')) {
            self.text.push(b',');
        }
    }

    /// Invalid UTF-8 is replaced, as the API server does.
    fn string(&mut self, bytes: &[u8]) {
        let text = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed);
        serde_json::to_writer(&mut self.text, &text).expect("a vector takes everything");
    }

    fn print(&mut self, text: std::fmt::Arguments<'_>) {
        self.text.write_fmt(text).expect("a vector takes everything");
    }
}

fn time(fields: WireFields<'_>) -> Result<Timestamp> {
    Timestamp::new(fields.int(1)?, fields.int(2)? as i32).map_err(|_| MalformedProtobuf)
}
