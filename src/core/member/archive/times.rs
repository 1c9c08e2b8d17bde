//! Which entry was the last at a given time, if the archive can tell.
//!
//! That needs two facts: one entry was applied by this time, and the next write came after it. The lack of a record
//! proves nothing, and neither does the time of an entry that its archiver has inherited from an earlier leader: that
//! member may have applied the entry much later, for example after a restart.
//!
//! Times are those of the leaders' clocks. Where a clock goes back, the writer records a [`ClockStep`]. Between two
//! steps lies a *run* of ascending times, which can be bisected.
//!
//! # Refused times
//!
//! A restore refuses times that the archive cannot map to a state with certainty:
//!
//! * An entry from a term before `writer_term` may have been applied late, for example after a restart. Its time is
//!   only an upper bound, so the times between the previous entry and this one are refused.
//! * If the clock goes back by up to a second, the archive's time stands still. A larger step is recorded in a `clock`
//!   object, and times that occurred twice are refused.
//! * The clock may jump forward and back: entries are dated 10:00:00, then a month later, then 10:00:05. Those five
//!   seconds are refused, and the month after them can be restored as usual. If such a jump is shorter than two
//!   minutes, all the times that it spans are refused.
//! * A longer pause, such as a downtime, is refused if the clock later goes back into it: it may have been a jump.
//!
//! Only entries show a step. The times between the last entry and a step back therefore count as their second
//! occurrence. A snapshot stands for no time that the log objects before it have passed, and for none at all if it is
//! dated more than a second before them.

use std::ops::{Range, RangeInclusive};

use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::Entry;
use prost::Message;

use super::catalog::{self, Contents, Stretch};
use super::format::{self, ClockStep, End, Header, Kind, Segment, Snapshot, Writer};
use super::interface::heartbeat_request;
use super::replay;
use crate::member::moments::Moment;
use crate::ports::bucket::{Bucket, Error};

/// If a clock goes back by no more than this, the archive's time stands still instead.
const SKEW_MS: u64 = 1_000;
/// If the times of two neighbouring entries are so far apart, and a step undoes that, the clock has jumped there.
/// Heartbeats come more often.
const JUMP_MS: u64 = 120_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Located {
    /// The entries up to this index had been applied, and no later write.
    At(u64),
    /// This moment had been reached, but the time of the next write is not known.
    After(Moment),
    /// The clock has shown this time twice: after the first of these moments, and after the second.
    Twice(Moment, Moment),
    Outside,
}

struct Run<'a> {
    stretch: &'a Stretch,
    /// `None` at the beginning of the stretch.
    step: Option<ClockStep>,
    last_index: u64,
    last_ms: u64,
}

/// Two neighbouring moments, between which the time lies.
struct Pause {
    before: Moment,
    until_ms: u64,
    /// The next write may have been earlier than `until_ms`.
    is_inherited: bool,
}

pub fn locate(bucket: &dyn Bucket, contents: &Contents, unix_ms: u64) -> Result<Located, Error> {
    let (timeline, mut steps) = (contents.timeline.number, Vec::new());
    let folder = format::clock_folder(timeline);
    catalog::for_each(bucket, &folder, "", &mut |object| steps.extend(ClockStep::parse(timeline, &object.name)))?;
    steps.sort_by_key(|step| (step.first, step.to_ms));
    steps.dedup_by_key(|step| step.first);
    let runs: Vec<Run> = contents.stretches.iter().flat_map(|stretch| runs(stretch, &steps)).collect();
    let mut pauses = Vec::new();
    for run in runs.iter().filter(|run| (run.first_ms()..=run.last_ms).contains(&unix_ms)) {
        pauses.extend(run.pause_at(bucket, timeline, unix_ms)?);
    }
    pauses.dedup_by_key(|pause| pause.before.index);
    if pauses.iter().any(|pause| pause.undone_by(&runs, |_| JUMP_MS).is_none()) {
        pauses.retain(|pause| pause.undone_by(&runs, |_| JUMP_MS).is_none());
    }
    // A shorter jump looks like a quiet time. So it is not ignored, but it does not vouch for a time either.
    // Nor does a long jump into which the clock returns: a new leader may have missed how far it went back.
    if let [only] = &pauses[..]
        && let is_long = only.until_ms.saturating_sub(only.before.unix_ms) > JUMP_MS
        && let later = &runs[runs.partition_point(|run| run.last_index <= only.before.index)..]
        && let Some(run) = only
            .undone_by(&runs, |step_ms| JUMP_MS.min(step_ms / 2))
            .or(only.undone_by(later, |_| 0).filter(|_| is_long))
    {
        let last = (run.stretch.snapshots[0].log_from, run.last_index);
        let before_step = catalog::last_where(bucket, timeline, last, &|_| true)?.map(|end| end.moment);
        return Ok(Located::After(before_step.filter(|it| it.index < only.before.index).unwrap_or(only.before)));
    }
    Ok(match &pauses[..] {
        [] => Located::Outside,
        [only] if only.is_inherited && !mutation!(InheritedTimesTrusted) => Located::After(only.before),
        [only] => Located::At(only.before.index),
        [first, .., last] => Located::Twice(first.before, last.before),
    })
}

