//! The place that holds an archive: a bucket of an object store, or a directory.
//!
//! The contract: an object appears whole or not at all, and never changes. A call that succeeds is visible to every
//! call that begins later. A call that fails with [`Error::Failed`] may have taken effect, or take effect later. Every
//! call blocks, but ends in bounded time. Compression, encryption and checksums are the job of the implementation.

use bytes::Bytes;

/// A bucket that any thread may use. Names are relative to the archive, and `/` separates their parts.
pub trait Bucket {
    /// The first `limit` objects in `folder` and below it whose names are greater than `after`, in ascending order.
    /// The empty folder is the whole archive.
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error>;

    /// Reads the header alone. That needs no private key.
    fn header(&self, name: &str) -> Result<Bytes, Error>;

    fn get(&self, name: &str) -> Result<Object, Error>;

    /// Gets these objects in order. An implementation may read ahead.
    fn get_all<'a>(&'a self, names: Vec<String>) -> Box<dyn Iterator<Item = Result<Object, Error>> + 'a> {
        Box::new(names.into_iter().map(|name| self.get(&name)))
    }

    /// Fails with [`Error::Exists`] if the name is taken.
    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), Error>;

    /// Deletes the objects in any order. A missing one is no error.
    fn delete(&self, names: &[String]) -> Result<(), Error>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    /// The size as it is stored.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// A small description, which is never encrypted.
    pub header: Bytes,
    /// `None` if the object is encrypted, and the reader has no private key. Its checksum is verified all the same.
    pub body: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the object {0} is missing")]
    Missing(String),
    #[error("the object {0} exists already")]
    Exists(String),
    #[error("the object {name} is damaged: {why}")]
    Damaged { name: String, why: String },
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub fn damaged(name: &str, why: impl ToString) -> Error {
        Error::Damaged { name: name.to_owned(), why: why.to_string() }
    }

    /// Whether the archive itself is at fault, so that another attempt would fail in the same way.
    pub fn is_damage(&self) -> bool {
        matches!(self, Error::Missing(_) | Error::Damaged { .. })
    }
}
