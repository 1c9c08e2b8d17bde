//! What a member knows about the damage in its store's file. Health pages and the choice of the leader depend on it.
//!
//! Each failed read calls [`Reader::suspect`]: requests, watchers, transfers, hashes, the verification,
//! compaction and defragmentation. That reads the place again, so an error with another cause does not count. A finding
//! ends when [`View::review_damage`] sees that its place is gone or readable, or with the file.
//!
//! Consensus polls the findings at each tick. A watcher that is catching up uses the key index to get past a damaged
//! page. The text of a store error is meant for operators; `src/server/api/damage.rs` decides which clients see it.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::blocks::NOT_CACHED;
use super::lost::Lost;
use super::overlay::Bucket;
use super::read::{Error, Revision};
use super::reader::Reader;
use super::values::Stored;
use super::view::{View, after};

/// Beyond this number the oldest rows are forgotten, which compactions tend to remove first.
const MOST_PLACES: usize = 10_000;
/// More than a step of a defragmentation reads.
const SEARCHED_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    /// The packed value of this row, or the page with the first row from here on.
    Row(Revision),
    Bucket(Bucket),
}

/// The unreadable places of one file.
#[derive(Debug, Default)]
pub(super) struct Findings(Mutex<BTreeSet<Place>>);

/// Tells whether the store's current file has findings. It neither reads a file nor keeps one open.
#[derive(Clone, Debug, Default)]
pub(crate) struct DamageSignal(Arc<Mutex<Weak<Lost>>>);

impl Findings {
    pub(super) fn places(&self) -> BTreeSet<Place> {
        self.0.lock().clone()
    }
}

impl DamageSignal {
    pub(crate) fn is_raised(&self) -> bool {
        self.0.lock().upgrade().is_some_and(|file| !file.findings.0.lock().is_empty())
    }

    pub(super) fn follow(&self, file: &Arc<Lost>) {
        *self.0.lock() = Arc::downgrade(file);
    }
}

impl View {
    /// How many rows, pages and buckets are known to be unreadable. This does not read the disk.
    pub fn known_damage(&self) -> usize {
        self.base().reader.lost().findings.0.lock().len()
    }

    /// Forgets the damage that has ended, and returns the error of the first place that is still unreadable. Values
    /// after that one are not read, to spare a failing disk. This must be the newest view.
    pub fn review_damage(&self) -> Option<Error> {
        let reader = &self.base().reader;
        let (findings, mut first) = (&reader.lost().findings.0, None);
        for place in reader.lost().findings.places() {
            let has_ended = match place {
                Place::Row(revision) if revision.main > self.stamp().rev => false,
                _ if first.is_none() => {
                    first = reader.probe(place).err();
                    first.is_none()
                }
                Place::Row(revision) => match reader.first_from(revision) {
                    Some(found) => found != revision,
                    None => break,
                },
                Place::Bucket(_) => false,
            };
            if has_ended {
                findings.lock().remove(&place);
            }
        }
        if first.is_none() {
            reader.lost().forget_keys();
        }
        first
    }
}

impl Reader {
    /// Records the place if it is unreadable, and returns whether it is.
    #[cold]
    pub(super) fn suspect(&self, place: Place) -> bool {
        let findings = &self.lost().findings.0;
        if findings.lock().contains(&place) {
            return true;
        }
        if self.probe(place).err().is_none_or(|error| error.detail().contains(NOT_CACHED)) {
            return false;
        }
        let mut places = findings.lock();
        places.insert(place);
        if places.len() > MOST_PLACES {
            places.pop_first();
        }
        true
    }

    /// Like [`Reader::suspect`], after a read of many rows. Returns the first unreadable one.
    pub(super) fn suspect_from(&self, from: Revision) -> Option<Revision> {
        let (mut scan, mut reached, mut bytes) = (self.values().scan(), from, 0);
        let scanned = self.for_each_stored(from, i64::MAX, |revision, stored| {
            reached = revision;
            bytes += scan.owned_row(Stored::parse(stored))?.len();
            reached = after(revision);
            Ok(bytes < SEARCHED_BYTES)
        });
        (scanned.is_err() && self.suspect(Place::Row(reached))).then_some(reached)
    }

    /// Reads a place, past the cache of values. A row that does not exist is no error.
    fn probe(&self, place: Place) -> Result<(), Error> {
        match place {
            Place::Bucket(bucket) => self.read_entries(bucket).map(drop),
            Place::Row(revision) => self.for_each_stored(revision, i64::MAX, |found, stored| {
                if found == revision {
                    self.values().scan().owned_row(Stored::parse(stored))?;
                }
                Ok(false)
            }),
        }
    }
}
