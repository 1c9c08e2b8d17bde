//! Finds how much of a cluster's log its archive can restore, and whether that is more than a survivor has.
//!
//! Names in the bucket are only claims. So snapshot and log are read before the archive is preferred to a survivor.

use std::cell::Cell;
use std::time::{Duration, Instant};

use lockstep_core::member::archive::catalog::{self, Contents, Stretch, Target};
use lockstep_core::member::archive::format::{Snapshot, Timeline};
use lockstep_core::member::archive::replay::Base;
use lockstep_core::member::moments::Moment;
use lockstep_core::member::remains::is_newer;
use lockstep_core::member::summary::Summary;
use lockstep_core::ports::bucket::Error;
use lockstep_host::archive::Archive;
use lockstep_host::text::time;

use crate::Failure;
use crate::commands::archive;
use crate::commands::snapshot::failed;
use crate::offline::Request;
use crate::offline::archive::QUIET_MS;
use crate::offline::archive::restore::{self, CheckLost, Restored};
use crate::offline::interrupt::Deferred;
use crate::progress::Stages;
use crate::survey::probe::{PAUSE, Page, hex};

/// How long the archive must stand still. A cluster that takes writes uploads twice a second by default.
const WATCH: Duration = Duration::from_secs(3);

pub(super) struct Archived {
    bucket: Archive,
    read_at: Instant,
    all: Vec<Contents>,
    /// The last entry that the archive knows of.
    pub known: Position,
    /// The last entry that can be restored, if the survivor lacks it.
    pub better: Option<Position>,
    /// The objects that could not be used.
    pub damage: Vec<Error>,
}

#[derive(Clone, Copy)]
pub(super) struct Position {
    pub timeline: u64,
    /// 0 if it is not known.
    pub term: u64,
    pub index: u64,
    pub moment: Moment,
}

impl Position {
    pub(super) fn last(&self) -> (u64, u64) {
        (self.term, self.index)
    }

    fn is_after(&self, survivor: &Page) -> bool {
        is_newer(self.last(), survivor.last())
    }
}

impl Archived {
    pub(super) fn read(bucket: Archive, survivor: &Page) -> Result<Archived, Failure> {
        let (mut all, mut damage) = (Vec::new(), Vec::new());
        for number in catalog::timelines(&bucket).map_err(unusable)? {
            all.extend(intact(Contents::read(&bucket, number), &mut damage)?);
        }
        let mut ours = timelines_of(&bucket, &all, survivor)?;
        ours.sort_by_key(|one| one.newest.unix_ms);
        let Some(newest) = ours.last() else {
            let cause = damage.last().map(|error| format!(" that can be read: {error}")).unwrap_or_default();
            return Err(unusable(format!("the archive has nothing of cluster {}{cause}", survivor.cluster_id)));
        };
        damage.extend(newest.damage.clone());
        refuse_successor(&all, newest)?;
        let (known, read_at) = (end(&bucket, newest)?, Instant::now());
        // A cluster that is built again with the same token and URLs has the same ID.
        if known.is_after(survivor)
            && known.moment.index >= survivor.last_index
            && known.moment.revision < survivor.revision
        {
            let name = survivor.name();
            return Err(unusable(format!(
                "the archive has another history than {name}: more entries, fewer revisions"
            )));
        }
        let mut better = None;
        for one in ours.iter().rev().filter(|_| known.is_after(survivor)) {
            // An older timeline stands in only if the newest one can be its continuation.
            let precedes = one.newest.index <= known.index && one.newest.revision <= known.moment.revision;
            if precedes && let Some(mut reached) = reach(&bucket, one, &mut damage)? {
                if (reached.timeline, reached.index) == (known.timeline, known.index) {
                    reached.term = reached.term.max(known.term);
                }
                better = Some(reached).filter(|reached| reached.is_after(survivor));
                break;
            }
        }
        Ok(Archived { bucket, read_at, all, known, better, damage })
    }

