//! Reads a snapshot and the entries after it, and checks that they form one chain.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::Entry;
use prost::Message;

use super::catalog::{self, NAMES, Plan};
use super::format::{self, End, Header, Kind, Segment, Snapshot, Timeline, Writer};
use crate::member::moments::Moment;
use crate::ports::bucket::{Bucket, Error, Object};

/// No snapshot has more parts. With the usual size of a part, that is 8 TiB.
const MOST_PARTS: u64 = 1 << 20;

/// A snapshot whose header has been read.
#[derive(Clone, Copy, Debug)]
pub struct Base {
    pub snapshot: Snapshot,
    /// The size of the snapshot file.
    pub bytes: u64,
    attempt: u64,
    pub(super) parts: u64,
    pub(super) end: End,
    /// Whether its writer had no key. Release 0.3.0 does not tell.
    pub(super) is_clear_text: bool,
}

/// The log objects after a snapshot, in order.
pub struct Chain<'a> {
    bucket: &'a dyn Bucket,
    end: End,
    /// The entries up to this index have been returned, or are in the snapshot.
    passed: u64,
    last_index: u64,
    /// The first indexes of the objects that `objects` returns.
    listed: std::vec::IntoIter<u64>,
    objects: Box<dyn Iterator<Item = Result<Object, Error>> + 'a>,
}

/// A store that entries are applied to.
pub trait Machine {
    type Error: From<Error>;

    fn revision(&self) -> i64;

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Self::Error>;
}

impl Base {
    pub fn open(bucket: &dyn Bucket, timeline: Timeline, snapshot: Snapshot) -> Result<Base, Error> {
        let name = snapshot.name(timeline.number);
        let header = bucket.get(&name)?.header;
        match Header::decode(&name, &header)? {
            Header { kind: Kind::Snapshot { attempt, parts, bytes }, end }
                if end.timeline == timeline && end.index + 1 == snapshot.log_from && parts <= MOST_PARTS =>
            {
                Ok(Base { snapshot, bytes, attempt, parts, end, is_clear_text: Writer::of(&header).keys_id == Some(0) })
            }
            _ => Err(Error::damaged(&name, "it was written under another name")),
        }
    }

    /// The names and bodies of the parts. Together, the bodies are a snapshot file in etcd's format.
    pub fn parts<'a>(
        self,
        bucket: &'a dyn Bucket,
    ) -> impl Iterator<Item = Result<(String, Option<Bytes>), Error>> + 'a {
        let names = (0..self.parts).map(|number| self.part_name(number)).collect();
        (0..).zip(bucket.get_all(names)).map(move |(number, object)| {
            let object = object?;
            self.check_part(number, &object)?;
            Ok((self.part_name(number), object.body))
        })
    }

    /// Finds missing parts by a listing, without reading any.
    pub fn check_parts(self, bucket: &dyn Bucket) -> Result<(), Error> {
        let folder = format::attempt_folder(self.end.timeline.number, self.snapshot.log_from, self.attempt);
        let mut next = 0;
        catalog::for_each(bucket, &folder, "", &mut |object| next += u64::from(object.name == self.part_name(next)))?;
        if next < self.parts { Err(Error::Missing(self.part_name(next))) } else { Ok(()) }
    }

    pub(super) fn part_name(&self, number: u64) -> String {
        format::part_name(self.end.timeline.number, self.snapshot.log_from, self.attempt, number)
    }

    pub(super) fn check_part(&self, number: u64, object: &Object) -> Result<(), Error> {
        let (name, kind) = (self.part_name(number), Kind::Part { attempt: self.attempt, number });
        let is_named = Header::decode(&name, &object.header)? == Header { kind, end: self.end };
        if is_named { Ok(()) } else { Err(Error::damaged(&name, "it was written under another name")) }
    }

    /// The log after this snapshot, up to `last_index`.
    pub fn chain(self, bucket: &dyn Bucket, last_index: u64) -> Chain<'_> {
        let (listed, objects) = (Vec::new().into_iter(), Box::new(std::iter::empty()));
        Chain { bucket, end: self.end, passed: self.snapshot.moment.index, last_index, listed, objects }
    }
}

