//! The archive has only committed entries, and every moment that it offers can be restored.
//!
//! Now and then, the checker restores from the bucket as `lockstepctl archive restore` does: the newest state, a
//! revision, and an entry. A restored store must have the hashes that the members had there. The newest restorable
//! entry never goes back, and at the end it is the last one. After the loss of an object, a restore may fail, but not
//! differ.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::interop::snapshot;
use lockstep_core::interop::store::{self, Keep};
use lockstep_core::member::apply::{Applier, Effect, Input};
use lockstep_core::member::archive::catalog::{self, Contents, Plan, Target};
use lockstep_core::member::archive::format::{Header, Kind, Segment};
use lockstep_core::member::archive::replay::{self, Base, Machine};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{self, Backend, Bucket, Store, View};
use lockstep_core::ports::disk::Disk;
use lockstep_core::sometimes;
use lockstep_proto::raftpb::Entry;

use super::digest::Digest;
use super::{Checker, Objection, Seen, object};
use crate::bucket::MemBucket;
use crate::disk::MemDisk;
use crate::facts::{ArchiverFact, Fact};

/// The members' hashes are recorded about once in this many revisions.
const POINT_REVISIONS: i64 = 48;
/// At the end, the archive has all entries that were applied this long before.
const LAST_US: u64 = 4_000_000;
const UNREADABLE: &str = "archive cannot be restored";

type Trouble = Box<dyn std::error::Error>;

#[derive(Debug, Default)]
pub(super) struct Archive {
    /// The digest of each entry that was committed or archived.
    entries: BTreeMap<u64, u64>,
    /// Each index that a member has published before any other, with the revision and the time.
    published: Vec<(u64, i64, u64)>,
    points: Vec<Point>,
    restorable: u64,
    skipped: Vec<Range<i64>>,
    has_lost_objects: bool,
}

/// The state right after the entry that wrote a revision.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Point {
    index: u64,
    revision: i64,
    hash_kv: u32,
    whole: u32,
}

struct Restored(Applier);

/// Leaves out what an export adds for etcd.
struct AsItWas;

impl Archive {
    fn entries(&mut self, entries: &[Entry]) -> Result<(), Objection> {
        for entry in entries {
            let digest = Digest::new().number(entry.term()).bytes(entry.data()).finish();
            if *self.entries.entry(entry.index()).or_insert(digest) != digest {
                let story = format!("the archive and the committed log have different entries at {}", entry.index());
                return object("archived entry is not committed", story);
            }
        }
        Ok(())
    }

    fn published(&mut self, now_us: u64, view: &View) {
        let (index, revision, _) = self.published.last().copied().unwrap_or_default();
        if view.applied_index() <= index {
            return;
        }
        self.skipped.extend(view.skipped().pop().filter(|newest| self.skipped.last() != Some(newest)));
        self.published.push((view.applied_index(), view.rev(), now_us));
        let is_due = self.points.last().is_none_or(|last| view.rev() >= last.revision + POINT_REVISIONS);
        if is_due && (view.applied_index(), view.rev()) == (index + 1, revision + 1) {
            self.points.extend(Point::of(view));
        }
    }

    fn check(&mut self, now_us: u64, bucket: &MemBucket, is_end: bool) -> Result<(), Objection> {
        let unreadable = |error: Trouble| Objection::new(UNREADABLE, error.to_string());
        let read = |numbers: Vec<u64>| numbers.into_iter().map(|number| Contents::read(bucket, number)).collect();
        let all: Vec<Contents> = catalog::timelines(bucket).and_then(read).map_err(|error| unreadable(error.into()))?;
        let last_of = |contents: &Contents| contents.stretches.last().map_or(0, |stretch| stretch.last_index);
        let newest = all.iter().map(last_of).max().unwrap_or(0);
        if newest < std::mem::replace(&mut self.restorable, newest) && !self.has_lost_objects {
            return object("archive has lost its end", format!("the newest restorable entry is now {newest}"));
        }
        let due = self.published.iter().rfind(|(.., at_us)| at_us + LAST_US <= now_us).map_or(0, |(index, ..)| *index);
        if is_end && newest < due && !self.has_lost_objects {
            return object("archive does not catch up", format!("it ends at entry {newest}, before entry {due}"));
        }
        let Some(contents) = all.iter().find(|contents| last_of(contents) == newest && newest > 0) else {
            return Ok(());
        };
        let dice = Digest::new().number(now_us).number(newest).finish();
        let stretch = &contents.stretches[dice as u16 as usize % contents.stretches.len()];
        let (from, to) = (stretch.from(), stretch.to);
        let within: Vec<&Point> =
            self.points.iter().filter(|point| (from.index..=to.index).contains(&point.index)).collect();
        let revision =
            within.get((dice >> 8) as u16 as usize % within.len().max(1)).map(|point| Target::Revision(point.revision));
        let entry = Target::Index(from.index + (dice >> 16) % (to.index - from.index + 1));
        // Plans change at snapshots, and at the ends of a stretch.
        let edges = Vec::from_iter(stretch.snapshots.iter().map(|snapshot| snapshot.moment).chain([to]));
        let (edge, off) = (edges[(dice >> 24) as usize % edges.len()], [-1, 0, 0, 1][(dice >> 44) as usize % 4]);
        let near = [Target::Revision(edge.revision + off), Target::Index(edge.index.saturating_add_signed(off))];
        let last = if is_end || dice >> 40 & 1 == 0 { Target::Newest } else { entry };
        let is_skipped =
            |it: &Target| matches!(it, Target::Revision(at) if self.skipped.iter().any(|it| it.contains(at)));
        for target in revision.into_iter().chain([last]).chain(near).filter(|target| !is_skipped(target)) {
            let plan = match contents.plan(bucket, target).map_err(|error| unreadable(error.into()))? {
                None if off != 0 && near.contains(&target) => continue,
                plan => plan.ok_or_else(|| unreadable(format!("{target:?} is refused").into()))?,
            };
            let nth = if near.contains(&target) { plan.snapshots.len() - 1 } else { (dice >> 48) as usize };
            let snapshot = plan.snapshots[nth % plan.snapshots.len()];
            if bucket.is_overtaken(&snapshot.name(plan.timeline.number)) {
                continue;
            }
            let base = Base::open(bucket, plan.timeline, snapshot).map_err(|error| unreadable(error.into()))?;
            let (view, _backend) =
                restore(bucket, &plan, base).map_err(|error| unreadable(format!("{target:?}: {error}").into()))?;
            sometimes!(view.applied_index() > snapshot.moment.index, "archive restored from a snapshot and its log");
            self.compare(target, &view, plan.snapshots[0].moment.index)?;
        }
        Ok(())
    }

