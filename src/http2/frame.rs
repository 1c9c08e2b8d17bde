//! HTTP/2 frames (RFC 9113, sections 4 and 6): their heads, and the errors that a peer can cause.

use bytes::{BufMut, BytesMut};

pub const HEAD_BYTES: usize = 9;
/// The largest payload that both sides may send, because this server offers no larger one and uses none.
pub(crate) const PAYLOAD_BYTES: usize = 16 << 10;

pub(crate) const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

/// Flags. `ACK` belongs to SETTINGS and PING, the others to DATA, HEADERS and CONTINUATION.
pub(crate) const ACK: u8 = 0x1;
pub(crate) const END_STREAM: u8 = 0x1;
pub(crate) const END_HEADERS: u8 = 0x4;
pub(crate) const PADDED: u8 = 0x8;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub length: usize,
    pub kind: u8,
    pub flags: u8,
    /// 0 is the connection.
    pub stream: u32,
}

impl Head {
    pub fn read(bytes: &[u8; HEAD_BYTES]) -> Head {
        let [high, middle, low, kind, flags, a, b, c, d] = *bytes;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        // The highest bit is reserved.
        Head { length, kind, flags, stream: u32::from_be_bytes([a & 0x7f, b, c, d]) }
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Appends the head of a frame. `length` is at most [`PAYLOAD_BYTES`].
pub(crate) fn put_head(out: &mut BytesMut, length: usize, kind: u8, flags: u8, stream: u32) {
    let [_, high, middle, low] = (length as u32).to_be_bytes();
    let [a, b, c, d] = stream.to_be_bytes();
    out.put_slice(&[high, middle, low, kind, flags, a, b, c, d]);
}

pub fn put(out: &mut BytesMut, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    put_head(out, payload.len(), kind, flags, stream);
    out.put_slice(payload);
}

/// The error codes of RFC 9113, section 7, that this server uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Code {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// What a frame of the peer has broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The connection ends.
    Connection(Code),
    /// Only this stream ends.
    Stream(u32, Code),
}

/// Takes the padding off a payload (RFC 9113, section 6.1).
pub(crate) fn unpadded<'a>(head: &Head, payload: &'a [u8]) -> Result<&'a [u8], Fault> {
    if !head.has(PADDED) {
        return Ok(payload);
    }
    let (&length, rest) = payload.split_first().ok_or(Fault::Connection(Code::FrameSize))?;
    let kept = rest.len().checked_sub(usize::from(length)).ok_or(Fault::Connection(Code::Protocol))?;
    Ok(&rest[..kept])
}

/// A number of four bytes, such as an error code. Its highest bit is ignored.
pub fn number(payload: &[u8]) -> Result<u32, Fault> {
    let bytes: [u8; 4] = payload.try_into().map_err(|_| Fault::Connection(Code::FrameSize))?;
    Ok(u32::from_be_bytes(bytes) & 0x7fff_ffff)
}
