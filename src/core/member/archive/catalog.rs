//! What an archive contains, and which snapshot and entries make a given moment.
//!
//! Only names and a few headers are read, so this needs no private key, and does not notice damage inside of the log.

use super::format::{self, End, Header, Snapshot, Timeline, Writer};
use super::times::{self, Located};
use crate::member::membership::history::History;
use crate::member::moments::Moment;
use crate::ports::bucket::{Bucket, Error, Listed};
use crate::tunable::Tunable;

/// The most names that object stores list in one answer.
pub(crate) const PAGE: usize = 1_000;
/// The number of names that one request asks for.
pub(super) const NAMES: Tunable = Tunable::new(PAGE, 8);

/// The newest part of a timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    pub end: End,
    /// The first index of the last log object, or of the next one if there is none.
    pub last_name: u64,
    /// The oldest first.
    pub snapshots: Vec<Snapshot>,
}

/// The timelines of an archive. The object that begins a timeline is its oldest, and so the first that a bucket's
/// lifecycle rule removes. A snapshot therefore shows a timeline, too.
pub(super) struct Numbers {
    /// In ascending order.
    pub all: Vec<u64>,
    /// The timelines that still have their first object.
    pub marked: Vec<u64>,
    /// No object has this number or a higher one.
    pub unused: u64,
}

/// A time without a gap, each moment of which can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The oldest first; never empty.
    pub snapshots: Vec<Snapshot>,
    pub to: Moment,
    /// The last entry. It can be later than `to`.
    pub last_index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    pub timeline: Timeline,
    /// The oldest first. Gaps lie between them.
    pub stretches: Vec<Stretch>,
    /// The newest moment that the timeline knows of. After a gap, it may not be restorable yet.
    pub newest: Moment,
    /// Why the last object cannot be read.
    pub damage: Option<Error>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Newest,
    /// The state right after the entry that wrote this revision.
    Revision(i64),
    Time {
        unix_ms: u64,
    },
    Index(u64),
}

/// How to reach a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub timeline: Timeline,
    /// Any of these snapshots will do; the last one needs the fewest entries.
    pub snapshots: Vec<Snapshot>,
    /// No entry after this one is applied.
    pub last_index: u64,
    /// No entry is applied once the store has this revision.
    pub revision: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No timeline has the target.
    Outside,
    /// These timelines differ about the target.
    Ambiguous(Vec<u64>),
}

impl Tail {
    /// Whether a snapshot leads to the end.
    pub(crate) fn is_restorable(&self) -> bool {
        self.snapshots.last().is_some_and(|newest| newest.moment.index + 1 >= self.end.since)
    }

    pub(crate) fn newest_moment(&self) -> Moment {
        later(self.end.moment, self.snapshots.last().map_or(self.end.moment, |newest| newest.moment))
    }
}

impl Numbers {
    pub(super) fn read(bucket: &dyn Bucket) -> Result<Numbers, Error> {
        let mut marked = Vec::new();
        for_each(bucket, format::TIMELINES, "", &mut |object| {
            marked.extend(format::parse_timeline_name(&object.name))
        })?;
        marked.sort_unstable();
        let (mut all, mut unused) = (marked.clone(), 1);
        loop {
            while marked.binary_search(&unused).is_ok() {
                unused += 1;
            }
            let next = bucket.list("", &format::timeline_folder(unused), 1)?.pop();
            let next = next.and_then(|object| format::timeline_of(&object.name));
            let Some(number) = next.filter(|number| *number >= unused) else { break };
            if marked.binary_search(&number).is_err() && !snapshots(bucket, number)?.is_empty() {
                all.push(number);
            }
            unused = number + 1;
        }
        all.sort_unstable();
        Ok(Numbers { unused: all.last().map_or(unused, |last| unused.max(last + 1)), all, marked })
    }
}

impl Stretch {
    pub fn from(&self) -> Moment {
        self.snapshots[0].moment
    }
}

impl Contents {
    pub fn read(bucket: &dyn Bucket, number: u64) -> Result<Contents, Error> {
        let snapshots = snapshots(bucket, number)?;
        let floor = snapshots.last().map_or(0, |newest| newest.log_from);
        let last_name = last_name(bucket, number, floor, None)?;
        let (end, damage) = match end_at(bucket, number, last_name, &snapshots) {
            Ok(end) => (Some(end), None),
            Err(error) if error.is_damage() => (None, Some(error)),
            Err(error) => return Err(error),
        };
        let timeline = match end {
            Some(end) => end.timeline,
            None => end_at(bucket, number, None, &snapshots).or_else(|_| origin(bucket, number))?.timeline,
        };
        let mut stretches: Vec<Stretch> = Vec::new();
        for snapshot in snapshots {
            // A snapshot that is ahead of the log begins a stretch: the entries before it may never arrive.
            if let Some(last) = stretches.last_mut().filter(|last| snapshot.moment.index <= last.last_index) {
                last.to = later(last.to, snapshot.moment);
                last.snapshots.push(snapshot);
                continue;
            }
            let continues = |end: &End| end.since <= snapshot.moment.index + 1;
            let reach = match end.filter(continues) {
                None => last_where(bucket, number, (snapshot.log_from, last_name.unwrap_or(floor)), &continues)?,
                end => end,
            };
            let (to, last_index) = reach.map_or((snapshot.moment, 0), |end| (end.moment, end.index));
            let (to, last_index) = (later(to, snapshot.moment), last_index.max(snapshot.moment.index));
            stretches.push(Stretch { snapshots: vec![snapshot], to, last_index });
        }
        let newest = stretches.iter().map(|stretch| stretch.to).chain(end.map(|end| end.moment)).reduce(later);
        Ok(Contents { timeline, stretches, newest: newest.unwrap_or_default(), damage })
    }

