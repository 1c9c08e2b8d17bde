//! Snapshot files: a database followed by the SHA-256 digest of all its bytes.
//!
//! The length of the file shows whether it has a digest. A database consists of whole pages, so its length is a
//! multiple of 512; a digest adds 32 bytes. A database that was copied from a data directory has no digest.
//!
//! Only the digest detects a flipped bit in the data. [`verify`] reads the file in chunks, so it needs little
//! memory.

use std::fmt;
use std::io;

use super::ReadAt;
use super::sha256::Sha256;

pub const DIGEST_BYTES: usize = 32;
/// Every page size is a multiple of this number.
const SECTOR: u64 = 512;
const CHUNK_BYTES: usize = 64 << 10;

/// Why a snapshot failed verification. The texts of the first two errors are those of etcd's restore.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("snapshot missing hash but --skip-hash-check=false")]
    Missing,
    #[error("expected sha256 {expected}, got {found}")]
    Mismatch { expected: Sum, found: Sum },
    #[error("reading the snapshot: {0}")]
    Io(#[from] io::Error),
}

/// A SHA-256 digest. It is printed as in etcd, with its bytes as decimal numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sum(pub [u8; DIGEST_BYTES]);

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes: Vec<String> = self.0.iter().map(u8::to_string).collect();
        write!(f, "[{}]", bytes.join(" "))
    }
}

/// A writer that forwards a database to another writer, and appends the digest of the database at the end.
pub struct Sealed<W> {
    out: W,
    digest: Sha256,
    bytes: u64,
}

impl<W: io::Write> Sealed<W> {
    pub fn new(out: W) -> Sealed<W> {
        Sealed { out, digest: Sha256::default(), bytes: 0 }
    }

    /// Writes the digest after the database, and returns the inner writer.
    pub fn finish(mut self) -> io::Result<W> {
        assert!(
            self.bytes.is_multiple_of(SECTOR),
            "a database of {} bytes does not consist of whole pages",
            self.bytes
        );
        self.out.write_all(&self.digest.finish())?;
        Ok(self.out)
    }
}

impl<W: io::Write> io::Write for Sealed<W> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        let written = self.out.write(chunk)?;
        self.digest.update(&chunk[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// The length of the database in a snapshot of `bytes` bytes, and whether a digest follows it.
pub fn database_bytes(bytes: u64) -> (u64, bool) {
    match bytes % SECTOR == DIGEST_BYTES as u64 {
        true => (bytes - DIGEST_BYTES as u64, true),
        false => (bytes, false),
    }
}

/// Verifies the digest of a whole snapshot of `bytes` bytes. Returns the length of the database in the snapshot.
pub fn verify(source: &impl ReadAt, bytes: u64) -> Result<u64, Error> {
    let (database, true) = database_bytes(bytes) else { return Err(Error::Missing) };
    let mut digest = Sha256::default();
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut at = 0;
    while at < database {
        let len = (database - at).min(CHUNK_BYTES as u64) as usize;
        source.read_at(at, &mut chunk[..len])?;
        digest.update(&chunk[..len]);
        at += len as u64;
    }
    let mut expected = [0; DIGEST_BYTES];
    source.read_at(database, &mut expected)?;
    let (expected, found) = (Sum(expected), Sum(digest.finish()));
    if expected == found { Ok(database) } else { Err(Error::Mismatch { expected, found }) }
}
