//! Tracks the `NOSPACE` alarms that the log has raised. While such an alarm is raised, members refuse to apply
//! requests that need disk space. Some checkers must predict this.

use std::collections::BTreeSet;

use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{AlarmRequest, AlarmType};

/// The members whose `NOSPACE` alarm is raised.
#[derive(Debug, Default)]
pub struct Alarms {
    raised: BTreeSet<u64>,
}

impl Alarms {
    pub(crate) fn has_space(&self) -> bool {
        self.raised.is_empty()
    }

    /// Takes a committed alarm request into account.
    pub fn committed(&mut self, alarm: &AlarmRequest) {
        if alarm.alarm != AlarmType::Nospace as i32 {
            return;
        }
        match AlarmAction::try_from(alarm.action) {
            Ok(AlarmAction::Activate) => drop(self.raised.insert(alarm.member_id)),
            Ok(AlarmAction::Deactivate) => drop(self.raised.remove(&alarm.member_id)),
            _ => {}
        }
    }
}
