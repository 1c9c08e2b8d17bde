//! Errors of the write-ahead log. Every message about a file or directory contains its path. The remedy for damage
//! depends on the other members, so the caller adds that advice.

use std::io;
use std::path::Path;

use super::sectors::file_offset;

pub(super) const WRONG_MAGIC: &str = "its magic number is wrong";
/// `EIO`, for which the standard library has no kind.
const INPUT_OUTPUT_ERROR: i32 = 5;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "wal: cannot {doing} {path}: {source}; nothing was acknowledged, check the disk and start the member again"
    )]
    Io { doing: &'static str, path: String, source: io::Error },

    #[error(
        "wal: no space left on device for {dir} (to {doing} {path}); nothing more is acknowledged: free space on \
         that disk or move the member to a larger one, then start it again"
    )]
    Full { dir: String, doing: &'static str, path: String, source: io::Error },

    #[error("wal: {file} is damaged at offset {offset}: {what}; the data was durable, so it is not cut off")]
    Corrupt { file: String, offset: u64, what: String },

    #[error("wal: segment {file} is missing ({why})")]
    MissingSegment { file: String, why: String },

    #[error(
        "wal: {file} has format version {version}, but this release supports only versions up to {known}; start the \
         newer release that wrote it"
    )]
    NewerFormat { file: String, version: u32, known: u32 },

    #[error(
        "wal: {file} has format version {version}, but this release supports only version {known}; restore a \
         snapshot taken by the older release"
    )]
    OlderFormat { file: String, version: u32, known: u32 },

    #[error("wal: {file} is not a segment of this member's log: {what}; check --data-dir and --wal-dir")]
    NotOurs { file: String, what: String },

    #[error("wal: there is no log in {dir}; check --data-dir and --wal-dir")]
    NotFound { dir: String },

    #[error("wal: {dir} already holds a log; nothing was changed")]
    Exists { dir: String },

    #[error("wal: the log in {dir} has failed and refuses all writes until the member is started again: {first}")]
    Failed { dir: String, first: String },

    #[error(
        "wal: entry {index} has {bytes} bytes, more than the {limit} that a record can hold; it comes from a member \
         that accepts larger requests: lower its --max-request-bytes"
    )]
    TooLarge { index: u64, bytes: u64, limit: u64 },

    #[error("wal: cannot append entry {index} to a log of entries {first} to {last}: there would be a gap")]
    Gap { index: u64, first: u64, last: u64 },

    #[error("wal: entry {index} was released, the log begins at {first}")]
    Released { index: u64, first: u64 },

    #[error("wal: entry {index} does not exist yet, the log ends at {last}")]
    Unavailable { index: u64, last: u64 },
}

impl Error {
    /// Whether data of the log is lost, so that no further attempt can help.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Error::Corrupt { .. } | Error::MissingSegment { .. } => true,
            Error::NotOurs { what, .. } => what == WRONG_MAGIC,
            Error::Io { doing, source, .. } => *doing == "read" && source.raw_os_error() == Some(INPUT_OUTPUT_ERROR),
            _ => false,
        }
    }

    pub(super) fn io(doing: &'static str, path: &str) -> impl FnOnce(io::Error) -> Error {
        move |source| {
            let path = path.to_owned();
            if source.kind() == io::ErrorKind::StorageFull {
                let dir = Path::new(&path).parent().map(|dir| dir.display().to_string()).unwrap_or_default();
                return Error::Full { dir, doing, path, source };
            }
            Error::Io { doing, path, source }
        }
    }

    /// `offset` is a logical offset, which does not count the checksums of sectors. The error contains the
    /// corresponding offset in the file.
    pub(super) fn corrupt(file: &str, offset: u64, what: impl Into<String>) -> Error {
        Error::Corrupt { file: file.to_owned(), offset: file_offset(offset), what: what.into() }
    }
}
