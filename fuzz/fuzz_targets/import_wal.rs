//! Reads arbitrary bytes as etcd's write-ahead log, in one file or split into two, and also as a raft snapshot.
//! This must not panic, or use memory out of proportion to the input's length. If the log is valid, every entry
//! from its first to its last index must be readable, and interpreting an entry must not panic.
//!
//! The first byte decides what the other bytes are: the log itself, or only the contents of its records. In the
//! second case, `records` builds the log, with valid CRCs. Without `records`, the fuzzer would have to guess a CRC
//! to get past the first check.

#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use lockstep_core::interop::raft_snapshot::RaftSnapshot;
use lockstep_core::interop::wal::request::EtcdEntry;
use lockstep_core::interop::wal::{File, Log};
use prost::Message;

fuzz_target!(|input: &[u8]| {
    let Some((first, input)) = input.split_first() else { return };
    let _ = RaftSnapshot::read(Bytes::copy_from_slice(input));
    let bytes = if first & 1 == 0 { input.to_vec() } else { records(input) };
    let cut = if first & 2 == 0 { bytes.len() } else { bytes.len() / 2 / 8 * 8 };
    let file = |sequence: u64, data: &[u8]| File {
        name: format!("file {sequence}"),
        sequence,
        bytes: data.len() as u64,
        data: Bytes::copy_from_slice(data),
    };
    let mut files = vec![file(0, &bytes[..cut])];
    if cut < bytes.len() {
        files.push(file(1, &bytes[cut..]));
    }
    let Ok(log) = Log::read(files) else { return };
    for index in log.first_index().max(1)..=log.last_index() {
        let entry = log.entry(index).expect("an entry that the log has");
        assert_eq!(entry.index(), index);
        if let Ok(meaning) = EtcdEntry::of(&entry) {
            let _ = (meaning.v2_steps(), meaning.data());
        }
    }
    assert!(log.entry(log.last_index() + 1).is_err());
});

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// Encodes the input as log records with valid CRCs. For each record, the input contains one byte for its kind, one
/// byte for the length of its data, and the data.
fn records(mut input: &[u8]) -> Vec<u8> {
    let (mut file, mut crc) = (Vec::new(), 0);
    while let [kind, length, rest @ ..] = input {
        let data;
        (data, input) = rest.split_at(rest.len().min(usize::from(*length)));
        let kind = i64::from(kind % 7);
        if kind != 4 {
            crc = crc32c::crc32c_append(crc, data);
        }
        let record = Record { kind, crc, data: Bytes::copy_from_slice(data) }.encode_to_vec();
        let padding = (8 - record.len() % 8) % 8;
        let length = record.len() as u64 | if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
        file.extend(length.to_le_bytes());
        file.extend(record);
        file.resize(file.len() + padding, 0);
    }
    file
}
