//! The static and the dynamic table, which give numbers to fields.

use std::collections::VecDeque;
use std::sync::LazyLock;

use bytes::Bytes;
use http::{HeaderName, HeaderValue};

/// What a field counts in the table beside its name and value (RFC 7541, section 4.1).
const FIELD_BYTES: usize = 32;
/// The size of the dynamic table. It is the protocol's default, and this server announces no other.
pub(super) const MOST_BYTES: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    Method,
    Scheme,
    Path,
    Authority,
    Header(HeaderName),
    /// A name that no request may have, such as one with capitals. The number is its length.
    Invalid(usize),
}

impl Name {
    pub fn read(bytes: &[u8]) -> Name {
        match bytes {
            b":method" => Name::Method,
            b":scheme" => Name::Scheme,
            b":path" => Name::Path,
            b":authority" => Name::Authority,
            bytes => HeaderName::from_lowercase(bytes).map_or(Name::Invalid(bytes.len()), Name::Header),
        }
    }

    /// The length of the name in bytes.
    pub fn length(&self) -> usize {
        match self {
            Name::Method | Name::Scheme => 7,
            Name::Path => 5,
            Name::Authority => 10,
            Name::Header(name) => name.as_str().len(),
            Name::Invalid(length) => *length,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub name: Name,
    /// `None` if the value has control characters, which no request may have.
    pub value: Option<HeaderValue>,
    /// The size by which tables and lists of fields are limited.
    pub size: usize,
}

impl Field {
    pub fn new(name: Name, value: Bytes) -> Field {
        let size = name.length() + value.len() + FIELD_BYTES;
        Field { name, value: HeaderValue::from_maybe_shared(value).ok(), size }
    }
}

#[derive(Debug)]
pub(super) struct Table {
    fields: VecDeque<Field>,
    bytes: usize,
    most_bytes: usize,
}

impl Default for Table {
    fn default() -> Table {
        Table { fields: VecDeque::new(), bytes: 0, most_bytes: MOST_BYTES }
    }
}

impl Table {
    /// The field with this number. The static table comes first, then the newest field of the dynamic one.
    pub(super) fn get(&self, index: usize) -> Option<&Field> {
        match index.checked_sub(STATIC.len() + 1) {
            Some(index) => self.fields.get(index),
            None => STATIC.get(index.wrapping_sub(1)),
        }
    }

    pub(super) fn insert(&mut self, field: Field) {
        self.bytes += field.size;
        self.fields.push_front(field);
        self.evict();
    }

    /// Returns `false` if the size exceeds what this server has announced.
    pub(super) fn resize(&mut self, bytes: usize) -> bool {
        self.most_bytes = bytes.min(MOST_BYTES);
        self.evict();
        bytes <= MOST_BYTES
    }

    fn evict(&mut self) {
        while self.bytes > self.most_bytes {
            let Some(oldest) = self.fields.pop_back() else { return };
            self.bytes -= oldest.size;
        }
    }
}

static STATIC: LazyLock<Vec<Field>> = LazyLock::new(|| {
    let field = |(name, value): &(&str, &'static str)| {
        Field::new(Name::read(name.as_bytes()), Bytes::from_static(value.as_bytes()))
    };
    STATIC_TABLE.iter().map(field).collect()
});

/// RFC 7541, appendix A.
const STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];
