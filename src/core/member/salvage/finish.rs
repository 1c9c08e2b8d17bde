//! Decides whether a salvaged state may become a cluster, and with which changes.

use super::survey::Survey;
use super::usable::forget_root;
use super::{Damaged, Error, Report, State, follow};
use crate::mvcc::read::Write;
use crate::mvcc::{Bucket, Store};

/// What the operator's flags accept.
#[derive(Clone, Copy, Debug, Default)]
pub struct Accepted {
    pub allow_auth_off: bool,
    pub bump_revision: Option<i64>,
}

/// Commits the state, and completes the report.
pub fn settle(state: &mut State, damaged: &Damaged, accepted: Accepted, report: &mut Report) -> Result<(), Error> {
    state.replay.apply(Vec::new())?;
    let applier = &state.replay.applier;
    report.settle(&applier.view())?;
    report.decisions.settle(&applier.view(), applier.auth())?;
    report.sources.clone_from(&state.sources);
    report.is_auth_enabled = applier.auth().is_enabled() && !report.decisions.is_root_lost;
    check_safety(report, damaged, accepted)
}

/// Leaves out of a settled store what is lost, and raises its revision above all that the damaged one had.
pub fn amend(store: &mut Store, damaged: &Damaged, accepted: Accepted, report: &Report) -> Result<(), Error> {
    for (key, _) in &report.lost_keys {
        store.write().delete_range(key, b"");
    }
    if report.decisions.is_root_lost {
        forget_root(store)?;
    }
    let known = damaged.surveys.iter().map(Survey::revision).fold(store.revision(), i64::max);
    // The salvaged history may have holes, so it is compacted in any case.
    store.raise_revision(known + accepted.bump_revision.unwrap_or(1))?;
    Ok(())
}

/// Refuses a result that may be open to all clients, or may repeat revisions, unless the flags decide that.
fn check_safety(report: &Report, damaged: &Damaged, accepted: Accepted) -> Result<(), Error> {
    let (has_all_entries, mut reasons) = (report.lost_entries.is_empty(), Vec::new());
    let was_auth_off = damaged.surveys.first().is_some_and(Survey::shows_auth_off)
        || has_all_entries && !report.damaged_tables.contains(&Bucket::Auth.name());
    let is_open = !report.is_auth_enabled && !accepted.allow_auth_off;
    if is_open && report.decisions.is_root_lost {
        reasons.push(
            "the user root is lost, so nobody could manage the cluster: give a --backup or --archive-url that has it, \
             or switch authentication off with --allow-auth-off, and start the member with --root-password-file",
        );
    } else if is_open && (!was_auth_off || report.has_diverged() && follow::shows_auth_on(&damaged.log)?) {
        reasons.push(
            "authentication would be off, although it may have been on: give a recent --backup or --archive-url, or \
             accept that with --allow-auth-off",
        );
    }
    // A bump is not an entry of the log, so a partial log or loose rows can be behind by any number of revisions.
    let is_loose = |source: &str| source == "store" && damaged.surveys.iter().all(Survey::has_only_loose_rows);
    let has_revision = has_all_entries
        || report.sources.iter().any(|source| *source != "log" && !is_loose(source))
        || damaged.surveys.iter().any(Survey::shows_revision);
    if !has_revision && accepted.bump_revision.is_none() {
        reasons.push(
            "neither a store nor a copy tells the revision: give a --bump-revision above every revision that clients \
             have seen",
        );
    }
    if reasons.is_empty() { Ok(()) } else { Err(Error::Unusable(reasons.join("; and "))) }
}
