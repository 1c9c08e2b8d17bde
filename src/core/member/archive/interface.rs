//! What the [`Archiver`](super::Archiver) is told, and what it tells its caller.

use std::sync::Arc;

use lockstep_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest};

use crate::member::moments::{Moment, Moments};
use crate::mvcc::View;
use crate::mvcc::read::Read;
use crate::ports::clock::Instant;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub cluster_id: u64,
    /// The least time from one log object to the next, unless the archive is catching up.
    pub interval_ms: u64,
    pub snapshot_interval_ms: u64,
    /// 0 keeps everything.
    pub retention_ms: u64,
    /// The size of a log object and of a part of a snapshot, before compression. One entry may be larger.
    pub object_bytes: u64,
    /// A log that is shorter than this causes no early snapshot.
    pub least_log_bytes: u64,
    /// How often a leader looks at the archive as a whole, and how long the cluster may go without an entry.
    pub survey_ms: u64,
    /// After this time, a leader has noticed that it was deposed.
    pub doubt_ms: u64,
}

/// How a leader verifies the newest chain.
#[derive(Clone, Copy, Debug)]
pub struct Checks {
    /// How often the whole chain is read again.
    pub interval_ms: u64,
    /// A hash of the keys that the bucket encrypts for; 0 without encryption. A new key replaces the chain.
    pub keys_id: u64,
}

/// The state of the member.
pub struct Facts<'a> {
    pub now: Instant,
    pub unix_ms: u64,
    /// The term that the member leads.
    pub leads: Option<u64>,
    pub view: &'a Arc<View>,
    /// They must include the view's entries.
    pub moments: &'a Moments,
}

/// For metrics and the status page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub timeline: Option<u64>,
    /// The newest moment that is known to be restorable.
    pub restorable: Option<Moment>,
    /// The age of the oldest entry that cannot be restored yet; on a follower, at its last survey.
    pub lag_ms: Option<u64>,
    /// When the newest snapshot's state was reached.
    pub snapshot_unix_ms: Option<u64>,
    /// Why the last job of a task has failed, or why the newest chain is broken.
    pub error: Option<String>,
}

/// For the caller's log and counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// `abandoned`: this timeline of the cluster has vanished, is damaged, or cannot be continued by this member's log.
    Begun {
        timeline: u64,
        abandoned: Option<u64>,
    },
    Appended {
        bytes: u64,
    },
    /// The revisions after this one cannot be restored, up to the next snapshot.
    Gap {
        after_revision: i64,
    },
    Snapshot {
        revision: i64,
        bytes: u64,
    },
    Pruned {
        snapshots: usize,
    },
    /// `is_new`: the job before has not failed in this way.
    Failed {
        error: String,
        is_new: bool,
    },
}

impl Default for Checks {
    fn default() -> Checks {
        Checks { interval_ms: 3_600_000, keys_id: 0 }
    }
}

impl Facts<'_> {
    /// The moment of the view. A later one may have replaced it in the list, within the same millisecond.
    pub(super) fn moment(&self) -> Moment {
        let index = self.view.applied_index();
        let unix_ms = self.moments.after(index.saturating_sub(1)).first().map_or(self.unix_ms, |moment| moment.unix_ms);
        Moment { index, revision: self.view.rev(), unix_ms }
    }

    /// The moments from after `index` to that of the view.
    pub(super) fn moments_after(&self, index: u64) -> Vec<Moment> {
        let last = self.moment();
        let earlier = self.moments.after(index).iter().copied().take_while(|moment| moment.index < last.index);
        earlier.chain([last]).collect()
    }
}

/// An entry without effect, which every release and etcd know: it lists the alarms. In the archive, it shows that
/// nothing was written between the entry before it and its own time.
pub fn heartbeat_request() -> InternalRaftRequest {
    InternalRaftRequest { alarm: Some(AlarmRequest::default()), ..Default::default() }
}
