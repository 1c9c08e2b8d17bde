//! All that decides the state of a member before it runs. Each field has few values, so a test can try all of them.

use crate::member::repair::{Flags, Part};

#[derive(Clone, Copy, Debug)]
pub struct Evidence {
    pub flags: Flags,
    pub force: Force,
    /// `--replica`
    pub is_replica: bool,
    /// The files have not been a member's under this `--rejoin-incarnation`.
    pub is_wanted_back: bool,
    pub log: Log,
    pub has_store: bool,
    /// With `--wal-dir`: the data directory has another log, on which nobody has run.
    pub has_unused_log: bool,
    pub marker: Marker,
    /// The member knows peers that it may ask for a repair, and a repair would undo no restore. It is only examined
    /// once there is damage.
    pub has_helpers: bool,
    pub cluster: Cluster,
    pub entry: Entry,
    pub boot: Boot,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Force {
    #[default]
    Off,
    /// `--force-new-cluster`, which may be left over.
    Flag,
    /// `cluster recover` has restarted the member, after a survey of its own.
    Ordered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Log {
    Present,
    Absent,
    /// It is absent, but a member has run in this directory.
    Lost,
}

/// The strongest of the markers in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    None,
    Damaged(Part),
    OldCopy,
    LeftOut,
    Diverged,
    PuttingAside,
}

/// For `--force-new-cluster`, and for a forced member that is still alone: what runs at the URLs of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    Unasked,
    /// A peer remembers a leader, or a rival with a lower bid is starting.
    Unsettled,
    /// Nothing speaks against a force.
    Lost,
    /// These files are a copy, at other URLs than the cluster calls.
    OfCopy,
    /// With this member, a majority of its voters runs, or one of them has a leader.
    Majority,
    /// A peer has a longer log.
    Ahead,
    /// Another survivor was forced, or is about to be.
    Rival,
    /// The last process has run with the flag in a cluster of several, at the same URLs. If it has outlived
    /// the only other voter, that one answers again.
    Spent,
    /// Likewise, but at other URLs, where nothing runs now, and a majority runs. The member has moved, or is a copy of
    /// a stopped one.
    SpentElsewhere,
}

/// For an old copy: what has become of the entry that it had acknowledged, and lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Unasked,
    /// A peer has it, or cannot rule that out.
    Kept,
    /// The peers that have answered lack it, but not all have.
    Unknown,
    /// All peers lack it: they have been rolled back, too.
    Gone,
}

/// The result of the last attempt to boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boot {
    Untried,
    /// Neither store nor log has an entry.
    Blank,
    Damaged(Part),
    Removed,
    /// Any other error, such as a newer format, a wrong permission or a full disk.
    Failed,
    Sound,
    /// The files are sound, but their member runs at other URLs.
    Cloned(Cloned),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloned {
    /// The flags have the URLs of another member of that cluster.
    OverMember,
    /// The original is a cluster of one.
    FromSingle,
    Elsewhere,
}

impl Evidence {
    /// Whether a boot makes the member a cluster of its own. That overrules all markers.
    pub fn forces(&self) -> bool {
        self.force == Force::Ordered || self.force == Force::Flag && self.cluster != Cluster::Spent
    }

    pub(super) fn obeys(&self, marker: Marker) -> bool {
        self.marker == marker && !self.forces()
    }

    /// A copy of that marker lies beside the log, so it goes wherever the log goes.
    pub(super) fn is_old_copy(&self) -> bool {
        self.obeys(Marker::OldCopy) && self.log == Log::Present
    }

    pub(super) fn can_repair(&self, part: Part) -> bool {
        self.flags.cover(part) && self.has_helpers && !self.forces()
    }
}
