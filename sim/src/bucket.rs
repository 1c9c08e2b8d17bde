//! A bucket in memory, and the means to run a blocking job of the archiver one request at a time.
//!
//! A job is a plain function, and the simulation has one thread. So the job is run again from its start after each
//! answer: a [`Transcript`] repeats the earlier answers, and ends the run at the first new request.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Write;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::archive::format::Snapshot;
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
#[derive(Debug, Default)]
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

#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Names(Vec<Listed>),
    Object(Object),
    Done,
}

/// A job, and what it has been told so far.
pub(crate) struct Transcript {
    job: Job,
    log: wal::Reader,
    lines: RefCell<Vec<Line>>,
    next: Cell<usize>,
    /// The request that waits for its answer.
    open: RefCell<Option<Request>>,
}

#[derive(Clone)]
enum Line {
    Bucket(Request, Result<Answer, Error>),
    Index(u64),
    Export(Result<Bytes, String>),
    Entries(Result<Vec<Entry>, LogError>),
}

impl MemBucket {
    pub fn is_overtaken(&self, snapshot: &str) -> bool {
        self.overtaken.borrow().contains(snapshot)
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

    pub(crate) fn answer(&self, request: &Request) -> Result<Answer, Error> {
        match request {
            Request::List { folder, after, limit } => self.list(folder, after, *limit).map(Answer::Names),
            Request::Get(name) => self.get(name).map(Answer::Object),
            Request::Create { name, header, body } => self.create(name, header, body).map(|()| Answer::Done),
            Request::Delete(names) => self.delete(names).map(|()| Answer::Done),
        }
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
        let timeline = name.split('/').next().and_then(|number| number.parse().ok());
        if let Some((folder, _)) =
            name.rsplit_once('/').filter(|_| timeline.and_then(|t| Snapshot::parse(t, name)).is_some())
            && !self.list(folder, name, 1)?.is_empty()
        {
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

    pub(crate) fn answered(&self, answer: Result<Answer, Error>) {
        self.lines.borrow_mut().extend(self.open.take().map(|request| Line::Bucket(request, answer)));
    }

    /// The next line; `None` if the job has got further than before.
    fn repeat<T>(&self, fits: impl FnOnce(&Line) -> Option<T>) -> Option<T> {
        let at = self.next.replace(self.next.get() + 1);
        self.lines.borrow().get(at).map(|line| fits(line).expect("a job does the same in each run"))
    }

    fn ask(&self, request: Request) -> Result<Answer, Error> {
        let known = self.repeat(|line| match line {
            Line::Bucket(asked, answer) if *asked == request => Some(answer.clone()),
            _ => None,
        });
        known.unwrap_or_else(|| {
            self.open.borrow_mut().get_or_insert(request);
            Err(Error::Failed("not answered yet".to_owned()))
        })
    }

    fn index(&self, read: fn(&wal::Reader) -> u64) -> u64 {
        self.repeat(|line| if let Line::Index(index) = line { Some(*index) } else { None }).unwrap_or_else(|| {
            let index = read(&self.log);
            self.note(Line::Index(index));
            index
        })
    }

    fn note(&self, line: Line) {
        if self.open.borrow().is_none() {
            self.lines.borrow_mut().push(line);
        }
    }
}

impl Bucket for Transcript {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        match self.ask(Request::List { folder: folder.to_owned(), after: after.to_owned(), limit })? {
            Answer::Names(names) => Ok(names),
            other => unreachable!("a listing was answered with {other:?}"),
        }
    }

    fn header(&self, name: &str) -> Result<Bytes, Error> {
        Ok(self.get(name)?.header)
    }

    fn get(&self, name: &str) -> Result<Object, Error> {
        match self.ask(Request::Get(name.to_owned()))? {
            Answer::Object(object) => Ok(object),
            other => unreachable!("a read was answered with {other:?}"),
        }
    }

    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), Error> {
        let (header, body) = (Bytes::copy_from_slice(header), Bytes::copy_from_slice(body));
        self.ask(Request::Create { name: name.to_owned(), header, body }).map(drop)
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        self.ask(Request::Delete(names.to_vec())).map(drop)
    }
}

impl Log for Transcript {
    fn export(&self, view: &Arc<View>, out: &mut dyn Write) -> Result<(), String> {
        let known = self.repeat(|line| if let Line::Export(file) = line { Some(file.clone()) } else { None });
        let file = known.unwrap_or_else(|| {
            let mut file = Vec::new();
            let file = self.log.export(view, &mut file).map(|()| file.into());
            self.note(Line::Export(file.clone()));
            file
        });
        out.write_all(&file?).map_err(|error| error.to_string())
    }

    fn last_index(&self) -> u64 {
        self.index(wal::Reader::last_index)
    }

    fn first_index(&self) -> u64 {
        self.index(wal::Reader::first_index)
    }

    fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        self.repeat(|line| if let Line::Entries(read) = line { Some(read.clone()) } else { None }).unwrap_or_else(
            || {
                let read = Log::read(&self.log, low, high, max_bytes);
                self.note(Line::Entries(read.clone()));
                read
            },
        )
    }
}

/// What a correct wall clock shows.
pub(crate) fn unix_ms(now_us: u64) -> u64 {
    EPOCH_MS + now_us / 1_000
}

fn kind_of(name: &str) -> &'static str {
    ["timeline", "snapshot", "part", "clock"].into_iter().find(|kind| name.contains(kind)).unwrap_or("log")
}
