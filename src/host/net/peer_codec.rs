//! The two framings of raft messages on a stream between members, `message` and `msgappv2`. This module converts
//! between messages and bytes in buffers, and does no I/O.
//!
//! In the `message` framing, which carries any raft message, a big-endian `u64` length precedes each message. The
//! `msgappv2` framing carries a leader's appends. It leaves out the term and the index of an append if the follower
//! can derive them from the previous append:
//!
//! ```text
//! heartbeat    00
//! AppEntries   01 | count u64 | count x ( length u64 | Entry ) | commit u64  without term and index
//! MsgApp       02 | length u64 | Message                                        with term and index
//! ```
//!
//! All integers are big-endian. A decoder refuses a message of more than `limit` bytes. It allocates memory only
//! for bytes that have arrived, never for a length that the peer has merely announced.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lockstep_proto::raftpb::{Entry, Message, MessageType};
use prost::Message as _;

/// Why a stream cannot be decoded. The stream must be closed after an error, because the decoder may no longer be
/// at the beginning of a message.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("a message of {length} bytes is over the limit of {limit}")]
    TooLarge { length: u64, limit: usize },
    #[error("a message of more than {limit} entries is over the limit")]
    TooManyEntries { limit: usize },
    #[error("type {0} is unknown in a msgappv2 stream; the peer speaks another protocol")]
    UnknownType(u8),
    #[error("the bytes are not a raft message ({0})")]
    Malformed(#[from] prost::DecodeError),
    #[error("the log index overflows")]
    IndexOverflow,
}

const HEARTBEAT: u8 = 0;
const APP_ENTRIES: u8 = 1;
const MSG_APP: u8 = 2;

