//! A member gives up history, and raises or disarms the space alarm, exactly when its flags say so.
//!
//! * **Automatic compaction** is the leader's, keeps the period or the number of revisions, and is not left out.
//! * **A write meets the quota**, and so raises the alarm, if and only if the store is that large.
//! * **`--quota-auto-heal`** compacts half of the history from 80 % of the quota on, again when a quarter of the rest
//!   is gone, and all only under the alarm. It then disarms below 90 %, and leaves no alarm alone that it could heal.
//! * **A healthy member commits its store** within `--backend-batch-interval` of a change, by default within 100 ms.
//! * **A defragmentation fails** only on a faulty disk, and never because of an assertion.

use std::collections::{BTreeMap, VecDeque};

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::quota::{Effect, Usage};
use lockstep_core::member::membership::replica;
use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType};

use super::{Answered, request_of};
use super::{Checker, Objection, PerMember, Seen, Served, object, object_naming};
use crate::facts::GateFact;
use crate::facts::{BUG, Fact};
use crate::health::{Condition, Health};
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;

/// A periodic compactor looks at the store so many times in a period.
const LOOKS: usize = 10;
/// A put counts with its overhead, sizes are whole pages, and a store can grow and shrink between two views.
const SLACK_BYTES: u64 = 4_096 + 512;
/// A commit waits for the log, for sweeps and for the commit before it, whose steps a scenario may delay.
const COMMIT_SLACK_US: u64 = 1_000_000;
const COMMIT_HOPS: u64 = 4;

pub(super) struct Housekeeping {
    knobs: Knobs,
    health: Health,
    members: PerMember<Member>,
    largest_entry_bytes: u64,
    /// The history of a tenant is a cause for earlier compactions.
    has_tenants: bool,
}

#[derive(Default)]
struct Member {
    quota_bytes: Option<u64>,
    size_bytes: u64,
    peak_bytes: u64,
    /// A replica leaves the quota to the voters.
    lacks_vote: bool,
    stored: u64,
    /// Times since the last fault, each with an applied index that is not in the store's file yet.
    uncommitted: VecDeque<(u64, u64)>,
    /// For each open put: the least and the largest size of the store since it was sent.
    puts: BTreeMap<u64, (u64, u64)>,
    /// The member's clock and the revision at the start, and at each run of the compactor.
    looks: Vec<(u64, i64)>,
    /// By the member's clock: the compactor's first run, or its last success.
    compacted_ms: Option<u64>,
    has_faulty_disk: bool,
    /// Whether the alarm was raised at the last run of the healer as a leader.
    knows_alarm: bool,
    is_high: bool,
    /// The least size of the leader's store since it has compacted half of the history.
    halved_bytes: Option<u64>,
    /// In so many runs in a row, the healer has left an alarm alone.
    idle_runs: u64,
}

impl Member {
    /// Whether a compaction is due, and the least and the highest revision for one.
    fn compacts(&mut self, clock_ms: u64, usage: Usage, knobs: &Knobs) -> (bool, i64, i64) {
        if knobs.auto_compaction_revisions > 0 {
            let revision = usage.revision - knobs.auto_compaction_revisions as i64;
            return (revision > usage.compact_revision.max(0), revision, revision);
        }
        self.looks.push((clock_ms, usage.revision));
        let period_ms = knobs.auto_compaction_ms;
        // A clock that jumps can make the first period short. The job begins between the boot and its first look.
        let is_old = |look: &&(u64, i64)| look.0 + period_ms <= clock_ms;
        let (_, most) = *self.looks[1..].iter().rfind(is_old).unwrap_or(&self.looks[1]);
        let (_, least) = self.looks[self.looks.len().saturating_sub(3 * LOOKS)];
        (*self.compacted_ms.get_or_insert(clock_ms) + period_ms <= clock_ms, least.min(most), most)
    }

