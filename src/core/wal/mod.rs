//! The write-ahead log: makes raft's entries and hard state durable before a member acknowledges them.
//!
//! The log is a sequence of segments, which are files of records. The module `format` describes, encodes and decodes
//! them. One thread appends and syncs with [`Wal`], and any thread can read old entries with a [`Reader`].
//!
//! The log does not enforce Raft's rules. It does not retry either: after the first failed write or fsync, it
//! refuses all further writes, and the member must be restarted. The reason is that a failed fsync may lose pages,
//! and that a second fsync can succeed without writing them.
//!
//! # Torn or corrupt?
//!
//! After a crash, any subset of the unsynced sectors may be on the disk. What is left of the unsynced writes at the
//! end of the log is called a torn tail. It must be cut off; otherwise the member could not start after a power
//! failure. But a record that was synced must never be cut off because one of its bits has flipped: the member may
//! have acknowledged this record, and a majority may depend on it. At first, both cases look the same: a record has
//! a wrong checksum. These rules distinguish them:
//!
//! 1. **Only the last segment can be torn.** A segment is completely synced before the next segment gets its name.
//!    The header of the next segment contains the end offset and the last checksum of the previous segment. If
//!    these do not match, the previous segment is corrupt, and the log is refused: [`Wal::open`] returns an error.
//! 2. **In the last segment, marks decide.** After every successful sync, a small record, the mark, is appended. It
//!    says that everything before it is durable. A mark is not synced separately; the next sync includes it. If a
//!    record is invalid and a mark follows anywhere after it, the record was durable. So the record is corrupt, and
//!    the log is refused. Checksums are chained: each one depends on the checksum of the previous record. A mark
//!    also contains that previous checksum, so damage before the mark does not make the mark invalid.
//! 3. **If no mark follows an invalid record, the log is cut off there,** unless rule 7 applies. Valid records after
//!    the invalid one do not prove that it was durable: they may belong to the same unsynced tail, and may have
//!    reached the disk first.
//! 4. **The torn tail is overwritten with zeros** before anything is appended. Otherwise, a later append could
//!    write the invalid record again with the same contents, and the old records after it would become valid again.
//! 5. **Records after the last mark are written again and synced** before `open` returns, because they may not be
//!    on the disk. After `kill -9` they may be only in the page cache. After a failed fsync of an earlier process,
//!    the kernel may treat their pages as written although they were lost.
//! 6. **A missing last segment is detected.** When the name of a new segment is durable, a record that says so is
//!    appended to the previous segment. If the log ends with such a record, the file of the new segment is missing.
//! 7. **A sector with a wrong checksum is corrupt.** Each sector of 512 bytes ends with its own checksum, and disks
//!    write sectors completely or not at all. So after a crash, each sector has either its old or its new contents,
//!    and a correct checksum in both cases. If an invalid record has a sector with a wrong checksum, the record is
//!    corrupt, even if no mark follows.
//!
//! So the log is refused if a bit has flipped in any synced data, even in the last record, and even if a power
//! failure has lost the mark after this record. The price is that the log is also refused if a bit has flipped in
//! the unused part of its last sector.
//!
//! One case remains undetected: the disk has lost a sector of the newest sync although it reported the sync as
//! successful, *and* the mark after this sync is lost too. The sector then has its former, valid contents, or
//! zeros. No single machine can distinguish this from a torn tail ("Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST '18, section 3.4). Two safeguards limit the damage: the caller refuses a log that ends before the
//! store's consistent index, and `Recovered::repaired` reports what was cut off.
//!
//! # Recycled segments
//!
//! A released segment is one whose entries no member needs any more. Its file is reused for a new segment, and is
//! not overwritten with zeros first. The old records in the file cannot be mistaken for new ones: each record
//! contains the low bits of its segment's sequence number, and its checksum covers the full sequence number, the
//! record's offset, and the checksum of the previous record.
//!
//! # The order of file operations
//!
//! * **Starting a segment:** sync the old segment; write the new header into a spare or new file; sync it; rename it;
//!   sync the directory; write `next` into the old segment; sync it.
//! * **Releasing a segment:** rename it to `.spare`, or remove it; sync the directory; only then write to the file
//!   again.

mod cursor;
mod error;
mod format;
mod index;
mod recovery;
pub mod salvage;
mod sectors;
mod segment;
mod verify;
mod writer;

pub use error::Error;
pub use format::{HEADER_BYTES, MAX_DATA_BYTES, MAX_RECORD_BYTES, SnapshotMark, VERSION};
pub use index::Reader;
pub use recovery::Recovered;
pub use segment::Spare;
pub use verify::{Damaged, Verifier};
pub use writer::{Metadata, Options, Wal};