/// The moments for the log object after `end`: those up to the next step of the clock. Also returns the step with which
/// they begin.
pub(super) fn ascending(end: End, moments: &[Moment]) -> (Option<ClockStep>, Vec<Moment>) {
    let (first, from_ms) = (end.index + 1, end.moment.unix_ms);
    let to_ms = moments.first().map(|moment| moment.unix_ms).filter(|to_ms| to_ms + SKEW_MS < from_ms);
    let run = moments.iter().scan(to_ms.unwrap_or(from_ms), |latest_ms, moment| {
        *latest_ms = moment.unix_ms.max(*latest_ms);
        (moment.unix_ms + SKEW_MS >= *latest_ms).then_some(Moment { unix_ms: *latest_ms, ..*moment })
    });
    (to_ms.map(|to_ms| ClockStep { first, from_ms, to_ms }), run.collect())
}

fn runs<'a>(stretch: &'a Stretch, steps: &[ClockStep]) -> Vec<Run<'a>> {
    let (mut runs, mut step) = (Vec::new(), None);
    for next in steps.iter().filter(|step| (stretch.from().index + 1..=stretch.last_index).contains(&step.first)) {
        runs.push(Run { stretch, step: step.replace(*next), last_index: next.first - 1, last_ms: next.from_ms });
    }
    runs.push(Run { stretch, step, last_index: stretch.last_index, last_ms: stretch.to.unix_ms });
    runs
}

