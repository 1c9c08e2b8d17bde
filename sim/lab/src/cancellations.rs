//! Counts the watches that a compaction cancels, in the bytes that a member sends to a client.

use std::collections::BTreeMap;

use bytes::{Buf, BytesMut};
use lockstep_proto::etcdserverpb::WatchResponse;
use prost::Message;
use tokio_util::codec::{Decoder, LengthDelimitedCodec};

/// The gateway omits a field that is 0, and values are in base64.
const JSON_FIELD: &[u8] = br#""compact_revision":""#;
const DATA_FRAME: u8 = 0;
const FRAME_HEAD_BYTES: usize = 9;
const MESSAGE_HEAD_BYTES: usize = 5;

/// Of one connection without TLS.
#[derive(Default)]
pub(crate) struct Cancellations {
    /// The first byte tells: an answer of HTTP/1 begins with a letter.
    is_json: Option<bool>,
    rest: BytesMut,
    /// The incomplete message of each stream of HTTP/2.
    streams: BTreeMap<u32, BytesMut>,
}

impl Cancellations {
    /// Returns the number of those that end in these bytes.
    pub(crate) fn count(&mut self, bytes: &[u8]) -> u64 {
        self.rest.extend_from_slice(bytes);
        let Some(first) = self.rest.first() else { return 0 };
        if *self.is_json.get_or_insert(first.is_ascii_alphabetic()) {
            let count = self.rest.windows(JSON_FIELD.len()).filter(|window| *window == JSON_FIELD).count();
            self.rest.advance(self.rest.len().saturating_sub(JSON_FIELD.len() - 1));
            return count as u64;
        }
        let mut count = 0;
        while let Some(frame) = split(&mut self.rest, 0..3, FRAME_HEAD_BYTES) {
            let stream = (&frame[5..]).get_u32();
            let mut data = self.streams.remove(&stream).unwrap_or_default();
            if frame[3] == DATA_FRAME {
                data.extend_from_slice(&frame[FRAME_HEAD_BYTES..]);
            }
            while let Some(message) = split(&mut data, 1..5, MESSAGE_HEAD_BYTES) {
                // No other answer has these two fields with these types, and only headers would name the method.
                let response = WatchResponse::decode(&message[MESSAGE_HEAD_BYTES..]);
                count += u64::from(response.is_ok_and(|it| it.canceled && it.compact_revision > 0));
            }
            self.streams.extend((!data.is_empty()).then_some((stream, data)));
        }
        count
    }
}

/// Takes the first item with its head, in which these bytes give the length of its body.
fn split(bytes: &mut BytesMut, length: std::ops::Range<usize>, head_bytes: usize) -> Option<BytesMut> {
    let mut codec = LengthDelimitedCodec::builder();
    codec.length_field_offset(length.start).length_field_length(length.len()).max_frame_length(usize::MAX);
    codec.length_adjustment(head_bytes as isize).num_skip(0).new_codec().decode(bytes).ok()?
}
