//! The steps of the [`Archiver`](super::Archiver) that use the bucket. Each blocks, and depends only on its fields and
//! on the answers of the bucket and the log.

use std::io::{self, Write};
use std::sync::Arc;

use lockstep_proto::raftpb::Entry;

use super::catalog::{self, Tail};
use super::format::{self, End, Header, Kind, Segment, Snapshot, Timeline, Witness};
use super::retention;
use crate::member::moments::Moment;
use crate::member::snapshot;
use crate::mvcc::View;
use crate::ports::bucket::{self, Bucket};
use crate::wal;

/// A survey looks for the member's history in this many of the newest timelines, and in the one that it knows.
const CANDIDATES: usize = 4;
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

#[derive(Clone)]
pub struct Job {
    /// The term that the member led when the job began.
    pub(super) term: Option<u64>,
    /// The index and term of the last applied entry.
    pub(super) applied: (u64, u64),
    pub(super) work: Work,
}

#[derive(Clone)]
pub(super) enum Work {
    Survey { cluster_id: u64, known: Option<Tail> },
    Begin { timeline: Timeline, moments: Vec<Moment> },
    Append { end: End, moments: Vec<Moment>, max_bytes: u64 },
    Skip { end: End, moments: Vec<Moment> },
    Snapshot { end: End, view: Arc<View>, moment: Moment, attempt: u64, part_bytes: usize },
    Prune { timeline: u64, expired: retention::Expired },
}

/// The result of a job, for [`Archiver::finished`](super::Archiver::finished).
pub struct Done {
    pub(super) lane: Lane,
    pub(super) term: Option<u64>,
    pub(super) result: Result<Outcome, Stop>,
}

