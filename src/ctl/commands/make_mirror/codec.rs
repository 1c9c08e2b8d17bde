//! Decodes the events of a watch response one at a time. Decoded all at once, the events of a large deletion would
//! take more than ten times the size of their response.

use bytes::{Buf, Bytes};
use lockstep_proto::etcdserverpb::{WatchRequest, WatchResponse};
use lockstep_proto::mvccpb::Event;
use prost::encoding::{DecodeContext, decode_key};
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

pub(super) struct WatchCodec;

pub(super) struct Answer {
    /// The other fields, which are complete after the last event.
    pub head: WatchResponse,
    rest: Bytes,
}

impl Answer {
    pub(super) fn next_event(&mut self) -> Result<Option<Event>, DecodeError> {
        while self.head.events.is_empty() && !self.rest.is_empty() {
            let (tag, wire_type) = decode_key(&mut self.rest)?;
            self.head.merge_field(tag, wire_type, &mut self.rest, DecodeContext::default())?;
        }
        Ok(self.head.events.pop())
    }
}

impl Codec for WatchCodec {
    type Encode = WatchRequest;
    type Decode = Answer;
    type Encoder = WatchCodec;
    type Decoder = WatchCodec;

    fn encoder(&mut self) -> WatchCodec {
        WatchCodec
    }

    fn decoder(&mut self) -> WatchCodec {
        WatchCodec
    }
}

impl Encoder for WatchCodec {
    type Item = WatchRequest;
    type Error = Status;

    fn encode(&mut self, request: WatchRequest, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        request.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for WatchCodec {
    type Item = Answer;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Answer>, Status> {
        Ok(Some(Answer { head: WatchResponse::default(), rest: buffer.copy_to_bytes(buffer.remaining()) }))
    }
}
