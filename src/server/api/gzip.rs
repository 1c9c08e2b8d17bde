//! gzip compression of gRPC messages. As in grpc-go, a client that sends gzip gets its answer in gzip, whatever
//! encodings it says it accepts.
//!
//! The services see only uncompressed messages. tonic has gzip support of its own, but does not limit the memory
//! that a stream keeps after a small compressed message has inflated to a large one.

use std::io::{self, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use hyper::body::Frame;
use prost::bytes::{Buf, Bytes, BytesMut};
use tonic::Status;

use super::counted::{HEAD_BYTES, KEPT_BYTES};
use crate::connection::limits::{Account, exhausted};

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Longer messages are sent uncompressed: compressing them would delay the other clients of this thread.
const LONGEST_COMPRESSED: usize = 256 << 10;

/// Whether a request is compressed with gzip, the only encoding that is supported.
pub(super) fn is_used(headers: &HeaderMap) -> Result<bool, Status> {
    match headers.get(ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(other) => {
            let other = String::from_utf8_lossy(other);
            Err(Status::unimplemented(format!("grpc: Decompressor is not installed for grpc-encoding {other:?}")))
        }
    }
}

/// A request's body with its messages inflated, each to at most `limit` bytes.
pub(super) fn inflated(headers: &mut HeaderMap, body: Body, limit: usize, account: Option<Account>) -> Body {
    headers.remove(ENCODING);
    Body::new(Inflated { body, limit, account, kept: 0, partial: BytesMut::new(), plain: 0 })
}

/// An answer's body with its messages compressed.
pub(super) fn compressed(headers: &mut HeaderMap, body: Body) -> Body {
    if headers.contains_key("grpc-status") {
        // An error has no message to compress.
        return body;
    }
    headers.insert(ENCODING, HeaderValue::from_static("gzip"));
    Body::new(Compressed { body, plain: 0 })
}

struct Inflated {
    body: Body,
    limit: usize,
    account: Option<Account>,
    /// The length of the longest inflated message, or 0 while that is at most [`KEPT_BYTES`]. The decoder keeps a
    /// buffer of this size, which is charged to `account`.
    kept: usize,
    /// Compressed bytes of an incomplete message. [`super::counted`] charges the connection for their memory.
    partial: BytesMut,
    /// How many bytes of the current message are still to be passed on unchanged. 0 if the message is changed.
    plain: usize,
}

impl Inflated {
    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.plain > 0 && !self.partial.is_empty() {
            let chunk = self.partial.split_to(self.partial.len().min(self.plain)).freeze();
            self.plain -= chunk.len();
            return Ok(Some(chunk));
        }
        let Some((flag, length)) = head(&self.partial) else { return Ok(None) };
        if flag != 1 || length > self.limit {
            self.plain = length;
            let mut head = self.partial.split_to(HEAD_BYTES);
            // A message above the limit is passed on, marked as uncompressed, so that the service refuses it for
            // its length.
            head[0] = if flag == 1 { 0 } else { flag };
            return Ok(Some(head.freeze()));
        }
        if self.partial.len() < HEAD_BYTES + length {
            return Ok(None);
        }
        self.partial.advance(HEAD_BYTES);
        let message = inflate(&self.partial.split_to(length), self.limit)?;
        self.keep(message.len())?;
        Ok(Some(message))
    }

    fn keep(&mut self, bytes: usize) -> Result<(), Status> {
        let Some(account) = self.account.as_ref().filter(|_| bytes > self.kept.max(KEPT_BYTES)) else { return Ok(()) };
        if !account.receive(bytes - self.kept) {
            return Err(exhausted());
        }
        self.kept = bytes;
        Ok(())
    }
}

impl Drop for Inflated {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.release(self.kept);
        }
    }
}

impl HttpBody for Inflated {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        loop {
            if let Some(message) = this.next().map_err(axum::Error::new)? {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.partial.extend_from_slice(&data),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                // The body ends within a message. The incomplete message is passed on, and the service refuses it.
                None if !this.partial.is_empty() => {
                    return Poll::Ready(Some(Ok(Frame::data(this.partial.split().freeze()))));
                }
                end => return Poll::Ready(end),
            }
        }
    }
}

struct Compressed {
    body: Body,
    /// How many bytes of the current message are still to be passed on unchanged. 0 if the message is changed.
    plain: usize,
}

impl Compressed {
    fn compress(&mut self, mut data: Bytes) -> Bytes {
        let mut out = Vec::new();
        while !data.is_empty() {
            let whole = head(&data).map(|(_, length)| HEAD_BYTES + length);
            let passed = match whole {
                _ if self.plain > 0 => self.plain.min(data.len()),
                Some(whole) if whole <= data.len().min(LONGEST_COMPRESSED) => {
                    out.extend(deflate(&data.split_to(whole)[HEAD_BYTES..]));
                    continue;
                }
                whole => {
                    // `whole` is `None` only if the header is incomplete. tonic never splits a header, so this does
                    // not occur.
                    self.plain = whole.unwrap_or(data.len());
                    self.plain.min(data.len())
                }
            };
            self.plain -= passed;
            if out.is_empty() && passed == data.len() {
                return data;
            }
            out.extend_from_slice(&data.split_to(passed));
        }
        out.into()
    }
}

impl HttpBody for Compressed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(|data| this.compress(data)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// Reads a message's header: the compression flag and the length. `None` if the header is incomplete.
fn head(bytes: &[u8]) -> Option<(u8, usize)> {
    let [flag, length @ ..] = bytes.first_chunk::<HEAD_BYTES>()?;
    Some((*flag, u32::from_be_bytes(*length) as usize))
}

/// Inflates a message, and returns it with a new header.
fn inflate(compressed: &[u8], limit: usize) -> Result<Bytes, Status> {
    let mut message = vec![0; HEAD_BYTES];
    MultiGzDecoder::new(compressed).take(limit as u64 + 1).read_to_end(&mut message).map_err(|error| {
        let reason = match error.kind() {
            io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
            _ => error.to_string(),
        };
        Status::internal(format!("grpc: failed to decompress the message: {reason}"))
    })?;
    let length = message.len() - HEAD_BYTES;
    if length > limit {
        let refusal = format!("grpc: received message after decompression larger than max {limit}");
        return Err(Status::resource_exhausted(refusal));
    }
    // The length is at most `limit`, which fits in 32 bits.
    message[1..HEAD_BYTES].copy_from_slice(&(length as u32).to_be_bytes());
    Ok(message.into())
}

fn deflate(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(vec![1, 0, 0, 0, 0], Compression::default());
    encoder.write_all(message).expect("a vector takes everything");
    let mut compressed = encoder.finish().expect("a vector takes everything");
    let length = (compressed.len() - HEAD_BYTES) as u32;
    compressed[1..HEAD_BYTES].copy_from_slice(&length.to_be_bytes());
    compressed
}
