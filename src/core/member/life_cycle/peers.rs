//! What the answers of a member's peers prove about its markers.

use serde::{Deserialize, Serialize};

use super::evidence::Entry;
use crate::member::membership::history::History;
use crate::member::repair::files::Files;

/// How far the log of a member goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub history: History,
    /// No entry has a later term.
    pub term: u64,
    pub index: u64,
}

/// The answer of a peer that was asked for its [`LogEnd`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Silent,
    /// An etcd, an earlier release, or a member with damaged files.
    CannotTell,
    End(LogEnd),
}

impl LogEnd {
    /// That of a member which has not booted. `None` if the end of its log is unreadable.
    pub fn of_files(files: &Files) -> Option<LogEnd> {
        let log = files.log()?;
        let (index, (mark, mark_term)) = (log.last_index, log.snapshot);
        let term = log.term(index).or((index == mark).then_some(mark_term))?;
        Some(LogEnd { history: files.history()?, term, index })
    }
}

/// What has become of the entry `index`, which the leader of `term` had committed with this member's help.
///
/// Another member of that quorum has the entry, unless it was rolled back, too. If this member has also forgotten that
/// term, it could help to elect a second leader in it. So no peer may then have an entry of the first one.
pub(super) fn find_entry(own: LogEnd, (term, index): (u64, u64), replies: &[Reply]) -> Entry {
    let may_have_it = |reply: &Reply| match reply {
        Reply::Silent => false,
        Reply::CannotTell => true,
        Reply::End(peer) => peer.history != own.history || peer.index >= index || peer.term >= term && own.term < term,
    };
    match replies.iter().any(may_have_it) || replies.is_empty() {
        true => Entry::Kept,
        false if replies.contains(&Reply::Silent) => Entry::Unknown,
        false => Entry::Gone,
    }
}
