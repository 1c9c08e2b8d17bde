//! Values in the forms in which an API server of Kubernetes stores them. `tests/conformance/kubernetes` has real ones.

use std::io::Write;

use flate2::write::DeflateEncoder;
use prost::encoding::encode_varint;
use serde_json::{Value, json};

/// An object of a built-in kind. Its UID is its name, unless another one is set.
#[derive(Clone)]
pub struct BuiltIn {
    types: [&'static str; 2],
    metadata: Vec<u8>,
    fields: Vec<u8>,
}

impl BuiltIn {
    pub fn new(api_version: &'static str, kind: &'static str, name: &str) -> BuiltIn {
        BuiltIn { types: [api_version, kind], metadata: [field(1, name), field(5, name)].concat(), fields: Vec::new() }
    }

    pub fn uid(self, uid: &str) -> BuiltIn {
        self.with_metadata(field(5, uid))
    }

    pub fn terminating(self) -> BuiltIn {
        self.with_metadata(field(9, number(1, 1_800_000_000)))
    }

    pub fn annotated(self, name: &str, value: &str) -> BuiltIn {
        self.with_metadata(entry(12, name, value))
    }

    pub fn owned_by(self, kind: &str, name: &str) -> BuiltIn {
        self.with_metadata(field(13, [field(1, kind), field(3, name), field(4, name)].concat()))
    }

    pub fn finalizer(self, name: &str) -> BuiltIn {
        self.with_metadata(field(14, name))
    }

    pub fn managed_by(self, manager: &str, second: u64, fields: &str) -> BuiltIn {
        let time = field(4, number(1, 1_800_000_000 + second));
        self.with_metadata(field(17, [field(1, manager), time, field(7, field(1, fields))].concat()))
    }

    pub fn with(mut self, fields: Vec<u8>) -> BuiltIn {
        self.fields.extend(fields);
        self
    }

    pub fn bytes(&self) -> Vec<u8> {
        let types = [field(1, self.types[0]), field(2, self.types[1])].concat();
        [b"k8s\0".to_vec(), field(1, types), field(2, [field(1, &self.metadata), self.fields.clone()].concat())]
            .concat()
    }

    fn with_metadata(mut self, fields: Vec<u8>) -> BuiltIn {
        self.metadata.extend(fields);
        self
    }
}

/// A custom resource whose UID is its name.
pub fn custom(kind: &str, name: &str, spec: Value) -> String {
    json!({ "apiVersion": "example.com/v1", "kind": kind, "metadata": { "name": name, "uid": name }, "spec": spec })
        .to_string()
}

pub fn encrypted(key_name: &str) -> Vec<u8> {
    [format!("k8s:enc:aescbc:v1:{key_name}:").into_bytes(), super::noise(64)].concat()
}

pub fn compressed(plain: &[u8]) -> Vec<u8> {
    let (head, mut body) = (b"\0k8s\x01", Vec::new());
    encode_varint(plain.len() as u64, &mut body);
    let mut encoder = DeflateEncoder::new(body, flate2::Compression::fast());
    encoder.write_all(plain).expect("a vector takes everything");
    let body = encoder.finish().expect("a vector takes everything");
    [&head[..], &crc32c::crc32c_append(crc32c::crc32c(head), &body).to_le_bytes(), &body].concat()
}

pub fn field(tag: u32, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(tag, &bytes.as_ref().to_vec(), &mut encoded);
    encoded
}

pub fn number(tag: u32, value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::uint64::encode(tag, &value, &mut encoded);
    encoded
}

/// An entry of a map.
pub fn entry(tag: u32, name: &str, value: &str) -> Vec<u8> {
    field(tag, [field(1, name), field(2, value)].concat())
}
