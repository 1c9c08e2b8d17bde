//! The usual requests. Other fields are set as in `PutRequest { lease, ..put("key", "value") }`.

use bytes::Bytes;
use lockstep::proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};

pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: copy(key), value: copy(value), ..Default::default() }
}

pub fn get(key: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: copy(key), ..Default::default() }
}

pub fn get_all() -> RangeRequest {
    RangeRequest { range_end: copy([0]), ..get([0]) }
}

pub fn watch_of(key: impl AsRef<[u8]>) -> WatchCreateRequest {
    WatchCreateRequest { key: key.as_ref().to_vec(), ..Default::default() }
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
