//! Encodes and decodes segments: the header, the records, and the checksums that chain them.
//!
//! These are pure functions over slices. Decoding does not trust its input.
//!
//! **The chain.** Each record ends with its CRC, and the CRC of the next record is computed with this value as the
//! seed. The seed of the first record is the CRC at the end of the segment's header. So the seed is always in the
//! four bytes before a record, and any record can be verified without reading the segment from its beginning.
//!
//! The CRC also covers two numbers that are not in the record: its offset, and the full sequence number of its
//! segment. So a record is valid only at its original offset, after the same preceding records, and in its original
//! segment. If the file is recycled for a new segment, the old records in it are invalid.
//!
//! # Layout
//!
//! Numbers are little-endian. Offsets are logical: in the file, each sector of 512 bytes holds 508 logical bytes,
//! followed by their CRC-32 (IEEE).
//!
//! The header has 128 bytes, in one sector:
//!
//! ```text
//!  0  "LSTPWAL\0"                    56  boot epoch                    the state where this segment begins,
//!  8  u32 format version             64  term                          so that older segments can be released
//! 12  u32 chain at the end of the    72  vote
//!         segment before (0: none)   80  commit
//! 16  sequence                       88  snapshot index
//! 24  member id                      96  snapshot term
//! 32  cluster id                    104  zeros
//! 40  index of the next new entry   124  u32 crc of bytes 0..124, started from the chain at 12
//! 48  end of the segment before
//! ```
//!
//! A later format must have a version below 256, and keep the checksum of the first sector. Otherwise this release may
//! take its log for a damaged one.
//!
//! A record is a multiple of 8 bytes:
//!
//! ```text
//!  0          4      5             8                8+length            end-4     end
//!  +----------+------+-------------+----------------+-------------------+---------+
//!  | length   | kind | sequence    | payload        | zeros             | crc     |
//!  | u32      | u8   | low 24 bits |                | to a multiple of 8| u32     |
//!  +----------+------+-------------+----------------+-------------------+---------+
//! ```
//!
//! `crc` is the CRC-32 (IEEE) over the sequence (u64), the offset of the record (u64), and the record up to the CRC. It
//! starts from the four bytes before the record, which are the CRC of the previous record or of the header. A length
//! above 64 MiB is corruption.
//!
//! | kind | payload |
//! | --- | --- |
//! | 1 entry | `raftpb.Entry`; if the log already has this index, the record replaces that entry and all later ones |
//! | 2 hard state | term, vote, commit (u64 each) |
//! | 3 epoch | boot epoch (u64) |
//! | 4 snapshot | index, term (u64 each): the log continues after that index |
//! | 5 mark | its own offset (u64), the CRC of the previous record (u32), 4 zero bytes |
//! | 6 next | sequence (u64) of the next segment |
//!
//! A *mark* states that everything before its offset was durable. It repeats the previous CRC so that it can be
//! verified on its own. A *next* record is written only after the name of the next segment is durable.

use lockstep_proto::raftpb::HardState;

pub(super) const MAGIC: [u8; 8] = *b"LSTPWAL\0";
/// The version of the format. Version 1, which has no sector checksums, is refused.
pub const VERSION: u32 = 2;
/// The size of a segment's header. The header fits in one sector, so a disk writes it completely or not at all.
pub const HEADER_BYTES: u64 = 128;
/// The maximum size of a record's payload. If a record's prefix says that the payload is larger, the record is
/// invalid.
pub const MAX_RECORD_BYTES: u64 = 64 << 20;
/// The maximum size of an entry's data. It is 64 KiB below the limit of a payload, to leave space for the entry's
/// other fields. The raft message that carries the entry needs this space too, because messages have the same limit
/// as payloads.
pub const MAX_DATA_BYTES: usize = (MAX_RECORD_BYTES - (64 << 10)) as usize;
/// The size of a record's prefix: the length of the payload, the kind, and the low bits of the segment's sequence
/// number.
pub(super) const PREFIX_BYTES: u64 = 8;
/// The number of bytes that are reserved at the end of a segment, for the last mark and for the record that names
/// the next segment.
pub(super) const RESERVE_BYTES: u64 = 2 * MARK_RECORD_BYTES;
pub(super) const MARK_RECORD_BYTES: u64 = 32;
const MARK_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A `raftpb.Entry`.
    Entry = 1,
    /// Raft's hard state: term, vote and commit index.
    HardState = 2,
    /// The boot epoch.
    Epoch = 3,
    /// The index and term of a snapshot, which replaces all entries before this record. The log continues after this
    /// index.
    Snapshot = 4,
    /// A mark: everything before it is durable. It contains its own offset, and the CRC of the record before it.
    Mark = 5,
    /// The name of the next segment is durable. If the log ends with this record, the file of the next segment is
    /// missing.
    Next = 6,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        [Kind::Entry, Kind::HardState, Kind::Epoch, Kind::Snapshot, Kind::Mark, Kind::Next]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// The index and term of the last entry in a snapshot; both are zero if there is no snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMark {
    pub index: u64,
    pub term: u64,
}

