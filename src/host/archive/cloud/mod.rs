//! Objects in S3, Google Cloud Storage and Azure, through `object_store`.
//!
//! [`Error::Exists`] and [`Error::Missing`] are facts about an object, which no status alone proves. An object exists
//! if it can be read, or is listed. It is missing if the service has answered with that code, or a listing lacks it.

mod session;

use std::collections::BTreeSet;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Method, StatusCode};
use lockstep_core::ports::bucket::{Error, Listed};
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, GetResult, PutMode, PutPayload};
use tracing::warn;

use self::session::{Session, transfer};
use super::credentials::{Sources, Store};
use super::envelope::HEAD_BYTES;
use super::transport::{Failure, Refusal, Truncated};
use super::{Extent, Objects, too_large};

/// The time for each object of a deletion. Google takes them one by one.
const DELETION: Duration = Duration::from_millis(100);
/// The time for a download, besides that for its bytes.
const DOWNLOAD: Duration = Duration::from_secs(10);
const PAGE_NAMES: usize = 1_000;
const MOST_PAGES: usize = 10_000;

#[derive(Clone)]
pub(super) struct Cloud {
    session: Session,
    /// Empty, or ends with a slash.
    prefix: String,
    offset_warning: Arc<Once>,
}

enum Found {
    Nothing,
    Empty,
    Object(Box<GetResult>),
}

impl Cloud {
    pub(super) fn open(sources: Sources, prefix: &str) -> Result<Cloud, String> {
        let prefix = with_slash(prefix);
        Ok(Cloud { session: Session::open(sources, prefix.clone())?, prefix, offset_warning: Arc::new(Once::new()) })
    }

    fn path(&self, name: &str) -> Result<Path, Error> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| Error::Failed(error.to_string()))
    }

    /// Begins a download.
    fn find(&self, store: &dyn Store, path: &Path, range: Option<GetRange>) -> Result<Found, Failure> {
        let options = GetOptions { range, ..GetOptions::default() };
        let failure = match self.session.send(0, || store.get_opts(path, options.clone())) {
            Ok(object) => return Ok(Found::Object(Box::new(object))),
            Err(failure) if failure.is_refusal(Refusal::says_no_object) => return Ok(Found::Nothing),
            Err(failure) => failure,
        };
        // A range of an empty object is refused with 416.
        if !failure.is_refusal(|refusal| matches!(refusal.status.as_u16(), 404 | 416)) {
            return Err(failure);
        }
        match self.listed_size(store, path)? {
            None => Ok(Found::Nothing),
            Some(0) => Ok(Found::Empty),
            Some(_) => Err(failure),
        }
    }

    /// `None` if a listing lacks the object.
    fn listed_size(&self, store: &dyn Store, path: &Path) -> Result<Option<u64>, Failure> {
        let options = PaginatedListOptions { max_keys: Some(1), ..PaginatedListOptions::default() };
        let page = self.session.send(0, || store.list_paginated(Some(path.as_ref()), options.clone()))?;
        let has_token = page.page_token.is_some_and(|token| !token.is_empty());
        match page.result.objects.first() {
            None if !has_token && page.result.extensions.get::<Truncated>().is_none() => Ok(None),
            Some(object) if object.location > *path => Ok(None),
            Some(object) if object.location == *path => Ok(Some(object.size)),
            _ => Err(Failure::Other(format!("{} does not say whether {path} exists", self.session.name()))),
        }
    }

    fn exists(&self, store: &dyn Store, path: &Path) -> Result<bool, Failure> {
        match self.find(store, path, Some(GetRange::Bounded(0..1))) {
            // An object in cold storage, or under a retired key of the store, is listed but cannot be read.
            Err(Failure::Refused(_)) => Ok(self.listed_size(store, path)?.is_some()),
            found => Ok(!matches!(found?, Found::Nothing)),
        }
    }

    /// Appends the body to `bytes`, as far as it arrives.
    fn download(&self, object: GetResult, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        let (start, end) = (Instant::now(), object.range.end as usize);
        let (limit, mut chunks) = (DOWNLOAD + transfer(object.range.end), object.into_stream());
        bytes.reserve_exact(end.saturating_sub(bytes.len()));
        while bytes.len() <= end
            && start.elapsed() < limit
            && let Some(chunk) = self.session.wait(Duration::ZERO, chunks.try_next())??
        {
            bytes.extend_from_slice(&chunk);
        }
        if bytes.len() == end {
            return Ok(());
        }
        Err(Failure::Interrupted(format!("{} has sent {} of {end} bytes", self.session.name(), bytes.len())))
    }

    fn unfit(&self, why: &str) -> Error {
        Error::Failed(format!("{} {why}, so it cannot hold an archive", self.session.name()))
    }
}

