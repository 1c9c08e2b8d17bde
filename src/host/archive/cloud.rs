//! Objects in S3, Google Cloud Storage and Azure, through `object_store`. All three list names in ascending order.

use std::ffi::OsString;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use lockstep_core::ports::bucket::{Error, Listed};
use object_store::path::Path;
use object_store::{BackoffConfig, GetOptions, GetRange, ObjectStore, PutMode, RetryConfig};
use tokio::runtime::{Builder, Runtime};

use super::credentials::Prepared;
use super::place::Service;
use super::{MOST_OBJECT_BYTES, Objects, Options, too_large};

/// A request is given up after this time, plus the time for its bytes at [`LEAST_BYTES_PER_S`].
const PATIENCE: Duration = Duration::from_secs(10);
const LEAST_BYTES_PER_S: u64 = 64 << 10;
/// The time for each object of a deletion. Google takes them one by one.
const DELETION: Duration = Duration::from_millis(100);
const MOST_ERROR_CHARS: usize = 600;

pub(super) struct Cloud {
    store: Box<dyn ObjectStore>,
    /// Empty, or ends with a slash.
    prefix: String,
    runtime: &'static Runtime,
}

impl Cloud {
    pub(super) fn open(service: Service, bucket: &str, prefix: &str, options: &Options) -> Result<Cloud, String> {
        static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
        let runtime = RUNTIME
            .get_or_init(|| Builder::new_multi_thread().worker_threads(1).thread_name("archive").enable_all().build());
        let runtime = runtime.as_ref().map_err(|error| format!("starting a thread: {error}"))?;
        let backoff =
            BackoffConfig { init_backoff: Duration::from_millis(50), max_backoff: Duration::from_secs(1), base: 3.0 };
        let retry = RetryConfig { backoff, max_retries: 3, retry_timeout: PATIENCE };
        let texts = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
        let variables = std::env::vars_os().filter_map(texts).collect();
        let store = Prepared::of(service, &variables, options)?.connect(bucket, retry)?;
        Ok(Cloud { store, prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") }, runtime })
    }

    fn path(&self, name: &str) -> Result<Path, Error> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| Error::Failed(error.to_string()))
    }

    fn wait<T>(&self, more: Duration, request: impl Future<Output = T>) -> Result<T, Error> {
        let limit = PATIENCE + more;
        let late = |_| Error::Failed(format!("{} has not answered within {} s", self.store, limit.as_secs()));
        self.runtime.block_on(async { tokio::time::timeout(limit, request).await }).map_err(late)
    }
}

impl Objects for Cloud {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        let (prefix, offset) = (self.path(folder)?, self.path(after)?);
        let listing = async {
            let objects = match after {
                "" => self.store.list(Some(&prefix)),
                _ => self.store.list_with_offset(Some(&prefix), &offset),
            };
            objects.take(limit).try_collect::<Vec<_>>().await
        };
        let objects = self.wait(PATIENCE, listing)?.map_err(failed)?.into_iter();
        let name = |path: &Path| path.as_ref().strip_prefix(&self.prefix).unwrap_or_default().to_owned();
        let found: Vec<Listed> = objects.map(|meta| Listed { name: name(&meta.location), bytes: meta.size }).collect();
        let names = std::iter::once(after).chain(found.iter().map(|object| object.name.as_str()));
        if !names.is_sorted_by(|one, next| one < next) {
            return Err(Error::Failed(format!(
                "{} does not list names in order, so it cannot hold an archive",
                self.store
            )));
        }
        Ok(found)
    }

    fn read(&self, name: &str, first_bytes: Option<u64>) -> Result<Bytes, Error> {
        let options =
            GetOptions { range: first_bytes.map(|bytes| GetRange::Bounded(0..bytes)), ..GetOptions::default() };
        let path = self.path(name)?;
        let object = match self.wait(Duration::ZERO, self.store.get_opts(&path, options))? {
            Err(object_store::Error::NotFound { .. }) => return Err(Error::Missing(name.to_owned())),
            // A range of an empty object is refused.
            Err(error) if first_bytes.is_some() && error.to_string().contains("416 Range") => {
                return self.read(name, None);
            }
            object => object.map_err(failed)?,
        };
        let bytes = object.range.end - object.range.start;
        if bytes > MOST_OBJECT_BYTES {
            return Err(too_large(name));
        }
        self.wait(transfer(bytes), object.bytes())?.map_err(failed)
    }

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let (path, more) = (self.path(name)?, transfer(bytes.len() as u64));
        match self.wait(more, self.store.put_opts(&path, bytes.into(), PutMode::Create.into()))? {
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                Err(Error::Exists(name.to_owned()))
            }
            created => created.map(drop).map_err(failed),
        }
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        let paths = names.iter().map(|name| self.path(name)).collect::<Result<Vec<_>, _>>()?;
        let deleting =
            async { self.store.delete_stream(stream::iter(paths).map(Ok).boxed()).collect::<Vec<_>>().await };
        let errors = self.wait(DELETION * names.len() as u32, deleting)?.into_iter().filter_map(Result::err);
        errors
            .into_iter()
            .find(|error| !matches!(error, object_store::Error::NotFound { .. }))
            .map(failed)
            .map_or(Ok(()), Err)
    }
}

fn transfer(bytes: u64) -> Duration {
    Duration::from_secs(bytes / LEAST_BYTES_PER_S)
}

/// One line with the root cause, which the error's own text often lacks. It may quote a whole page of the service.
fn failed(error: object_store::Error) -> Error {
    let mut text = error.to_string();
    let cause = std::iter::successors(std::error::Error::source(&error), |error| error.source()).last();
    if let Some(cause) = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    let element = |name| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    if let Some((code, message)) = element("Code").zip(element("Message")) {
        text =
            format!("{code}: {message} ({})", text.split('<').next().unwrap_or_default().trim_end_matches([':', ' ']));
    }
    Error::Failed(text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MOST_ERROR_CHARS).collect())
}
