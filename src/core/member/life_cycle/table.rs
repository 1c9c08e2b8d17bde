//! The table of states. The first row that matches the evidence decides.

use super::evidence::{Boot, Cloned, Cluster, Entry, Evidence, Force, Log, Marker};
use crate::member::repair::Part;

pub struct Row {
    /// The condition, for the manual.
    pub when: &'static str,
    matches: fn(&Evidence) -> bool,
    pub state: State,
    pub reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It completes a move of files, or deletes a marker.
    Tidying,
    /// It asks its peers once.
    Asking,
    /// It asks its peers until they answer.
    Waiting,
    Repairing,
    /// It has no entries, and looks for its cluster, or bootstraps one.
    Joining,
    Booting,
    Running,
    /// It exits with status 1.
    Refused(Advice),
    /// It exits with status 0, because a restart is pointless.
    Excluded(Advice),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    None,
    PuttingAside,
    Force,
    Rival,
    ForceBesideMajority,
    ForceBehindPeer,
    ForceElsewhere,
    Diverged,
    LeftOut,
    OldCopy,
    DamageMarker,
    LogLost,
    UnusedLog,
    WantedBack,
    Removed,
    Damage,
    Failure,
    Cloned,
    SecondCluster,
}

/// What an operator does about a member that exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    RemoveForce,
    /// Move the directory aside, and add the member again. Without a quorum, `doctor` finds the copy to recover from.
    Replace,
    /// Mount the disk of the log, or correct `--wal-dir`.
    FindLog,
    /// The error names a cause outside of the data.
    FollowError,
}

const fn row(when: &'static str, matches: fn(&Evidence) -> bool, state: State, reason: Reason) -> Row {
    Row { when, matches, state, reason }
}

const REPLACE: State = State::Refused(Advice::Replace);
const REMOVE_FORCE: State = State::Refused(Advice::RemoveForce);
const FIND_LOG: State = State::Refused(Advice::FindLog);

