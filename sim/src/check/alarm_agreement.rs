//! Checks that alarms are replicated: each member must report exactly the alarms that follow from the log up to the
//! member's applied index. This must also hold after crashes, snapshots and defragmentations.
//!
//! The checker computes the expected alarms from the committed entries. The checker `model` knows what members
//! refuse while an alarm is raised. [`super::hash_kv`] compares the alarms that the members have stored.
//!
//! The alarm `CORRUPT` must never be raised: a simulated member whose disk is faulty takes no part in the comparison
//! of hashes.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use lockstep_proto::raftpb::Entry;

use super::{Checker, Objection, PerMember, Seen, object, request_of, unseen};

/// The raised alarms: for each, its type and the id of the member that raised it.
type Raised = BTreeSet<(i32, u64)>;

#[derive(Debug, Default)]
pub(crate) struct AlarmAgreement {
    /// The index of the last committed entry that was examined. Every member reports the same entries, so entries
    /// up to this index are skipped.
    looked: u64,
    /// For the index of each entry that raises or clears an alarm: the set of alarms that are active once this
    /// entry is applied.
    changes: BTreeMap<u64, Raised>,
    /// The alarms that each running member has reported last.
    said: PerMember<Option<Raised>>,
}

impl AlarmAgreement {
    fn committed(&mut self, entry: &Entry) -> Result<(), Objection> {
        let Some(alarm) = request_of(entry).and_then(|request| request.alarm) else { return Ok(()) };
        if alarm.alarm() == AlarmType::Corrupt && alarm.action() == AlarmAction::Activate {
            let story = format!("entry {} raises the alarm CORRUPT for member {}", entry.index(), alarm.member_id);
            return object("false alarm of corruption", story);
        }
        let mut raised = self.as_of(entry.index());
        change(&mut raised, &alarm);
        self.changes.insert(entry.index(), raised);
        Ok(())
    }

    fn as_of(&self, index: u64) -> Raised {
        self.changes.range(..=index).next_back().map(|(_, raised)| raised.clone()).unwrap_or_default()
    }

    fn compare(&self, member: u64, index: u64, raised: &Raised) -> Result<(), Objection> {
        let expected = self.as_of(index);
        if *raised == expected {
            return Ok(());
        }
        object(
            "different alarms",
            format!(
                "member {member} has applied entries up to {index} and reports the alarms (kind, member) {raised:?}, \
                 but the log up to there raises {expected:?}"
            ),
        )
    }
}

impl Checker for AlarmAgreement {
    fn name(&self) -> &'static str {
        "alarm-agreement"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Committed { entries, .. } => {
                unseen(&mut self.looked, entries).iter().try_for_each(|entry| self.committed(entry))?
            }
            Seen::Ended { member } => *self.said.of(*member) = None,
            Seen::Alarms { member, index, raised } => {
                let raised: Raised =
                    raised.iter().map(|AlarmMember { member_id, alarm }| (*alarm, *member_id)).collect();
                self.compare(*member, *index, &raised)?;
                *self.said.of(*member) = Some(raised);
            }
            Seen::AtRest { status, view } => {
                // A member reports every change of its alarms. So the alarms that it reported last must be those
                // that follow from the log up to its applied index.
                if let Some(raised) = self.said.of(status.id).clone() {
                    return self.compare(status.id, view.applied_index(), &raised);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn change(raised: &mut Raised, alarm: &AlarmRequest) {
    let place = (alarm.alarm, alarm.member_id);
    match AlarmAction::try_from(alarm.action) {
        Ok(AlarmAction::Activate) if alarm.alarm != AlarmType::None as i32 => drop(raised.insert(place)),
        Ok(AlarmAction::Deactivate) => drop(raised.remove(&place)),
        _ => {}
    }
}
