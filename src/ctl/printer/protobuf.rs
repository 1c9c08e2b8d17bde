//! The format `--write-out=protobuf`: the response message in its wire encoding, without a newline.
//!
//! etcdctl keeps responses about leases in Go types of its own. Most of these types encode only the header, so
//! etcdctl prints only the header. The type for a revocation cannot be encoded at all, so etcdctl fails.

use lockstep_host::client::watch::Watched;
use lockstep_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use prost::Message;

use crate::{Failure, code};

pub(super) fn message(message: &impl Message) -> Vec<u8> {
    message.encode_to_vec()
}

pub(super) fn header(header: &Option<ResponseHeader>) -> Vec<u8> {
    header.unwrap_or_default().encode_to_vec()
}

pub(super) fn watch(watched: &Watched) -> Vec<u8> {
    let response = WatchResponse {
        header: Some(watched.header),
        canceled: watched.canceled,
        compact_revision: watched.compact_revision,
        events: watched.events.clone(),
        ..Default::default()
    };
    response.encode_to_vec()
}

/// Returns the error with which etcdctl refuses to print the revocation of a lease. The text is etcdctl's, but
/// without the memory address at its end.
pub(super) fn refused_revoke() -> Failure {
    Failure::new(code::BAD_FEATURE, "marshal unsupported for type *clientv3.LeaseRevokeResponse")
}
