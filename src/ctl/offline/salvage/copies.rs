//! Loads a backup or the archive into a temporary store.

use std::path::Path;

use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::archive::catalog::Target;
use lockstep_core::member::replay::Replay;
use lockstep_core::member::salvage::{Damaged, STORE, State};
use lockstep_core::ports::bucket::Bucket;

use super::{Error, Folders};
use crate::offline::archive::{self, Event, Rebuilding};
use crate::offline::file::{Snapshot, Watched};

/// The highest revision and the last entry that the archive knows of, even if it cannot restore them.
#[derive(Clone, Copy, Default)]
pub(super) struct Known {
    pub revision: i64,
    pub index: u64,
}

pub(super) fn of_backup(path: &Path, folders: &mut Folders<'_>) -> Result<State, Error> {
    let snapshot = Snapshot::open(path, "open")?;
    snapshot.verify(false)?;
    let ((scratch, disk), of) = (folders.make()?, snapshot.database_bytes());
    let mut show = |bytes: u64| (folders.show)("loading the backup", bytes, of);
    store::load(&disk, STORE, Watched::new(&snapshot, &mut show), of, &mut Everything)?;
    snapshot.check_unchanged()?;
    Ok(State { replay: Replay::open_written(disk, STORE)?, sources: vec!["backup"], _folder: Box::new(scratch) })
}

/// The newest state of the archive, or the last one before a damaged object or a gap.
pub(super) fn of_archive(
    bucket: &dyn Bucket,
    named: Option<u64>,
    damaged: &Damaged,
    folders: &mut Folders<'_>,
    notes: &mut Vec<String>,
) -> Result<(State, Known), Error> {
    let mut all = archive::contents(bucket, named)?;
    let revision = archive::restore::seen(&all);
    if let Some(id) = damaged.log.metadata.map(|owner| owner.cluster_id) {
        let timelines = archive::describe(&all);
        all.retain(|one| one.timeline.cluster_id == id && named.is_none_or(|named| named == one.timeline.number));
        if all.is_empty() {
            let text = format!("the archive is of another cluster: this directory is of {id:x}. It has:{timelines}");
            return Err(Error::Unusable(text));
        }
    }
    let chosen = archive::newest_timeline(bucket, &all, named)?;
    // A damaged last object has at least one more entry.
    let known = Known { revision, index: chosen.newest.index + u64::from(chosen.damage.is_some()) };
    let intact_end = chosen.stretches.last().filter(|_| chosen.damage.is_none());
    let mut target = intact_end.map_or(Target::Newest, |last| Target::Index(last.last_index));
    loop {
        let (scratch, disk) = folders.make()?;
        let mut say = |event: Event<'_>| match event {
            Event::Downloading { bytes, of } => (folders.show)("downloading", bytes, of),
            Event::Loading { bytes, of } => (folders.show)("loading the archive", bytes, of),
            Event::Applying { entries, of } => (folders.show)("applying the archive's log", entries, of),
            Event::Note(note) => notes.push(note.to_owned()),
        };
        let rebuilt = archive::plan(bucket, &all, Some(chosen.timeline.number), target)
            .and_then(|plan| Rebuilding::load(bucket, &plan, (disk, scratch.0.as_path()), &mut say)?.finish(&mut say));
        match rebuilt {
            Err(archive::Error::Broken { source, revision }) if !matches!(target, Target::Revision(_)) => {
                notes.push(format!("Warning: {source}. The archive is used up to revision {revision}."));
                target = Target::Revision(revision);
            }
            rebuilt => {
                return Ok((State { replay: rebuilt?, sources: vec!["archive"], _folder: Box::new(scratch) }, known));
            }
        }
    }
}
