//! What the operator is told at the end of each way to a new cluster: a restore, a recovery, a salvage, or
//! `--force-new-cluster`.

use std::fmt;

/// Its text has a line each for the IDs, the revision, its warning, and what to do with old members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub cluster_id: u64,
    /// The ID and the name of each member.
    pub members: Vec<(u64, String)>,
    pub revision: i64,
    pub raised: Raised,
    /// The [warning](super::skip::width_warning) about the revision.
    pub warning: Option<&'static str>,
    /// Whether an old member is told to stop when it reaches the new cluster.
    pub stops_old_members: bool,
}

/// What has become of the revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Raised {
    #[default]
    No,
    /// By the operator's amount alone, which compacts all older revisions.
    ByAmount,
    /// By a [skip](super::skip), which ends at the summary's revision or later.
    BySkip,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = Vec::from_iter(self.members.iter().map(|(id, name)| format!("{id:x} {name:?}")));
        writeln!(f, "New cluster: ID {:x}; member IDs: {}.", self.cluster_id, members.join(", "))?;
        let raised = match self.raised {
            Raised::No => {
                ", not raised; restart clients that have seen later ones, and Patroni if the cluster ID is unchanged"
            }
            Raised::ByAmount => ", raised; all older ones are compacted",
            Raised::BySkip => {
                " or higher, above all that the former cluster can have used. If a member runs etcd, nothing is \
                 skipped: restore with --bump-revision and --mark-compacted"
            }
        };
        writeln!(f, "New revision: {}{raised}.", self.revision)?;
        self.warning.iter().try_for_each(|warning| writeln!(f, "{warning}"))?;
        let stop = if self.stops_old_members { "they stop when they reach this cluster" } else { "stop them" };
        let add = "`member add --learner`, a start, and `member promote`";
        write!(f, "Old members: {stop}. Move their data aside. Those not listed above return one at a time: {add}.")
    }
}
