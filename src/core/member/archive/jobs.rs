//! The steps of the [`Archiver`](super::Archiver) that use the bucket. Each blocks, and depends only on its fields and
//! on the answers of the bucket and the log.

use std::io::Write;
use std::sync::Arc;

use lockstep_proto::raftpb::Entry;

use super::catalog::{self, Tail};
use super::format::{self, ClockStep, End, Header, Kind, Segment, Snapshot, Timeline, Witness, Writer};
use super::read_back::{Amount, Reading, Step};
use super::replay::Base;
use super::survey::Survey;
use super::upload::{Upload, create_own};
use super::{retention, times};
use crate::member::membership::history::History;
use crate::member::moments::Moment;
use crate::member::snapshot;
use crate::mvcc::View;
use crate::ports::bucket::{self, Bucket};
use crate::wal;

/// A witness is sought among this many entries.
const WITNESS_ENTRIES: u64 = 16;

/// What jobs read of their member: its write-ahead log, and its store.
pub trait Log {
    fn last_index(&self) -> u64;

    fn first_index(&self) -> u64;

    /// Like [`wal::Reader::read`].
    fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError>;

    /// Writes a view as a snapshot file.
    fn export(&self, view: &Arc<View>, out: &mut dyn Write) -> Result<(), String> {
        snapshot::write(view, out).map_err(|error| error.to_string())
    }

    /// Like [`Log::export`], but may drop the view early, which frees the store's old pages during a slow upload.
    fn export_owned(&self, view: Arc<View>, out: &mut dyn Write) -> Result<(), String> {
        self.export(&view, out)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogError {
    Released,
    Failed(String),
}

/// One job of each lane runs at a time, so that a snapshot does not delay the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Log,
    Background,
}

/// The tasks of the background lane take turns, and each has its own pauses after failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Snapshot,
    ReadBack,
    Prune,
}

#[derive(Clone)]
pub struct Job {
    pub(super) member: Member,
    /// `None` in the log's lane.
    pub(super) task: Option<Task>,
    pub(super) work: Work,
}

/// The state of the member when a job began.
#[derive(Clone, Copy)]
pub(super) struct Member {
    /// The term that the member led.
    pub term: Option<u64>,
    /// The index and term of the last applied entry.
    pub applied: (u64, u64),
    pub keys_id: u64,
    pub history: Option<History>,
}

#[derive(Clone)]
pub(super) enum Work {
    Survey { cluster_id: u64, known: Option<Tail> },
    Begin { timeline: Timeline, moments: Vec<Moment> },
    Probe { end: End },
    Append { end: End, moments: Vec<Moment>, max_bytes: u64 },
    Skip { end: End, moments: Vec<Moment> },
    Snapshot(Upload),
    ReadBack(Step),
    Prune { timeline: Timeline, expired: retention::Expired },
}

/// The result of a job, for [`Archiver::finished`](super::Archiver::finished).
pub struct Done {
    pub(super) task: Option<Task>,
    pub(super) term: Option<u64>,
    pub(super) result: Result<Outcome, Stop>,
}

pub(super) enum Outcome {
    Surveyed(Box<Survey>),
    Probed,
    Read(Reading, Amount),
    Broken(Reading, bucket::Error),
    Begun(End),
    Appended { end: End, bytes: u64, is_cut: bool },
    Skipped(End),
    Snapshot { timeline: Timeline, snapshot: Snapshot, bytes: u64 },
    Pruned { timeline: u64, expired: retention::Expired },
}

pub(super) enum Stop {
    /// The member has applied entries that its own log does not have yet.
    LogBehind,
    /// The archive or the log has changed since the last survey.
    Outdated,
    Failed(String),
}

impl Log for wal::Reader {
    fn last_index(&self) -> u64 {
        self.last_index()
    }

    fn first_index(&self) -> u64 {
        self.first_index()
    }

    fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        self.read(low, high, max_bytes).map_err(|error| match error {
            wal::Error::Released { .. } => LogError::Released,
            error => LogError::Failed(error.to_string()),
        })
    }
}

