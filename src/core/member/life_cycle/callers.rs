//! Whether an empty member may bootstrap a cluster, by who calls at its peer URLs before it does.
//!
//! The member itself asks the others in `--initial-cluster`. Members and replicas that were added later are not in its
//! flags, but they dial it ten times a second. With `--auto-rejoin`, a
//! [`BootRepair`](crate::member::repair::boot_repair::BootRepair) listens instead.

use crate::member::membership::Member;
use crate::member::membership::guard::Local;

/// How long the member listens. That covers two dials of each caller, and is less than etcd takes for its first
/// election. A caller that comes later [stops](crate::member::membership::border::Claim::is_second_cluster) a member
/// that is alone.
pub const LISTEN_MS: u64 = 200;
/// It waits at most so much longer for a caller that has connected, but has not sent its request yet.
pub const HANDSHAKE_MS: u64 = 1_000;

/// A process that has told its peer URLs. Only those do that which have, or have had, a member's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    /// 0 if it does not tell.
    pub cluster_id: u64,
    pub peer_urls: Vec<String>,
    /// It claims that the member at the URL which it has dialled has run. An etcd claims nothing.
    pub knows_start: bool,
}

impl Caller {
    /// The error says why the member must not start as one of these `initial` members.
    pub fn admits(&self, local: Local, initial: &[Member]) -> Result<(), String> {
        // A restore gives a cluster other IDs than the flags of its first member do, so any caller counts against
        // those. A cluster of several may take over the URLs of an old one, or have grown before this member's first
        // start.
        let is_alone = initial.iter().all(|member| member.id == local.member_id);
        let objects = is_alone || self.cluster_id == local.cluster_id && self.knows_start;
        if !objects || mutation!(EmptyIgnoresCaller) {
            return Ok(());
        }
        Err(format!(
            "the data directory is empty, but the member or replica at {} calls this one, so its cluster has already \
             been bootstrapped: check --data-dir, or add this member again, with --initial-cluster-state=existing. To \
             begin anew instead, first take this address out of that cluster with `lockstepctl member remove`, or stop \
             the callers",
            self.peer_urls.join(",")
        ))
    }
}
