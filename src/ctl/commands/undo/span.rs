//! The flags `--from` and `--to` of `history` and `diff`, for each source.

use lockstep_core::member::archive::catalog::{Plan, Stretch, Target};
use lockstep_host::text::time;

use super::archived::Archived;
use super::clocks;
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::{Failure, code, say_error};

pub(super) const ARCHIVE: Flag = flag("archive-url", Kind::Text, "", "the same as --source, for an archive");

/// The moment that a flag names, by its revision or by a time.
pub(super) fn target(flags: &Flags, name: &str) -> Result<Target, Failure> {
    let (text, refused) = (flags.text(name), |why: &str| Failure::new(code::BAD_ARGS, format!("--{name} {why}")));
    match text.trim().parse::<i64>() {
        _ if !flags.changed(name) => Ok(Target::Newest),
        Ok(revision @ 1..) => Ok(Target::Revision(revision)),
        Ok(_) => Err(refused("must be at least 1")),
        Err(_) if std::path::Path::new(&text).is_file() => {
            Err(refused("takes a revision or a time; give the file as --source"))
        }
        Err(_) if text.contains("://") => Err(refused("takes a revision or a time; give the archive as --source")),
        Err(_) => Ok(Target::Time { unix_ms: time::parse(&text).map_err(|why| refused(&why))? }),
    }
}

/// The cluster's revision at that moment. `None` without the flag.
pub(super) fn revision(client: &Client, flags: &Flags, name: &str, newest: i64) -> Result<Option<i64>, Failure> {
    match target(flags, name)? {
        Target::Revision(revision) if revision > newest => {
            Err(failed(format!("the cluster has not reached revision {revision}; for Unix seconds, write @{revision}")))
        }
        Target::Revision(revision) => Ok(Some(revision)),
        Target::Time { unix_ms } => clocks::revision_at(client, unix_ms, time::is_relative(&flags.text(name)))
            .or_else(|why| why.estimate.inspect(|_| say_error(&format!("Warning: {why}."))).ok_or(why))
            .map(Some)
            .map_err(|why| failed(format!("{why}. Give a revision, or an archive as --source"))),
        _ => Ok(None),
    }
}

/// The stretches in the timeline of a plan.
pub(super) fn stretches<'a>(archive: &'a Archived, plan: &Plan) -> &'a [Stretch] {
    archive.timelines.iter().find(|one| one.timeline == plan.timeline).map_or(&[], |one| &one.stretches)
}

pub(super) fn check_order(from: i64, to: i64) -> Result<(), Failure> {
    let text = format!("--from is revision {from}, which is after --to, revision {to}");
    if from > to { Err(Failure::new(code::BAD_ARGS, text)) } else { Ok(()) }
}

/// The revision that a flag names in a snapshot. `None` without the flag.
pub(super) fn in_snapshot(target: Target) -> Result<Option<i64>, Failure> {
    match target {
        Target::Newest => Ok(None),
        Target::Revision(revision) => Ok(Some(revision)),
        _ => Err(Failure::new(code::BAD_ARGS, "a snapshot has no times: give revisions")),
    }
}
