//! Checks election safety (Raft, section 5.2): each term has at most one leader. Also checks what this depends on:
//! a member votes for only one candidate in each term, even if it restarts (section 5.2, and "persisted before
//! responding" in section 5.1), and its term and commit index never decrease.
//!
//! The checker sees the role of each member after every step of its consensus, and its vote in the hard state that
//! it persists. A vote counts once it is durable, because a crash
//! can erase a vote that is not synced yet. So a member may become leader only if *durable* votes for it come from
//! a majority of the voters. The voters are those in the member's raft configuration, either before or after the
//! step in which it becomes leader. This check reveals votes that were sent before they were synced, even if they
//! do not lead to a second leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockstep_core::member::raft::{Role, Status};
use lockstep_proto::raftpb::{HardState, MessageType};

use super::{Checker, Objection, PerMember, Seen, is_majority, object};
use crate::facts::{Fact, RepairFact};

#[derive(Debug, Default)]
pub(crate) struct ElectionSafety {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// For each term and member, the candidate for which the member has a durable vote.
    votes: BTreeMap<(u64, u64), u64>,
    /// The term, sender and receiver of each vote that was sent when a later term was durable.
    granted: BTreeSet<(u64, u64, u64)>,
    of: PerMember<Member>,
}

#[derive(Debug, Default)]
struct Member {
    durable: Hard,
    /// The hard states that were submitted to the log and are not synced yet, each with the number of its
    /// `Persist`.
    written: VecDeque<(u64, Hard)>,
    /// The hard state after the member's last step. Each boot resets it to zeros.
    stepped: Hard,
    /// The voters in the member's raft configuration after the last step.
    voters: Vec<u64>,
    /// It takes part after a wipe, which [`super::admission`] judges. Its votes are not shown.
    is_hidden: bool,
}

/// The hard state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Hard {
    term: u64,
    vote: u64,
    commit: u64,
}

impl ElectionSafety {
    fn booted(&mut self, member: u64, found: Hard) -> Result<(), Objection> {
        let this = self.of.of(member);
        let durable = this.durable;
        let same = |state: &Hard| (state.term, state.vote) == (found.term, found.vote);
        let known =
            durable == Hard::default() || same(&durable) || this.written.iter().any(|(_, written)| same(written));
        *this = Member { durable: found, written: VecDeque::new(), ..Member::default() };
        if !known {
            let story = format!("member {member} boots with {found}, but had synced {durable}");
            let behind = (found.term, found.vote) < (durable.term, durable.vote);
            return object(if behind { "vote forgotten" } else { "hard state that nobody wrote" }, story);
        }
        if found.commit < durable.commit {
            return object("commit forgotten", format!("member {member} boots with {found}, but had synced {durable}"));
        }
        self.voted(member, found)
    }

    fn write(&mut self, member: u64, number: u64, written: Hard) -> Result<(), Objection> {
        let this = self.of.of(member);
        let before = this.written.back().map_or(this.durable, |(_, state)| *state);
        this.written.push_back((number, written));
        follows(before, written).map_err(|place| {
            Objection::new(place, format!("member {member} writes {written} to its log, after {before}"))
        })
    }

    fn synced(&mut self, member: u64, number: u64) -> Result<(), Objection> {
        loop {
            let this = self.of.of(member);
            let Some((_, state)) = this.written.pop_front_if(|written| written.0 <= number) else { return Ok(()) };
            let is_new = (state.term, state.vote) != (this.durable.term, this.durable.vote);
            this.durable = state;
            if is_new {
                self.voted(member, state)?;
            }
        }
    }

    fn voted(&mut self, member: u64, state: Hard) -> Result<(), Objection> {
        let Hard { term, vote, .. } = state;
        if vote == 0 {
            return Ok(());
        }
        match *self.votes.entry((term, member)).or_insert(vote) {
            first if first == vote => Ok(()),
            first => {
                let story =
                    format!("member {member} votes for {vote} in term {term}, but has already voted for {first}");
                object("two votes in a term", story)
            }
        }
    }

