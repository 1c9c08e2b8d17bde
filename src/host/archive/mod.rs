//! The real [`Bucket`] of an archive.
//!
//! ```text
//! place        the URL of an archive
//! envelope     the stored form of an object: checksums, compression, encryption
//! age          age's file format
//! keys         age's public and private keys
//! directory    objects as files
//! cloud        objects in S3, Google Cloud Storage and Azure
//! credentials  who this process is for these services
//! ```

mod age;
mod cloud;
pub mod credentials;
mod directory;
pub mod envelope;
pub mod keys;
mod place;

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use lockstep_core::ports::bucket::{Bucket, Error, Listed, Object};

use self::keys::{Identity, Recipient};
pub use self::place::{Place, Service};

/// No object is larger: it has 8 MiB of entries, or one entry of the largest size that a log takes.
const MOST_OBJECT_BYTES: u64 = 80 << 20;
/// How many objects are read at the same time, if they are large and if they are small.
const LARGE_AHEAD: usize = 6;
const SMALL_AHEAD: usize = 24;
const SMALL_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// New objects are encrypted for these keys.
    pub recipients: Vec<Recipient>,
    pub identities: Vec<Identity>,
    /// Whether the cloud's metadata service may be asked for credentials.
    pub instance_credentials: bool,
    /// The flag that sets `instance_credentials`, for errors.
    pub instance_flag: &'static str,
}

/// Clones share the connections.
#[derive(Clone)]
pub struct Archive(Arc<(Box<dyn Objects>, Options)>);

/// A store of bytes with the contract of [`Bucket`].
trait Objects: Send + Sync {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error>;

    /// Reads the whole object, or at most `first_bytes` of it.
    fn read(&self, name: &str, first_bytes: Option<u64>) -> Result<Bytes, Error>;

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error>;

    fn delete(&self, names: &[String]) -> Result<(), Error>;
}

/// Reads objects on threads of their own, ahead of its caller.
struct Ahead {
    archive: Archive,
    names: std::vec::IntoIter<String>,
    reading: VecDeque<std::io::Result<JoinHandle<Result<Object, Error>>>>,
    width: usize,
}

impl Archive {
    /// Finds the credentials, but sends no request.
    pub fn open(place: &Place, options: Options) -> Result<Archive, String> {
        let objects: Box<dyn Objects> = match place {
            Place::Directory(root) => Box::new(directory::Directory::new(root.clone())),
            Place::Cloud { service, bucket, prefix } => {
                Box::new(cloud::Cloud::open(*service, bucket, prefix, &options)?)
            }
        };
        Ok(Archive(Arc::new((objects, options))))
    }

    /// A clone for long jobs, which outlasts throttling and short outages. Wrong settings still fail quickly.
    pub fn patient(&self) -> Archive {
        self.clone()
    }

    /// A hash of the set of recipients, and 0 without any. Archives store it, so its definition is fixed.
    pub fn keys_id(&self) -> u64 {
        keys::id(&self.0.1.recipients)
    }
}

impl Bucket for Archive {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        self.0.0.list(folder, after, limit)
    }

    fn header(&self, name: &str) -> Result<Bytes, Error> {
        envelope::header(name, &self.0.0.read(name, Some(envelope::HEAD_BYTES))?)
    }

    fn get(&self, name: &str) -> Result<Object, Error> {
        envelope::open(name, &self.0.0.read(name, None)?, &self.0.1.identities)
    }

    fn get_all<'a>(&'a self, names: Vec<String>) -> Box<dyn Iterator<Item = Result<Object, Error>> + 'a> {
        Box::new(Ahead {
            archive: self.clone(),
            names: names.into_iter(),
            reading: VecDeque::new(),
            width: LARGE_AHEAD,
        })
    }

    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), Error> {
        self.0.0.create(name, envelope::seal(header, body, &self.0.1.recipients).map_err(Error::Failed)?)
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        self.0.0.delete(names)
    }
}

impl Iterator for Ahead {
    type Item = Result<Object, Error>;

    fn next(&mut self) -> Option<Result<Object, Error>> {
        for name in self.names.by_ref().take(self.width.saturating_sub(self.reading.len())) {
            let archive = self.archive.clone();
            self.reading
                .push_back(std::thread::Builder::new().name("archive".into()).spawn(move || archive.get(&name)));
        }
        let object = match self.reading.pop_front()? {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(error) => Err(Error::Failed(format!("starting a thread: {error}"))),
        };
        let bytes = object.as_ref().ok().and_then(|object| object.body.as_ref()).map_or(SMALL_BYTES, Bytes::len);
        self.width = if bytes < SMALL_BYTES { SMALL_AHEAD } else { LARGE_AHEAD };
        Some(object)
    }
}

fn too_large(name: &str) -> Error {
    Error::damaged(name, format_args!("it is larger than {} MiB", MOST_OBJECT_BYTES >> 20))
}
