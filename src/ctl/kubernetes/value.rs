//! What a stored value is, and the metadata of an object.
//!
//! An API server encodes an object, may compress the result, and may encrypt that. The first bytes tell which:
//!
//! ```text
//! k8s\0                        protobuf, for built-in kinds: apiVersion and kind, and then the object
//! {                            JSON, for custom resources and their definitions
//! \0k8s ALGORITHM CRC-32C      compressed, since Kubernetes 1.38
//! k8s:enc:PROVIDER:V1:KEY:     encrypted
//! ```

use std::collections::BTreeSet;
use std::io::Read;

use bytes::Bytes;
use flate2::bufread::DeflateDecoder;
use lockstep_host::golang::printable;
use prost::Message;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::protobuf::{JsonWriter, MANAGED_FIELDS, MalformedProtobuf, WireFields};

const PROTOBUF: &[u8] = b"k8s\0";
const COMPRESSED: &[u8] = b"\0k8s";
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// An alpha feature stores custom resources like this.
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// Ten times the largest request that an API server takes.
const MAX_INFLATED_BYTES: u64 = 32 << 20;
const DAMAGED: &str = "damaged protobuf";

/// A value, as far as Kubernetes is concerned.
#[derive(Debug)]
pub enum StoredValue {
    Object(Box<KubernetesObject>),
    /// With the provider and the name of its key, such as `aescbc:v1:key1`.
    Encrypted(String),
    /// An API server's value in a form that cannot be read here. The text names that form.
    Unreadable(&'static str),
    /// Another application's value.
    Foreign,
}

/// An object that is neither encrypted nor compressed any more.
#[derive(Debug)]
pub struct KubernetesObject {
    pub api_version: String,
    pub kind: String,
    pub metadata: ObjectMetadata,
    is_protobuf: bool,
    body: Bytes,
    /// Empty for protobuf, in which they are cheap to find when they are needed.
    json_managers: Vec<FieldManager>,
}

/// The parts of `ObjectMeta` that decide what controllers do with an object.
#[derive(Clone, Message)]
pub struct ObjectMetadata {
    #[prost(string, tag = "5")]
    pub uid: String,
    #[prost(bytes = "vec", optional, tag = "9")]
    deletion_timestamp: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "13")]
    pub owner_references: Vec<OwnerReference>,
    #[prost(string, repeated, tag = "14")]
    pub finalizers: Vec<String>,
}

/// The garbage collector deletes an object when none of its owners exists.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct OwnerReference {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(string, tag = "4")]
    pub uid: String,
}

/// An entry of `managedFields`.
#[derive(Clone, Debug)]
pub(super) struct FieldManager {
    pub name: String,
    /// When it has last set a field.
    pub unix_seconds: i64,
    /// The fields that it owns, as JSON.
    pub fields: Bytes,
}

/// An object as JSON.
pub struct ObjectJson {
    pub text: Bytes,
    /// The kind or the fields that are not in the schema.
    pub unknown: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonHead<'a> {
    api_version: String,
    kind: String,
    #[serde(borrow)]
    metadata: JsonMetadata<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct JsonMetadata<'a> {
    uid: String,
    deletion_timestamp: Option<String>,
    owner_references: Vec<OwnerReference>,
    finalizers: Vec<String>,
    #[serde(borrow)]
    managed_fields: Vec<JsonManager<'a>>,
}

#[derive(Deserialize)]
struct JsonManager<'a> {
    #[serde(default)]
    manager: String,
    time: Option<&'a str>,
    #[serde(borrow, rename = "fieldsV1")]
    fields: Option<&'a RawValue>,
}

impl StoredValue {
    /// Other applications store JSON with metadata, too. So JSON counts only if the key `is_in_registry`.
    pub fn of(value: &Bytes, is_in_registry: bool) -> StoredValue {
        if let Some(rest) = value.strip_prefix(ENCRYPTED) {
            let parts = Vec::from_iter(rest[..rest.len().min(256)].split(|byte| *byte == b':').take(3));
            return StoredValue::Encrypted(printable(&parts.join(&b':')));
        }
        if !value.starts_with(COMPRESSED) {
            return StoredValue::decode(value, is_in_registry);
        }
        inflate(value).map_or(StoredValue::Unreadable("compressed in an unknown way, or damaged"), |plain| {
            StoredValue::decode(&plain, true)
        })
    }

    pub fn object(&self) -> Option<&KubernetesObject> {
        if let StoredValue::Object(object) = self { Some(object) } else { None }
    }

    /// Whether an API server has written this value, but its contents are unknown.
    pub fn is_opaque(&self) -> bool {
        matches!(self, StoredValue::Encrypted(_) | StoredValue::Unreadable(_))
    }

    pub fn is_foreign(&self) -> bool {
        matches!(self, StoredValue::Foreign)
    }

    /// Whether the object's deletion has begun.
    pub fn is_terminating(&self) -> bool {
        self.object().is_some_and(|object| object.metadata.deletion_timestamp.is_some())
    }

    /// What the value is, in words that can follow "it is".
    pub fn summary(&self) -> String {
        match self {
            StoredValue::Object(object) => printable(object.kind.as_bytes()),
            StoredValue::Encrypted(provider) => format!("encrypted with {provider}"),
            StoredValue::Unreadable(form) => (*form).to_owned(),
            StoredValue::Foreign => "no object of Kubernetes".to_owned(),
        }
    }

