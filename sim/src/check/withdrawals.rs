//! Checks that a member neither forwards nor appends a put after its client has given up. Sent later, the put could
//! undo what that client has done since. A copy that was sent already may still be applied.

use std::collections::BTreeMap;

use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::{Entry, MessageType};
use prost::Message;

use super::{Checker, Objection, PerMember, Seen, object};
use crate::facts::Fact;
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;

pub(super) struct Withdrawals {
    /// False if no client withdraws, or if a former leader may pass a put back to its member.
    is_on: bool,
    of: PerMember<Member>,
}

#[derive(Default)]
struct Member {
    steps: u64,
    leads: bool,
    /// Key and value of each put whose client has left, until the member notices that.
    left: BTreeMap<u64, (String, String)>,
    /// Key and value of each put that was given up, and the member's steps until then.
    withdrawn: Vec<(String, String, u64)>,
}

impl Withdrawals {
    pub(super) fn new(knobs: &Knobs) -> Withdrawals {
        let is_on = knobs.propose_again > 0 && knobs.plain_member == 0 && !knobs.go_clients.is_empty();
        Withdrawals { is_on, of: PerMember::default() }
    }

    fn proposes(&mut self, id: u64, entries: &[Entry]) -> Result<(), Objection> {
        let Member { steps, withdrawn, .. } = self.of.of(id);
        let entries = entries.iter().take_while(|_| !withdrawn.is_empty());
        for put in entries.filter_map(|entry| InternalRaftRequest::decode(entry.data.clone()?).ok()?.put) {
            // The step that takes the withdrawal may still send the put.
            if withdrawn.iter().any(|(key, value, then)| put.key == *key && put.value == *value && *steps > then + 1) {
                return object(
                    "write is sent after its client has left",
                    format!("member {id} proposes {:?}", put.key),
                );
            }
        }
        Ok(())
    }
}

impl Checker for Withdrawals {
    fn name(&self) -> &'static str {
        "withdrawals"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match *seen {
            Seen::Stepped { status, .. } => {
                let member = self.of.of(status.id);
                member.steps += 1;
                member.leads = status.leader == status.id;
            }
            Seen::Asked { member, operation: Operation::Put { value, .. }, .. } => {
                self.of.of(member).withdrawn.retain(|(_, same, _)| same != value);
            }
            Seen::Answered {
                number,
                member,
                operation: Operation::Put { key, value },
                outcome: Outcome::Unknown { .. },
                ..
            } if self.is_on => {
                sometimes!("judged: write is withdrawn");
                self.of.of(member).left.insert(number, (key.clone(), value.clone()));
            }
            Seen::Within { member, fact: Fact::ClientLeft(number) } => {
                let member = self.of.of(member);
                member.withdrawn.extend(member.left.remove(number).map(|(key, value)| (key, value, member.steps)));
            }
            Seen::Sent { message, .. } if message.r#type() == MessageType::MsgProp => {
                return self.proposes(message.from(), &message.entries);
            }
            Seen::Persist { member, persist } if self.of.of(member).leads => {
                return self.proposes(member, &persist.entries);
            }
            _ => {}
        }
        Ok(())
    }
}