impl From<bucket::Error> for Stop {
    fn from(error: bucket::Error) -> Stop {
        sometimes!(matches!(error, bucket::Error::Exists(_)), "archiver found its next object taken");
        match error {
            bucket::Error::Exists(_) => Stop::Outdated,
            error => Stop::Failed(error.to_string()),
        }
    }
}

impl From<LogError> for Stop {
    fn from(error: LogError) -> Stop {
        match error {
            LogError::Released => Stop::Outdated,
            LogError::Failed(text) => Stop::Failed(format!("reading the write-ahead log: {text}")),
        }
    }
}

impl Job {
    pub fn lane(&self) -> Lane {
        if self.task.is_some() { Lane::Background } else { Lane::Log }
    }

    pub fn run(&self, bucket: &dyn Bucket, log: &dyn Log) -> Done {
        self.clone().run_once(bucket, log)
    }

    /// Like [`Job::run`], but leaves the view of a snapshot to [`Log::export_owned`].
    pub fn run_once(self, bucket: &dyn Bucket, log: &dyn Log) -> Done {
        Done { task: self.task, term: self.member.term, result: self.member.run(self.work, bucket, log) }
    }
}

impl Member {
    fn run(&self, work: Work, bucket: &dyn Bucket, log: &dyn Log) -> Result<Outcome, Stop> {
        match work {
            Work::Survey { cluster_id, known } => {
                Ok(Outcome::Surveyed(Box::new(Survey::of(self, bucket, log, cluster_id, known.as_ref())?)))
            }
            Work::Begin { timeline, moments } => {
                begin(bucket, self.fresh_end(log, End { timeline, ..End::default() }, &moments)?)
            }
            Work::Probe { end } => probe(bucket, End { since: end.index + 1, ..end }),
            Work::Append { end, moments, max_bytes } => self.append(bucket, log, end, &moments, max_bytes),
            Work::Skip { end, moments } => {
                let (first, mut next) = (end.index + 1, self.fresh_end(log, end, &moments)?);
                if next.index < first {
                    return Err(Stop::LogBehind);
                }
                if mutation!(ArchiveGapHidden) {
                    next.since = end.since;
                }
                let header = self.writer().encode(Header { kind: Kind::Gap { first }, end: next });
                bucket.create(&format::log_name(end.timeline.number, first), &header, &[])?;
                Ok(Outcome::Skipped(next))
            }
            Work::Snapshot(upload) => upload.run(bucket, log, self.writer()),
            Work::ReadBack(mut step) => match step.run(bucket) {
                Ok(amount) => Ok(Outcome::Read(step.reading, amount)),
                Err(error) => broken(bucket, step.reading, error),
            },
            Work::Prune { timeline, expired } => {
                // A removal that was refused is tried again long after the snapshot has been read.
                let checked = Base::open(bucket, timeline, expired.kept).and_then(|base| base.check_parts(bucket));
                if let Some(error) = checked.err().filter(|_| !mutation!(PrunedUnverified)) {
                    return broken(bucket, Reading::new(timeline, expired.kept), error);
                }
                retention::remove(bucket, timeline.number, &expired)?;
                Ok(Outcome::Pruned { timeline: timeline.number, expired })
            }
        }
    }

    fn writer(&self) -> Writer {
        Writer { writer_term: self.term, keys_id: Some(self.keys_id), history: self.history }
    }

    /// The index up to which the log has committed entries. A member applies entries before they are in its own log,
    /// which may then still have others in their place. Two logs with the same term at an index are equal up to it.
    pub(super) fn committed(&self, log: &dyn Log) -> Result<u64, Stop> {
        let (applied, term) = self.applied;
        if mutation!(ArchiveUncommitted) && self.term.is_some() {
            return Ok(log.last_index());
        }
        let index = applied.min(log.last_index());
        match log.read(index, index + 1, 0) {
            Ok(entries) if entries[0].term() == term => Ok(index),
            Ok(_) | Err(LogError::Released) => Err(Stop::LogBehind),
            Err(error) => Err(error.into()),
        }
    }

