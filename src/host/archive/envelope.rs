//! The stored form of an object. It is a valid file for `zstd -d`, or for `age -d | zstd -d`.
//!
//! The *payload* is the compressed body, encrypted or not. The *label* has the CRC-32C of the header, that of the
//! payload, and the header. It comes first, where both programs skip it: in a skippable frame of zstd, or in a stanza
//! of age. So members and `archive verify` need no private key.
//!
//! The checksums are little-endian. The frame's magic number is `0x184D2A5C`, and the stanza's name is `lockstep`.
//!
//! Compression is a large part of what the archive costs a leader. zstd's negative levels are cheaper, but they have no
//! entropy coding, so they do not shrink values such as random letters at all.

use std::io::Read;

use bytes::Bytes;
use lockstep_core::ports::bucket::{Error, Object};

use super::keys::{Identity, Recipient};
use super::{MOST_OBJECT_BYTES, age, too_large};

/// The label is within this many first bytes of an object.
pub(super) const HEAD_BYTES: u64 = 4_096;
const SKIPPABLE_FRAME: [u8; 4] = 0x184d_2a5c_u32.to_le_bytes();
/// The fastest level that still compresses well. The leader compresses every entry.
const LEVEL: i32 = 1;

struct Label {
    header: Bytes,
    payload_sum: u32,
}

pub fn seal(header: &[u8], body: &[u8], recipients: &[Recipient]) -> Result<Vec<u8>, String> {
    let compressed = zstd::bulk::Compressor::new(LEVEL).and_then(|mut compressor| {
        compressor.include_checksum(true)?;
        compressor.compress(body)
    });
    let compressed = compressed.map_err(|error| format!("compressing: {error}"))?;
    let label = |payload: &[u8]| {
        [&crc32c::crc32c(header).to_le_bytes(), &crc32c::crc32c(payload).to_le_bytes(), header].concat()
    };
    if !recipients.is_empty() {
        return age::encrypt(&compressed, recipients, label).map_err(|error| format!("encrypting: {error}"));
    }
    let label = label(&compressed);
    Ok([&SKIPPABLE_FRAME, &(label.len() as u32).to_le_bytes(), &label[..], &compressed].concat())
}

/// Reads the header from the first bytes of an object.
pub fn header(name: &str, stored: &[u8]) -> Result<Bytes, Error> {
    Ok(label(stored).map_err(|why| Error::damaged(name, why))?.header)
}

pub fn open(name: &str, stored: &[u8], identities: &[Identity]) -> Result<Object, Error> {
    open_within(name, stored, identities, MOST_OBJECT_BYTES)
}

/// An object whose body has more than `most_bytes` counts as damaged.
pub(super) fn open_within(
    name: &str,
    stored: &[u8],
    identities: &[Identity],
    most_bytes: u64,
) -> Result<Object, Error> {
    let damaged = |why| Error::damaged(name, why);
    let Label { header, payload_sum } = label(stored).map_err(damaged)?;
    let encrypted = stored.starts_with(age::INTRO).then(|| age::split(stored)).transpose().map_err(damaged)?;
    let payload = encrypted.map_or_else(|| &stored[16 + header.len()..], |(_, payload)| payload);
    if crc32c::crc32c(payload) != payload_sum {
        return Err(damaged("its checksum is wrong"));
    }
    let decrypted;
    let compressed = match encrypted {
        None => payload,
        Some(_) if identities.is_empty() => return Ok(Object { header, body: None }),
        Some(_) => {
            let other_key = || format!("the object {name} is encrypted for another key than those in --identity");
            decrypted = age::decrypt(stored, identities).map_err(damaged)?.ok_or_else(|| Error::Failed(other_key()))?;
            &decrypted
        }
    };
    let expected = zstd::zstd_safe::get_frame_content_size(compressed).ok().flatten().unwrap_or(0);
    let mut body = Vec::with_capacity(expected.min(most_bytes) as usize);
    let decoder = zstd::stream::read::Decoder::with_buffer(compressed);
    let read = decoder.and_then(|decoder| decoder.take(most_bytes + 1).read_to_end(&mut body));
    match read.map_err(|error| Error::damaged(name, format_args!("it cannot be decompressed: {error}")))? as u64 {
        bytes if bytes <= most_bytes => Ok(Object { header, body: Some(body.into()) }),
        _ => Err(too_large(name, most_bytes)),
    }
}

fn label(stored: &[u8]) -> Result<Label, &'static str> {
    const FOREIGN: &str = "it does not begin like an object of an archive";
    let stored = &stored[..stored.len().min(HEAD_BYTES as usize)];
    let label = match stored.strip_prefix(&SKIPPABLE_FRAME).and_then(<[u8]>::split_first_chunk) {
        Some((length, rest)) => rest.get(..u32::from_le_bytes(*length) as usize).map(<[u8]>::to_vec),
        None => age::label(stored),
    };
    let label = label.ok_or(FOREIGN)?;
    let (header_sum, rest) = label.split_first_chunk().ok_or(FOREIGN)?;
    let (payload_sum, header) = rest.split_first_chunk().ok_or(FOREIGN)?;
    if crc32c::crc32c(header) != u32::from_le_bytes(*header_sum) {
        return Err("the checksum of its header is wrong");
    }
    Ok(Label { header: Bytes::copy_from_slice(header), payload_sum: u32::from_le_bytes(*payload_sum) })
}