    fn heals(
        &mut self,
        usage: Usage,
        (leads, has_tenants): (bool, bool),
        alarms: &[AlarmMember],
        effects: &[Effect],
    ) -> Result<(), &'static str> {
        let Some(quota_bytes) = self.quota_bytes else { return Ok(()) };
        let reaches = |percent| usage.size_bytes >= quota_bytes / 100 * percent;
        let is_raised = alarms.iter().any(|raised| raised.alarm() == AlarmType::Nospace);
        let history = usage.revision - usage.compact_revision.max(1);
        let was_high = std::mem::replace(&mut self.is_high, reaches(80));
        if effects.contains(&Effect::Warn) != (self.is_high && !was_high) {
            return Err("wrong warning");
        }
        self.halved_bytes = self.halved_bytes.map(|least| if leads { least.min(usage.size_bytes) } else { least });
        let has_grown = self.halved_bytes.is_none_or(|it| usage.size_bytes >= it + quota_bytes.saturating_sub(it) / 4);
        let may_halve = leads && !is_raised && reaches(80) && (has_grown || has_tenants);
        for effect in effects {
            match *effect {
                Effect::Warn => {}
                Effect::Compact { revision } if leads && is_raised && revision == usage.revision => {}
                Effect::Compact { revision } if may_halve && usage.revision - revision == history / 2 => {
                    self.halved_bytes = Some(u64::MAX)
                }
                Effect::Compact { .. } => return Err("compaction without a cause"),
                Effect::Disarm { .. } if is_raised && !self.knows_alarm => {
                    return Err("alarm disarmed before a compaction");
                }
                Effect::Disarm { .. } if leads && is_raised && !reaches(90) => {}
                Effect::Disarm { .. } => return Err("alarm disarmed without space"),
            }
        }
        let acts = effects.iter().any(|effect| *effect != Effect::Warn);
        let can_heal = leads && is_raised && (history > 0 || !reaches(90));
        sometimes!(can_heal, "judged: space alarm is healed");
        if leads {
            self.knows_alarm = is_raised;
        }
        self.idle_runs = if can_heal && !acts { self.idle_runs + 1 } else { 0 };
        let is_due = may_halve && has_grown && history > 0;
        if self.idle_runs > 1 || is_due && !acts { Err("quota is not healed") } else { Ok(()) }
    }

    fn answered(&mut self, number: u64, bytes: u64, outcome: &Outcome, is_in_force: bool) -> Result<(), Objection> {
        let Some((least, most)) = self.puts.remove(&number).filter(|_| !self.lacks_vote) else { return Ok(()) };
        let (quota, no_space) = (self.quota_bytes.unwrap_or(u64::MAX), EtcdError::NoSpaceLeft.message());
        let place = match outcome {
            Outcome::Done { .. } if is_in_force && least.saturating_sub(SLACK_BYTES) >= quota => "quota is ignored",
            Outcome::Unknown { why } if why == no_space && most + bytes + SLACK_BYTES < quota => {
                "alarm without a cause"
            }
            _ => return Ok(()),
        };
        let story =
            format!("the store had {least} to {most} bytes of {quota}, and a put of {bytes} is told: {outcome}");
        object_naming(place, story, &[number])
    }
}

impl Housekeeping {
    pub(super) fn new(knobs: &Knobs) -> Housekeeping {
        Housekeeping {
            knobs: knobs.clone(),
            health: Health::default(),
            members: PerMember::default(),
            largest_entry_bytes: 0,
            has_tenants: knobs.tenant_keys > 0,
        }
    }

    fn commits_in_time(&mut self, now_us: u64, id: u64) -> Result<(), Objection> {
        let (knobs, member) = (&self.knobs, self.members.of(id));
        let is_healthy = self.health.of(id) == Condition::Healthy;
        member.uncommitted.retain(|(_, index)| is_healthy && *index > member.stored);
        let wait_ms = if knobs.store_commit_ms == 0 { 100 } else { knobs.store_commit_ms };
        let most_us = wait_ms * 1_000 + COMMIT_SLACK_US + COMMIT_HOPS * knobs.worst_hop_us();
        let Some((at_us, index)) = member.uncommitted.front().filter(|it| it.0 + most_us < now_us) else {
            return Ok(());
        };
        object("store is not committed", format!("member {id} has applied entry {index} at {} ms", at_us / 1_000))
    }

