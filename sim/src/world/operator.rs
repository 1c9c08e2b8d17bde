//! The simulated operator of a cluster that can have alarms. The operator polls the alarms of all members. If a
//! `NOSPACE` alarm is still active one poll after it was first seen, the operator follows the runbook: compact,
//! defragment the member that raised the alarm, and disarm the alarm at the next poll. Until the alarm is disarmed,
//! the cluster refuses writes that need space.
//!
//! The operator makes no random decisions: it polls at fixed times, and its actions depend only on the state of the
//! members. When the liveness phase begins, the quota is lifted, as if the operator had provided more disk space.
//! With the knob `quota_auto_heal`, the operator leaves alarms to the leader until then.

use lockstep_core::member::jobs::{alarm_request, compaction_request};
use lockstep_core::mvcc::read::Read;
use lockstep_proto::etcdserverpb::AlarmMember;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;

use super::events::What;
use super::site::{Failure, Phase, Site};

/// The interval between two polls. An alarm is disarmed two to three intervals after it was raised.
const POLL_US: u64 = 400_000;

pub(super) fn operator_begins(site: &mut Site) {
    if site.knobs.quota_bytes > 0 || site.knobs.api > 0 {
        site.after(POLL_US, 0, 0, What::OperatorPoll);
    }
}

pub(super) fn operator_poll(site: &mut Site) -> Result<(), Failure> {
    let patience_ms = site.knobs.request_timeout_ms;
    let is_on_duty = site.knobs.quota_auto_heal == 0 || site.phase != Phase::Safety;
    for id in site.ids().into_iter().filter(|_| is_on_duty) {
        let now_us = site.now_us;
        let machine = site.machine(id);
        let alarms: Vec<AlarmMember> = machine.member.alarms().to_vec();
        if alarms != machine.alarms_seen {
            (machine.alarms_seen, machine.has_compacted) = (alarms, false);
            continue;
        }
        let Some(view) = machine.member.view().filter(|_| !alarms.is_empty() && machine.paused_until_us <= now_us)
        else {
            continue;
        };
        let mut expires = machine.clock.now(now_us);
        expires.0 += patience_ms;
        machine.has_compacted = !machine.has_compacted;
        if machine.has_compacted {
            machine.member.propose(compaction_request(view.rev(), false), expires);
            if alarms.iter().any(|alarm| alarm.member_id == id) {
                machine.member.defragment();
            }
            site.say(&format!("the operator of {id:x} compacts at {}", view.rev()));
        } else {
            for alarm in &alarms {
                machine.member.propose(alarm_request(AlarmAction::Deactivate, alarm.member_id, alarm.alarm()), expires);
            }
            site.say(&format!("the operator of {id:x} disarms {} alarms", alarms.len()));
        }
        site.wake(id);
    }
    site.after(POLL_US, 0, 0, What::OperatorPoll);
    Ok(())
}

pub(super) fn lift_quotas(site: &mut Site) {
    for id in site.ids() {
        site.machine(id).member.lift_quota();
    }
}