    fn compare(&self, target: Target, view: &View, oldest: u64) -> Result<(), Objection> {
        let (index, revision) = (view.applied_index(), view.rev());
        let first = self.published.get(self.published.partition_point(|(published, ..)| *published < index));
        let point = self.points.iter().find(|point| point.index == index);
        let is_late = index > oldest && self.published.iter().any(|it| it.0 < index && it.1 == revision);
        let is_right = match target {
            Target::Revision(wanted) => revision == wanted && !is_late,
            Target::Index(wanted) => index == wanted,
            _ => index == self.restorable,
        };
        let has_revision = first.is_none_or(|(published, reached, _)| *published != index || *reached == revision);
        if is_right && has_revision && point.is_none_or(|point| Point::of(view) == Some(*point)) {
            return Ok(());
        }
        let story = format!("{target:?} is restored as {:?}; the members had {first:?} and {point:?}", Point::of(view));
        object("restored state differs", story)
    }
}

/// The view needs the backend.
fn restore(bucket: &MemBucket, plan: &Plan, base: Base) -> Result<(Arc<View>, Backend), Trouble> {
    let mut file = Vec::new();
    for part in base.parts(bucket) {
        file.extend_from_slice(&part?.1.unwrap_or_default());
    }
    let (disk, bytes): (Arc<dyn Disk>, _) = (Arc::new(MemDisk::new()), snapshot::database_bytes(file.len() as u64).0);
    store::load(&disk, "db", Bytes::from(file), bytes, &mut AsItWas)?;
    let (store, backend) = Store::open_written(disk, "db", mvcc::Options::default())?;
    let mut restored = Restored(Applier::new(store)?);
    replay::apply(bucket, plan, base, &mut restored, &mut |_| {})?;
    Ok((restored.0.view(), backend))
}

impl Point {
    fn of(view: &View) -> Option<Point> {
        let (hash_kv, whole) = (view.hash_kv(0).ok()?.hash, view.hash().ok()?);
        Some(Point { index: view.applied_index(), revision: view.rev(), hash_kv, whole })
    }
}

impl Machine for Restored {
    type Error = Trouble;

    fn revision(&self) -> i64 {
        self.0.view().rev()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Trouble> {
        let stop = |effect| if let Effect::Stop(why) = effect { Some(why.into()) } else { None };
        self.0.step([Input::Entries(entries)]).into_iter().find_map(stop).map_or(Ok(()), Err)
    }
}

impl Keep for AsItWas {
    fn entry(&mut self, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        Ok((bucket != Bucket::Meta || !store::is_added(key, &value)).then_some(value))
    }
}

impl Checker for Archive {
    fn name(&self) -> &'static str {
        "archive"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Committed { entries, .. } => return self.entries(entries),
            Seen::Published { view, .. } => self.published(now_us, view),
            Seen::Within { fact: Fact::Archiver(ArchiverFact::Lost(_)), .. } => self.has_lost_objects = true,
            Seen::Archived { name, header, body } => {
                let Ok(Kind::Log { first, .. }) = Header::decode(name, header).map(|it| it.kind) else { return Ok(()) };
                return self.entries(&Segment::decode(first, Bytes::clone(body)).unwrap_or_default().entries);
            }
            Seen::Bucket { bucket, is_end } => match self.check(now_us, bucket, *is_end) {
                Err(objection) if self.has_lost_objects && objection.place == UNREADABLE => {}
                checked => return checked,
            },
            _ => {}
        }
        Ok(())
    }
}
