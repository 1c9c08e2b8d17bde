//! The file format of bbolt, etcd's storage engine: a copy-on-write B+ tree of buckets in one file.
//!
//! ```text
//! file    meta 0 | meta 1 | page 2 | page 3 ...        all pages have the same size; the newer valid meta page is used
//!
//! page    u64 page number | u16 kind | u16 number of elements | u32 number of overflow pages that follow
//! meta    u32 magic | u32 version 2 | u32 page size | u32 0 | root bucket | u64 page of the free list
//!         | u64 pages in use | u64 transaction | u64 FNV-1a checksum of the fields before it
//! branch  count x (u32 offset of the key | u32 key length | u64 child page)                     | keys
//! leaf    count x (u32 bucket flag | u32 offset of the key | u32 key length | u32 value length) | keys and values
//! bucket  u64 root page, or 0 if a leaf follows inline | u64 sequence       stored as the value of a leaf element
//! ```
//!
//! Numbers are little-endian (bbolt uses the machine's byte order; etcd is built for little-endian machines).
//! Offsets are relative to the start of their element. Only the meta pages have a checksum, so corruption of
//! another page is detected only if the page becomes inconsistent. In a snapshot file, the SHA-256 digest detects
//! all other corruption.

mod page;
mod plan;
mod read;
mod tree;
mod write;

pub(crate) use page::MAX_KEY;
pub use plan::{Layout, Plan};
pub use read::{Bucket, Db, Rows};
pub use write::Writer;

/// The page size of the databases that Lockstep writes, and of nearly all databases of etcd. A reader takes the
/// page size from the file.
pub const PAGE_BYTES: u32 = 4096;

/// Why a database cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{doing} the etcd database: {source}")]
    Io { doing: &'static str, source: std::io::Error },
    #[error("not an etcd (bbolt) database: {0}")]
    NotBbolt(String),
    #[error("the etcd database has format {found}, this program supports format {}", page::VERSION)]
    Version { found: u32 },
    #[error("the etcd database is damaged: page {page}: {detail}; use another copy of it")]
    Damaged { page: u64, detail: String },
    /// The caller of the writer passed rows that cannot be written, for example in the wrong order. The output so
    /// far is unusable.
    #[error("an etcd database cannot be written: {0}")]
    Unfit(String),
}

impl Error {
    fn damaged(page: u64, detail: impl Into<String>) -> Error {
        Error::Damaged { page, detail: detail.into() }
    }
}