    fn stepped(&mut self, status: &Status, voters: &[u64]) -> Result<(), Objection> {
        let this = self.of.of(status.id);
        let former = std::mem::replace(&mut this.voters, voters.to_vec());
        let now = Hard { term: status.term, vote: status.vote, commit: status.commit };
        let before = std::mem::replace(&mut this.stepped, now);
        if now != before {
            let durable = Hard { commit: 0, ..this.durable };
            let fault = follows(before, now).and_then(|()| follows(durable, now));
            fault.map_err(|place| {
                Objection::new(
                    place,
                    format!("member {} goes to {now}, after {before}; {durable} is durable", status.id),
                )
            })?;
        }
        if status.role != Role::Leader {
            return Ok(());
        }
        match self.leaders.get(&status.term) {
            Some(leader) if *leader == status.id => Ok(()),
            Some(leader) => object(
                "two leaders in a term",
                format!("members {leader} and {} both lead term {}", status.id, status.term),
            ),
            None => {
                self.leaders.insert(status.term, status.id);
                self.elected(status, &former, voters)
            }
        }
    }

    /// Checks the votes for a new leader.
    fn elected(&self, status: &Status, former: &[u64], voters: &[u64]) -> Result<(), Objection> {
        // A member may vote and enter a later term in one step. That term, once durable, rules out a second vote, too.
        let has_voted = |member: u64| match self.votes.get(&(status.term, member)) {
            Some(candidate) => *candidate == status.id,
            None => self.granted.contains(&(status.term, member, status.id)),
        };
        let voted: Vec<u64> =
            self.of.iter().filter(|(id, it)| it.is_hidden || has_voted(*id)).map(|(id, _)| id).collect();
        // If the leader is the only voter, no durable vote is required: its own vote becomes durable only together
        // with the first entry of its term.
        let is_only = |voters: &[u64]| *voters == [status.id];
        if [former, voters].into_iter().any(|voters| is_only(voters) || is_majority(&voted, voters)) {
            return Ok(());
        }
        object(
            "elected without durable votes",
            format!(
                "member {} leads term {}, but of {} voters only {voted:?} have a durable vote for it",
                status.id,
                status.term,
                voters.len()
            ),
        )
    }
}

impl Checker for ElectionSafety {
    fn name(&self) -> &'static str {
        "election-safety"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, hard_state, .. } => self.booted(*member, hard_state.into()),
            Seen::Persist { member, persist } => self.write(*member, persist.number, (&persist.hard_state).into()),
            Seen::Synced { member, number } => self.synced(*member, *number),
            Seen::Within { member, fact: Fact::Repair(RepairFact::Offered { peer_term, .. }) } => {
                // The member may adopt that term before its next boot.
                let this = self.of.of(*member);
                let adopted = Hard { term: *peer_term, vote: 0, ..this.durable };
                this.written.extend((adopted.term > this.durable.term).then_some((u64::MAX, adopted)));
                Ok(())
            }
            Seen::Within { member, fact: Fact::WipedHears { .. } } => {
                self.of.of(*member).is_hidden = true;
                Ok(())
            }
            Seen::Sent { message, .. } if message.r#type() == MessageType::MsgVoteResp && !message.reject() => {
                let is_past = self.of.of(message.from()).durable.term > message.term();
                self.granted.extend(is_past.then_some((message.term(), message.from(), message.to())));
                Ok(())
            }
            Seen::Stepped { status, voters } => self.stepped(status, voters),
            _ => Ok(()),
        }
    }
}

impl From<&HardState> for Hard {
    fn from(state: &HardState) -> Hard {
        Hard { term: state.term(), vote: state.vote(), commit: state.commit() }
    }
}

impl std::fmt::Display for Hard {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Term:{} Vote:{} Commit:{}", self.term, self.vote, self.commit)
    }
}

/// Checks that the hard state of a member may change from `before` to `now`. The error is the `place` of the
/// objection.
fn follows(before: Hard, now: Hard) -> Result<(), &'static str> {
    if now.term < before.term {
        return Err("term went back");
    }
    if now.commit < before.commit {
        return Err("commit went back");
    }
    if now.term == before.term && before.vote != 0 && now.vote != before.vote {
        return Err("two votes in a term");
    }
    Ok(())
}