impl Chain<'_> {
    /// The last entry of the objects that have been read.
    pub fn passed(&self) -> u64 {
        self.passed
    }

    /// The newest moment in the objects that have been read.
    pub fn moment(&self) -> Moment {
        self.end.moment
    }

    /// Reads and checks the next object, and returns its new entries; `None` at the end. Without `needs_entries`, an
    /// encrypted object is checked as far as that is possible without the private key.
    pub fn next(&mut self, needs_entries: bool) -> Result<Option<Vec<Entry>>, Error> {
        if self.passed >= self.last_index {
            return Ok(None);
        }
        let (end, mut entries) = follow(self.end, self.passed, self.object(self.end.index + 1)?, needs_entries)?;
        entries.retain(|entry| (self.passed + 1..=self.last_index).contains(&entry.index()));
        (self.end, self.passed) = (end, self.passed.max(end.index));
        Ok(Some(entries))
    }

    /// Skips objects that are in no chain: a deposed leader may have written one under a name that was pruned.
    fn object(&mut self, first: u64) -> Result<Object, Error> {
        let timeline = self.end.timeline.number;
        let missing = || Error::Missing(format::log_name(timeline, first));
        loop {
            if self.listed.len() == 0 {
                let names =
                    catalog::log_names(self.bucket, timeline, first, NAMES.get())?.into_iter().map(|(name, _)| name);
                let names: Vec<u64> = names.take_while(|name| *name <= self.last_index).collect();
                self.objects =
                    self.bucket.get_all(names.iter().map(|name| format::log_name(timeline, *name)).collect());
                self.listed = names.into_iter();
            }
            let (name, object) = self.listed.next().zip(self.objects.next()).ok_or_else(missing)?;
            if name >= first {
                return if name == first { object } else { Err(missing()) };
            }
        }
    }
}

/// Checks that a log object continues `before`, and returns its end and its entries. No entry up to `passed` is needed.
pub(super) fn follow(
    before: End,
    passed: u64,
    object: Object,
    needs_entries: bool,
) -> Result<(End, Vec<Entry>), Error> {
    let (timeline, first) = (before.timeline, before.index + 1);
    let name = format::log_name(timeline.number, first);
    let Header { kind, end } = Header::of_log(timeline.number, first, &object.header)?;
    let damaged = |why: &str| Error::damaged(&name, why);
    let entries = match (kind, object.body) {
        _ if end.timeline != timeline => return Err(damaged("it belongs to another timeline")),
        (Kind::Gap { .. }, _) if end.index <= passed => Vec::new(),
        (Kind::Log { previous, .. }, body) if previous == before.witness.hash => match body {
            None if needs_entries => return Err(encrypted(&name)),
            None => Vec::new(),
            Some(body) => {
                let segment = Segment::decode(first, body).map_err(|why| damaged(&why))?;
                if before.after(&segment) != end {
                    return Err(damaged("its entries are not those that its header describes"));
                }
                segment.entries
            }
        },
        _ => return Err(damaged("it does not continue the object before it")),
    };
    Ok((end, entries))
}

/// Applies the entries of a plan to a machine that has the state of `base`. `report` gets the last applied index.
pub fn apply<M: Machine>(
    bucket: &dyn Bucket,
    plan: &Plan,
    base: Base,
    machine: &mut M,
    report: &mut dyn FnMut(u64),
) -> Result<(), M::Error> {
    let missing = |machine: &M| plan.revision.map(|revision| revision - machine.revision());
    let goes_on = |machine: &M| missing(machine).is_none_or(|revisions| revisions > 0);
    let (mut chain, began) = (base.chain(bucket, plan.last_index), goes_on(machine));
    while goes_on(machine)
        && let Some(entries) = chain.next(true)?
    {
        let mut entries = entries.into_iter();
        while entries.len() > 0 && goes_on(machine) {
            machine.apply(portion(&mut entries, missing(machine)))?;
        }
        report(chain.passed());
    }
    match plan.revision.filter(|revision| began && *revision < machine.revision()) {
        Some(revision) => {
            let text = format!("a recovery has skipped revision {revision}: name another revision, or a time");
            Err(Error::Failed(text).into())
        }
        None => Ok(()),
    }
}

/// Takes at least one entry, and none after the one that may complete so many `revisions`. Only a skip writes several.
pub fn portion(entries: &mut impl Iterator<Item = Entry>, revisions: Option<i64>) -> Vec<Entry> {
    let Some(revisions) = revisions else { return entries.collect() };
    let mut taken = Vec::new();
    for entry in entries {
        let is_skip = InternalRaftRequest::decode(entry.data.clone().unwrap_or_default())
            .is_ok_and(|it| it.revision_skip.is_some());
        taken.push(entry);
        if is_skip || taken.len() as i64 >= revisions {
            break;
        }
    }
    taken
}

pub fn encrypted(name: &str) -> Error {
    Error::Failed(format!("the object {name} is encrypted: give the file with its private key as --identity"))
}