    /// The line of the plan about archived writes that the new cluster will lack, if there are any.
    pub(super) fn loss(&self, survivor: &Page) -> Option<String> {
        let (index, revision) = match self.better {
            Some(better) if better.index < self.known.index => (better.index, better.moment.revision),
            None if self.known.is_after(survivor) => (survivor.last_index, survivor.revision),
            _ => {
                let text = "Lost: any writes in the archive's last object, which is damaged, that no survivor has.\n";
                return self.timeline(self.known).damage.as_ref().map(|_| text.to_owned());
            }
        };
        let Position { index: last, moment, .. } = self.known;
        Some(format!(
            "Lost: the writes after revision {revision} (entry {index}). The archive knows of revision {} (entry \
             {last}), of {}, but cannot restore it.\n",
            moment.revision,
            time::show(moment.unix_ms)
        ))
    }

    /// Only a member with a quorum has new entries to archive.
    pub(super) fn has_grown(&self) -> Result<bool, Failure> {
        let mut stages = Stages::default();
        loop {
            let watched = self.read_at.elapsed();
            let has_grown = end(&self.bucket, self.timeline(self.known))?.index > self.known.index;
            if has_grown || watched >= WATCH {
                return Ok(has_grown);
            }
            stages.share("watching the archive", watched.as_secs(), WATCH.as_secs());
            std::thread::sleep(PAUSE);
        }
    }

    /// A warning if the cluster has gone on without the survivor, so recently that it may only be quiet.
    pub(super) fn doubt(&self, survivor: &Page) -> Option<String> {
        let age_ms = time::unix_ms().saturating_sub(self.known.moment.unix_ms);
        (self.known.is_after(survivor) && age_ms < QUIET_MS).then(|| {
            format!(
                "the silent members had a quorum without {} only {} s ago. If they are merely cut off, the archive \
                 grows within a minute",
                survivor.name(),
                age_ms / 1_000
            )
        })
    }

    pub(super) fn restore(
        &self,
        to: Position,
        request: &Request,
        check_lost: CheckLost<'_>,
    ) -> Result<(Restored, Summary), Failure> {
        let (_signals, mut stages) = (Deferred::begin(), Stages::default());
        let plan = self.timeline(to).plan(&self.bucket, Target::Index(to.index)).map_err(unusable)?;
        let plan = plan.ok_or_else(|| unusable(format!("the archive lacks entry {}", to.index)))?;
        let may_run = Cell::new(false);
        let check_lost = || check_lost().inspect_err(|_| may_run.set(true));
        let restored = restore::to_successor(&self.bucket, &plan, &self.all, request, &check_lost, &mut |event| {
            archive::show(&mut stages, event)
        });
        restored.map_err(|why| if may_run.get() { failed(why) } else { unusable(why) })
    }

    fn timeline(&self, of: Position) -> &Contents {
        self.all.iter().find(|one| one.timeline.number == of.timeline).expect("a position is in a timeline")
    }
}

/// The timelines of the survivor's history. A restore usually keeps the cluster ID, but the entries of two histories
/// cannot be compared. Fails if another history has written last, as when the survivor has missed a restore.
fn timelines_of<'a>(bucket: &Archive, all: &'a [Contents], survivor: &Page) -> Result<Vec<&'a Contents>, Failure> {
    let (mut ours, mut foreign) = (Vec::new(), Vec::new());
    for one in all.iter().filter(|one| hex(one.timeline.cluster_id) == survivor.cluster_id) {
        let history = intact(catalog::history(bucket, one.timeline.number, Some(one.newest.index)), &mut Vec::new())?;
        match history.flatten().zip(survivor.history()).filter(|(theirs, own)| theirs.differs(*own)) {
            None => ours.push(one),
            // Neither the survivor's predecessor nor a member that has started without its volume is a successor.
            Some((theirs, own)) if own.succeeds(theirs) || one.newest.revision <= 1 => {}
            Some(_) => foreign.push(one),
        }
    }
    let follows = |one: &Contents, own: &Contents| {
        one.timeline.number > own.timeline.number && one.newest.unix_ms > own.newest.unix_ms
    };
    let later = foreign.into_iter().rfind(|one| ours.iter().all(|own| follows(one, own)));
    let Some(Contents { timeline, newest, .. }) = later else { return Ok(ours) };
    Err(unusable(format!(
        "timeline {} of the archive, up to revision {}, of {}, has another history than {}, which has revision {}. \
         Either may have the data that you need: `archive list` shows the timelines, and `archive restore --timeline` \
         restores one",
        timeline.number,
        newest.revision,
        time::show(newest.unix_ms),
        survivor.name(),
        survivor.revision
    )))
}

