//! The v2 API of a member: clients ask the apply machine, which has the tree, and the leader removes expired nodes
//! through the log.

use lockstep_core::member::apply::v2::Question;
use lockstep_core::member::apply::{self, Response};
use lockstep_core::member::jobs::v2_expiry;
use lockstep_core::member::raft::Role;
use lockstep_core::member::v2::{Answer, Found};
use lockstep_core::mutation;
use lockstep_core::ports::clock::Instant;

use super::SimMember;
use crate::clock::unix_ns;

/// A proposal to remove expired nodes is dropped if it has waited this long for a leader.
const PATIENCE_MS: u64 = 500;

impl SimMember {
    /// Asks the member's tree. `question` gets the id of the request, which also identifies a new watcher. The
    /// response is an [`Event::Reply`](super::Event::Reply) with this id.
    pub(crate) fn v2_ask(&mut self, question: impl FnOnce(u64) -> Question) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        process.requests.insert(id);
        let question = Box::new(question(id));
        process.ask_apply(apply::Input::V2 { id, question });
        Some(id)
    }

    /// The client of a watcher has left.
    pub(crate) fn v2_unwatch(&mut self, id: u64, key: Vec<u8>) {
        self.run(|process, _| process.ask_apply(apply::Input::V2Unwatch { id, key }));
    }

    /// If this member leads and a node has expired by its clock, proposes to remove the node. Must be called at regular
    /// intervals.
    pub(crate) fn v2_expire(&mut self) {
        let (member, now) = (self.id, self.now);
        let Some(process) = &mut self.process else { return };
        let status = process.status();
        let is_anybody = mutation!(V2ExpiryByFollowers);
        let leads = status.role == Role::Leader || is_anybody;
        if process.v2_due.is_some_and(|(led, due)| led == leads && now < due) {
            return;
        }
        let membership = process.apply.applier().membership();
        let (request, wait_ms) = v2_expiry::step(&mut process.v2_expiry, (now, unix_ns(now)), leads, membership);
        process.v2_due = Some((leads, Instant(wait_ms.map_or(u64::MAX, |ms| now.0 + ms))));
        let Some(request) = request else { return };
        let term = if is_anybody { None } else { Some(status.term) };
        process.propose_own(member, request, Instant(now.0 + PATIENCE_MS), term);
    }

    /// The whole tree as it is now, and the index that this member has applied.
    pub(crate) fn v2_tree(&mut self) -> Option<(u64, Found)> {
        let process = self.process.as_mut()?;
        let question = Box::new(Question::Get { path: b"/".to_vec() });
        let effects = process.apply.applier_mut().step([apply::Input::V2 { id: 0, question }]);
        let found = effects.into_iter().find_map(|effect| match effect {
            apply::Effect::Reply(apply::Reply { result: Ok(Response::V2(answer)), .. }) => match *answer {
                Ok(Answer::Found(found)) => Some(found),
                other => unreachable!("the tree was asked for its root and says {other:?}"),
            },
            _ => None,
        });
        Some((process.apply.applier().applied(), found?))
    }
}