    fn append(
        &self,
        bucket: &dyn Bucket,
        log: &dyn Log,
        end: End,
        moments: &[Moment],
        max_bytes: u64,
    ) -> Result<Outcome, Stop> {
        let (step, mut run) = times::ascending(end, moments);
        let next_step = run.last().filter(|_| run.len() < moments.len()).map_or(u64::MAX, |last| last.index);
        let (first, committed) = (end.index + 1, self.committed(log)?.min(next_step));
        let entries = if first <= committed { log.read(first, committed + 1, max_bytes)? } else { Vec::new() };
        let last = entries.last().ok_or(Stop::LogBehind)?.index();
        run.retain(|moment| moment.index <= last);
        if let Some(step) = step.filter(|_| !run.is_empty()) {
            sometimes!("archive recorded a step of the clock");
            create_own(bucket, &step.name(end.timeline.number), ClockStep::HEADER, &[])?;
        }
        let segment = Segment { moments: run, entries };
        let header = Header { kind: Kind::Log { first, previous: end.witness.hash }, end: end.after(&segment) };
        let body = segment.encode();
        drop(segment);
        bucket.create(&format::log_name(end.timeline.number, first), &self.writer().encode(header), &body)?;
        Ok(Outcome::Appended { end: header.end, bytes: body.len() as u64, is_cut: last < self.applied.0 })
    }

    /// An end at the newest entry, which no log before it leads to.
    fn fresh_end(&self, log: &dyn Log, before: End, moments: &[Moment]) -> Result<End, Stop> {
        let index = self.committed(log)?;
        let mut witness = None;
        for at in (log.first_index().max(index.saturating_sub(WITNESS_ENTRIES))..=index).rev() {
            witness = Witness::of(&log.read(at, at + 1, 0)?);
            if witness.is_some() {
                break;
            }
        }
        let moment = moments.iter().rev().find(|moment| moment.index <= index).copied().unwrap_or(before.moment);
        let (term, witness) = (self.applied.1, witness.unwrap_or_default());
        Ok(End { timeline: before.timeline, since: index + 1, index, term, witness, moment })
    }
}

fn begin(bucket: &dyn Bucket, end: End) -> Result<Outcome, Stop> {
    if !mark(bucket, end)? {
        return Err(Stop::Outdated);
    }
    Ok(Outcome::Begun(end))
}

/// Tests what the archive needs of a store. This also restores the first object of the timeline, if that has expired.
fn probe(bucket: &dyn Bucket, end: End) -> Result<Outcome, Stop> {
    let name = format::timeline_name(end.timeline.number);
    let flaw = if mark(bucket, end)? && mark(bucket, end)? {
        "the store overwrites objects although it is asked not to (If-None-Match), so two writers could damage the \
         archive; use a store, or a release of it, that has conditional writes"
    } else if bucket.list(format::TIMELINES, &name, 1)?.iter().any(|object| object.name <= name) {
        "the store ignores where a listing is to begin, so no restore could read the archive; use another store"
    } else {
        return Ok(Outcome::Probed);
    };
    Err(Stop::Failed(flaw.to_owned()))
}

/// Creates the first object of a timeline. Returns whether the name was free.
fn mark(bucket: &dyn Bucket, end: End) -> Result<bool, bucket::Error> {
    match bucket.create(
        &format::timeline_name(end.timeline.number),
        &Header { kind: Kind::Timeline, end }.encode(),
        &[],
    ) {
        Err(bucket::Error::Exists(_)) => Ok(false),
        created => created.map(|()| true),
    }
}

/// Tells damage from a failed request, and from a chain that another leader or the operator has pruned.
fn broken(bucket: &dyn Bucket, reading: Reading, error: bucket::Error) -> Result<Outcome, Stop> {
    if !error.is_damage() {
        return Err(error.into());
    }
    let is_listed = catalog::snapshots(bucket, reading.timeline.number)?.contains(&reading.snapshot);
    if is_listed { Ok(Outcome::Broken(reading, error)) } else { Err(Stop::Outdated) }
}
