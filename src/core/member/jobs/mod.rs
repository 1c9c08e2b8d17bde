//! The decisions of a member's background jobs. The caller keeps the timers, reads the store, asks peers, proposes
//! the requests and writes the log messages.
//!
//! ```text
//! routine     the loops of the periodic jobs, which server and simulator run
//! quota       when to warn of the store's size, to compact before and after the alarm NOSPACE, and to disarm it
//! compactor   which revision is compacted, and when
//! defrag      when a member defragments its store, and whose turn it is
//! corruption  which member is corrupt, given the hashes of all members
//! data_check  whether a majority of the voters has this member's data
//! hashes      the hashes that a member keeps of its last compactions
//! log_check   whether a follower's log is that of its new leader
//! scrub       when the store's rows are verified
//! v2_expiry   when the leader removes expired keys of the v2 API
//! ```

pub mod compactor;
pub mod corruption;
pub mod data_check;
pub mod defrag;
pub mod hashes;
pub mod log_check;
pub mod quota;
pub mod routine;
pub mod scrub;
#[cfg(test)]
mod tests;
pub mod v2_expiry;

use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, CompactionRequest, InternalRaftRequest};

use super::membership::Membership;

pub fn alarm_request(action: AlarmAction, member_id: u64, kind: AlarmType) -> InternalRaftRequest {
    let alarm = AlarmRequest { action: action as i32, member_id, alarm: kind as i32 };
    InternalRaftRequest { alarm: Some(alarm), ..Default::default() }
}

/// The request that disarms an alarm of a former member: of a removed one, or of the cluster before a restore. A
/// restore may reuse IDs, but no member raises an alarm before the first publication. The arguments must be from after
/// a linearizable read. Neither the restore nor the removal may drop the alarm, because an etcd would keep it.
pub fn disarm_former(alarms: &[AlarmMember], membership: &Membership) -> Option<InternalRaftRequest> {
    let is_restored = membership.history().is_pending();
    let former = alarms.iter().find(|alarm| is_restored || membership.is_removed(alarm.member_id))?;
    let alarm =
        AlarmRequest { action: AlarmAction::Deactivate as i32, member_id: former.member_id, alarm: former.alarm };
    Some(InternalRaftRequest { alarm: Some(alarm), ..Default::default() })
}

/// A `physical` compaction is answered only after its rows are deleted.
pub fn compaction_request(revision: i64, physical: bool) -> InternalRaftRequest {
    InternalRaftRequest { compaction: Some(CompactionRequest { revision, physical }), ..Default::default() }
}
