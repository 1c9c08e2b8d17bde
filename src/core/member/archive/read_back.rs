//! Reads a snapshot and its log back from the bucket, a piece at a time, with the checks of a restore.
//!
//! A member has no private key. Of an encrypted object, it checks the checksums and the place in the chain.
//!
//! The leader reads each object of the newest chain, and runs all checks of a restore that need no private key. Once a
//! minute it reads the new objects, and compares a listing with the names and sizes of the objects that it has already
//! read. A follower reads only the end of the chain, and lists the parts.
//!
//! If the chain is broken or has a different `keys_id`, the leader takes a new snapshot. After damage, the metric for
//! restorability stays 0 until that snapshot has been read back. If the new snapshot also breaks before it has been
//! read completely, the wait for the next one doubles, from a minute up to `--archive-snapshot-interval`.

use super::catalog;
use super::format::{self, End, Snapshot, Timeline, Writer};
use super::replay::{self, Base};
use crate::ports::bucket::{Bucket, Error, Listed, Object};
use crate::tunable::Tunable;

/// A step reads at most one part, and so many log objects.
const STEP_OBJECTS: Tunable = Tunable::new(32, 4);

/// How far a chain has been read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub timeline: Timeline,
    pub snapshot: Snapshot,
    /// All parts have been read.
    pub has_snapshot: bool,
    /// The last step has reached the end, and has found that nothing which was read before has vanished.
    pub is_complete: bool,
    /// An object is encrypted for other keys than those of this member.
    pub has_other_keys: bool,
    pub log: LogRead,
    parts: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogRead {
    pub amount: Amount,
    end: Option<End>,
    last_name: u64,
    /// Of the names and sizes up to `last_name`.
    digest: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    pub objects: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub reading: Reading,
    /// The log is read up to this index. With 0, only the snapshot is read.
    pub last_index: u64,
    pub most_bytes: u64,
    pub keys_id: u64,
}

impl Reading {
    pub(super) fn new(timeline: Timeline, snapshot: Snapshot) -> Reading {
        let log = LogRead::default();
        Reading { timeline, snapshot, has_snapshot: false, is_complete: false, has_other_keys: false, log, parts: 0 }
    }

    /// The last revision that the objects read so far lead to.
    pub(super) fn revision(&self) -> i64 {
        self.log.end.map_or(0, |end| end.moment.revision).max(self.snapshot.moment.revision)
    }
}

impl Amount {
    pub(super) fn add(&mut self, bytes: u64) {
        (self.objects, self.bytes) = (self.objects + 1, self.bytes + bytes);
    }
}

impl Step {
    /// Returns how much was read. After an error, the reading stands before the object that has caused the error.
    pub(super) fn run(&mut self, bucket: &dyn Bucket) -> Result<Amount, Error> {
        self.reading.is_complete = false;
        let (base, mut read) = (Base::open(bucket, self.reading.timeline, self.reading.snapshot)?, Amount::default());
        base.check_parts(bucket)?;
        if self.reading.parts < base.parts {
            let object = self.get(bucket, &base.part_name(self.reading.parts))?;
            base.check_part(self.reading.parts, &object)?;
            read.add(base.bytes / base.parts);
            self.reading.parts += 1;
        }
        self.reading.has_snapshot = self.reading.parts == base.parts;
        if self.reading.has_snapshot && self.read_log(bucket, base, &mut read)? {
            self.reading.is_complete = self.is_log_unchanged(bucket)?;
            if !self.reading.is_complete {
                // Names alone do not show whether the chain is broken.
                self.reading.log = LogRead::default();
            }
        }
        Ok(read)
    }

    /// Returns whether the end is reached.
    fn read_log(&mut self, bucket: &dyn Bucket, base: Base, read: &mut Amount) -> Result<bool, Error> {
        let (timeline, mut end) = (self.reading.timeline.number, self.reading.log.end.unwrap_or(base.end));
        if end.index >= self.last_index {
            return Ok(true);
        }
        let missing = |end: End| Error::Missing(format::log_name(timeline, end.index + 1));
        let from = base.snapshot.log_from.max(self.reading.log.last_name + 1);
        let names = catalog::log_names(bucket, timeline, from, STEP_OBJECTS.get())?;
        if names.is_empty() {
            return Err(missing(end));
        }
        for (first, stored_bytes) in names {
            if first > end.index + 1 {
                return Err(missing(end));
            }
            // An object with a lower name is in no chain.
            if first == end.index + 1 {
                let object = self.get(bucket, &format::log_name(timeline, first))?;
                let bytes = object.body.as_ref().map_or(stored_bytes, |body| body.len() as u64);
                (end, _) = replay::follow(end, base.snapshot.moment.index, object, false)?;
                read.add(bytes);
                self.reading.log.amount.add(bytes);
            }
            let log = &mut self.reading.log;
            (log.end, log.last_name, log.digest) = (Some(end), first, mix(log.digest, first, stored_bytes));
            if end.index >= self.last_index || read.bytes >= self.most_bytes {
                break;
            }
        }
        Ok(end.index >= self.last_index)
    }

    fn is_log_unchanged(&self, bucket: &dyn Bucket) -> Result<bool, Error> {
        let Reading { timeline: Timeline { number, .. }, snapshot, log, .. } = self.reading;
        if log.end.is_none() {
            return Ok(true);
        }
        let mut digest = 0;
        let mut take = |object: &Listed| {
            let first = format::parse_log_name(number, &object.name).filter(|first| *first <= log.last_name);
            digest = first.map_or(digest, |first| mix(digest, first, object.bytes));
        };
        catalog::for_each(
            bucket,
            &format::log_folder(number),
            &format::log_name(number, snapshot.log_from - 1),
            &mut take,
        )?;
        Ok(digest == log.digest)
    }

    fn get(&mut self, bucket: &dyn Bucket, name: &str) -> Result<Object, Error> {
        let object = bucket.get(name)?;
        let keys_id = Writer::of(&object.header).keys_id.or(object.body.is_some().then_some(0));
        self.reading.has_other_keys |= keys_id != Some(self.keys_id);
        Ok(object)
    }
}

fn mix(digest: u64, first: u64, bytes: u64) -> u64 {
    [first, bytes]
        .into_iter()
        .fold(digest, |sum, word| (sum.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}
