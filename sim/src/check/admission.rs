//! Who may take part in the cluster. [`super::membership`] checks what follows from the log.
//!
//! * **`--strict-reconfig-check`** refuses a change if and only if the started or the connected voters would be no
//!   majority afterwards, or a learner lacks more than a tenth of the log.
//! * **A wiped member** hears no raft message, however often it is started. It is *taken for new* if the first message
//!   is from a peer that has answered this process, and does not know of its first start. An election alone opens no
//!   guard.
//!
//! Members of one history must accept each other.

use std::collections::BTreeSet;

use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::membership::{ChangeContext, Member};
use lockstep_proto::raftpb::MessageType::{MsgApp, MsgAppResp, MsgHeartbeat, MsgHeartbeatResp, MsgSnap};

use super::{Checker, Objection, Seen, object};
use crate::facts::{ChangeCheck, Fact};
use crate::limits::Circumstance;

/// A peer counts as healthy when it has been connected for so long.
const HEALTHY_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Admission {
    taken_for_new: BTreeSet<u64>,
    circumstance: Option<Circumstance>,
}

impl Checker for Admission {
    fn name(&self) -> &'static str {
        "admission"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        let Seen::Within { member, fact } = seen else { return Ok(()) };
        let replication = [MsgApp, MsgAppResp, MsgHeartbeat, MsgHeartbeatResp, MsgSnap];
        match fact {
            Fact::WipedIsUnknown => drop(self.taken_for_new.insert(*member)),
            Fact::WipedHears { from } => {
                self.circumstance = self.taken_for_new.contains(member).then_some(Circumstance::TakenForNew);
                let story = format!("member {member} has lost its data, and accepts a message of member {from}");
                return object("a member takes part twice", story);
            }
            Fact::GuardOpens(types) if !types.iter().any(|it| replication.contains(it)) => {
                return object("guard opens too early", format!("member {member} has only heard {types:?}"));
            }
            Fact::Change(ChangeCheck { change: change @ Change::Promote { .. }, .. }) if !promotes(change) => {
                return object("promotion cannot succeed", format!("it is proposed as {:?}", change.to_conf_change()));
            }
            Fact::Change(check) if is_safe(*member, check) != check.verdict.is_ok() => {
                let ChangeCheck { change, membership, connected_ms, progress, verdict } = check;
                let story = format!(
                    "member {member} answers {change:?} with {verdict:?}; connected: {connected_ms:?}, progress: \
                     {progress:?}, {membership:?}"
                );
                let place = if verdict.is_ok() { "unsafe change is accepted" } else { "safe change is refused" };
                return object(place, story);
            }
            _ => {}
        }
        Ok(())
    }

    fn circumstances(&self) -> &[Circumstance] {
        self.circumstance.as_slice()
    }
}

fn promotes(change: &Change) -> bool {
    serde_json::from_slice::<ChangeContext>(change.to_conf_change().context()).is_ok_and(|context| context.is_promote)
}

fn is_safe(local: u64, ChangeCheck { change, membership, connected_ms, progress, .. }: &ChangeCheck) -> bool {
    let count = |counts: &dyn Fn(&Member) -> bool| membership.voters().filter(|voter| counts(voter)).count();
    let (voters, started) = (count(&|_| true), count(&Member::is_started));
    let healthy = count(&|voter| voter.id == local || connected_ms.get(&voter.id) >= Some(&HEALTHY_MS));
    match **change {
        Change::Add { ref member, .. } if voters <= 1 => member.is_learner || started == 1,
        Change::Add { ref member, .. } => (member.is_learner || 2 * started > voters + 1) && 2 * healthy > voters + 1,
        Change::Remove { id } | Change::Vacate { id } if membership.learners().any(|learner| learner.id == id) => true,
        Change::Remove { id } | Change::Vacate { id } => {
            let is_away = id != local && !connected_ms.contains_key(&id);
            2 * count(&|voter| voter.id != id && voter.is_started()) > count(&|voter| voter.id != id)
                && (is_away || 2 * healthy > voters + 1)
        }
        Change::Promote { .. } => progress.is_none_or(|(has, all)| 10 * has >= 9 * all) && 2 * started + 1 > voters,
        Change::Update { .. } => true,
    }
}
