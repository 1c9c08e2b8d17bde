//! What an API server makes of an object: protobuf in its envelope, and the entries of `managedFields`. The protobuf
//! has the real lengths and structure, but not the real field numbers, so nothing can decode it.

use prost::encoding::encode_varint;
use serde_json::{Map, Value, json};

/// The fields whose keys are data. Protobuf spells those out.
const MAPS: [&str; 9] = [
    "labels",
    "annotations",
    "limits",
    "requests",
    "allocatedResources",
    "capacity",
    "allocatable",
    "data",
    "selector",
];
/// The lists whose items have their own owners. Such an item's first field is its key.
const KEYED_LISTS: [&str; 10] = [
    "ownerReferences",
    "containers",
    "env",
    "ports",
    "volumeMounts",
    "volumes",
    "conditions",
    "podIPs",
    "hostIPs",
    "addresses",
];

/// The value of a built-in kind.
pub fn stored(version: &str, kind: &str, object: &Value) -> Vec<u8> {
    let envelope = json!({"type": {"apiVersion": version, "kind": kind}, "raw": object, "encoding": "", "media": ""});
    [b"k8s\0".to_vec(), message(&envelope)].concat()
}

/// An entry of `managedFields` in protobuf, which has `fields` as JSON.
pub fn manager(name: &str, time: &str, fields: &Value) -> Value {
    json!({
        "manager": name, "operation": "Update", "apiVersion": "v1", "time": time, "fieldsType": "FieldsV1",
        "fieldsV1": {"raw": owned(fields).to_string()}, "subresource": "",
    })
}

/// The set of fields in a part of an object.
pub fn owned(part: &Value) -> Value {
    let mut fields = Map::new();
    for (name, value) in part.as_object().into_iter().flatten() {
        let mut inner = Map::new();
        for item in value.as_array().filter(|_| KEYED_LISTS.contains(&name.as_str())).into_iter().flatten() {
            let key =
                Map::from_iter(item.as_object().into_iter().flatten().take(1).map(|(a, b)| (a.clone(), b.clone())));
            inner.insert(format!("k:{}", Value::Object(key)), with_itself(owned(item)));
        }
        fields.insert(format!("f:{name}"), with_itself(if value.is_object() { owned(value) } else { inner.into() }));
    }
    fields.into()
}

/// The fields of both objects.
pub fn merged(mut object: Value, more: Value) -> Value {
    if let (Some(object), Value::Object(more)) = (object.as_object_mut(), more) {
        object.extend(more);
    }
    object
}

/// A field that has parts is also a member of the set itself.
fn with_itself(fields: Value) -> Value {
    if fields == json!({}) { fields } else { merged(json!({".": {}}), fields) }
}

fn message(object: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    object.as_object().into_iter().flatten().for_each(|(name, value)| field(name, value, &mut out));
    out
}

fn field(name: &str, value: &Value, out: &mut Vec<u8>) {
    // A field has the same number in all objects.
    let tag = (name.bytes().map(usize::from).sum::<usize>() % 15 + 1) as u8 * 8;
    let mut delimited = |bytes: &[u8]| {
        out.push(tag | 2);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    };
    match value {
        Value::Null => {}
        Value::String(text) => delimited(text.as_bytes()),
        Value::Object(entries) if MAPS.contains(&name) => {
            entries.iter().for_each(|(key, value)| delimited(&message(&json!({"key": key, "value": value}))));
        }
        Value::Object(_) => delimited(&message(value)),
        Value::Array(items) => items.iter().for_each(|item| field(name, item, out)),
        Value::Bool(_) | Value::Number(_) => {
            out.push(tag);
            encode_varint(value.as_u64().unwrap_or(u64::from(value == true)), out);
        }
    }
}