pub(super) enum Outcome {
    /// The timeline has this member's history. `is_lost`: the member no longer has the entries that continue it.
    Found {
        tail: Tail,
        is_lost: bool,
    },
    /// No timeline has this history. `is_ahead`: one of the same cluster has entries of a later term.
    NotFound {
        next_number: u64,
        is_ahead: bool,
    },
    Begun(End),
    Appended {
        end: End,
        bytes: u64,
        is_cut: bool,
    },
    Skipped(End),
    Snapshot {
        timeline: Timeline,
        snapshot: Snapshot,
        bytes: u64,
    },
    Pruned {
        timeline: u64,
        expired: retention::Expired,
    },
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
        match self.work {
            Work::Snapshot { .. } | Work::Prune { .. } => Lane::Background,
            _ => Lane::Log,
        }
    }

    pub fn run(&self, bucket: &dyn Bucket, log: &dyn Log) -> Done {
        Done { lane: self.lane(), term: self.term, result: self.outcome(bucket, log) }
    }

    fn outcome(&self, bucket: &dyn Bucket, log: &dyn Log) -> Result<Outcome, Stop> {
        match &self.work {
            Work::Survey { cluster_id, known } => self.survey(bucket, log, *cluster_id, known.as_ref()),
            Work::Begin { timeline, moments } => {
                let end = self.fresh_end(log, End { timeline: *timeline, ..End::default() }, moments)?;
                begin(bucket, end)
            }
            Work::Append { end, moments, max_bytes } => self.append(bucket, log, *end, moments, *max_bytes),
            Work::Skip { end, moments } => {
                let (first, mut next) = (end.index + 1, self.fresh_end(log, *end, moments)?);
                if next.index < first {
                    return Err(Stop::LogBehind);
                }
                if mutation!(ArchiveGapHidden) {
                    next.since = end.since;
                }
                let header = Header { kind: Kind::Gap { first }, end: next };
                bucket.create(&format::log_name(end.timeline.number, first), &header.encode(), &[])?;
                Ok(Outcome::Skipped(next))
            }
            Work::Snapshot { end, view, moment, attempt, part_bytes } => {
                let parts = Parts { bucket, end: *end, attempt: *attempt, buffer: Vec::new(), count: 0, error: None };
                parts.upload(log, view, *moment, *part_bytes)
            }
            Work::Prune { timeline, expired } => {
                retention::remove(bucket, *timeline, expired)?;
                Ok(Outcome::Pruned { timeline: *timeline, expired: expired.clone() })
            }
        }
    }

    /// The index up to which the log has committed entries. A member applies entries before they are in its own log,
    /// which may then still have others in their place. Two logs with the same term at an index are equal up to it.
    fn committed(&self, log: &dyn Log) -> Result<u64, Stop> {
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

    fn survey(&self, bucket: &dyn Bucket, log: &dyn Log, cluster: u64, known: Option<&Tail>) -> Result<Outcome, Stop> {
        let numbers = catalog::timelines(bucket)?;
        let committed = self.committed(log)?;
        let known_of = |number| known.filter(|known| known.end.timeline.number == number);
        let mut is_ahead = false;
        for (rank, &number) in numbers.iter().rev().enumerate() {
            if rank >= CANDIDATES && known_of(number).is_none() {
                continue;
            }
            let hint = known_of(number).map_or(committed, |known| known.last_name);
            let tail = match catalog::tail(bucket, number, Some(hint)) {
                // Nothing can continue a damaged end.
                Err(bucket::Error::Damaged { .. }) => continue,
                tail => tail?,
            };
            let end = tail.end;
            if end.timeline.cluster_id != cluster || end.index > committed {
                is_ahead |= end.timeline.cluster_id == cluster && end.term > self.applied.1;
                continue;
            }
            let is_lost = match has_end(log, end)? {
                Some(true) => mutation!(GapAfterElection) && end.term < self.applied.1,
                Some(false) => continue,
                None if known.is_some_and(|known| known.end == end) => end.index + 1 < log.first_index(),
                // The timeline was this member's, but its end may be that of a copy of this cluster. A gap is right in
                // both cases, because a snapshot follows it.
                None if known.is_some_and(|known| known.end.timeline == end.timeline) => true,
                None => continue,
            };
            return Ok(Outcome::Found { tail, is_lost });
        }
        Ok(Outcome::NotFound { next_number: numbers.last().map_or(1, |number| number + 1), is_ahead })
    }

    fn append(
        &self,
        bucket: &dyn Bucket,
        log: &dyn Log,
        end: End,
        moments: &[Moment],
        max_bytes: u64,
    ) -> Result<Outcome, Stop> {
        let (first, committed) = (end.index + 1, self.committed(log)?);
        let entries = if first <= committed { log.read(first, committed + 1, max_bytes)? } else { Vec::new() };
        let last = entries.last().ok_or(Stop::LogBehind)?.index();
        let moments = moments.iter().copied().take_while(|moment| moment.index <= last).collect();
        let segment = Segment { moments, entries };
        let header = Header { kind: Kind::Log { first, previous: end.witness.hash }, end: end.after(&segment) };
        let body = segment.encode();
        drop(segment);
        bucket.create(&format::log_name(end.timeline.number, first), &header.encode(), &body)?;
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

/// Whether the log has the entries with which a timeline ends. `None` if it cannot tell.
fn has_end(log: &dyn Log, end: End) -> Result<Option<bool>, Stop> {
    if end.witness.index == 0 {
        return Ok(None);
    }
    let (mut witness, mut term, mut next) = (None, 0, end.witness.index);
    // In the same history, only the first of these entries is large.
    while next <= end.index && witness.is_none_or(|witness| witness == end.witness) {
        let entries = match log.read(next, end.index + 1, 1 << 20) {
            Err(LogError::Released) => return Ok(None),
            entries => entries?,
        };
        witness = Witness::of(&entries).or(witness);
        (term, next) = (entries[entries.len() - 1].term(), next + entries.len() as u64);
    }
    Ok(Some(witness == Some(end.witness) && term == end.term))
}

fn begin(bucket: &dyn Bucket, end: End) -> Result<Outcome, Stop> {
    let (name, header) = (format::timeline_name(end.timeline.number), Header { kind: Kind::Timeline, end }.encode());
    bucket.create(&name, &header, &[])?;
    match bucket.create(&name, &header, &[]) {
        Err(bucket::Error::Exists(_)) => Ok(Outcome::Begun(end)),
        Err(error) => Err(error.into()),
        Ok(()) => {
            bucket.delete(&[name])?;
            let text = "the store overwrites objects although it is asked not to (If-None-Match), so two writers \
                        could damage the archive; use a store, or a release of it, that has conditional writes";
            Err(Stop::Failed(text.to_owned()))
        }
    }
}

/// Uploads a snapshot in parts.
struct Parts<'a> {
    bucket: &'a dyn Bucket,
    end: End,
    attempt: u64,
    /// Its capacity is the size of a part.
    buffer: Vec<u8>,
    count: u64,
    error: Option<bucket::Error>,
}

impl Parts<'_> {
    fn upload(mut self, log: &dyn Log, view: &Arc<View>, moment: Moment, part_bytes: usize) -> Result<Outcome, Stop> {
        let (timeline, snapshot) = (self.end.timeline, Snapshot { moment, log_from: self.end.index + 1 });
        self.buffer = Vec::with_capacity(part_bytes);
        let written = self.write_all_parts(log, view).and_then(|bytes| {
            // Once a newer snapshot exists, retention may remove what this one needs.
            let newest = catalog::snapshots(self.bucket, timeline.number)?.pop();
            let is_overtaken = newest.is_some_and(|newest| newest.moment.index >= moment.index);
            if is_overtaken { Err(Stop::Outdated) } else { Ok(bytes) }
        });
        if written.is_err() {
            // If this fails, too, retention removes the parts later.
            let _ = self.bucket.delete(&(0..=self.count).map(|number| self.name(number)).collect::<Vec<_>>());
        }
        let bytes = written?;
        let kind = Kind::Snapshot { attempt: self.attempt, parts: self.count, bytes };
        let created =
            self.bucket.create(&snapshot.name(timeline.number), &Header { kind, end: self.end }.encode(), &[]);
        // After an error the parts stay, because the snapshot may be complete all the same.
        if mutation!(PartsRemovedAfterError) && created.is_err() {
            self.bucket.delete(&[self.name(0)])?;
        }
        created?;
        Ok(Outcome::Snapshot { timeline, snapshot, bytes })
    }

    fn write_all_parts(&mut self, log: &dyn Log, view: &Arc<View>) -> Result<u64, Stop> {
        let exported = log.export(view, self);
        let bytes = self.count * self.buffer.capacity() as u64 + self.buffer.len() as u64;
        let written = exported.and_then(|()| self.send().map_err(|error| error.to_string()));
        written.map(|()| bytes).map_err(|text| self.error.take().map_or(Stop::Failed(text), Stop::from))
    }

    fn send(&mut self) -> io::Result<()> {
        let header = Header { kind: Kind::Part { attempt: self.attempt, number: self.count }, end: self.end };
        if self.error.is_none() {
            let created = self.bucket.create(&self.name(self.count), &header.encode(), &self.buffer);
            // No other writer has this name, so an earlier try of the same request has succeeded.
            self.error = created.err().filter(|error| !matches!(error, bucket::Error::Exists(_)));
        }
        if self.error.is_some() {
            return Err(io::ErrorKind::Other.into());
        }
        self.buffer.clear();
        self.count += 1;
        Ok(())
    }

    fn name(&self, number: u64) -> String {
        format::part_name(self.end.timeline.number, self.end.index + 1, self.attempt, number)
    }
}

impl Write for Parts<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == self.buffer.capacity() {
            self.send()?;
        }
        let count = bytes.len().min(self.buffer.capacity() - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
