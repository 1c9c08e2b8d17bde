//! The real [`Bucket`] of an archive.
//!
//! ```text
//! place        the URL of an archive
//! envelope     the stored form of an object: checksums, compression, encryption
//! age          age's file format
//! keys         age's public and private keys
//! ahead        reads many objects at a time
//! directory    objects as files
//! cloud        objects in S3, Google Cloud Storage and Azure
//! credentials  who this process is for these services
//! transport    HTTP to these services, and what their answers mean
//! ```

mod age;
mod ahead;
mod cloud;
pub mod credentials;
mod directory;
pub mod envelope;
pub mod keys;
mod place;
mod transport;

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use lockstep_core::ports::bucket::{Bucket, Error, Listed, Object};

use self::credentials::{Sources, Variables};
use self::keys::{Identity, Recipient};
pub use self::place::{Place, Service};

/// No object is larger: it has 8 MiB of entries, or one entry of the largest size that a log takes.
const MOST_OBJECT_BYTES: u64 = 80 << 20;

static IS_CANCELLED: AtomicBool = AtomicBool::new(false);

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
pub struct Archive {
    objects: Arc<dyn Objects>,
    options: Arc<Options>,
}

/// A store of bytes with the contract of [`Bucket`].
trait Objects: Send + Sync {
    fn patient(self: Arc<Self>) -> Arc<dyn Objects>;

    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error>;

    fn read(&self, name: &str, extent: Extent) -> Result<Bytes, Error>;

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error>;

    fn delete(&self, names: &[String]) -> Result<(), Error>;
}

/// How much of an object is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// At most [`envelope::HEAD_BYTES`].
    Head,
    /// A larger object counts as damaged.
    Whole { most_bytes: u64 },
}

impl Archive {
    /// Finds the credentials, but sends no request.
    pub fn open(place: &Place, options: Options) -> Result<Archive, String> {
        let texts = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
        Archive::open_with(place, options, std::env::vars_os().filter_map(texts).collect())
    }

    /// Like [`Archive::open`], with these variables instead of the environment.
    pub fn open_with(place: &Place, options: Options, variables: Variables) -> Result<Archive, String> {
        let objects: Arc<dyn Objects> = match place {
            Place::Directory(root) => Arc::new(directory::Directory::new(root.clone())),
            Place::Cloud { service, bucket, prefix } => {
                Arc::new(cloud::Cloud::open(Sources::new(*service, bucket, variables, &options), prefix)?)
            }
        };
        Ok(Archive { objects, options: Arc::new(options) })
    }

    /// A clone for long jobs, which outlasts throttling and short outages. Wrong settings still fail quickly.
    pub fn patient(&self) -> Archive {
        Archive { objects: self.objects.clone().patient(), options: self.options.clone() }
    }

    /// A hash of the set of recipients, and 0 without any. Archives store it, so its definition is fixed.
    pub fn keys_id(&self) -> u64 {
        keys::id(&self.options.recipients)
    }

    /// The object and its size: that of the stored form or of the body, whichever is larger.
    fn get_within(&self, name: &str, most_bytes: u64) -> Result<(Object, usize), Error> {
        let stored = self.objects.read(name, Extent::Whole { most_bytes })?;
        let object = envelope::open_within(name, &stored, &self.options.identities, most_bytes)?;
        let bytes = object.body.as_ref().map_or(0, Bytes::len).max(stored.len());
        Ok((object, bytes))
    }
}

impl Bucket for Archive {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        self.objects.list(folder, after, limit)
    }

    fn header(&self, name: &str) -> Result<Bytes, Error> {
        envelope::header(name, &self.objects.read(name, Extent::Head)?)
    }

    fn get(&self, name: &str) -> Result<Object, Error> {
        Ok(self.get_within(name, MOST_OBJECT_BYTES)?.0)
    }

    fn get_all<'a>(&'a self, names: Vec<String>) -> Box<dyn Iterator<Item = Result<Object, Error>> + 'a> {
        Box::new(ahead::Ahead::new(self.clone(), names))
    }

    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), Error> {
        self.objects.create(name, envelope::seal(header, body, &self.options.recipients).map_err(Error::Failed)?)
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        self.objects.delete(names)
    }
}

/// Fails all present and future requests of this process to a cloud's store. A signal handler may call it.
pub fn cancel_requests() {
    IS_CANCELLED.store(true, Ordering::Relaxed);
}

fn too_large(name: &str, most_bytes: u64) -> Error {
    Error::damaged(name, format_args!("it is larger than {} MiB", most_bytes >> 20))
}
