//! Makes a data directory or a snapshot file of a moment in an archive.
//!
//! The ids of the new cluster depend on the restored state. So the old members are rejected, and members that were
//! restored to different moments reject each other, instead of forming a cluster with different data.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use lockstep_core::interop::store::{self, Export, For, Loaded};
use lockstep_core::member::archive::catalog::{self, Contents, Plan};
use lockstep_core::member::membership::Membership;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::summary::Summary;
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{self, Store};
use lockstep_core::ports::bucket::Bucket;
use lockstep_host::datadir::replaced::Replaced;

use super::draft::with_draft;
use super::{Error, Event, Rebuilding, failed, rebuild_temporarily};
use crate::offline::directory::{STORE, Unfinished};
use crate::offline::ending::Ending;
use crate::offline::salvage::ASIDE_DIR;
use crate::offline::{Request, alarms};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Restored {
    /// The last entry and the revision of the moment.
    pub index: u64,
    pub revision: i64,
    /// After `--bump-revision`.
    pub new_revision: i64,
}

/// Fails with the reason if the archived cluster may have a quorum.
pub(crate) type CheckLost<'a> = &'a dyn Fn() -> Result<(), String>;

/// The highest revision that the archive knows of.
pub(crate) fn seen(all: &[Contents]) -> i64 {
    all.iter().map(|one| one.newest.revision).max().unwrap_or(0)
}

/// The last revision of the plan's timeline.
fn last_revision(plan: &Plan, all: &[Contents]) -> i64 {
    all.iter().find(|one| one.timeline == plan.timeline).map_or(0, |one| one.newest.revision)
}

/// A bump must pass `used`, which is 0 if a skip is sure to follow.
fn bump(store: &mut Store, amount: i64, used: i64) -> Result<Restored, Error> {
    let (index, revision) = (store.consistent_index(), store.revision());
    let new_revision = revision.saturating_add(amount);
    if new_revision > revision {
        if new_revision <= used {
            return Err(Error::Refused(format!(
                "--bump-revision is too small: clients may have seen revisions up to {used}, which would be used again"
            )));
        }
        store.raise_revision(new_revision).map_err(store::Error::from)?;
    }
    Ok(Restored { index, revision, new_revision })
}

/// Checks the flags of the new member and its directory, before anything is downloaded. Files that a repair has put
/// aside may stay there.
pub(crate) fn check(request: &Request) -> Result<(), Error> {
    ending(request, "")?;
    Ok(Unfinished::check_beside(ASIDE_DIR, &request.data_dir, request.wal_dir.as_deref())?)
}