    fn within(&mut self, id: u64, fact: &Fact) -> Result<(), Objection> {
        let member = self.members.of(id);
        match *fact {
            Fact::Quota(bytes) => member.quota_bytes = bytes,
            // The next view is that of the received file.
            Fact::Installed => member.stored = u64::MAX,
            Fact::FaultyDisk => member.has_faulty_disk = true,
            Fact::DefragmentationFailed(ref why) if !member.has_faulty_disk || why.contains(BUG) => {
                return object("defragmentation fails without a cause", why.clone());
            }
            Fact::CompactorHears { now, result: Ok(()) | Err(EtcdError::Compacted) } => {
                member.compacted_ms = Some(now.0)
            }
            Fact::CompactorRuns { now, usage, leads, chosen } => {
                let (is_due, least, most) = member.compacts(now.0, usage, &self.knobs);
                sometimes!(leads && is_due, "judged: automatic compaction");
                let place = match chosen {
                    Some(revision) if !leads || revision > most => "compaction without a cause",
                    _ if leads && is_due && chosen < Some(least) => "history is not compacted",
                    _ => return Ok(()),
                };
                return object(
                    place,
                    format!("with {usage:?}, a leader compacts at {least} to {most}, not at {chosen:?}"),
                );
            }
            Fact::HealerRuns { usage, leads, ref alarms, ref effects } if self.knobs.quota_auto_heal > 0 => {
                let story = || format!("with {usage:?} and {alarms:?}, the healer does {effects:?}");
                return member
                    .heals(usage, (leads, self.has_tenants), alarms, effects)
                    .or_else(|place| object(place, story()));
            }
            _ => {}
        }
        Ok(())
    }
}

impl Checker for Housekeeping {
    fn name(&self) -> &'static str {
        "housekeeping"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, view, .. } => {
                let (size_bytes, looks) = (view.size_bytes(), vec![(0, view.rev())]);
                *self.members.of(*member) =
                    Member { size_bytes, looks, stored: view.applied_index(), ..Member::default() };
            }
            Seen::Members { member: id, membership, .. } => {
                let member = self.members.of(*id);
                if std::mem::replace(&mut member.lacks_vote, replica::lacks_vote(membership, *id)) {
                    member.puts.clear();
                }
            }
            Seen::Published { member, view } => {
                let (member, bytes) = (self.members.of(*member), view.size_bytes());
                (member.size_bytes, member.peak_bytes) = (bytes, bytes.max(member.peak_bytes));
                member.stored = member.stored.min(view.applied_index());
                member.uncommitted.push_back((now_us, view.applied_index()));
                member.puts.values_mut().for_each(|sizes| *sizes = (sizes.0.min(bytes), sizes.1.max(bytes)));
            }
            Seen::Health(health) => {
                self.health.members.keys().for_each(|id| self.members.of(*id).uncommitted.clear());
                self.health.clone_from(health);
            }
            Seen::Stored { member, index } => self.members.of(*member).stored = *index,
            Seen::Turn { member, turn: GateFact::Tick(_) } => return self.commits_in_time(now_us, *member),
            Seen::Asked { number, member, operation: Operation::Put { .. }, .. } => {
                let member = self.members.of(*member);
                member.puts.insert(*number, (member.size_bytes, member.size_bytes));
            }
            Seen::Answered { number, member, operation: Operation::Put { key, value }, outcome, .. } => {
                // The quota ends with the safety phase.
                let (bytes, is_in_force) = ((key.len() + value.len()) as u64, now_us < self.knobs.safety_ms * 1_000);
                return self.members.of(*member).answered(*number, bytes, outcome, is_in_force);
            }
            Seen::Committed { entries, .. } => {
                let unknown = entries.iter().take_while(|_| self.knobs.quota_auto_heal > 0 && !self.has_tenants);
                self.has_tenants |= unknown.filter_map(request_of).any(|request| request.tenant_change.is_some());
                let sizes = entries.iter().map(|entry| entry.data().len() as u64);
                self.largest_entry_bytes = sizes.fold(self.largest_entry_bytes, u64::max);
            }
            // Any request, with a rougher bound than that of a put.
            Seen::Served { member, served: Served::Answered(Answered { result: Err(EtcdError::NoSpaceLeft), .. }) } => {
                let Member { quota_bytes, peak_bytes, .. } = *self.members.of(*member);
                if quota_bytes.is_none_or(|quota| peak_bytes + 2 * (self.largest_entry_bytes + SLACK_BYTES) < quota) {
                    let story = format!("member {member} has had at most {peak_bytes} bytes of {quota_bytes:?}");
                    return object("alarm without a cause", story);
                }
            }
            Seen::Within { member, fact } => return self.within(*member, fact).map_err(|it| it.at(*member)),
            _ => {}
        }
        Ok(())
    }
}
