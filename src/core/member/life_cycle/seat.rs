//! How a member without entries gets them: it bootstraps a cluster, or joins one.

use crate::member::boot;
use crate::member::membership::Member;
use crate::member::membership::guard::{Local, took_part};
use crate::member::raft::Status;
use crate::member::repair::files::Files;
use crate::member::repair::rejoin::{Heard, awaits_quorum};

#[derive(Clone, Debug)]
pub struct Seat {
    pub local: Local,
    /// Empty unless the member's flags have determined its IDs.
    initial_members: Vec<Member>,
    /// The other members, if this one waits for their entries.
    pub remotes: Vec<Member>,
    joins: bool,
}

impl Seat {
    /// That of a member which its flags name as an initial one. `heard` is what the other ones say. If they have
    /// restored data, it joins them, because its own first entries would contradict theirs.
    pub fn initial(local: Local, members: Vec<Member>, heard: &[Heard]) -> Seat {
        let joins = heard.iter().any(|heard| awaits_quorum(local.cluster_id, heard));
        let remotes = members.iter().filter(|member| joins && member.id != local.member_id).cloned().collect();
        Seat { local, initial_members: members, remotes, joins }
    }

    /// That of an initial member which has joined restored peers, and has ended before its first entry. Its peers may
    /// know it as started, and a bootstrap would overwrite its vote. Ask this before [`Seat::initial`].
    pub fn resumed(files: &Files, local: Local, members: &[Member]) -> Option<Seat> {
        let log = files.log().filter(|log| log.last_index == 0 && log.term > 1)?;
        let is_own =
            log.metadata.is_some_and(|it| (it.member_id, it.cluster_id) == (local.member_id, local.cluster_id));
        is_own.then(|| Seat::listed(local, members.to_vec()))
    }

    /// That of a member which a running cluster lists.
    pub fn listed(local: Local, mut members: Vec<Member>) -> Seat {
        members.retain(|member| member.id != local.member_id);
        Seat { local, initial_members: Vec::new(), remotes: members, joins: true }
    }

    /// As in etcd, a force has no effect without data. The flag may be left over, and the volume may be missing.
    pub fn configure(&self, config: boot::Config) -> boot::Config {
        boot::Config {
            member_id: self.local.member_id,
            cluster_id: self.local.cluster_id,
            initial_members: self.initial_members.clone(),
            joins: self.joins,
            force_new_cluster: false,
            ..config
        }
    }

    /// Whom to ask whether this member has run before: a member that has lost its votes must not join. The host calls
    /// this before the boot, and again with the status after it. `owner` is that of an empty log.
    ///
    /// The owner of such a log may have followed a leader, and published itself, before it got its first entry. Only
    /// its boot shows that.
    pub fn to_ask(&self, owner: Option<u64>, booted: Option<&Status>) -> &[Member] {
        let is_due = booted.map_or(owner.is_none(), |status| owner.is_some() && !took_part(status));
        if is_due { &self.remotes } else { &[] }
    }
}

/// Whether an initial member may start empty although the archive has data. A peer that runs has restored the archive,
/// or has just begun it.
pub fn may_pass_archive(heard: &[Heard]) -> bool {
    heard.iter().any(|heard| matches!(heard, Heard::Cluster { .. }))
}