/// If this fails, everything that was created is removed.
pub(crate) fn to_directory(
    bucket: &dyn Bucket,
    plan: &Plan,
    all: &[Contents],
    request: &Request,
    say: &mut dyn FnMut(Event<'_>),
) -> Result<(Restored, Summary), Error> {
    make_directory(bucket, plan, all, request, None, say)
}

/// Like [`to_directory`], and the new cluster tells members of the archived one to stop. So the directory is kept
/// only if `check_lost` finds, at the end, that the archived cluster is still lost.
pub(crate) fn to_successor(
    bucket: &dyn Bucket,
    plan: &Plan,
    all: &[Contents],
    request: &Request,
    check_lost: CheckLost<'_>,
    say: &mut dyn FnMut(Event<'_>),
) -> Result<(Restored, Summary), Error> {
    make_directory(bucket, plan, all, request, Some(check_lost), say)
}

/// Writes a snapshot in etcd's format. The store is rebuilt in a temporary folder in `above`.
pub(crate) fn to_snapshot(
    bucket: &dyn Bucket,
    plan: &Plan,
    all: &[Contents],
    bump_revision: i64,
    (above, out): (&Path, impl Write),
    say: &mut dyn FnMut(Event<'_>),
) -> Result<Restored, Error> {
    let used = last_revision(plan, all);
    let change = |store: &mut Store| Ok::<_, Error>((bump(store, bump_revision, used)?, alarms::disarm(store)?));
    let ((restored, notes), (mut store, _backend)) =
        rebuild_temporarily(bucket, plan, above, say, |replay| replay.change(change))?;
    notes.iter().for_each(|note| say(Event::Note(note)));
    let view = store.publish(restored.index);
    assert_eq!(view.rev(), restored.new_revision);
    let mut out = Export::new(view, For::Restore)?.write(BufWriter::with_capacity(1 << 20, out))?;
    out.flush().map_err(store::Error::from)?;
    Ok(restored)
}

fn make_directory(
    bucket: &dyn Bucket,
    plan: &Plan,
    all: &[Contents],
    request: &Request,
    check_lost: Option<CheckLost<'_>>,
    say: &mut dyn FnMut(Event<'_>),
) -> Result<(Restored, Summary), Error> {
    let history = || match catalog::history(bucket, plan.timeline.number, Some(plan.last_index)) {
        Err(error) if error.is_damage() => Ok(History::default()),
        read => read.map(Option::unwrap_or_default),
    };
    let replaced = check_lost.map(|_| history()).transpose()?;
    let unfinished = Unfinished::begin(&request.data_dir, request.wal_dir.as_deref())?;
    let new_cluster = |store: &mut Store| {
        let used = if request.keep_revision { last_revision(plan, all) } else { 0 };
        let (restored, notes) = (bump(store, request.bump_revision, used)?, alarms::disarm(store)?);
        // The previous release computes the same state, so that members which it restores agree.
        let disarmed = if notes.is_empty() { "" } else { "/disarmed" };
        let state = format!("/{:x}/{}/{}{disarmed}", plan.timeline.id, restored.index, restored.new_revision);
        let mut ending = ending(request, &state)?;
        // The index goes on, so that the store can stay where it is.
        ending.start.index = ending.start.index.max(restored.index + 1);
        let former = Membership::load(store).map_err(store::Error::from)?;
        let skip = request.plan(restored.revision, seen(all));
        store::revise(store, &Loaded::default(), &mut ending.keep(0, skip))?;
        if let Some(history) = replaced {
            // An etcd tells no history. The former cluster may have replaced others.
            let marks = [History::default(), history].map(|history| history.mark(plan.timeline.cluster_id));
            for id in marks.into_iter().chain(former.removed()) {
                store.bucket_put(mvcc::Bucket::MembersRemoved, format!("{id:x}").as_bytes(), b"removed");
            }
            let (root, peer_urls) = (unfinished.root(), former.members().flat_map(|it| it.peer_urls.clone()).collect());
            let note = Replaced { mark: history.mark(plan.timeline.cluster_id), peer_urls };
            note.write(&root).map_err(|error| failed("noting the old members in", &root, &error))?;
        }
        store.set_consistent_index(ending.start.index, ending.start.term);
        ending.write_log(&unfinished)?;
        Ok::<_, Error>((restored, ending.summary(restored.revision, restored.new_revision, skip), notes))
    };
    let root = unfinished.root();
    let (restored, summary, notes) = with_draft(&root, |disk| {
        Ok(Rebuilding::load(bucket, plan, (disk, &root), say)?.finish(say)?.change(new_cluster)?.0)
    })?;
    let store = root.join(STORE);
    File::open(&store).and_then(|file| file.sync_all()).map_err(|error| failed("syncing", &store, &error))?;
    check_lost.map_or(Ok(()), |check| check()).map_err(Error::Refused)?;
    unfinished.finish()?;
    notes.iter().for_each(|note| say(Event::Note(note)));
    Ok((restored, Summary { stops_old_members: check_lost.is_some(), ..summary }))
}

fn ending(request: &Request, state: &str) -> Result<Ending, Error> {
    Ending::of(request, state).map_err(Error::Refused)
}
