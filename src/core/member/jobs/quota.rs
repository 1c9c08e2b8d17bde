//! Watches the size of the store. Each member warns when its store comes close to the quota. With
//! `--quota-auto-heal`, the leader then compacts the older half of the history. If the alarm NOSPACE is raised all
//! the same, it compacts everything, and disarms the alarm.

use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};

use super::{alarm_request, compaction_request};
use crate::mvcc::View;
use crate::mvcc::read::Read;

/// The time from the end of a check to the next one.
pub(crate) const INTERVAL_MS: u64 = 1_000;
/// When the store has reached this percentage of its quota, the member warns.
pub const WARN_PERCENT: u64 = 80;
/// The leader disarms the alarm once the store is below this percentage of its quota.
const HEALED_PERCENT: u64 = 90;
/// How often a write that waits for a compaction looks again.
const SHRINK_PAUSE_MS: u64 = 10;

#[derive(Debug)]
pub struct Quota {
    quota_bytes: u64,
    heals: bool,
    has_warned: bool,
    /// Whether the store has been compacted since the alarm was raised.
    is_compacted: bool,
    /// The size at which the next early compaction is due; `None` if the size after the last one is not known yet.
    early_bytes: Option<u64>,
}

/// What a check needs to know about the store.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub size_bytes: u64,
    pub revision: i64,
    pub compact_revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The store has reached [`WARN_PERCENT`] of its quota.
    Warn,
    Compact {
        revision: i64,
    },
    /// Disarm the alarm NOSPACE of this member.
    Disarm {
        member: u64,
    },
}

/// What becomes of a write that has not fitted into the quota at first sight.
#[derive(Debug)]
pub enum Recheck {
    Admit,
    /// A compaction is still freeing space. Ask again after this time.
    Wait {
        pause_ms: u64,
    },
    /// As in etcd, the write is refused whether or not this alarm can be raised.
    Refuse {
        alarm: Option<Box<InternalRaftRequest>>,
    },
}

/// Decides about a write that has not fitted at first sight. The member may be behind the one at which the operator has
/// freed space, and must not raise the alarm again. So `view` must be from after a linearizable read. `fits` gets the
/// size of a store. `is_overdue`: the write has waited for half of the request timeout.
pub fn recheck(member: u64, view: &View, fits: impl Fn(u64) -> bool, is_overdue: bool) -> Recheck {
    match (fits(view.size_bytes()), is_shrinking(view)) {
        (true, _) => Recheck::Admit,
        (false, true) if !is_overdue => Recheck::Wait { pause_ms: SHRINK_PAUSE_MS },
        (false, shrinks) => {
            sometimes!("write refused before its proposal for want of space");
            Recheck::Refuse { alarm: (!shrinks).then(|| Box::new(space_alarm(member))) }
        }
    }
}

/// Whether a compaction is still freeing space. Until it is done, the size is no reason for an alarm.
pub fn is_shrinking(view: &View) -> bool {
    view.is_shrinking()
}

/// The alarm for an entry that has exceeded the quota while the store was compacted at `exceeded_at`. That entry may be
/// old, and a compaction may follow it in the log. So `view` must be from after a linearizable read.
pub fn alarm_for_excess(member: u64, exceeded_at: i64, view: &View) -> Option<InternalRaftRequest> {
    (view.compact_rev() == exceeded_at).then(|| space_alarm(member))
}

fn space_alarm(member: u64) -> InternalRaftRequest {
    alarm_request(AlarmAction::Activate, member, AlarmType::Nospace)
}

impl Usage {
    pub fn of(view: &View) -> Usage {
        Usage { size_bytes: view.size_bytes(), revision: view.rev(), compact_revision: view.compact_rev() }
    }
}

impl Effect {
    /// The request to propose. The caller waits for its result, and reports an error to [`Quota::failed`].
    pub fn request(self) -> Option<InternalRaftRequest> {
        match self {
            Effect::Warn => None,
            Effect::Compact { revision } => Some(compaction_request(revision, true)),
            Effect::Disarm { member } => Some(alarm_request(AlarmAction::Deactivate, member, AlarmType::Nospace)),
        }
    }
}

impl Quota {
    /// `heals` is the flag `--quota-auto-heal`.
    pub fn new(quota_bytes: u64, heals: bool) -> Quota {
        Quota { quota_bytes, heals, has_warned: false, is_compacted: false, early_bytes: Some(0) }
    }

    pub fn check(&mut self, usage: Usage, leads: bool, alarms: &[AlarmMember]) -> Vec<Effect> {
        let is_high = usage.size_bytes >= self.quota_bytes / 100 * WARN_PERCENT;
        let mut effects = Vec::from_iter((is_high && !self.has_warned).then_some(Effect::Warn));
        self.has_warned = is_high;
        if self.heals && leads {
            effects.extend(self.heal(usage, alarms));
            effects.extend(self.compact_early(usage, is_high && !self.is_compacted));
        }
        effects
    }

    /// A tenant needs a compaction to go on, so the next one does not wait until the store has grown.
    pub(crate) fn hurry(&mut self) {
        self.early_bytes = Some(0);
    }

    /// The request of this effect has failed.
    pub fn failed(&mut self, effect: Effect) {
        if let Effect::Compact { .. } = effect {
            self.is_compacted = false;
        }
    }

    /// A compaction is due again only when a quarter of the remaining space is used. Otherwise, a store that is large
    /// without any history would lose each revision at once.
    fn compact_early(&mut self, usage: Usage, is_wanted: bool) -> Option<Effect> {
        let after_bytes = usage.size_bytes + self.quota_bytes.saturating_sub(usage.size_bytes) / 4;
        let early_bytes = self.early_bytes.map_or(after_bytes, |bytes| bytes.min(after_bytes));
        let revision = usage.revision - (usage.revision - usage.compact_revision.max(1)) / 2;
        let is_due = is_wanted && usage.size_bytes >= early_bytes && revision > usage.compact_revision;
        sometimes!(is_due, "leader compacts before the space alarm");
        self.early_bytes = (!is_due).then_some(early_bytes);
        is_due.then_some(Effect::Compact { revision })
    }

    /// The size alone is no reason to disarm: the alarm may have been raised by a request that was too large for the
    /// remaining space, while the store itself was below the quota. So a compaction always comes first.
    fn heal(&mut self, usage: Usage, alarms: &[AlarmMember]) -> Vec<Effect> {
        let raised = alarms.iter().filter(|raised| raised.alarm == AlarmType::Nospace as i32);
        let disarm: Vec<Effect> = raised.map(|raised| Effect::Disarm { member: raised.member_id }).collect();
        let has_space = usage.size_bytes < self.quota_bytes / 100 * HEALED_PERCENT || mutation!(DisarmedWithoutSpace);
        let was_compacted = std::mem::replace(&mut self.is_compacted, !disarm.is_empty());
        if disarm.is_empty() || was_compacted && has_space {
            sometimes!(!disarm.is_empty(), "leader disarms the space alarm after its compaction");
            return disarm;
        }
        let revision = usage.revision;
        Vec::from_iter((usage.compact_revision < revision).then_some(Effect::Compact { revision }))
    }
}