/// Fails if a later cluster goes on from a state of this timeline. A second recovery would lack that cluster's writes.
fn refuse_successor(all: &[Contents], ours: &Contents) -> Result<(), Failure> {
    let begin_of = |one: &Contents| one.stretches.first().map_or(one.newest, Stretch::from);
    // A cluster that begins empty is no successor, unless this one is empty, too.
    let least_revision = begin_of(ours).revision.max(2).min(ours.newest.revision);
    let succeeds = |other: &&Contents| {
        let begin = begin_of(other);
        other.timeline.number > ours.timeline.number
            && begin.unix_ms > ours.newest.unix_ms
            && begin.revision >= least_revision
    };
    let Some(Contents { timeline, newest, .. }) = all.iter().rfind(succeeds) else { return Ok(()) };
    Err(unusable(format!(
        "this cluster seems to have been restored already: cluster {:x} goes on from it in timeline {}, up to \
         revision {}, of {}. Add members to that cluster, or if it is gone, use `archive restore --timeline`",
        timeline.cluster_id,
        timeline.number,
        newest.revision,
        time::show(newest.unix_ms)
    )))
}

fn end(bucket: &Archive, one: &Contents) -> Result<Position, Failure> {
    let index = one.stretches.last().map_or(0, |last| last.last_index).max(one.newest.index);
    let listed = Position { timeline: one.timeline.number, term: 0, index, moment: one.newest };
    Ok(match intact(catalog::tail(bucket, listed.timeline, Some(index)), &mut Vec::new())? {
        Some(tail) if tail.end.index >= index => Position { term: tail.end.term, index: tail.end.index, ..listed },
        _ => listed,
    })
}

/// How far the log leads from the newest snapshot that is intact.
fn reach(bucket: &Archive, one: &Contents, damage: &mut Vec<Error>) -> Result<Option<Position>, Failure> {
    let mut stages = Stages::default();
    for Stretch { snapshots, last_index, .. } in one.stretches.iter().rev() {
        for snapshot in snapshots.iter().rev() {
            let Some(base) = intact(complete(bucket, one.timeline, *snapshot), damage)? else { continue };
            let (mut chain, from, mut term) = (base.chain(bucket, *last_index), snapshot.moment.index, 0);
            while let Some(entries) = intact(chain.next(false), damage)?.flatten() {
                term = entries.last().map_or(term, |entry| entry.term());
                stages.share("checking the archive", chain.passed() - from, last_index - from);
            }
            let moment = std::cmp::max_by_key(chain.moment(), snapshot.moment, |moment| moment.index);
            let index = chain.passed().min(*last_index);
            return Ok(Some(Position { timeline: one.timeline.number, term, index, moment }));
        }
    }
    Ok(None)
}

fn complete(bucket: &Archive, timeline: Timeline, snapshot: Snapshot) -> Result<Base, Error> {
    let base = Base::open(bucket, timeline, snapshot)?;
    let (mut bytes, mut stages) = (0, Stages::default());
    for part in base.parts(bucket) {
        bytes += part?.1.map_or(0, |body| body.len() as u64);
        stages.share("checking a snapshot", bytes, base.bytes);
    }
    Ok(base)
}

/// `None` if an object is missing or damaged. A failed request says nothing about the archive, and is an error.
fn intact<T>(read: Result<T, Error>, damage: &mut Vec<Error>) -> Result<Option<T>, Failure> {
    match read {
        Err(error) if error.is_damage() => {
            damage.push(error);
            Ok(None)
        }
        read => read.map(Some).map_err(unusable),
    }
}

pub(super) fn unusable(why: impl std::fmt::Display) -> Failure {
    super::refused(format!("{why}. With an empty --archive-url=, a survivor is used"))
}