    fn decode(value: &Bytes, is_in_registry: bool) -> StoredValue {
        if value.starts_with(PROTOBUF) {
            let object = KubernetesObject::from_protobuf(value);
            return object.map_or(StoredValue::Unreadable(DAMAGED), |object| StoredValue::Object(Box::new(object)));
        }
        if is_in_registry && value.starts_with(CBOR) {
            return StoredValue::Unreadable("in CBOR");
        }
        let object =
            Some(value).filter(|_| is_in_registry && value.starts_with(b"{")).and_then(KubernetesObject::from_json);
        object.map_or(StoredValue::Foreign, |object| StoredValue::Object(Box::new(object)))
    }
}

impl KubernetesObject {
    /// Fails with words that can follow "it is".
    pub fn json(&self) -> Result<ObjectJson, &'static str> {
        self.write_json(JsonWriter::default(), &[])
    }

    /// For the few fields that a rule looks at. Damage gives `null`.
    pub fn tree(&self) -> serde_json::Value {
        self.json_beside(None).ok().and_then(|json| serde_json::from_slice(&json.text).ok()).unwrap_or_default()
    }

    pub fn is_secret(&self) -> bool {
        self.kind == "Secret" && self.api_version == "v1"
    }

    /// JSON that may lack `managedFields`, and the fields that are the same in `other`.
    pub(super) fn json_beside(&self, other: Option<&KubernetesObject>) -> Result<ObjectJson, &'static str> {
        let is_alike =
            |it: &&KubernetesObject| it.is_protobuf && (&it.api_version, &it.kind) == (&self.api_version, &self.kind);
        let mut writer = JsonWriter::default();
        writer.omits_managed_fields = true;
        self.write_json(writer, other.filter(is_alike).map_or(&[], |other| &other.body))
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.body.len()
    }

    pub(super) fn managers(&self) -> Vec<FieldManager> {
        if self.is_protobuf { managers_in_protobuf(&self.body).unwrap_or_default() } else { self.json_managers.clone() }
    }

    fn write_json(&self, mut writer: JsonWriter, other: &[u8]) -> Result<ObjectJson, &'static str> {
        if !self.is_protobuf {
            let text = self.body.slice(..self.body.trim_ascii_end().len());
            return Ok(ObjectJson { text, unknown: BTreeSet::new() });
        }
        writer.text.reserve(if other.is_empty() { 2 * self.body.len() } else { 512 });
        writer.object(&self.api_version, &self.kind, &self.body, other).map_err(|_| DAMAGED)?;
        Ok(ObjectJson { text: writer.text.into(), unknown: writer.unknown })
    }

    fn from_json(value: &Bytes) -> Option<KubernetesObject> {
        let JsonHead { api_version, kind, metadata } = serde_json::from_str(str::from_utf8(value).ok()?).ok()?;
        let JsonMetadata { uid, deletion_timestamp, owner_references, finalizers, managed_fields } = metadata;
        let json_managers = managed_fields.into_iter().map(|JsonManager { manager, time, fields }| FieldManager {
            name: manager,
            unix_seconds: time.and_then(|time| time.parse().ok()).map_or(0, jiff::Timestamp::as_second),
            fields: fields.map(|fields| value.slice_ref(fields.get().as_bytes())).unwrap_or_default(),
        });
        let deletion_timestamp = deletion_timestamp.map(String::into_bytes);
        Some(KubernetesObject {
            api_version,
            kind,
            metadata: ObjectMetadata { uid, deletion_timestamp, owner_references, finalizers },
            is_protobuf: false,
            body: value.clone(),
            json_managers: json_managers.collect(),
        })
    }

    fn from_protobuf(value: &Bytes) -> Result<KubernetesObject, MalformedProtobuf> {
        let envelope = WireFields(&value[PROTOBUF.len()..]);
        let types = WireFields(envelope.bytes(1)?);
        let body = envelope.bytes(2)?;
        Ok(KubernetesObject {
            api_version: String::from_utf8_lossy(types.bytes(1)?).into_owned(),
            kind: String::from_utf8_lossy(types.bytes(2)?).into_owned(),
            metadata: ObjectMetadata::decode(WireFields(body).bytes(1)?).map_err(|_| MalformedProtobuf)?,
            is_protobuf: true,
            body: value.slice_ref(body),
            json_managers: Vec::new(),
        })
    }
}

fn managers_in_protobuf(body: &Bytes) -> Result<Vec<FieldManager>, MalformedProtobuf> {
    let mut metadata = WireFields(WireFields(body).bytes(1)?);
    let mut managers = Vec::new();
    while let Some((number, value)) = metadata.read()? {
        if number == MANAGED_FIELDS {
            let entry = WireFields(value.bytes()?);
            managers.push(FieldManager {
                name: String::from_utf8_lossy(entry.bytes(1)?).into_owned(),
                unix_seconds: WireFields(entry.bytes(4)?).int(1)?,
                fields: body.slice_ref(WireFields(entry.bytes(7)?).bytes(1)?),
            });
        }
    }
    Ok(managers)
}

/// The checksum covers all other bytes. Algorithm 0 stores the value, and 1 has its length and a DEFLATE stream.
fn inflate(frame: &Bytes) -> Option<Bytes> {
    let (head, rest) = frame.split_first_chunk::<5>()?;
    let (checksum, mut body) = rest.split_first_chunk::<4>()?;
    if crc32c::crc32c_append(crc32c::crc32c(head), body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    match head[4] {
        0 => Some(frame.slice_ref(body)),
        1 => {
            let length = prost::encoding::decode_varint(&mut body).ok().filter(|it| *it <= MAX_INFLATED_BYTES)?;
            let mut plain = Vec::new();
            let inflated = DeflateDecoder::new(body).take(length + 1).read_to_end(&mut plain).ok()?;
            (inflated as u64 == length).then(|| plain.into())
        }
        _ => None,
    }
}