impl Objects for Cloud {
    fn patient(self: Arc<Self>) -> Arc<dyn Objects> {
        Arc::new(Cloud { session: self.session.patient(), ..Arc::unwrap_or_clone(self) })
    }

    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        let folder = format!("{}{}", self.prefix, with_slash(folder));
        let prefix = Some(folder.as_str()).filter(|folder| !folder.is_empty());
        let offset = |name: &str| (!name.is_empty()).then(|| format!("{}{name}", self.prefix));
        // Azure counts the offset itself.
        let max_keys = Some(limit.saturating_add(1).min(PAGE_NAMES));
        let mut options = PaginatedListOptions { offset: offset(after), max_keys, ..PaginatedListOptions::default() };
        let (mut found, mut last) = (Vec::new(), String::new());
        for _ in 0..MOST_PAGES {
            let page =
                self.session.run(|store| self.session.send(0, || store.list_paginated(prefix, options.clone())))?;
            for object in page.result.objects.iter().filter(|object| object.location.as_ref().starts_with(&folder)) {
                let name = &object.location.as_ref()[self.prefix.len()..];
                // Consoles make an empty object for a folder, whose name has lost its slash here.
                if object.size == 0 && name <= last.as_str().max(after) {
                    continue;
                }
                if name <= last.as_str() {
                    return Err(self.unfit("does not list names in order"));
                }
                name.clone_into(&mut last);
                if name > after {
                    found.push(Listed { name: name.to_owned(), bytes: object.size });
                } else if name < after {
                    let text = "the archive's store ignores the offset of a listing, which makes a large archive slow";
                    self.offset_warning.call_once(|| warn!("{text}"));
                }
            }
            let token = page.page_token.filter(|token| !token.is_empty());
            if found.len() >= limit || token.is_none() && page.result.extensions.get::<Truncated>().is_none() {
                found.truncate(limit);
                return Ok(found);
            }
            let next = if token.is_some() { options.offset.clone() } else { offset(last.as_str().max(after)) };
            if (&next, &token) == (&options.offset, &options.page_token) {
                break;
            }
            let wanted = if found.is_empty() { PAGE_NAMES } else { PAGE_NAMES.min(limit - found.len()) };
            (options.offset, options.page_token, options.max_keys) = (next, token, Some(wanted));
        }
        Err(self.unfit("does not come to the end of a listing"))
    }

    fn read(&self, name: &str, extent: Extent) -> Result<Bytes, Error> {
        let (path, mut bytes) = (self.path(name)?, Vec::new());
        self.session.run(|store| {
            // An object never changes, so a download goes on where it was cut.
            let begin = bytes.len() as u64;
            let (range, most_bytes) = match extent {
                Extent::Head => (Some(GetRange::Bounded(begin..HEAD_BYTES)), HEAD_BYTES),
                Extent::Whole { most_bytes } => ((begin > 0).then_some(GetRange::Offset(begin)), most_bytes),
            };
            match self.find(store, &path, range)? {
                Found::Nothing => Ok(Err(Error::Missing(name.to_owned()))),
                Found::Empty => Ok(Ok(())),
                Found::Object(object) if object.range.end > most_bytes => Ok(Err(too_large(name, most_bytes))),
                Found::Object(object) => self.download(*object, &mut bytes).map(Ok),
            }
        })??;
        Ok(bytes.into())
    }

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let (path, length, payload) = (self.path(name)?, bytes.len() as u64, PutPayload::from(bytes));
        self.session.run(|store| {
            match self.session.send(length, || store.put_opts(&path, payload.clone(), PutMode::Create.into())) {
                Err(failure) if failure.is_refusal(Refusal::is_conflict) => {
                    if self.exists(store, &path)? {
                        Ok(Err(Error::Exists(name.to_owned())))
                    } else {
                        Err(failure)
                    }
                }
                created => created.map(|_| Ok(())),
            }
        })?
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        let mut paths = names.iter().map(|name| self.path(name)).collect::<Result<Vec<_>, _>>()?;
        if paths.is_empty() {
            return Ok(());
        }
        self.session.run(|store| {
            let left = stream::iter(paths.clone()).map(Ok).boxed();
            let deleting = async { store.delete_stream(left).collect::<Vec<_>>().await };
            let (mut deleted, mut failure) = (BTreeSet::new(), None);
            for result in self.session.wait(DELETION * paths.len() as u32, deleting)? {
                match result {
                    Ok(path) => deleted.extend([path]),
                    Err(error) => failure = failure.or_else(|| unless_absent(error)),
                }
            }
            paths.retain(|path| !deleted.contains(path));
            failure.map_or(Ok(()), Err)
        })
    }
}

/// `None` if the deletion of one object has failed because the object does not exist.
fn unless_absent(error: object_store::Error) -> Option<Failure> {
    // These come from the rows of a bulk deletion that has succeeded as a whole.
    if matches!(error, object_store::Error::NotFound { .. }) || error.to_string().ends_with("(code: NoSuchKey)") {
        return None;
    }
    let is_absent = |refusal: &Refusal| {
        let is_bare = refusal.status == StatusCode::NOT_FOUND && refusal.code.is_empty();
        refusal.method == Method::DELETE && (is_bare || refusal.says_no_object())
    };
    Some(Failure::from(error)).filter(|failure| !failure.is_refusal(is_absent))
}

fn with_slash(folder: &str) -> String {
    if folder.is_empty() { String::new() } else { format!("{folder}/") }
}