impl Run<'_> {
    fn first_ms(&self) -> u64 {
        self.step.map_or(self.stretch.from().unix_ms, |step| step.to_ms)
    }

    /// The last snapshot up to this time. A leader whose clock has gone back may crash before its log records the step,
    /// so a snapshot does not count if it, or this time, is dated before the log that precedes the snapshot.
    fn base(
        &self,
        bucket: &dyn Bucket,
        timeline: u64,
        indexes: &RangeInclusive<u64>,
        unix_ms: u64,
    ) -> Result<Option<Snapshot>, Error> {
        let snapshots = self.stretch.snapshots.iter().filter(|snapshot| indexes.contains(&snapshot.moment.index));
        let first = self.stretch.snapshots[0].log_from.max(*indexes.start());
        for snapshot in Vec::from_iter(snapshots.take_while(|it| it.moment.unix_ms <= unix_ms)).into_iter().rev() {
            let before = catalog::last_where(bucket, timeline, (first, snapshot.log_from - 1), &|_| true)?;
            if before.is_none_or(|end| end.moment.unix_ms <= unix_ms.min(snapshot.moment.unix_ms + SKEW_MS)) {
                return Ok(Some(*snapshot));
            }
        }
        Ok(None)
    }

    /// `None` if the run begins after this time. The writer of a step may have failed to store the log object.
    fn pause_at(&self, bucket: &dyn Bucket, timeline: u64, unix_ms: u64) -> Result<Option<Pause>, Error> {
        let indexes = self.step.map_or(0, |step| step.first)..=self.last_index;
        let base = self.base(bucket, timeline, &indexes, unix_ms)?;
        let low = base.map_or(*indexes.start(), |base| base.log_from);
        let last_where =
            |holds: &dyn Fn(&End) -> bool| catalog::last_where(bucket, timeline, (low, self.last_index), holds);
        let first_after = |end: Option<End>| end.map_or(low, |end| end.index + 1);

        let base_index = base.map_or(0, |base| base.moment.index);
        let passed = last_where(&|end| end.index <= base_index || end.moment.unix_ms <= unix_ms)?;
        let known = base.map(|base| base.moment).into_iter().chain(passed.map(|end| end.moment)).reduce(catalog::later);
        let first = first_after(passed);
        if first.max(base_index + 1) > self.last_index {
            let is_inherited = known.is_some_and(|before| before.unix_ms < unix_ms);
            return Ok(known.map(|before| Pause { before, until_ms: unix_ms, is_inherited }));
        }
        let (mut segment, writer_term) = read(bucket, timeline, first)?;
        let (earlier, later) = segment.moments.split_at(segment.moments.partition_point(|it| it.unix_ms <= unix_ms));
        let Some(before) = known.into_iter().chain(earlier.last().copied()).reduce(catalog::later) else {
            return Ok(None);
        };
        let until_ms = later.first().map_or(self.last_ms, |moment| moment.unix_ms);
        // The entries of one moment can fill several objects. Their time is that of the last object's writer.
        let mut earliest = first;
        let is_gap = segment.entries.is_empty();
        if before.index + 1 < first && !is_gap {
            earliest = first_after(last_where(&|end| end.index <= before.index)?);
            (segment, _) = read(bucket, timeline, earliest)?;
        }
        let next = segment.entries.iter().find(|entry| entry.index() > before.index && may_write(entry));
        let is_inherited = match next.or(segment.entries.last()).map(Entry::term) {
            Some(term) => term < writer_term || has_later_writer(bucket, timeline, earliest..first, term)?,
            None => true,
        };
        Ok(Some(Pause { before, until_ms, is_inherited }))
    }
}

impl Pause {
    /// The run after which the clock goes back over a part of this pause. `least_ms` gets the size of that step, and
    /// returns the size of the part.
    fn undone_by<'a>(&self, runs: &'a [Run<'a>], least_ms: fn(u64) -> u64) -> Option<&'a Run<'a>> {
        let pair = runs.windows(2).find(|pair| {
            let (from_ms, to_ms) = (pair[0].last_ms, pair[1].first_ms());
            let part_ms = self.until_ms.min(from_ms).saturating_sub(self.before.unix_ms.max(to_ms));
            to_ms < from_ms && part_ms > least_ms(from_ms - to_ms)
        });
        pair.map(|pair| &pair[0])
    }
}

/// The body of a log object, and the term that its writer led.
fn read(bucket: &dyn Bucket, timeline: u64, first: u64) -> Result<(Segment, u64), Error> {
    let name = format::log_name(timeline, first);
    let object = bucket.get(&name)?;
    let Header { kind, end } = Header::of_log(timeline, first, &object.header)?;
    let segment = match (kind, object.body) {
        (Kind::Gap { .. }, _) => Segment::default(),
        (_, None) => return Err(replay::encrypted(&name)),
        (_, Some(body)) => Segment::decode(first, body).map_err(|why| Error::damaged(&name, why))?,
    };
    Ok((segment, Writer::of(&object.header).writer_term.unwrap_or(end.term)))
}

/// Whether a leader after `term` has written one of these log objects. A deposed leader can continue its successor's
/// objects, which lack the moments that only the deposed leader knew.
fn has_later_writer(bucket: &dyn Bucket, timeline: u64, mut names: Range<u64>, term: u64) -> Result<bool, Error> {
    while !names.is_empty() {
        let header = bucket.header(&format::log_name(timeline, names.start))?;
        if Writer::of(&header).writer_term > Some(term) {
            return Ok(true);
        }
        names.start = Header::of_log(timeline, names.start, &header)?.end.index + 1;
    }
    Ok(false)
}

fn may_write(entry: &Entry) -> bool {
    let is_heartbeat = |request| InternalRaftRequest { header: None, ..request } == heartbeat_request();
    !entry.data().is_empty() && !InternalRaftRequest::decode(entry.data()).is_ok_and(is_heartbeat)
}
