//! HPACK (RFC 7541), the compression of headers.
//!
//! Clients of gRPC send nearly the same headers with each call. Their encoder puts the fields into the dynamic table,
//! and from then on sends one byte for each. The [`Decoder`] keeps fields in the form that a request needs, so that
//! such a byte costs no parsing. The [`Encoder`] does the same in the other direction, with the two fields that all
//! answers have.

mod decoder;
mod encoder;
mod huffman;
mod table;

pub use self::decoder::{Decoder, Malformed};
pub use self::encoder::Encoder;
pub use self::table::{Field, Name};
