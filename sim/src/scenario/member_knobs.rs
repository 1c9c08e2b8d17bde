//! What follows for a whole scenario from its lines `knob NAME VALUE at MEMBERS`.

use super::{Event, Scenario, What};
use crate::fault::knob::MemberKnob;
use crate::knobs::Knobs;

impl Scenario {
    /// The knobs for the checkers, whose bounds must hold for each member: the longest election timeout, and pre-vote
    /// and check-quorum only if all members always have them.
    pub fn loosest_knobs(&self) -> Knobs {
        let mut loosest = self.knobs.clone();
        for (_, own) in self.member_knobs() {
            if own.election_ms != self.knobs.election_ms {
                // The checker `no-leader` has bounds on both sides, so no single timeout suits all members.
                loosest.go_clients.clear();
            }
            loosest.election_ms = loosest.election_ms.max(own.election_ms);
            loosest.watch_stream_bytes = loosest.watch_stream_bytes.max(own.watch_stream_bytes);
            loosest.pre_vote = loosest.pre_vote.min(own.pre_vote);
            loosest.check_quorum = loosest.check_quorum.min(own.check_quorum);
        }
        loosest
    }

    /// Refuses a line with which its members would not start.
    pub(super) fn check_member_knobs(&self) -> Result<(), String> {
        self.member_knobs().try_for_each(|(line, own)| own.check().map_err(|error| format!("`{line}`: {error}")))
    }

    /// Each such line, and the knobs of the cluster as changed by it.
    fn member_knobs(&self) -> impl Iterator<Item = (MemberKnob, Knobs)> {
        self.events.iter().filter_map(|Event { what, .. }| {
            let example = what.step().and_then(|step| step.example());
            let What::Fault(fault) = example.as_ref().unwrap_or(what) else { return None };
            let (line, mut own) = (fault.member_knob()?.clone(), self.knobs.clone());
            line.set(&mut own);
            Some((line, own))
        })
    }
}
