//! `archive prune`: shows or removes what has expired. A leader prunes only its own timeline, so that no cluster can
//! remove the data of another one. The timelines from before a restore are removed here.
//!
//! Nothing is removed before the snapshot that takes its place has been read.

use lockstep_core::member::archive::catalog::Contents;
use lockstep_core::member::archive::format::{Snapshot, Timeline};
use lockstep_core::member::archive::replay::Base;
use lockstep_core::member::archive::retention::{self, Expired};
use lockstep_core::ports::bucket::{Bucket, Error, Listed};
use lockstep_host::golang::human_bytes;
use lockstep_host::text::time;

use crate::commands::confirm::{DRY_RUN, YES, confirm};
use crate::commands::snapshot::failed;
use crate::flags::{Kind, flag};
use crate::offline::archive;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(super) const COMMAND: Command = Command {
    flags: &[
        flag(
            "retention",
            Kind::Duration,
            "0s",
            "keep every moment of this time, and the newest snapshot of each timeline",
        ),
        flag("all", Kind::Bool, "false", "remove the timeline of --timeline entirely"),
        DRY_RUN,
        YES,
    ],
    ..leaf("prune", "<URL> --retention {age} | --timeline {number} --all", "Removes old data", Action::Run(run))
};

/// A running cluster adds an entry every minute. If the archive's newest time is older than this, the cluster is down
/// or this machine's clock is ahead, and neither may empty the archive.
const MOST_AHEAD_MS: u64 = 3_600_000;

fn run(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let (named, is_all, retention_ms) =
        (super::timeline(flags), flags.bool("all"), flags.duration("retention") / 1_000_000);
    if is_all == (retention_ms > 0) || is_all && named.is_none() {
        return Err(Failure::new(code::BAD_ARGS, "archive prune needs either --retention, or --timeline with --all"));
    }
    let bucket = super::open(flags, super::url(flags, "prune")?)?;
    let all = archive::contents(&bucket, named).map_err(failed)?;
    let (mut stages, mut work) = (Stages::default(), Vec::new());
    if let Some(named) = named.filter(|_| is_all) {
        check_successor(&bucket, &all, named, &mut stages)?;
    }
    let (clock_ms, newest_ms) = (time::unix_ms(), all.iter().map(|one| one.newest.unix_ms).max().unwrap_or(0));
    let now_ms = clock_ms.min(newest_ms + MOST_AHEAD_MS);
    if now_ms < clock_ms && !is_all {
        say_error(&format!("Ages count from {}, an hour after the archive's newest entry.", time::show(now_ms)));
    }
    for Contents { timeline, stretches, newest, .. } in
        all.iter().filter(|one| named.is_none_or(|named| one.timeline.number == named))
    {
        let snapshots: Vec<Snapshot> = stretches.iter().flat_map(|stretch| &stretch.snapshots).copied().collect();
        let expired = retention::expired(&snapshots, now_ms, retention_ms.max(0) as u64);
        let expired = verified(&bucket, *timeline, expired, &snapshots, &mut stages).map_err(failed)?;
        let what = match &expired {
            _ if is_all => format!(
                "everything of cluster {:x}, last written at {}",
                timeline.cluster_id,
                time::show(newest.unix_ms)
            ),
            Some(expired) => {
                let moment = expired.kept.moment;
                format!("all before revision {} of {}", moment.revision, time::show(moment.unix_ms))
            }
            None => continue,
        };
        let (mut objects, mut bytes) = (0, 0);
        let mut count = |page: &[Listed]| {
            (objects, bytes) = (objects + page.len() as u64, bytes + page.iter().map(|one| one.bytes).sum::<u64>());
            stages.count("objects found", objects);
            Ok(())
        };
        retention::visit(&bucket, timeline.number, expired.as_ref(), &mut count).map_err(failed)?;
        stages.clear();
        emit(format!("timeline {}: {what}; {objects} objects, {}\n", timeline.number, human_bytes(bytes)).as_bytes());
        work.push((timeline.number, expired, objects));
    }
    if work.is_empty() {
        emit(b"Nothing has expired.\n");
        return Ok(());
    }
    if !confirm(flags, "Remove this?")? {
        return Ok(());
    }
    let (mut done, total) = (0, work.iter().map(|(.., objects)| objects).sum());
    for (timeline, expired, _) in work {
        let mut delete = |page: &[Listed]| {
            done += page.len() as u64;
            stages.share("removing", done, total);
            retention::delete(&bucket, page)
        };
        retention::visit(&bucket, timeline, expired.as_ref(), &mut delete).map_err(failed)?;
    }
    drop(stages);
    emit(format!("Removed {done} objects.\n").as_bytes());
    Ok(())
}

/// A whole timeline goes only if another one has a newer state, and the chain of that state is intact.
fn check_successor(bucket: &dyn Bucket, all: &[Contents], named: u64, stages: &mut Stages) -> Result<(), Failure> {
    let ends = all.iter().filter_map(|one| Some((one.timeline, one.stretches.last()?)));
    let Some((timeline, stretch)) = ends.max_by_key(|(_, stretch)| stretch.to.unix_ms) else { return Ok(()) };
    if timeline.number == named {
        return Err(failed(format!(
            "timeline {named} has the newest write that can be restored, so its cluster may still run; it can be \
             removed once another timeline has a newer one"
        )));
    }
    if timeline.number < named && stretch.to.unix_ms > time::unix_ms() {
        return Err(failed(format!(
            "the cluster of timeline {named} may still run: timeline {} only seems newer, as it ends in the future",
            timeline.number
        )));
    }
    let snapshot = *stretch.snapshots.last().expect("a stretch has a snapshot");
    read_chain(bucket, timeline, snapshot, stretch.last_index, stages).map_err(|error| {
        failed(format!("timeline {named} is kept until timeline {} can be restored: {error}", timeline.number))
    })
}

/// Keeps older snapshots until the oldest that stays is intact.
fn verified(
    bucket: &dyn Bucket,
    timeline: Timeline,
    mut expired: Option<Expired>,
    snapshots: &[Snapshot],
    stages: &mut Stages,
) -> Result<Option<Expired>, Error> {
    while let Some(Expired { kept, snapshots: older, .. }) = &expired {
        match read_chain(bucket, timeline, *kept, 0, stages) {
            Err(error) if error.is_damage() => {
                stages.clear();
                say_error(&format!("Warning: {error}; the snapshot before it is kept."));
                expired = Expired::before(snapshots, older.len() - 1);
            }
            read => return read.map(|()| expired),
        }
    }
    Ok(None)
}

fn read_chain(
    bucket: &dyn Bucket,
    timeline: Timeline,
    snapshot: Snapshot,
    last_index: u64,
    stages: &mut Stages,
) -> Result<(), Error> {
    let base = Base::open(bucket, timeline, snapshot)?;
    let mut chain = base.chain(bucket, last_index);
    let log = std::iter::from_fn(|| chain.next(false).transpose()).map(|object| object.map(drop));
    let objects = base.parts(bucket).map(|part| part.map(drop)).chain(log);
    (1..).zip(objects).try_for_each(|(count, object)| object.map(|()| stages.count("objects verified", count)))
}
