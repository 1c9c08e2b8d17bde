//! `archive prune`: shows or removes what has expired. A leader prunes only its own timeline, so that no cluster can
//! remove the data of another one. The timelines from before a restore are removed here.

use lockstep_core::member::archive::catalog::Contents;
use lockstep_core::member::archive::format::Snapshot;
use lockstep_core::member::archive::retention;
use lockstep_core::ports::bucket::Listed;
use lockstep_host::golang::human_bytes;
use lockstep_host::text::time;

use crate::commands::confirm::{DRY_RUN, YES, confirm};
use crate::commands::snapshot::failed;
use crate::flags::{Kind, flag};
use crate::offline::archive;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf};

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

fn run(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let (named, is_all, retention_ms) =
        (super::timeline(flags), flags.bool("all"), flags.duration("retention") / 1_000_000);
    if is_all == (retention_ms > 0) || is_all && named.is_none() {
        return Err(Failure::new(code::BAD_ARGS, "archive prune needs either --retention, or --timeline with --all"));
    }
    let bucket = super::open(flags, super::url(flags, "prune")?)?;
    let all = archive::contents(&bucket, named).map_err(failed)?;
    let ends = all.iter().filter_map(|one| Some((one.stretches.last()?.to.unix_ms, one.timeline.number)));
    if let Some((_, newest)) = ends.max().filter(|(_, newest)| is_all && named == Some(*newest)) {
        return Err(failed(format!(
            "timeline {newest} has the newest write that can be restored, so its cluster may still run; it can be \
             removed once another timeline has a newer one"
        )));
    }
    let (mut stages, mut work) = (Stages::default(), Vec::new());
    for Contents { timeline, stretches, newest, .. } in
        all.iter().filter(|one| named.is_none_or(|named| one.timeline.number == named))
    {
        let snapshots: Vec<Snapshot> = stretches.iter().flat_map(|stretch| &stretch.snapshots).copied().collect();
        let expired = retention::expired(&snapshots, time::unix_ms(), retention_ms.max(0) as u64);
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
