//! `archive restore`: a data directory or a snapshot file of any moment in the archive.

use std::path::Path;

use lockstep_core::member::archive::catalog::Target;
use lockstep_core::member::skip::unused_revision;
use lockstep_host::text::time;

use super::if_needed::{ACCEPT_LOSS, Leftovers, why_needless};
use super::{TO_INDEX, TO_REVISION, TO_TIME};
use crate::client::Settings;
use crate::commands::snapshot::{self, bump, failed, path_of};
use crate::flags::{Flag, Kind, flag};
use crate::offline::Request;
use crate::offline::archive::restore::{self, Restored};
use crate::offline::archive::{self, Event};
use crate::offline::interrupt::Deferred;
use crate::output::Output;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(super) const COMMAND: Command = Command {
    flags: FLAGS,
    long: "Restores the newest state, unless a --to-… flag names another. The new cluster skips all revisions that
clients can have seen, so that they list again.
",
    ..leaf("restore", "<URL> [options]", "Restores a moment to a data directory or a snapshot file", Action::Run(run))
};

const FLAGS: &[Flag] = &[
    TO_REVISION,
    TO_TIME,
    TO_INDEX,
    snapshot::KEEP_REVISION,
    flag("again", Kind::Bool, "false", "no effect: each restore passes the revisions of earlier ones"),
    flag("output", Kind::Text, "", "write this snapshot file instead of a data directory"),
    flag("if-needed", Kind::Bool, "false", "do nothing if --data-dir or one of --endpoints has a member"),
    flag("wait", Kind::Duration, "20s", "with --if-needed, how long to wait for members that are starting"),
    ACCEPT_LOSS,
    snapshot::DATA_DIR,
    snapshot::WAL_DIR,
    snapshot::INITIAL_CLUSTER,
    snapshot::TOKEN,
    snapshot::PEER_URLS,
    snapshot::NAME,
    snapshot::BUMP_REVISION,
    snapshot::MARK_COMPACTED,
    flag("skip-hash-check", Kind::Bool, "false", "accepted for scripts of `snapshot restore`, no effect"),
    snapshot::MAP_SIZE,
];
const OF_A_MEMBER: [&str; 7] = [
    "if-needed",
    "data-dir",
    "wal-dir",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "name",
];

fn run(context: &mut Context) -> Result<(), Failure> {
    let settings = context.flags.bool("if-needed").then(|| Settings::read(context)).transpose()?;
    let flags = &context.flags;
    let refuse = |text: String| Err(Failure::new(code::BAD_ARGS, text));
    let (url, target, bump) = (super::url(flags, "restore")?, super::target(flags)?, bump(flags)?);
    let file = flags.changed("output").then(|| path_of(flags.bytes("output")));
    if let Some(name) = OF_A_MEMBER.iter().find(|name| file.is_some() && flags.changed(name)) {
        return refuse(format!("--{name} is for a data directory, and --output writes a snapshot file"));
    }
    if let Some(path) = file.as_ref().filter(|path| path.symlink_metadata().is_ok_and(|found| found.is_file())) {
        return Err(failed(format!("--output {} exists: remove it, or name another file", path.display())));
    }
    let keep_revision = flags.bool("keep-revision");
    let request = Request { bump_revision: bump, keep_revision, ..snapshot::member_request(flags, url) };
    if let Some(why) = settings.map(|settings| why_needless(flags, &settings, &request)).transpose()?.flatten() {
        emit(format!("Nothing to restore: {why}.\n").as_bytes());
        return Ok(());
    }
    let leftovers = flags.bool("if-needed").then(|| Leftovers::move_away(&request)).transpose()?;
    if file.is_none() {
        restore::check(&request).map_err(failed)?;
    }
    let (bucket, named) = (super::open(flags, url)?, super::timeline(flags));
    let all = archive::contents(&bucket, named).map_err(failed)?;
    let plan = archive::plan(&bucket, &all, named, target).map_err(failed)?;
    let _signals = Deferred::begin();
    let mut stages = Stages::default();
    let mut show = |event: Event<'_>| super::show(&mut stages, event);
    let mut say: fn(&str) = |text| emit(format!("{text}\n").as_bytes());
    let (Restored { index, revision, new_revision }, summary) = match &file {
        None => {
            let (restored, summary) =
                restore::to_directory(&bucket, &plan, &all, &request, &mut show).map_err(failed)?;
            (restored, Some(summary))
        }
        Some(path) => {
            let output = Output::create(path).map_err(failed)?;
            let beside = output.part().map(|part| part.parent().filter(|it| !it.as_os_str().is_empty()));
            let above = beside.map_or_else(std::env::temp_dir, |folder| folder.unwrap_or(Path::new(".")).to_owned());
            let restored =
                restore::to_snapshot(&bucket, &plan, &all, bump, (&above, output.file()), &mut show).map_err(failed)?;
            say = output.info_printer();
            output.finish().map_err(failed)?;
            (restored, None)
        }
    };
    drop(stages);
    leftovers.into_iter().for_each(Leftovers::discard);
    let (timeline, place) = (plan.timeline.number, file.as_ref().unwrap_or(&request.data_dir).display());
    say(&format!("Restored revision {revision} of timeline {timeline} to {place}."));
    if let Target::Time { unix_ms } = target {
        say(&format!("This is the state at {}.", time::show(unix_ms)));
    }
    let newest =
        all.iter().find(|one| one.timeline == plan.timeline).and_then(|one| Some((one.stretches.last()?, one.newest)));
    if let Some((last, newest)) =
        newest.filter(|(last, _)| index >= last.to.index && !matches!(target, Target::Index(_)))
    {
        say(&format!("This is the newest state in the archive; it was written at {}.", time::show(last.to.unix_ms)));
        if newest.index > last.last_index {
            say(&format!("The cluster had reached revision {}, but a gap lies before that.", newest.revision));
        }
    }
    if file.is_some() && bump == 0 && !keep_revision {
        let amount = unused_revision(restore::seen(&all), time::unix_ms()) - revision;
        say_error(&format!(
            "Lockstep skips the revisions that clients can have seen when it starts on this file. For etcd, restore \
             the file with --bump-revision {amount} --mark-compacted."
        ));
    }
    let mut same = format!("--timeline {timeline} --to-index {index}");
    if keep_revision {
        same += " --keep-revision";
    }
    if bump > 0 {
        say(&format!("The bump raises the revision to {new_revision}, and compacts all older ones."));
        same += &format!(" --bump-revision {bump} --mark-compacted");
    }
    if file.is_none() && request.initial_cluster.contains(',') {
        say(&format!("All members need the same state. These flags restore it: {same}"));
    }
    summary.iter().for_each(snapshot::show_summary);
    Ok(())
}
