//! [`Command`]: the request in a log entry. It has a variant for each kind of request that this release applies. An
//! entry contains only one request.

use lockstep_proto::etcdserverpb::{
    AlarmRequest, Announcement, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, CompactionRequest,
    DeleteRangeRequest, DowngradeInfoSetRequest, InternalAuthenticateRequest, InternalRaftRequest,
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RevisionSkip, TxnRequest,
    V2Request,
};
use lockstep_proto::locksteppb::TenantChange;

use crate::member::auth;

#[derive(Clone, Copy, Debug)]
pub enum Command<'a> {
    Put(&'a PutRequest),
    Range(&'a RangeRequest),
    DeleteRange(&'a DeleteRangeRequest),
    Txn(&'a TxnRequest),
    Compact(&'a CompactionRequest),
    LeaseGrant(&'a LeaseGrantRequest),
    LeaseRevoke(&'a LeaseRevokeRequest),
    LeaseCheckpoint(&'a LeaseCheckpointRequest),
    Alarm(&'a AlarmRequest),
    /// The name and client URLs of a member. A Lockstep member also announces which kinds of entries it can apply.
    SetAttributes(&'a ClusterMemberAttrSetRequest, Option<&'a Announcement>),
    SetVersion(&'a ClusterVersionSetRequest),
    SetDowngrade(&'a DowngradeInfoSetRequest),
    ChangeAuth(auth::Change<'a>),
    LogIn(&'a InternalAuthenticateRequest),
    V2(&'a V2Request),
    ChangeTenant(&'a TenantChange),
    Skip(&'a RevisionSkip),
}

impl Command<'_> {
    /// Returns the command in a request, or `None` if this release does not apply the request.
    pub fn of(request: &InternalRaftRequest) -> Option<Command<'_>> {
        let r = request;
        None.or_else(|| r.put.as_ref().map(Command::Put))
            .or_else(|| r.range.as_ref().map(Command::Range))
            .or_else(|| r.delete_range.as_ref().map(Command::DeleteRange))
            .or_else(|| r.txn.as_ref().map(Command::Txn))
            .or_else(|| r.compaction.as_ref().map(Command::Compact))
            .or_else(|| r.lease_grant.as_ref().map(Command::LeaseGrant))
            .or_else(|| r.lease_revoke.as_ref().map(Command::LeaseRevoke))
            .or_else(|| r.lease_checkpoint.as_ref().map(Command::LeaseCheckpoint))
            .or_else(|| r.alarm.as_ref().map(Command::Alarm))
            .or_else(|| {
                r.cluster_member_attr_set.as_ref().map(|set| Command::SetAttributes(set, r.announcement.as_ref()))
            })
            .or_else(|| r.cluster_version_set.as_ref().map(Command::SetVersion))
            .or_else(|| r.downgrade_info_set.as_ref().map(Command::SetDowngrade))
            .or_else(|| auth::Change::of(r).map(Command::ChangeAuth))
            .or_else(|| r.authenticate.as_ref().map(Command::LogIn))
            .or_else(|| r.v2.as_deref().map(Command::V2))
            .or_else(|| r.tenant_change.as_deref().map(Command::ChangeTenant))
            .or_else(|| r.revision_skip.as_ref().map(Command::Skip))
    }
}