/// The approximate memory that an entry takes in addition to its data. The decoders use it to limit the number of
/// entries in a message: an entry can be as short as two bytes on the wire, so the limit on the message's bytes is
/// not enough.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Creates the heartbeat of a stream. It is sent regularly, so that the reader does not take a quiet stream for a
/// broken one. The reader does not pass it to raft.
pub fn link_heartbeat() -> Message {
    Message { r#type: Some(MessageType::MsgHeartbeat as i32), to: Some(0), from: Some(0), ..Message::default() }
}

/// Whether this message is the heartbeat of a stream. Unlike a heartbeat of raft, it has neither a sender nor a
/// receiver.
pub fn is_link_heartbeat(message: &Message) -> bool {
    message.r#type() == MessageType::MsgHeartbeat && message.from() == 0 && message.to() == 0
}

/// Parses one message from the body of a POST or a frame of a stream.
pub fn decode_message(bytes: Bytes, limit: usize) -> Result<Message, DecodeError> {
    if bytes.len() > limit {
        return Err(DecodeError::TooLarge { length: bytes.len() as u64, limit });
    }
    let entries = limit / ENTRY_OVERHEAD_BYTES;
    // An entry takes at least two bytes on the wire, so a short message cannot contain too many entries. Only the
    // entries of longer messages are counted.
    if bytes.len() / 2 > entries && count_entries(&bytes)? > entries {
        return Err(DecodeError::TooManyEntries { limit: entries });
    }
    Ok(Message::decode(bytes)?)
}

/// Encodes messages in either of the two framings.
#[derive(Debug)]
pub enum Encoder {
    Message,
    MsgAppV2(MsgAppV2Encoder),
}

impl Encoder {
    pub fn encode(&mut self, message: &Message, out: &mut BytesMut) {
        match self {
            Encoder::Message => encode_framed(message, out),
            Encoder::MsgAppV2(encoder) => encoder.encode(message, out),
        }
    }
}

/// Decodes messages in either of the two framings. `Ok(None)` means that the next message has not arrived
/// completely.
#[derive(Debug)]
pub enum Decoder {
    Message(MessageDecoder),
    MsgAppV2(MsgAppV2Decoder),
}

impl Decoder {
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Message>, DecodeError> {
        match self {
            Decoder::Message(decoder) => decoder.decode(input),
            Decoder::MsgAppV2(decoder) => decoder.decode(input),
        }
    }
}

/// Decodes the `message` framing.
#[derive(Debug)]
pub struct MessageDecoder {
    limit: usize,
}

impl MessageDecoder {
    pub fn new(limit: usize) -> MessageDecoder {
        MessageDecoder { limit }
    }

    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Message>, DecodeError> {
        let Some(frame) = take_frame(input, 0, self.limit)? else { return Ok(None) };
        decode_message(frame, self.limit).map(Some)
    }
}

/// Encodes the `msgappv2` framing. Each stream needs its own encoder, which remembers the term and the index of the
/// last append on this stream.
#[derive(Debug, Default)]
pub struct MsgAppV2Encoder {
    term: u64,
    index: u64,
}

impl MsgAppV2Encoder {
    pub fn encode(&mut self, message: &Message, out: &mut BytesMut) {
        if is_link_heartbeat(message) {
            return out.put_u8(HEARTBEAT);
        }
        if self.follows(message) {
            out.put_u8(APP_ENTRIES);
            out.put_u64(message.entries.len() as u64);
            for entry in &message.entries {
                put_framed(entry, out);
            }
            out.put_u64(message.commit());
            self.index += message.entries.len() as u64;
            return;
        }
        out.put_u8(MSG_APP);
        put_framed(message, out);
        self.term = message.term();
        self.index = last_index(message);
    }

    /// Whether this message can be sent as AppEntries, that is, whether the reader can derive the fields that
    /// AppEntries leaves out.
    fn follows(&self, message: &Message) -> bool {
        self.index == message.index()
            && self.term == message.log_term()
            && message.log_term() == message.term()
            && message.r#type() == MessageType::MsgApp
            && message.context.is_none()
            && message.index().checked_add(message.entries.len() as u64).is_some()
    }
}

/// Decodes the `msgappv2` framing. Each entry of an AppEntries message is decoded as soon as it has arrived, and kept
/// in `partial` until the message is complete. So no byte of a large message is read twice.
#[derive(Debug)]
pub struct MsgAppV2Decoder {
    local: u64,
    remote: u64,
    limit: usize,
    term: u64,
    index: u64,
    partial: Option<Partial>,
}

/// An AppEntries that has not arrived completely.
#[derive(Debug)]
struct Partial {
    first: u64,
    missing: u64,
    bytes: usize,
    entries: Vec<Entry>,
}

impl MsgAppV2Decoder {
    /// `local` and `remote` are the ids of this member and of the peer. The decoder needs them because AppEntries
    /// contains neither its sender nor its receiver.
    pub fn new(local: u64, remote: u64, limit: usize) -> MsgAppV2Decoder {
        MsgAppV2Decoder { local, remote, limit, term: 0, index: 0, partial: None }
    }

    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Message>, DecodeError> {
        if self.partial.is_some() {
            return self.decode_entries(input);
        }
        let Some(kind) = input.first().copied() else { return Ok(None) };
        match kind {
            HEARTBEAT => {
                input.advance(1);
                Ok(Some(link_heartbeat()))
            }
            APP_ENTRIES => {
                let Some(count) = peek_u64(input, 1) else { return Ok(None) };
                let limit = self.limit / ENTRY_OVERHEAD_BYTES;
                if count > limit as u64 {
                    return Err(DecodeError::TooManyEntries { limit });
                }
                input.advance(9);
                self.partial = Some(Partial { first: self.index, missing: count, bytes: 0, entries: Vec::new() });
                self.decode_entries(input)
            }
            MSG_APP => {
                let Some(frame) = take_frame(input, 1, self.limit)? else { return Ok(None) };
                let message = decode_message(frame, self.limit)?;
                self.term = message.term();
                self.index = last_index(&message);
                Ok(Some(message))
            }
            other => Err(DecodeError::UnknownType(other)),
        }
    }

    fn decode_entries(&mut self, input: &mut BytesMut) -> Result<Option<Message>, DecodeError> {
        let Some(partial) = &mut self.partial else { return Ok(None) };
        while partial.missing > 0 {
            let left = self.limit.saturating_sub(partial.bytes);
            let Some(frame) = take_frame(input, 0, left)? else { return Ok(None) };
            partial.bytes += frame.len();
            partial.missing -= 1;
            partial.entries.push(Entry::decode(frame)?);
            self.index = self.index.checked_add(1).ok_or(DecodeError::IndexOverflow)?;
        }
        let Some(commit) = peek_u64(input, 0) else { return Ok(None) };
        input.advance(8);
        let partial = self.partial.take().unwrap_or_else(|| unreachable!("checked at the top"));
        Ok(Some(Message {
            r#type: Some(MessageType::MsgApp as i32),
            from: Some(self.remote),
            to: Some(self.local),
            term: Some(self.term),
            log_term: Some(self.term),
            index: Some(partial.first),
            entries: partial.entries,
            commit: Some(commit),
            ..Message::default()
        }))
    }
}

/// Encodes one message in the `message` framing.
pub(crate) fn encode_framed(message: &Message, out: &mut BytesMut) {
    put_framed(message, out);
}

fn put_framed(message: &impl prost::Message, out: &mut BytesMut) {
    let length = message.encoded_len();
    out.reserve(8 + length);
    out.put_u64(length as u64);
    message.encode_raw(out);
}

/// Removes `skip` bytes, a length and a frame of that length from the front of `input`, and returns the frame.
/// Returns `None`, and removes nothing, while the frame is incomplete.
fn take_frame(input: &mut BytesMut, skip: usize, limit: usize) -> Result<Option<Bytes>, DecodeError> {
    let Some(length) = peek_u64(input, skip) else { return Ok(None) };
    if length > limit as u64 {
        return Err(DecodeError::TooLarge { length, limit });
    }
    let (start, length) = (skip + 8, length as usize);
    if input.len() - start < length {
        return Ok(None);
    }
    input.advance(start);
    Ok(Some(input.split_to(length).freeze()))
}

fn peek_u64(input: &BytesMut, at: usize) -> Option<u64> {
    let bytes = input.get(at..at + 8)?;
    Some(u64::from_be_bytes(bytes.try_into().unwrap_or_else(|_| unreachable!("eight bytes"))))
}

fn last_index(message: &Message) -> u64 {
    message.entries.last().map_or(message.index(), |entry| entry.index())
}

/// Counts the entries of a message without decoding them, because an entry of two bytes on the wire can take
/// seventy bytes in memory.
fn count_entries(bytes: &Bytes) -> Result<usize, DecodeError> {
    const ENTRIES_TAG: u32 = 7;
    let mut rest = &bytes[..];
    let mut count = 0;
    while rest.has_remaining() {
        let (tag, wire_type) = prost::encoding::decode_key(&mut rest)?;
        count += usize::from(tag == ENTRIES_TAG);
        prost::encoding::skip_field(wire_type, tag, &mut rest, prost::encoding::DecodeContext::default())?;
    }
    Ok(count)
}
