//! The format of a marker: JSON, and after a newline its CRC-32C.
//!
//! The checksum is written as 32 spaces and tabs, so that the file stays JSON. A marker without it is of release 0.5.0,
//! or was written by hand.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::ports::disk::{Disk, Open, read_with_retry};

const MOST_BYTES: u64 = 1 << 20;
/// The newline and the checksum.
const END_BYTES: usize = 33;

/// `None` if the file is missing, or the disk does not deliver it.
pub(super) fn bytes(disk: &dyn Disk, path: &str) -> Option<Vec<u8>> {
    let file = disk.open(path, Open::Existing).ok()?;
    let mut bytes = vec![0; file.len().ok()?.min(MOST_BYTES) as usize];
    read_with_retry(&*file, 0, &mut bytes).ok().map(|()| bytes)
}

/// `None` also if the marker is damaged.
pub(super) fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &str) -> Option<T> {
    decode(&bytes(disk, path)?)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let json = bytes.trim_ascii_end();
    let is_intact = bytes.len() - json.len() != END_BYTES || bytes[json.len()..] == end_of(json);
    serde_json::from_slice(json).ok().filter(|_| is_intact)
}

pub(super) fn write(disk: &dyn Disk, path: &str, content: &impl Serialize) -> io::Result<()> {
    let (temporary, bytes) = (format!("{path}.tmp"), encode(content)?);
    let file = disk.open(&temporary, Open::CreateOrExisting)?;
    file.write_at(0, &bytes).and_then(|()| file.set_len(bytes.len() as u64)).and_then(|()| file.sync_data())?;
    disk.rename(&temporary, path)?;
    disk.sync_dir(parent(path))
}

/// Writes nothing if the file has this content and its checksum.
pub(super) fn update(disk: &dyn Disk, path: &str, content: &impl Serialize) -> io::Result<()> {
    if bytes(disk, path) == Some(encode(content)?) { Ok(()) } else { write(disk, path, content) }
}

pub(super) fn remove(disk: &dyn Disk, path: &str) -> io::Result<()> {
    if disk.exists(path)? { disk.remove(path).and_then(|()| disk.sync_dir(parent(path))) } else { Ok(()) }
}

fn encode(content: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(content)?;
    Ok([&json[..], &end_of(&json)].concat())
}

fn end_of(json: &[u8]) -> [u8; END_BYTES] {
    let checksum = crc32c::crc32c(json);
    std::array::from_fn(|at| match at {
        0 => b'\n',
        _ if checksum >> (at - 1) & 1 == 1 => b'\t',
        _ => b' ',
    })
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}
