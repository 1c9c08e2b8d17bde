//! Reads an archive: finds a moment in it, and rebuilds the store of that moment.
//!
//! ```text
//! choice   which timeline and entry a target means, or why the archive cannot vouch for it
//! draft    the disk on which that store is built
//! drill    hashes that store at a state of the running cluster
//! restore  makes a data directory or a snapshot file of that store
//! unnamed  temporary files that no kill leaves behind
//! verify   reads every object that a restore could need
//! ```

mod choice;
pub(crate) mod draft;
pub(crate) mod drill;
pub(crate) mod restore;
mod unnamed;
pub(crate) mod verify;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::archive::catalog::Plan;
use lockstep_core::member::archive::replay::{self, Base, Machine};
use lockstep_core::member::repair::{DOCTOR, with_doctor};
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::bucket::{self, Bucket};
use lockstep_core::ports::disk::Disk;
use lockstep_host::text::time;
use lockstep_proto::raftpb::Entry;

pub(crate) use self::choice::{QUIET_MS, contents, describe, newest_timeline, plan};
use super::directory::{self, STORE};
use super::file::{self, Snapshot, Watched, reason};
use super::replay::Replay;
use crate::offline::interrupt;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Refused(String),
    #[error("{}", advised(.0))]
    Bucket(#[from] bucket::Error),
    #[error(
        "{source}. The last revision that can be reached from before it is {revision}: restore that with \
         --to-revision; {DOCTOR}"
    )]
    Broken { source: bucket::Error, revision: i64 },
    #[error(transparent)]
    Directory(#[from] directory::Error),
    #[error(transparent)]
    Snapshot(#[from] file::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Replay(#[from] super::replay::Error),
}

/// Progress, for the caller to show.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    Downloading { bytes: u64, of: u64 },
    Loading { bytes: u64, of: u64 },
    Applying { entries: u64, of: u64 },
    Note(&'a str),
}

/// A store that applies the archive's log.
struct Following<'a>(&'a mut Replay);

/// A folder for temporary files, which is removed with them.
pub(crate) struct Scratch(pub PathBuf);

/// The store of a snapshot in the archive.
pub(crate) struct Rebuilding<'a> {
    bucket: &'a dyn Bucket,
    plan: &'a Plan,
    base: Base,
    replay: Replay,
}

impl Scratch {
    pub(crate) fn new(above: &Path) -> Result<Scratch, Error> {
        let path = above.join(format!(".lockstep-{}-{}", std::process::id(), time::unix_ms()));
        let created = std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700).create(&path);
        created.map_err(|error| failed("creating a folder in", above, &error))?;
        Ok(Scratch(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Rebuilds the store of a plan in temporary files in `above`, and passes it to `then`.
pub(crate) fn rebuild_temporarily<T>(
    bucket: &dyn Bucket,
    plan: &Plan,
    above: &Path,
    say: &mut dyn FnMut(Event<'_>),
    then: impl FnOnce(Replay) -> Result<T, Error>,
) -> Result<T, Error> {
    draft::with_temporary_draft(above, |disk| then(Rebuilding::load(bucket, plan, (disk, above), say)?.finish(say)?))
}

impl<'a> Rebuilding<'a> {
    /// Loads the newest snapshot of the plan that is intact into the store [`STORE`] of the disk at `root`.
    pub(crate) fn load(
        bucket: &'a dyn Bucket,
        plan: &'a Plan,
        (disk, root): (Arc<dyn Disk>, &Path),
        say: &mut dyn FnMut(Event<'_>),
    ) -> Result<Self, Error> {
        disk.create_dir_all("snap").map_err(|error| failed("creating a folder in", root, &error))?;
        let mut older = plan.snapshots.clone();
        let (base, snapshot) = loop {
            let snapshot = older.pop().expect("a plan has a snapshot");
            let opened = Base::open(bucket, plan.timeline, snapshot).map_err(Error::from);
            let downloaded = opened.and_then(|base| Ok((base, download(bucket, base, root, say)?)));
            match downloaded {
                Err(Error::Bucket(error)) if error.is_damage() && older.is_empty() => {
                    let text = format!(
                        "{error}. No older snapshot leads to this moment, so no revision up to it can be reached"
                    );
                    return Err(Error::Refused(with_doctor(text)));
                }
                Err(Error::Bucket(error)) if error.is_damage() => {
                    say(Event::Note(&format!("{error}; using an older snapshot")))
                }
                downloaded => break downloaded?,
            }
        };
        let of = snapshot.database_bytes();
        let mut report = |bytes| say(Event::Loading { bytes, of });
        store::load(&disk, STORE, Watched::new(&snapshot, &mut report), of, &mut Everything)?;
        drop(snapshot);
        let replay = Replay::open_written(disk, STORE)?;
        if replay.applier.applied() != base.snapshot.moment.index {
            let name = base.snapshot.name(plan.timeline.number);
            return Err(bucket::Error::damaged(&name, "its store is at another entry than its name says").into());
        }
        Ok(Rebuilding { bucket, plan, base, replay })
    }

    /// Applies the entries up to the plan's target.
    pub(crate) fn finish(self, say: &mut dyn FnMut(Event<'_>)) -> Result<Replay, Error> {
        let Rebuilding { bucket, plan, base, mut replay } = self;
        let (from, last) = (base.snapshot.moment.index, plan.last_index);
        let mut report = |index: u64| say(Event::Applying { entries: index.min(last) - from, of: last - from });
        match replay::apply(bucket, plan, base, &mut Following(&mut replay), &mut report) {
            Err(Error::Bucket(source)) if source.is_damage() => {
                return Err(Error::Broken { source, revision: replay.applier.view().rev() });
            }
            applied => applied?,
        }
        replay.follow(Vec::new())?;
        Ok(replay)
    }
}

impl Machine for Following<'_> {
    type Error = Error;

    fn revision(&self) -> i64 {
        self.0.applier.view().rev()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        interrupt::check().map_err(|error| Error::Refused(error.to_string()))?;
        Ok(self.0.follow(entries)?)
    }
}

fn download(bucket: &dyn Bucket, base: Base, folder: &Path, say: &mut dyn FnMut(Event<'_>)) -> Result<Snapshot, Error> {
    let unwritten = |error| failed("writing to", folder, &error);
    let mut file = unnamed::unnamed_file(folder).map_err(unwritten)?;
    let mut bytes = 0;
    for part in base.parts(bucket) {
        let (name, body) = part?;
        let body = body.ok_or_else(|| replay::encrypted(&name))?;
        file.write_all(&body).and(interrupt::check()).map_err(unwritten)?;
        bytes += body.len() as u64;
        say(Event::Downloading { bytes, of: base.bytes });
    }
    Snapshot::of_file(file, folder).map_err(unwritten)
}

fn advised(error: &bucket::Error) -> String {
    if error.is_damage() { with_doctor(error) } else { error.to_string() }
}

fn failed(doing: &str, path: &Path, error: &std::io::Error) -> Error {
    Error::Refused(format!("{doing} {}: {}", path.display(), reason(error)))
}
