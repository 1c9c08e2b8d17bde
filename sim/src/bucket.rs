//! A bucket in memory, and the means to run a blocking job of the archiver one request at a time.
//!
//! A job is a plain function, and the simulation has one thread. So the job is run again from its start after each
//! answer: a `Transcript` repeats the earlier answers, and ends the run at the first new request.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Write;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::archive::{Done, Job, Log, LogError};
use lockstep_core::mvcc::View;
use lockstep_core::ports::bucket::{Bucket, Error, Listed, Object};
use lockstep_core::wal;
use lockstep_proto::raftpb::Entry;

/// What a correct wall clock shows when a run begins. A wrong one may be weeks behind.
pub(crate) const EPOCH_MS: u64 = 10_000_000_000;
/// The minute of the server's archiver, by which it surveys the bucket and proposes heartbeats.
pub(crate) const SURVEY_MS: u64 = 2_000;
/// `--archive-verify-interval`
pub(crate) const VERIFY_MS: u64 = 4_000;

/// A bucket whose requests never fail.
#[derive(Clone, Debug, Default)]
pub struct MemBucket {
    objects: RefCell<BTreeMap<String, Object>>,
    /// The snapshots that were completed after a newer one. Retention may have removed what they need.
    overtaken: RefCell<BTreeSet<String>>,
    corrupt: RefCell<BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    List { folder: String, after: String, limit: usize },
    Get(String),
    Create { name: String, header: Bytes, body: Bytes },
    Delete(Vec<String>),
}

/// What the method of [`Bucket`] returns for a request.
pub(crate) type Answer = Result<Rc<dyn Any>, Error>;

/// A job, and what it has been told so far.
pub(crate) struct Transcript {
    job: Job,
    log: wal::Reader,
    lines: RefCell<Vec<Box<dyn Any>>>,
    next: Cell<usize>,
    /// The request that waits for its answer.
    open: RefCell<Option<Request>>,
}

impl MemBucket {
    pub fn is_overtaken(&self, snapshot: &str) -> bool {
        self.overtaken.borrow().contains(snapshot)
    }

    /// A copy with some of the objects.
    pub(crate) fn part(&self, is_wanted: impl Fn(&str) -> bool) -> MemBucket {
        let part = self.clone();
        part.objects.borrow_mut().retain(|name, _| is_wanted(name));
        part
    }

    /// Removes or corrupts an object of this kind: the one that has `newer` ones after it, or else the oldest.
    pub(crate) fn harm(&self, kind: &str, newer: u64, is_removed: bool) -> Option<String> {
        let objects = self.objects.borrow();
        let name = objects.keys().rev().filter(|name| kind_of(name) == kind).zip(0..=newer).last()?.0.clone();
        drop(objects);
        if is_removed {
            self.remove(&name);
        } else {
            self.corrupt.borrow_mut().insert(name.clone());
        }
        Some(name)
    }

    fn remove(&self, name: &str) {
        self.objects.borrow_mut().remove(name);
        self.corrupt.borrow_mut().remove(name);
    }

    pub(crate) fn answer(&self, request: &Request) -> Answer {
        Ok(match request {
            Request::List { folder, after, limit } => Rc::new(self.list(folder, after, *limit)?),
            Request::Get(name) => Rc::new(self.get(name)?),
            Request::Create { name, header, body } => self.create(name, header, body).map(Rc::new)?,
            Request::Delete(names) => self.delete(names).map(Rc::new)?,
        })
    }
}

impl Bucket for MemBucket {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let objects = self.objects.borrow();
        let later = objects.range::<str, _>((Bound::Excluded(after.max(&folder)), Bound::Unbounded));
        let listed = |(name, object): (&String, &Object)| Listed {
            name: name.clone(),
            bytes: object.body.as_ref().map_or(0, |body| body.len() as u64),
        };
        Ok(later.take_while(|(name, _)| name.starts_with(&folder)).take(limit).map(listed).collect())
    }

    fn header(&self, name: &str) -> Result<Bytes, Error> {
        Ok(self.get(name)?.header)
    }

    fn get(&self, name: &str) -> Result<Object, Error> {
        if self.corrupt.borrow().contains(name) {
            return Err(Error::damaged(name, "its checksum is wrong"));
        }
        self.objects.borrow().get(name).cloned().ok_or_else(|| Error::Missing(name.to_owned()))
    }

    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), Error> {
        if self.objects.borrow().contains_key(name) {
            return Err(Error::Exists(name.to_owned()));
        }
        let (folder, _) = name.rsplit_once('/').unwrap_or_default();
        if kind_of(name) == "snapshot" && !self.list(folder, name, 1)?.is_empty() {
            self.overtaken.borrow_mut().insert(name.to_owned());
        }
        let object = Object { header: Bytes::copy_from_slice(header), body: Some(Bytes::copy_from_slice(body)) };
        self.objects.borrow_mut().insert(name.to_owned(), object);
        Ok(())
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        names.iter().for_each(|name| self.remove(name));
        Ok(())
    }
}

