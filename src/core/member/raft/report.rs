//! What a follower tells its leader about itself, in each response to a heartbeat.
//!
//! The report is in two fields that Raft does not use there. An etcd, or an older Lockstep, ignores them and sends
//! zeros. That is true of it, too, because it answers a heartbeat only after all its earlier writes.

use lockstep_proto::raftpb;
use raft::eraftpb::Message;

const SLOW: u64 = 1;
const BUSY: u64 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The follower's disk is slow now, or was when it last had work.
    pub(super) is_slow: bool,
    /// The follower waits for its disk now. That explains why it acknowledges nothing.
    pub(super) is_busy: bool,
    /// The follower's `--leader-priority` if it is ready to lead, and 0 otherwise.
    pub(super) claim: u64,
}

impl Report {
    pub(super) fn read(response: &Message) -> Report {
        let has = |flag| response.reject_hint & flag != 0;
        Report { is_slow: has(SLOW), is_busy: has(BUSY), claim: response.log_term }
    }

    pub(super) fn write(self, response: &mut raftpb::Message) {
        response.reject_hint = Some((SLOW * u64::from(self.is_slow)) | (BUSY * u64::from(self.is_busy)));
        response.log_term = Some(self.claim);
    }
}
