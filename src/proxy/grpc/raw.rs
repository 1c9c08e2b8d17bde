//! gRPC messages as bytes. Most calls pass through the proxy without being decoded, so fields that this release does
//! not know reach the other side, too.

use bytes::Bytes;
pub(super) use lockstep_server::wire::raw::Raw;
use prost::Message;
use tonic::Status;

pub(super) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

pub(super) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}
