//! Stores a snapshot in parts, and then the object that completes it.

use std::io::{self, Write};
use std::sync::Arc;

use super::catalog;
use super::format::{self, End, Header, Kind, Snapshot, Writer};
use super::jobs::{Log, Outcome, Stop};
use crate::member::moments::Moment;
use crate::mvcc::View;
use crate::ports::bucket::{self, Bucket};

/// One failed request does not discard the parts before it.
const TRIES: usize = 3;

#[derive(Clone)]
pub(super) struct Upload {
    pub end: End,
    pub view: Arc<View>,
    pub moment: Moment,
    pub attempt: u64,
    pub part_bytes: usize,
}

struct Parts<'a> {
    bucket: &'a dyn Bucket,
    writer: Writer,
    end: End,
    attempt: u64,
    /// Its capacity is the size of a part.
    buffer: Vec<u8>,
    count: u64,
    error: Option<bucket::Error>,
}

impl Upload {
    pub(super) fn run(self, bucket: &dyn Bucket, log: &dyn Log, writer: Writer) -> Result<Outcome, Stop> {
        let Upload { end, view, moment, attempt, part_bytes } = self;
        let buffer = Vec::with_capacity(part_bytes);
        Parts { bucket, writer, end, attempt, buffer, count: 0, error: None }.upload(log, view, moment)
    }
}

impl Parts<'_> {
    fn upload(mut self, log: &dyn Log, view: Arc<View>, moment: Moment) -> Result<Outcome, Stop> {
        let (timeline, snapshot) = (self.end.timeline, Snapshot { moment, log_from: self.end.index + 1 });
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
        let header = self.writer.encode(Header { kind, end: self.end });
        let created = self.bucket.create(&snapshot.name(timeline.number), &header, &[]);
        // After an error the parts stay, because the snapshot may be complete all the same.
        if mutation!(PartsRemovedAfterError) && created.is_err() {
            self.bucket.delete(&[self.name(0)])?;
        }
        created?;
        Ok(Outcome::Snapshot { timeline, snapshot, bytes })
    }

    fn write_all_parts(&mut self, log: &dyn Log, view: Arc<View>) -> Result<u64, Stop> {
        let exported = log.export_owned(view, self);
        let bytes = self.count * self.buffer.capacity() as u64 + self.buffer.len() as u64;
        let written = exported.and_then(|()| self.send().map_err(|error| error.to_string()));
        written.map(|()| bytes).map_err(|text| self.error.take().map_or(Stop::Failed(text), Stop::from))
    }

    fn send(&mut self) -> io::Result<()> {
        let header = Header { kind: Kind::Part { attempt: self.attempt, number: self.count }, end: self.end };
        if self.error.is_none() {
            self.error =
                create_own(self.bucket, &self.name(self.count), &self.writer.encode(header), &self.buffer).err();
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

/// Creates an object whose name no other writer uses for other contents. If the name is taken, an earlier try has
/// succeeded. But a store may also say so of a request that is still under way, and that will fail.
pub(super) fn create_own(bucket: &dyn Bucket, name: &str, header: &[u8], body: &[u8]) -> Result<(), bucket::Error> {
    let create = || match bucket.create(name, header, body) {
        Err(bucket::Error::Exists(_)) if mutation!(ConflictTakenForSuccess) => Ok(()),
        Err(bucket::Error::Exists(_)) => bucket.header(name).map(drop),
        created => created,
    };
    (1..TRIES).fold(create(), |created, _| created.or_else(|_| create()))
}
