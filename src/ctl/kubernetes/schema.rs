//! The fields of Kubernetes' built-in kinds, from `schema.txt`, which `make kubernetes-schema` generates.
//!
//! A line is a message, `APIVERSION.NAME`, and then its fields, `NUMBER:JSONNAME:TYPE`. A field without a name is
//! inlined. `[]` before a type makes it a list, and `{}` a map. With `?` after it, JSON omits an empty value.

use std::collections::HashMap;
use std::sync::LazyLock;

pub(super) const OBJECT_META: &str = "meta.k8s.io/v1.ObjectMeta";
/// The first message. By convention, every kind begins with its metadata.
const UNKNOWN_KIND: &str = "unknown 1:metadata:meta.k8s.io/v1.ObjectMeta";

static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::parse);

struct Schema {
    messages: Vec<MessageType>,
    positions: HashMap<&'static str, usize>,
}

pub(super) struct MessageType {
    pub name: &'static str,
    /// By their numbers.
    fields: Vec<Option<FieldType>>,
}

#[derive(Clone, Copy)]
pub(super) struct FieldType {
    pub name: &'static str,
    pub shape: FieldShape,
    pub value: ValueType,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldShape {
    Single,
    OmittedIfEmpty,
    List,
    Map,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    String,
    Bytes,
    Int,
    Bool,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// A message that wraps JSON.
    Json,
    /// A message that wraps a list of strings.
    Strings,
    /// With its position in the schema.
    Message(usize),
}

impl MessageType {
    pub(super) fn of_kind(api_version: &str, kind: &str) -> Option<&'static MessageType> {
        SCHEMA.positions.get(&*format!("{api_version}.{kind}")).copied().map(MessageType::at)
    }

    pub(super) fn of_unknown_kind() -> &'static MessageType {
        MessageType::at(0)
    }

    pub(super) fn at(position: usize) -> &'static MessageType {
        &SCHEMA.messages[position]
    }

    pub(super) fn field(&self, number: u32) -> Option<FieldType> {
        self.fields.get(number as usize).copied().flatten()
    }
}

impl Schema {
    fn parse() -> Schema {
        let table = include_str!("schema.txt").lines().filter(|line| !line.starts_with('#'));
        let lines = [UNKNOWN_KIND].into_iter().chain(table).map(|line| line.split_once(' ').unwrap_or((line, "")));
        let positions: HashMap<_, _> = lines.clone().map(|(name, _)| name).zip(0..).collect();
        let message = |(name, words): (&'static str, &'static str)| {
            let mut fields = Vec::new();
            for word in words.split_whitespace() {
                let (number, field) = parse_field(word, &positions).expect("the table is generated");
                fields.resize(number, None);
                fields.push(Some(field));
            }
            MessageType { name, fields }
        };
        Schema { messages: lines.map(message).collect(), positions }
    }
}

fn parse_field(word: &'static str, positions: &HashMap<&str, usize>) -> Option<(usize, FieldType)> {
    let (number, rest) = word.split_once(':')?;
    let (name, written) = rest.split_once(':')?;
    let shape = match written.as_bytes() {
        [b'[', ..] => FieldShape::List,
        [b'{', ..] => FieldShape::Map,
        [.., b'?'] => FieldShape::OmittedIfEmpty,
        _ => FieldShape::Single,
    };
    let value = match written.trim_matches(['[', ']', '{', '}', '?']) {
        "string" => ValueType::String,
        "bytes" => ValueType::Bytes,
        "int" => ValueType::Int,
        "bool" => ValueType::Bool,
        "time" => ValueType::Time,
        "microtime" => ValueType::MicroTime,
        "quantity" => ValueType::Quantity,
        "intorstring" => ValueType::IntOrString,
        "json" => ValueType::Json,
        "strings" => ValueType::Strings,
        message => ValueType::Message(*positions.get(message)?),
    };
    Some((number.parse().ok()?, FieldType { name, shape, value }))
}