    /// The stretch that has the target. No stretch has a time after its last entry: later writes may be missing.
    fn stretch_of(&self, target: Target) -> Option<&Stretch> {
        self.stretches.iter().rev().find(|stretch| match target {
            Target::Newest => true,
            Target::Revision(revision) => (stretch.from().revision..=stretch.to.revision).contains(&revision),
            Target::Index(index) => (stretch.from().index..=stretch.last_index).contains(&index),
            Target::Time { unix_ms } => (stretch.from().unix_ms..=stretch.to.unix_ms).contains(&unix_ms),
        })
    }

    /// `None` if this timeline does not have the target, or cannot vouch for the state at that time.
    pub fn plan(&self, bucket: &dyn Bucket, target: Target) -> Result<Option<Plan>, Error> {
        let (stretch, last_index, revision) = match (target, self.stretch_of(target)) {
            (Target::Time { unix_ms }, _) => {
                let Located::At(index) = times::locate(bucket, self, unix_ms)? else { return Ok(None) };
                return self.plan(bucket, Target::Index(index));
            }
            (_, None) => return Ok(None),
            (Target::Newest, Some(stretch)) => (stretch, stretch.last_index, None),
            (Target::Index(index), Some(stretch)) => (stretch, index, None),
            (Target::Revision(revision), Some(stretch)) => (stretch, stretch.last_index, Some(revision)),
        };
        let fits = |snapshot: &&Snapshot| {
            snapshot.moment.index <= last_index && revision.is_none_or(|revision| snapshot.moment.revision < revision)
        };
        let snapshots = stretch.snapshots[..1].iter().chain(stretch.snapshots[1..].iter().filter(fits));
        Ok(Some(Plan { timeline: self.timeline, snapshots: snapshots.copied().collect(), last_index, revision }))
    }
}

/// The timeline that a restore uses if the operator names none. It does not guess between different histories.
pub fn choose(all: &[Contents], target: Target) -> Result<&Contents, Refusal> {
    let having: Vec<(&Contents, &Stretch)> =
        all.iter().filter_map(|one| Some((one, one.stretch_of(target)?))).collect();
    let (chosen, _) = *having.iter().max_by_key(|(_, stretch)| stretch.to.unix_ms).ok_or(Refusal::Outside)?;
    let begin = chosen.stretches[0].from();
    // The chosen timeline succeeds another one if it begins later, and its revisions go on from there.
    let is_rival = |(other, stretch): &&(&Contents, &Stretch)| {
        other.timeline != chosen.timeline
            && (stretch.to.unix_ms > begin.unix_ms || stretch.to.revision > begin.revision)
    };
    let mut rivals: Vec<u64> = having.iter().filter(is_rival).map(|(other, _)| other.timeline.number).collect();
    if rivals.is_empty() {
        return Ok(chosen);
    }
    rivals.push(chosen.timeline.number);
    rivals.sort_unstable();
    Err(Refusal::Ambiguous(rivals))
}

/// The numbers of all timelines, in ascending order.
pub fn timelines(bucket: &dyn Bucket) -> Result<Vec<u64>, Error> {
    Ok(Numbers::read(bucket)?.all)
}

/// The oldest first.
pub fn snapshots(bucket: &dyn Bucket, timeline: u64) -> Result<Vec<Snapshot>, Error> {
    let mut found = Vec::new();
    let folder = format::snapshots_folder(timeline);
    for_each(bucket, &folder, "", &mut |object| found.extend(Snapshot::parse(timeline, &object.name)))?;
    Ok(found)
}

/// `hint` is an index near the end, which saves listing the whole log since the newest snapshot.
pub fn tail(bucket: &dyn Bucket, timeline: u64, hint: Option<u64>) -> Result<Tail, Error> {
    let snapshots = snapshots(bucket, timeline)?;
    let last = last_name(bucket, timeline, snapshots.last().map_or(0, |newest| newest.log_from), hint)?;
    let end = end_at(bucket, timeline, last, &snapshots)?;
    Ok(Tail { end, last_name: last.unwrap_or(end.index + 1), snapshots })
}

