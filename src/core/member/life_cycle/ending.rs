//! What a member that stops itself leaves for its next process.

use std::io;

use crate::member::membership::Membership;
use crate::member::membership::guard::Local;
use crate::member::repair::files::Files;
use crate::member::repair::rejoin::{Heard, is_superseded};
use crate::member::repair::{Cause, Flags};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Exit,
    /// The next process repairs the cause, so this one should replace itself.
    Restart,
}

/// Writes the marker for this cause, if the next process needs one: to repair damage that a boot would not find, or to
/// stay out of the cluster.
pub fn record_stop(flags: Flags, files: &Files, cause: Cause, reason: &str) -> io::Result<Ending> {
    if cause == Cause::Diverged {
        files.set_divergence(reason)?;
    }
    let Some(damage) = cause.damage(reason) else { return Ok(Ending::Exit) };
    let is_repaired = flags.cover(damage.part) && files.peers().is_some_and(|noted| !noted.peer_urls.is_empty());
    if is_repaired || damage.forbids_boot() {
        files.set_damage(&damage)?;
    }
    Ok(if is_repaired { Ending::Restart } else { Ending::Exit })
}

/// For a member with `--auto-rejoin` that finds itself removed: why its directory is only an old copy, if it is. It
/// then rejoins, instead of staying out. `is_awaited` and `heard` are what its peers have told.
pub fn old_copy_reason(
    local: Local,
    membership: &Membership,
    is_awaited: bool,
    heard: &[Heard],
) -> Option<&'static str> {
    if is_awaited || membership.is_awaited(local.member_id) {
        return Some("this member began to rejoin while it lacked this data directory");
    }
    let own = membership.member(local.member_id)?;
    let has_successor = heard.iter().any(|heard| is_superseded(local.cluster_id, membership.history(), own, heard));
    has_successor.then_some("this member has rejoined under another ID since it last ran on this data directory")
}
