//! Encodes the headers of responses.

use bytes::{BufMut, BytesMut};
use http::{HeaderMap, StatusCode, header};

const GRPC: &[u8] = b"application/grpc";
const GRPC_STATUS: &str = "grpc-status";
/// A client's table must have this size, or nothing is put into it. Both fields together count 97 bytes.
const NEEDED_BYTES: u32 = 128;
/// The size with which a table begins.
const FIRST_BYTES: u32 = 4_096;
/// The numbers of the newest field in the dynamic table, and of the one before it.
const NEWEST: u8 = 62;
const SECOND: u8 = 63;

/// Puts two fields into the client's table, which every call has: `content-type: application/grpc` and
/// `grpc-status: 0`. All others are written out. So the table never changes after that, and the headers of a call are
/// always the same few bytes.
#[derive(Debug)]
pub struct Encoder {
    has_type: bool,
    has_status: bool,
    /// The size of the client's table: the smallest that it has ever allowed, or 0 if that is not enough.
    table_bytes: u32,
    /// The client has made its table smaller, so the next block must confirm that.
    has_shrunk: bool,
}

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder { has_type: false, has_status: false, table_bytes: FIRST_BYTES, has_shrunk: false }
    }
}

impl Encoder {
    /// The client allows its table to have this size.
    pub fn resize(&mut self, bytes: u32) {
        if bytes >= self.table_bytes {
            return;
        }
        *self = match bytes < NEEDED_BYTES {
            true => Encoder { has_type: false, has_status: false, table_bytes: 0, has_shrunk: true },
            false => Encoder { table_bytes: bytes, has_shrunk: true, ..*self },
        };
    }

    pub fn response(&mut self, status: StatusCode, headers: &HeaderMap, out: &mut BytesMut) {
        self.begin(out);
        match status.as_u16() {
            200 => out.put_u8(0x88),
            code => {
                // The name `:status` has the number 8 in the static table.
                out.put_slice(&[0x08, 3]);
                out.put_slice(&[code / 100, code / 10 % 10, code % 10].map(|digit| b'0' + digit as u8));
            }
        }
        self.fields(headers, out);
    }

    pub(crate) fn trailers(&mut self, trailers: &HeaderMap, out: &mut BytesMut) {
        self.begin(out);
        self.fields(trailers, out);
    }

    /// The headers of an answer to a call of gRPC.
    pub fn grpc_response(&mut self, out: &mut BytesMut) {
        self.begin(out);
        out.put_u8(0x88);
        self.grpc_type(out);
    }

    /// The trailers of a call that has succeeded.
    pub fn grpc_ok(&mut self, out: &mut BytesMut) {
        self.begin(out);
        self.status_ok(out);
    }

    fn begin(&mut self, out: &mut BytesMut) {
        if std::mem::take(&mut self.has_shrunk) {
            integer(0x20, 0x1f, self.table_bytes as usize, out);
        }
    }

    fn fields(&mut self, headers: &HeaderMap, out: &mut BytesMut) {
        for (name, value) in headers {
            match name {
                name if name == header::CONTENT_TYPE && value.as_bytes() == GRPC => self.grpc_type(out),
                name if name == GRPC_STATUS && value.as_bytes() == b"0" => self.status_ok(out),
                // These belong to connections of HTTP/1.
                &header::CONNECTION | &header::TRANSFER_ENCODING | &header::UPGRADE => {}
                name if name == "keep-alive" => {}
                // A field that is not put into the table, with its name written out.
                name => {
                    out.put_u8(0);
                    string(name.as_str().as_bytes(), out);
                    string(value.as_bytes(), out);
                }
            }
        }
    }

    fn grpc_type(&mut self, out: &mut BytesMut) {
        if self.has_type {
            return out.put_u8(0x80 | if self.has_status { SECOND } else { NEWEST });
        }
        // The name has the number 31 in the static table. The table has the type before the status.
        let insert = self.table_bytes > 0 && !self.has_status;
        out.put_slice(if insert { &[0x40 | 31] } else { &[0x0f, 31 - 15] });
        string(GRPC, out);
        self.has_type = insert;
    }

    fn status_ok(&mut self, out: &mut BytesMut) {
        if self.has_status {
            return out.put_u8(0x80 | NEWEST);
        }
        let insert = self.table_bytes > 0 && self.has_type;
        out.put_u8(if insert { 0x40 } else { 0 });
        string(GRPC_STATUS.as_bytes(), out);
        string(b"0", out);
        self.has_status = insert;
    }
}

fn string(bytes: &[u8], out: &mut BytesMut) {
    integer(0, 0x7f, bytes.len(), out);
    out.put_slice(bytes);
}

/// Writes a number that begins in the bits `mask` of the byte `first` (RFC 7541, section 5.1).
fn integer(first: u8, mask: u8, number: usize, out: &mut BytesMut) {
    match number.checked_sub(usize::from(mask)) {
        // The cast loses nothing: the number is below `mask`.
        None => out.put_u8(first | number as u8),
        Some(mut rest) => {
            out.put_u8(first | mask);
            while rest > 127 {
                out.put_u8(rest as u8 | 0x80);
                rest >>= 7;
            }
            out.put_u8(rest as u8);
        }
    }
}