/// The history of the cluster that wrote a timeline's newest object. Releases before 0.5.0 do not tell.
pub fn history(bucket: &dyn Bucket, timeline: u64, hint: Option<u64>) -> Result<Option<History>, Error> {
    let Tail { end, last_name, snapshots } = tail(bucket, timeline, hint)?;
    let log = (last_name <= end.index).then(|| format::log_name(timeline, last_name));
    let name = log.or_else(|| Some(snapshots.last()?.name(timeline)));
    name.map_or(Ok(None), |name| Ok(Writer::of(&bucket.header(&name)?).history))
}

/// Lists all objects in `folder` after the name `after`.
pub fn for_each(bucket: &dyn Bucket, folder: &str, after: &str, take: &mut dyn FnMut(&Listed)) -> Result<(), Error> {
    let mut page = bucket.list(folder, after, NAMES.get())?;
    page.iter().for_each(&mut *take);
    while page.len() == NAMES.get() {
        page = bucket.list(folder, &page[page.len() - 1].name, NAMES.get())?;
        page.iter().for_each(&mut *take);
    }
    Ok(())
}

/// The first index and the size of up to `limit` log objects, from index `from` on. Empty only if there are none.
pub(crate) fn log_names(bucket: &dyn Bucket, timeline: u64, from: u64, limit: usize) -> Result<Vec<(u64, u64)>, Error> {
    let mut after = format::log_name(timeline, from.saturating_sub(1));
    loop {
        let page = bucket.list(&format::log_folder(timeline), &after, limit)?;
        let ours = |object: &Listed| Some((format::parse_log_name(timeline, &object.name)?, object.bytes));
        let names: Vec<(u64, u64)> = page.iter().filter_map(ours).collect();
        match page.last() {
            Some(foreign) if names.is_empty() => after.clone_from(&foreign.name),
            _ => return Ok(names),
        }
    }
}

/// The greatest name of a log object from `floor` on.
fn last_name(bucket: &dyn Bucket, timeline: u64, floor: u64, hint: Option<u64>) -> Result<Option<u64>, Error> {
    let mut back = 0u64;
    loop {
        let from = hint.unwrap_or(0).saturating_sub(back).max(floor);
        let (mut last, after) = (None, format::log_name(timeline, from.saturating_sub(1)));
        let mut take = |object: &Listed| last = format::parse_log_name(timeline, &object.name).or(last);
        for_each(bucket, &format::log_folder(timeline), &after, &mut take)?;
        if last.is_some() || from == floor {
            return Ok(last);
        }
        back = back.saturating_mul(32).max(1_024);
    }
}

fn end_at(bucket: &dyn Bucket, timeline: u64, last_name: Option<u64>, snapshots: &[Snapshot]) -> Result<End, Error> {
    match (last_name, snapshots.last()) {
        (Some(first), _) => Ok(log_header(bucket, timeline, first)?.end),
        (None, Some(newest)) => {
            let name = newest.name(timeline);
            let end = Header::decode(&name, &bucket.header(&name)?)?.end;
            let is_named = end.timeline.number == timeline && end.index + 1 == newest.log_from;
            if is_named { Ok(end) } else { Err(Error::damaged(&name, "it was written under another name")) }
        }
        (None, None) => origin(bucket, timeline),
    }
}

pub(super) fn origin(bucket: &dyn Bucket, timeline: u64) -> Result<End, Error> {
    let name = format::timeline_name(timeline);
    let end = Header::decode(&name, &bucket.header(&name)?)?.end;
    if end.timeline.number == timeline {
        Ok(end)
    } else {
        Err(Error::damaged(&name, "it was written under another name"))
    }
}

fn log_header(bucket: &dyn Bucket, timeline: u64, first: u64) -> Result<Header, Error> {
    Header::of_log(timeline, first, &bucket.header(&format::log_name(timeline, first))?)
}

/// Bisects the log objects with names from `low` to `high`, and returns the end of the last one for which `holds` is
/// true. No chain passes a damaged object, so `holds` counts as false from there on.
pub(super) fn last_where(
    bucket: &dyn Bucket,
    timeline: u64,
    (mut low, mut high): (u64, u64),
    holds: &dyn Fn(&End) -> bool,
) -> Result<Option<End>, Error> {
    let mut found = None;
    while low <= high {
        let middle = low + (high - low) / 2;
        let first = log_names(bucket, timeline, middle, 1)?.pop().filter(|(first, _)| *first <= high);
        match first.map(|(first, _)| log_header(bucket, timeline, first)) {
            Some(Ok(Header { end, .. })) if holds(&end) => (found, low) = (Some(end), end.index + 1),
            Some(Err(error)) if !error.is_damage() => return Err(error),
            _ => high = middle - 1,
        }
    }
    Ok(found)
}

pub(super) fn later(one: Moment, other: Moment) -> Moment {
    if other.index > one.index { other } else { one }
}