#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    row("a crash has interrupted a repair that was putting the files aside",
        |it| it.marker == Marker::PuttingAside, State::Tidying, Reason::PuttingAside),

    row("`--force-new-cluster` is set, and the peers have not been asked",
        |it| it.force == Force::Flag && it.cluster == Cluster::Unasked, State::Asking, Reason::Force),
    row("a peer remembers a leader, or another survivor with an older log is being forced",
        |it| it.cluster == Cluster::Unsettled, State::Asking, Reason::Force),
    row("another survivor of this cluster was forced already, or is being forced and has a newer log",
        |it| it.cluster == Cluster::Rival, REMOVE_FORCE, Reason::Rival),
    row("the flag is set, and a majority of the voters runs with this member, or one of them has a leader",
        |it| it.force == Force::Flag && it.cluster == Cluster::Majority, REMOVE_FORCE, Reason::ForceBesideMajority),
    row("the flag is set, and a peer with a longer log runs",
        |it| it.force == Force::Flag && it.cluster == Cluster::Ahead, REMOVE_FORCE, Reason::ForceBehindPeer),
    row("the flag is spent, but the member has another peer URL, nothing runs at the former one, and a majority runs",
        |it| it.force == Force::Flag && it.cluster == Cluster::SpentElsewhere, REMOVE_FORCE, Reason::ForceElsewhere),

    row("`member/diverged.json`: the others have lost writes that this member has",
        |it| it.obeys(Marker::Diverged), REPLACE, Reason::Diverged),
    row("`member/left-out`: a recovery has made a new cluster without this member",
        |it| it.obeys(Marker::LeftOut), State::Excluded(Advice::Replace), Reason::LeftOut),

    row("`member/damage.json` calls the log in `--wal-dir` an old copy, and a restore has put another one beside the \
         store",
        |it| it.is_old_copy() && it.has_unused_log, FIND_LOG, Reason::OldCopy),
    row("`member/damage.json` calls the files an old copy, and the peers have not been asked for the entry that is \
         missing",
        |it| it.is_old_copy() && it.entry == Entry::Unasked, State::Asking, Reason::OldCopy),
    row("an old copy: the peers that answer lack that entry, too, but some are silent",
        |it| it.is_old_copy() && it.entry == Entry::Unknown, State::Waiting, Reason::OldCopy),
    row("an old copy: all peers lack that entry, too",
        |it| it.is_old_copy() && it.entry == Entry::Gone, State::Tidying, Reason::OldCopy),
    row("an old copy, with `--auto-rejoin`",
        |it| it.is_old_copy() && it.can_repair(Part::Log), State::Repairing, Reason::OldCopy),
    row("an old copy otherwise",
        Evidence::is_old_copy, REPLACE, Reason::OldCopy),

    row("`member/damage.json` names damage that the flags cover",
        |it| matches!(it.marker, Marker::Damaged(part) if it.can_repair(part)), State::Repairing, Reason::DamageMarker),
    row("`member/damage.json` names other damage, or a log that is gone",
        |it| matches!(it.marker, Marker::Damaged(_) | Marker::OldCopy) && !it.forces(),
        State::Tidying, Reason::DamageMarker),

    row("with `--auto-rejoin`, the log of a member that has run is missing",
        |it| it.log == Log::Lost && it.can_repair(Part::Log), State::Repairing, Reason::LogLost),
    row("the same, but no repair is possible",
        |it| it.log == Log::Lost && it.flags.auto_rejoin, FIND_LOG, Reason::LogLost),
    row("with `--auto-rejoin`, `--wal-dir` is empty, but the data directory has a store and a log",
        |it| it.log != Log::Present && it.flags.auto_rejoin && it.has_unused_log && it.has_store,
        FIND_LOG, Reason::UnusedLog),

    row("there is no log and no store, or neither has an entry",
        |it| it.boot == Boot::Blank || it.boot == Boot::Untried && it.log != Log::Present && !it.has_store,
        State::Joining, Reason::None),
    row("the member was forced and is still alone, and its former peers have not been asked",
        |it| it.boot == Boot::Untried && it.cluster == Cluster::Unasked, State::Asking, Reason::Force),
    row("the files have not been opened yet",
        |it| it.boot == Boot::Untried, State::Booting, Reason::None),

    row("the member was removed, and has `--auto-rejoin` and a new `--rejoin-incarnation`",
        |it| it.boot == Boot::Removed && it.is_wanted_back && it.can_repair(Part::Log),
        State::Repairing, Reason::WantedBack),
    row("the member was removed",
        |it| it.boot == Boot::Removed, REPLACE, Reason::Removed),
    row("store or log are damaged, and the flags cover that",
        |it| matches!(it.boot, Boot::Damaged(part) if it.can_repair(part)), State::Repairing, Reason::Damage),
    row("there is a store, but no log",
        |it| matches!(it.boot, Boot::Damaged(_)) && it.log != Log::Present, FIND_LOG, Reason::Damage),
    row("store or log are damaged",
        |it| matches!(it.boot, Boot::Damaged(_)), REPLACE, Reason::Damage),
    row("the files cannot be used: a newer format, etcd's files, two histories, a wrong permission, a full disk",
        |it| it.boot == Boot::Failed, State::Refused(Advice::FollowError), Reason::Failure),

    row("the files are those of a running member, and the flags those of another member, with `--auto-rejoin`",
        |it| it.boot == Boot::Cloned(Cloned::OverMember) && it.can_repair(Part::Log), State::Repairing, Reason::Cloned),
    row("the files are those of a running cluster of one: the copy is a second cluster, and warns",
        |it| it.boot == Boot::Cloned(Cloned::FromSingle) && !it.is_replica, State::Running, Reason::SecondCluster),
    row("the files are those of another running member",
        |it| matches!(it.boot, Boot::Cloned(_)), REPLACE, Reason::Cloned),

    row("the files are sound",
        |_| true, State::Running, Reason::None),
];

pub fn decide(evidence: &Evidence) -> &'static Row {
    ROWS.iter().find(|row| (row.matches)(evidence)).expect("the last row matches always")
}
