//! The flags `--from` and `--to` of `history` and `diff`, for each source.

use std::cmp::Ordering;

use lockstep_core::member::archive::catalog::{Contents, Plan, Stretch, Target};
use lockstep_core::member::moments::Moment;
use lockstep_host::text::time;

use super::archived::Archived;
use super::clocks;
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::archive::newest_timeline;
use crate::{Failure, code, say_error};

pub(super) const ARCHIVE: Flag = flag("archive-url", Kind::Text, "", "the same as --source, for an archive");

/// The writes after `--from`, up to `--to`.
pub(super) struct Window {
    from: Target,
    to: Target,
}

impl Window {
    pub(super) fn of(from: Target, to: Target) -> Result<Window, Failure> {
        match (from, to) {
            (Target::Revision(from), Target::Revision(to)) => check_order(from, to)?,
            (Target::Time { unix_ms }, Target::Time { unix_ms: end_ms }) if unix_ms > end_ms => {
                return Err(Failure::new(code::BAD_ARGS, "--from is after --to"));
            }
            _ => {}
        }
        Ok(Window { from, to })
    }

    pub(super) fn has(&self, revision: i64, unix_ms: u64) -> bool {
        compare(revision, unix_ms, self.from).is_none_or(Ordering::is_gt) && !self.ends_before(revision, unix_ms)
    }

    pub(super) fn begins_after(&self, moment: Moment) -> bool {
        compare(moment.revision, moment.unix_ms, self.from).is_some_and(Ordering::is_le)
    }

    /// Whether a store of this moment lacks writes after `--from`, because it is compacted at this revision.
    pub(super) fn begins_in_compacted(&self, moment: Moment, compacted: i64) -> bool {
        let since = match self.from {
            Target::Revision(revision) => revision,
            // A store has no times, so any of its writes may be in the window.
            Target::Time { .. } if !self.begins_after(moment) => 1,
            _ => return false,
        };
        since < compacted - 1
    }

    /// The stretches that touch this window, the oldest first. Without `--from`, only those of one timeline.
    pub(super) fn stretches<'a>(&self, archive: &'a Archived) -> Result<Vec<(&'a Contents, &'a Stretch)>, Failure> {
        let named = archive.timelines.iter().filter(|one| archive.named.is_none_or(|it| it == one.timeline.number));
        let mut found = Vec::from_iter(named.flat_map(|one| one.stretches.iter().map(move |stretch| (one, stretch))));
        // A first snapshot has the history before it, but without times.
        let is_later = |first: Moment| matches!(self.to, Target::Time { unix_ms } if first.unix_ms > unix_ms);
        let is_earlier = |last: Moment| compare(last.revision, last.unix_ms, self.from).is_some_and(Ordering::is_lt);
        let mut is_complete = false;
        found.retain(|(_, stretch)| {
            let is_needed = !is_later(stretch.from()) && !is_earlier(stretch.to);
            let is_needless = is_complete && self.ends_before(stretch.from().revision, stretch.from().unix_ms);
            is_complete |= self.ends_before(stretch.to.revision + 1, stretch.to.unix_ms);
            is_needed && !is_needless
        });
        let mut timelines = Vec::from_iter(found.iter().map(|(one, _)| Contents::clone(one)));
        timelines.dedup();
        if timelines.is_empty() {
            return Err(failed("the archive has nothing between --from and --to; `archive status` shows what it has"));
        }
        if self.from == Target::Newest && timelines.len() > 1 {
            let newest = newest_timeline(archive.bucket(), &timelines, None).map_err(failed)?.timeline;
            found.retain(|(one, _)| one.timeline == newest);
            say_error("The archive has older timelines, too. To list them, give --from or --timeline.");
        }
        Ok(found)
    }

    fn ends_before(&self, revision: i64, unix_ms: u64) -> bool {
        compare(revision, unix_ms, self.to).is_some_and(Ordering::is_gt)
    }
}

/// `None` for a flag that is not given.
fn compare(revision: i64, unix_ms: u64, with: Target) -> Option<Ordering> {
    match with {
        Target::Revision(theirs) => Some(revision.cmp(&theirs)),
        Target::Time { unix_ms: theirs } => Some(unix_ms.cmp(&theirs)),
        Target::Newest | Target::Index(_) => None,
    }
}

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