/// The boot epoch, hard state and snapshot that are valid at one position of the log. The header of each segment
/// repeats this state, so that older segments can be deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub epoch: u64,
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
    pub snapshot: SnapshotMark,
}

impl State {
    pub(super) fn hard_state(&self) -> HardState {
        HardState { term: Some(self.term), vote: Some(self.vote), commit: Some(self.commit) }
    }

    pub(super) fn set_hard_state(&mut self, hard_state: &HardState) {
        self.term = hard_state.term();
        self.vote = hard_state.vote();
        self.commit = hard_state.commit();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub sequence: u64,
    pub member_id: u64,
    pub cluster_id: u64,
    /// The index after the log's last entry, at the time when this segment was created.
    pub first_index: u64,
    /// The end offset of the previous segment. Everything before this offset was durable before this segment got
    /// its name.
    pub previous_end: u64,
    /// The CRC of the record that ends at `previous_end`; zero in the first segment.
    pub previous_chain: u32,
    pub state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    Magic,
    Version(u32),
    Older(u32),
    Check,
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES as usize] {
        let mut out = [0; HEADER_BYTES as usize];
        out[..8].copy_from_slice(&MAGIC);
        out[8..12].copy_from_slice(&VERSION.to_le_bytes());
        out[12..16].copy_from_slice(&self.previous_chain.to_le_bytes());
        let state = &self.state;
        let words = [
            self.sequence,
            self.member_id,
            self.cluster_id,
            self.first_index,
            self.previous_end,
            state.epoch,
            state.term,
            state.vote,
            state.commit,
            state.snapshot.index,
            state.snapshot.term,
        ];
        for (slot, word) in out[16..].chunks_exact_mut(8).zip(words) {
            slot.copy_from_slice(&word.to_le_bytes());
        }
        let check = header_check(self.previous_chain, &out);
        out[124..].copy_from_slice(&check.to_le_bytes());
        out
    }

    pub(super) fn is_sound_but_for_version(mut bytes: [u8; HEADER_BYTES as usize]) -> bool {
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        Header::decode(&bytes).is_ok()
    }

    pub(super) fn decode(bytes: &[u8; HEADER_BYTES as usize]) -> Result<Header, HeaderError> {
        if bytes[..8] != MAGIC {
            return Err(HeaderError::Magic);
        }
        let version = u32_at(bytes, 8);
        if version > VERSION {
            return Err(HeaderError::Version(version));
        }
        if version == VERSION - 1 {
            return Err(HeaderError::Older(version));
        }
        let previous_chain = u32_at(bytes, 12);
        if version != VERSION || header_check(previous_chain, bytes) != u32_at(bytes, 124) {
            return Err(HeaderError::Check);
        }
        let word = |n: usize| u64_at(bytes, 16 + 8 * n);
        Ok(Header {
            sequence: word(0),
            member_id: word(1),
            cluster_id: word(2),
            first_index: word(3),
            previous_end: word(4),
            previous_chain,
            state: State {
                epoch: word(5),
                term: word(6),
                vote: word(7),
                commit: word(8),
                snapshot: SnapshotMark { index: word(9), term: word(10) },
            },
        })
    }
}

/// The total size of a record whose payload has `payload` bytes, including the CRC and padding.
pub(super) fn record_bytes(payload: u64) -> u64 {
    (PREFIX_BYTES + payload + 4).next_multiple_of(8)
}

/// The position of a record. `chain` is the CRC of the previous record, which seeds the CRC of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub sequence: u64,
    pub offset: u64,
    pub chain: u32,
}

