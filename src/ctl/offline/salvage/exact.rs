//! Builds the newest state of which nothing is lost: a complete copy, with the entries that follow it without a gap.
//!
//! A copy must be of the [same history](super::kinship), and agree with the terms of the damaged log and the rows of
//! the damaged store.

use std::path::Path;

use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::archive::catalog::Target;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::bucket::Bucket;

use super::kinship::{self, other_history};
use super::{Damaged, Error, Request, State, Work, follow, merge};
use crate::offline::archive::{self, Event, Rebuilding};
use crate::offline::directory::STORE;
use crate::offline::file::{Snapshot, Watched};
use crate::offline::replay::Replay;

/// The directory's own data is preferred to a copy that leads no further.
pub(super) fn newest(damaged: &Damaged, request: &Request<'_>, work: &mut Work<'_>) -> Result<State, Error> {
    let log = &damaged.log;
    let intact = damaged.surveys.iter().find(|survey| survey.damage() == 0 && !survey.commit.is_searched);
    let mut reach = log.reach(intact.and_then(|survey| survey.commit.index()).unwrap_or(0));
    let mut best = None;
    let backup = request.backup.as_deref().map(|path| of_backup(path, work)).transpose()?;
    let archived = request.archive.map(|bucket| of_archive(bucket, request.timeline, damaged, work)).transpose()?;
    for copy in backup.into_iter().chain(archived) {
        let (mut copy, is_identified) = kinship::place(copy, damaged, work)?;
        let (name, view) = (copy.sources[0], copy.replay.applier.view());
        let (index, term, revision) = (view.consistent_index(), view.term(), view.rev());
        drop(view);
        if log.term(index).is_some_and(|own| own != term && term != 0) {
            return Err(other_history(name, &format!("the log has another entry {index}")));
        }
        let leads_further = log.reach(index) > reach;
        if leads_further {
            follow::until_gap(&mut copy, log, work)?;
        }
        // The store confirms the copy by a row that the log has added to it, or else by the copy's newest row.
        let is_confirmed = compare(&copy, name, damaged, index)? >= copy.replay.applier.view().rev().min(revision + 1);
        if leads_further {
            work.report.unproven_copy = (!is_identified && !is_confirmed).then_some(name);
            (reach, best) = (log.reach(index), Some(copy));
        }
    }
    if let Some(best) = best {
        return Ok(best);
    }
    let (scratch, disk) = work.scratch()?;
    let mut state = State { replay: Replay::open(disk, STORE)?, sources: Vec::new(), _scratch: scratch };
    if let Some(survey) = intact {
        state = merge::merge(survey, state, log, work)?;
    }
    follow::until_gap(&mut state, log, work)?;
    if intact.is_none() {
        compare(&state, "log", damaged, 0)?;
    }
    Ok(state)
}

fn of_backup(path: &Path, work: &mut Work<'_>) -> Result<State, Error> {
    let snapshot = Snapshot::open(path, "open")?;
    snapshot.verify(false)?;
    let ((scratch, disk), of) = (work.scratch()?, snapshot.database_bytes());
    let mut show = |bytes: u64| (work.show)("loading the backup", bytes, of);
    store::load(&disk, STORE, Watched::new(&snapshot, &mut show), of, &mut Everything)?;
    Ok(State { replay: Replay::open_written(disk, STORE)?, sources: vec!["backup"], _scratch: scratch })
}

/// The newest state of the archive, or the last one before a damaged object.
fn of_archive(bucket: &dyn Bucket, named: Option<u64>, damaged: &Damaged, work: &mut Work<'_>) -> Result<State, Error> {
    let mut all = archive::contents(bucket, named)?;
    work.seen = archive::restore::seen(&all);
    if let Some(id) = damaged.log.metadata.map(|owner| owner.cluster_id) {
        let timelines = archive::describe(&all);
        all.retain(|one| one.timeline.cluster_id == id && named.is_none_or(|named| named == one.timeline.number));
        if all.is_empty() {
            let text = format!("the archive is of another cluster: this directory is of {id:x}. It has:{timelines}");
            return Err(Error::Unusable(text));
        }
    }
    let mut target = Target::Newest;
    loop {
        let (scratch, disk) = work.scratch()?;
        let mut say = |event: Event<'_>| match event {
            Event::Downloading { bytes, of } => (work.show)("downloading", bytes, of),
            Event::Loading { bytes, of } => (work.show)("loading the archive", bytes, of),
            Event::Applying { entries, of } => (work.show)("applying the archive's log", entries, of),
            Event::Note(note) => work.report.notes.push(note.to_owned()),
        };
        let rebuilt = archive::plan(bucket, &all, named, target).and_then(|plan| {
            let chosen = all.iter().find(|one| one.timeline == plan.timeline);
            // A damaged last object has at least one more entry.
            work.archived_index = chosen.map_or(0, |one| one.newest.index + u64::from(one.damage.is_some()));
            Rebuilding::load(bucket, &plan, (disk, scratch.0.as_path()), &mut say)?.finish(&mut say)
        });
        match rebuilt {
            Err(archive::Error::Broken { source, revision }) if target == Target::Newest => {
                work.report.notes.push(format!("Warning: {source}. The archive is used up to revision {revision}."));
                target = Target::Revision(revision);
            }
            rebuilt => return Ok(State { replay: rebuilt?, sources: vec!["archive"], _scratch: scratch }),
        }
    }
}

/// Fails if the damaged store contradicts the state. Returns the highest revision that the state shares with a commit
/// at or after `index`.
fn compare(state: &State, name: &str, damaged: &Damaged, index: u64) -> Result<i64, Error> {
    let (view, mut highest) = (state.replay.applier.view(), 0);
    for survey in &damaged.surveys {
        let shared = survey.shared_with(&view)?.ok_or_else(|| other_history(name, "the store has other revisions"))?;
        if survey.commit.index() >= Some(index) {
            highest = highest.max(shared);
        }
    }
    Ok(highest)
}