impl Request {
    /// The word for this request in the line of a fault.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Request::List { .. } => "list",
            Request::Get(name) if kind_of(name) == "part" => "get part",
            Request::Get(_) => "get",
            Request::Delete(_) => "delete",
            Request::Create { name, .. } => kind_of(name),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Request::List { folder, after, .. } => {
                write!(out, "list {}", if after.is_empty() { folder } else { after })
            }
            Request::Get(name) => write!(out, "get {name}"),
            Request::Create { name, body, .. } => write!(out, "create {name}, {} bytes", body.len()),
            Request::Delete(names) => {
                write!(out, "delete {} up to {}", names.len(), names.last().map_or("", String::as_str))
            }
        }
    }
}

impl Transcript {
    pub(crate) fn new(job: Job, log: wal::Reader) -> Transcript {
        Transcript { job, log, lines: RefCell::default(), next: Cell::new(0), open: RefCell::default() }
    }

    /// Runs the job to its end, or to its next request.
    pub(crate) fn run(&self) -> Result<Done, Request> {
        self.next.set(0);
        let done = self.job.run(self, self);
        self.open.borrow().clone().map_or(Ok(done), Err)
    }

    pub(crate) fn answered(&self, answer: Answer) {
        self.lines.borrow_mut().push(Box::new((self.open.take().expect("a request is open"), answer)));
    }

    /// Whether the job has begun by reading an object.
    pub(crate) fn reads_back(&self) -> bool {
        matches!(
            self.lines.borrow().first().and_then(|it| it.downcast_ref::<(_, Answer)>()),
            Some((Request::Get(_), _))
        )
    }

    /// Repeats the next line, or calls `read` if the job has got further than before.
    fn once<T: Any + Clone>(&self, read: impl FnOnce() -> T) -> T {
        if let Some(line) = self.lines.borrow().get(self.next.replace(self.next.get() + 1)) {
            return line.downcast_ref::<T>().expect("a job does the same in each run").clone();
        }
        let line = read();
        if self.open.borrow().is_none() {
            self.lines.borrow_mut().push(Box::new(line.clone()));
        }
        line
    }

    fn ask<T: Any + Clone>(&self, request: Request) -> Result<T, Error> {
        let (asked, answer) = self.once(|| {
            self.open.borrow_mut().get_or_insert(request.clone());
            (request.clone(), Answer::Err(Error::Failed("not answered yet".to_owned())))
        });
        assert!(asked == request, "a job does the same in each run");
        Ok(answer?.downcast_ref::<T>().expect("the answer fits the request").clone())
    }
}

impl Bucket for Transcript {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        self.ask(Request::List { folder: folder.to_owned(), after: after.to_owned(), limit })
    }

    fn header(&self, name: &str) -> Result<Bytes, Error> {
        Ok(self.get(name)?.header)
    }

    fn get(&self, name: &str) -> Result<Object, Error> {
        self.ask(Request::Get(name.to_owned()))
    }

    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), Error> {
        let (header, body) = (Bytes::copy_from_slice(header), Bytes::copy_from_slice(body));
        self.ask(Request::Create { name: name.to_owned(), header, body })
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        self.ask(Request::Delete(names.to_vec()))
    }
}

impl Log for Transcript {
    fn export(&self, view: &Arc<View>, out: &mut dyn Write) -> Result<(), String> {
        let mut file = Vec::new();
        let file = self.once(|| self.log.export(view, &mut file).map(|()| Bytes::from(file)));
        out.write_all(&file?).map_err(|error| error.to_string())
    }

    fn last_index(&self) -> u64 {
        self.once(|| self.log.last_index())
    }

    fn first_index(&self) -> u64 {
        self.once(|| self.log.first_index())
    }

    fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        self.once(|| Log::read(&self.log, low, high, max_bytes))
    }
}

/// What a correct wall clock shows.
pub(crate) fn unix_ms(now_us: u64) -> u64 {
    EPOCH_MS + now_us / 1_000
}

fn kind_of(name: &str) -> &'static str {
    ["timeline", "snapshot", "part", "clock"].into_iter().find(|kind| name.contains(kind)).unwrap_or("log")
}
