//! What a member with an empty data directory concludes from a peer's list of members.

use crate::member::membership::{Member, ids};

/// The ids with which this member has booted, or is about to boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Local {
    pub member_id: u64,
    pub cluster_id: u64,
}

/// What a peer answers when it is asked for the members of its cluster.
#[derive(Clone, Debug)]
pub enum Answer {
    /// There was no usable response in time.
    Silent,
    /// The peer runs, and has not applied any member yet.
    NoMembers,
    Cluster {
        cluster_id: u64,
        members: Vec<Member>,
    },
}

/// The meaning of an [`Answer`] that does not keep this member from taking part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Silent,
    /// The peer is new itself, and may be waiting for this member to replicate the log to it.
    Newcomer,
    /// The process at the peer's URL belongs to this other cluster.
    Foreign {
        cluster_id: u64,
    },
    /// As far as the peer knows, this member has never started.
    Confirms,
}

/// What the member does if the process at a peer URL belongs to another cluster.
#[derive(Clone, Copy, Debug)]
pub enum ForeignCluster<'a> {
    /// The member ignores the other cluster, because messages from it are never accepted.
    Ignore,
    /// The member refuses to start. This is for a member that joins a cluster: all members that it asks must belong
    /// to the same cluster.
    Refuse,
    /// The member refuses to start if the other cluster was bootstrapped with the same `token`; otherwise it
    /// starts. This is for a member that bootstraps a new cluster at URLs where members of an old cluster may still
    /// run. Ids are derived from URLs and token, so the ids in the old cluster show whether its token was the same.
    /// If it was, this member may have belonged to the old cluster and lost its data directory.
    Tolerate { token: &'a str },
}

/// Judges the answer of `peer`. The error says why this member must not take part in the cluster.
pub fn judge(local: Local, peer: &Member, answer: &Answer, foreign: ForeignCluster) -> Result<Finding, String> {
    let Local { member_id, cluster_id } = local;
    let (id, members) = match answer {
        Answer::Silent => return Ok(Finding::Silent),
        Answer::NoMembers => return Ok(Finding::Newcomer),
        Answer::Cluster { cluster_id, members } => (*cluster_id, members),
    };
    let has_started = members.iter().any(|m| m.id == member_id && !m.client_urls.is_empty());
    let urls = peer.peer_urls.join(",");
    match foreign {
        ForeignCluster::Ignore if id != cluster_id => Ok(Finding::Foreign { cluster_id: id }),
        _ if has_started => Err(format!(
            "member {member_id:x} has already been bootstrapped, but its data directory is empty: check --data-dir; \
             if the member was an etcd, first run `lockstepctl import --from-etcd DIR` with this --data-dir"
        )),
        _ if id == cluster_id => Ok(Finding::Confirms),
        ForeignCluster::Refuse => Err(format!(
            "the member at {urls} belongs to cluster {id:x}, but other members in --initial-cluster belong to cluster \
             {cluster_id:x}; list the members of one cluster only"
        )),
        ForeignCluster::Tolerate { token } if members.iter().any(|m| m.id == ids::member_id(&m.peer_urls, token)) => {
            Err(format!(
                "the member at {urls} runs in cluster {id:x}, which has the same --initial-cluster-token ({token}) as \
                 the new cluster {cluster_id:x}: this member may have lost its data directory. To bootstrap a new \
                 cluster, use another --initial-cluster-token, or stop the members of the old one first; to rejoin \
                 the old cluster, remove this member from it, add it again, and start it with \
                 --initial-cluster-state=existing"
            ))
        }
        ForeignCluster::Ignore | ForeignCluster::Tolerate { .. } => Ok(Finding::Foreign { cluster_id: id }),
    }
}
