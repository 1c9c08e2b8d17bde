//! Decodes arbitrary bytes as a stream of messages from a peer, received in chunks. For any input, the decoder must
//! return a message, an error, or `None` if the message is incomplete.
//!
//! The first byte picks the framing (`message` or `msgappv2`) and the chunk size. Each decoded message is encoded
//! and decoded again, which must not change it. A relay gets the envelopes among them.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use lockstep_core::member::relay::{Envelope, Relay};
use lockstep_core::ports::clock::Instant;
use lockstep_host::net::peer_codec::{Decoder, Encoder, MessageDecoder, MsgAppV2Decoder, decode_message};
use prost::Message as _;

const LIMIT: usize = 1 << 16;

fuzz_target!(|data: &[u8]| {
    let Some((&choice, bytes)) = data.split_first() else { return };
    let mut decoder = match choice & 1 {
        0 => Decoder::Message(MessageDecoder::new(LIMIT)),
        _ => Decoder::MsgAppV2(MsgAppV2Decoder::new(1, 2, LIMIT)),
    };
    let mut relay = Relay::new(1, 10);
    let mut input = BytesMut::new();
    for chunk in bytes.chunks(usize::from(choice >> 1).max(1)) {
        input.extend_from_slice(chunk);
        loop {
            match decoder.decode(&mut input) {
                Ok(None) => break,
                Ok(Some(message)) => {
                    let mut again = BytesMut::new();
                    Encoder::Message.encode(&message, &mut again);
                    let read = Decoder::Message(MessageDecoder::new(2 * LIMIT)).decode(&mut again);
                    assert_eq!(read.ok().flatten().as_ref(), Some(&message));
                    relay.tick(Instant(0), &[1, 2, 3], 2);
                    Envelope::read(&message).and_then(|envelope| relay.receive(Instant(0), 2, envelope));
                }
                Err(_) => return,
            }
        }
    }
    if let Ok(message) = decode_message(bytes.to_vec().into(), LIMIT) {
        assert_eq!(decode_message(message.encode_to_vec().into(), 2 * LIMIT).ok(), Some(message));
    }
});