/// Appends one record to `out` and advances `at` past it. `fill` must write exactly `payload` bytes.
pub(super) fn encode_record(
    out: &mut Vec<u8>,
    at: &mut Position,
    kind: Kind,
    payload: usize,
    fill: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.extend_from_slice(&(payload as u32).to_le_bytes());
    out.push(kind as u8);
    out.extend_from_slice(&stamp(at.sequence));
    fill(out);
    assert_eq!(out.len() - start, PREFIX_BYTES as usize + payload, "a record's payload is as long as announced");
    let total = record_bytes(payload as u64);
    out.resize(start + total as usize - 4, 0);
    at.chain = record_check(at.chain, at.sequence, at.offset, &out[start..]);
    out.extend_from_slice(&at.chain.to_le_bytes());
    at.offset += total;
}

pub(super) fn encode_words(out: &mut Vec<u8>, at: &mut Position, kind: Kind, words: &[u64]) {
    encode_record(out, at, kind, words.len() * 8, |out| {
        for word in words {
            out.extend_from_slice(&word.to_le_bytes());
        }
    });
}

/// Appends a mark. The mark contains the CRC of the record before it, so that the mark can be verified even if that
/// record is damaged.
pub(super) fn encode_mark(out: &mut Vec<u8>, at: &mut Position) {
    let synced_to = at.offset;
    let chain = u64::from(at.chain);
    encode_words(out, at, Kind::Mark, &[synced_to, chain]);
}

/// The decoded first eight bytes of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    pub kind: Kind,
    pub payload: u64,
}

impl Prefix {
    /// Returns `None` if these bytes cannot begin a record of the segment `sequence`. In a recycled file, they may
    /// belong to a record of an older segment.
    pub(super) fn decode(bytes: &[u8], sequence: u64) -> Option<Prefix> {
        if bytes[5..8] != stamp(sequence) {
            return None;
        }
        let payload = u64::from(u32_at(bytes, 0));
        let kind = Kind::from_byte(bytes[4])?;
        (payload <= MAX_RECORD_BYTES).then_some(Prefix { kind, payload })
    }

    pub(super) fn record_bytes(&self) -> u64 {
        record_bytes(self.payload)
    }
}

/// Verifies a whole record. `chain` is the CRC of the previous record. Returns the CRC of this record, or `None` if
/// the record is invalid.
pub(super) fn verify_record(record: &[u8], sequence: u64, offset: u64, chain: u32) -> Option<u32> {
    let (body, check) = record.split_at(record.len() - 4);
    let check = u32_at(check, 0);
    (record_check(chain, sequence, offset, body) == check || mutation!(CorruptRecordAccepted)).then_some(check)
}

/// If `record` is a valid mark at `offset`, returns the offset up to which the mark proves that the segment was
/// durable.
pub(super) fn verify_mark(record: &[u8], sequence: u64, offset: u64) -> Option<u64> {
    let prefix = Prefix::decode(record, sequence)?;
    if prefix.kind != Kind::Mark || prefix.payload != MARK_BYTES as u64 || record.len() as u64 != MARK_RECORD_BYTES {
        return None;
    }
    let chain = u32::try_from(u64_at(record, 16)).ok()?;
    verify_record(record, sequence, offset, chain)?;
    let synced_to = u64_at(record, 8);
    (synced_to == offset).then_some(synced_to)
}

/// Decodes a payload of `N` little-endian words. Returns `None` if the payload has another length.
pub(super) fn words<const N: usize>(payload: &[u8]) -> Option<[u64; N]> {
    (payload.len() == N * 8).then(|| std::array::from_fn(|n| u64_at(payload, 8 * n)))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The low bits of a segment's sequence number, which are in each of its records. In a recycled file, they
/// distinguish the records of the current segment from those of an older one, without computing a CRC.
fn stamp(sequence: u64) -> [u8; 3] {
    let bytes = sequence.to_le_bytes();
    [bytes[0], bytes[1], bytes[2]]
}

fn header_check(chain: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(chain);
    hasher.update(&bytes[..124]);
    hasher.finalize()
}

fn record_check(chain: u32, sequence: u64, offset: u64, body: &[u8]) -> u32 {
    let mut place = [0; 16];
    place[..8].copy_from_slice(&sequence.to_le_bytes());
    place[8..].copy_from_slice(&offset.to_le_bytes());
    let mut hasher = crc32fast::Hasher::new_with_initial(chain);
    hasher.update(&place);
    hasher.update(body);
    hasher.finalize()
}
