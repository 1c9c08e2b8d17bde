//! The rule by which a member, the origin, proposes a lost write again, as a state machine on top of [`Raft`].
//!
//! A forwarded proposal stays in the network for ever, and may arrive any number of times. That covers loss, delay,
//! reordering and duplication, and also an origin that sends the message again after a broken connection. Each
//! proposal that arrives goes through the receiver's queue, where it may stay for ever, too.
//!
//! To keep the number of states small, a leader's release is chosen only when the origin sends it a proposal, and a
//! member crashes only if it has something to forget. Any other crash is covered by a member that does nothing.

use stateright::{Model, Property};

use crate::raft::{Id, MEMBERS, Raft, Term};

pub(crate) const AT_MOST_ONCE: &str = "the request is committed at most once";

const ORIGIN: Id = 0;

pub(crate) struct Rule {
    pub(crate) terms: Term,
    pub(crate) flaw: Option<Flaw>,
}

/// A condition of the rule that is left out or weakened.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Flaw {
    /// The origin takes a later term for proof, instead of a committed entry of a later term.
    LaterTermSuffices,
    /// The origin takes an uncommitted entry of a later term for proof.
    UncommittedEntrySuffices,
    /// The origin does not look for the proposal in the committed entries.
    CommittedEntriesIgnored,
    /// The origin overlooks that a snapshot has hidden committed entries from it.
    SnapshotIgnored,
    /// The origin relies on a leader that has not promised.
    PromiseNotNeeded,
    /// A leader appends a proposal that names another term.
    AppendedInAnyTerm,
    /// A former leader forwards a bound proposal in spite of its promise.
    PromiseBroken,
    /// A receiver accepts a stamp again.
    StampAcceptedTwice,
    /// A member restarts as an earlier release, and passes on proposals for a term that it led before the restart.
    PassedOnAfterRestart,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    raft: Raft,
    /// The leader of each term, from term 1.
    leaders: Vec<Id>,
    /// The position of a message is its stamp.
    messages: Vec<Message>,
    origin: Origin,
}

/// The promise of a term's leader never to pass a bound proposal on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Promise {
    /// The leader is of an earlier release.
    NotMade,
    Unheard,
    Heard,
}

/// A proposal that was forwarded to the leader of `term`, with what that member remembers of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Message {
    term: Term,
    attempt: u8,
    /// The proposal is bound, and the receiver has promised. A proposal that was passed on is not bound.
    is_promised: bool,
    /// The receiver has restarted since it led the term.
    has_restarted: bool,
    is_accepted: bool,
    /// The number of copies in the receiver's queue.
    held: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Origin {
    write: Write,
    /// The number of attempts that it has declared lost.
    lost: u8,
    /// The length of the committed log that it knows, from entries or from a snapshot.
    applied: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Write {
    #[default]
    Unsent,
    Sent {
        term: Term,
        promise: Promise,
        has_gap: bool,
    },
    Applied,
    /// The client gets an error.
    Doubtful,
    /// The origin has crashed.
    Forgotten,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    Elect {
        candidate: Id,
        voter: Id,
    },
    /// An append, or a heartbeat if the follower has these entries.
    Replicate {
        leader: Id,
        follower: Id,
        length: usize,
    },
    Commit {
        leader: Id,
        length: usize,
    },
    Crash(Id),
    /// The origin accepts a snapshot. For the other members a snapshot has the effect of `Replicate`.
    Snapshot {
        leader: Id,
        length: usize,
    },
    /// The origin sees the next committed entry.
    Apply,
    Propose(Promise),
    DeclareLost,
    GiveUp,
    Receive {
        stamp: usize,
    },
    AppendHeld {
        stamp: usize,
    },
    PassOn {
        stamp: usize,
    },
}

impl Model for Rule {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.raft_actions(state, actions);
        self.origin_actions(state, actions);
        self.receiver_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.step(&mut next, action);
        (next != *state).then_some(next)
    }

    /// With a flaw, the search ends at the first duplicate, so its path is a shortest one.
    fn properties(&self) -> Vec<Property<Self>> {
        let at_most_once = Property::always(AT_MOST_ONCE, |_, state: &State| state.committed_attempts().count() <= 1);
        if self.flaw.is_some() {
            return vec![at_most_once];
        }
        vec![
            at_most_once,
            Property::always("an attempt that was declared lost never commits", |_, state: &State| {
                state.committed_attempts().all(|attempt| attempt > state.origin.lost)
            }),
            Property::always("committed entries are kept", |_, state: &State| state.raft.keeps_committed_entries()),
            Property::sometimes("the second attempt is applied", |_, state: &State| {
                state.origin.write == Write::Applied && state.origin.lost == 1
            }),
            Property::sometimes("the third attempt is applied", |_, state: &State| {
                state.origin.write == Write::Applied && state.origin.lost == 2
            }),
            Property::sometimes("a log still has an attempt that was declared lost", |_, state: &State| {
                let mut entries = MEMBERS.iter().flat_map(|&id| &state.raft.member(id).log);
                entries.any(|entry| (1..=state.origin.lost).contains(&entry.attempt))
            }),
            Property::sometimes("a doubtful write is committed", |_, state: &State| {
                state.origin.write == Write::Doubtful && state.committed_attempts().count() == 1
            }),
            Property::sometimes("a proposal that was passed on is applied", |_, state: &State| {
                state.origin.write == Write::Applied && state.origin.lost == 0 && state.messages.len() > 1
            }),
        ]
    }
}

impl Rule {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn raft_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let raft = &state.raft;
        for id in MEMBERS {
            for other in MEMBERS {
                // Members 1 and 2 are interchangeable until the first election.
                let is_mirrored = raft.highest_term() == 0 && (id == 2 || (id, other) == (ORIGIN, 2));
                if raft.highest_term() < self.terms && raft.may_elect(id, other) && !is_mirrored {
                    actions.push(Action::Elect { candidate: id, voter: other });
                }
                if raft.may_replicate(id, other) {
                    let lengths = 0..=raft.member(id).log.len();
                    actions.extend(lengths.map(|length| Action::Replicate { leader: id, follower: other, length }));
                }
            }
            let lengths = (1..=raft.member(id).log.len()).filter(|&length| raft.may_commit(id, length));
            actions.extend(lengths.map(|length| Action::Commit { leader: id, length }));
            let is_waiting = id == ORIGIN && matches!(state.origin.write, Write::Sent { .. });
            if is_waiting || state.messages.iter().any(|message| state.leader(message.term) == id) {
                actions.push(Action::Crash(id));
            }
        }
    }

    fn origin_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let (raft, member) = (&state.raft, state.raft.member(ORIGIN));
        let applied = usize::from(state.origin.applied);
        match state.origin.write {
            Write::Unsent if member.leads => actions.push(Action::Propose(Promise::Heard)),
            Write::Unsent if member.term > 0 && state.leader(member.term) != ORIGIN => {
                actions.extend([Promise::NotMade, Promise::Unheard, Promise::Heard].map(Action::Propose));
            }
            Write::Sent { term, promise, has_gap } if self.has_ended(state, term) => {
                let is_lost = (promise == Promise::Heard || self.has(Flaw::PromiseNotNeeded))
                    && (!has_gap || self.has(Flaw::SnapshotIgnored));
                actions.push(if is_lost { Action::DeclareLost } else { Action::GiveUp });
            }
            Write::Unsent | Write::Sent { .. } => {}
            Write::Applied | Write::Doubtful | Write::Forgotten => return,
        }
        if applied < raft.committed.len() && member.log.starts_with(&raft.committed[..=applied]) {
            actions.push(Action::Apply);
        }
        for leader in MEMBERS.into_iter().filter(|&leader| raft.may_replicate(leader, ORIGIN)) {
            let lengths = applied + 1..=raft.committed.len();
            let lengths = lengths.filter(|&length| raft.member(leader).log.starts_with(&raft.committed[..length]));
            actions.extend(lengths.map(|length| Action::Snapshot { leader, length }));
        }
    }

    /// Whether the origin concludes that no further entry of `term` can commit.
    fn has_ended(&self, state: &State, term: Term) -> bool {
        let member = state.raft.member(ORIGIN);
        match self.flaw {
            Some(Flaw::LaterTermSuffices) => member.term > term,
            Some(Flaw::UncommittedEntrySuffices) => member.last_term() > term,
            _ => state.raft.committed[..usize::from(state.origin.applied)].iter().any(|entry| entry.term > term),
        }
    }

    fn receiver_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (stamp, message) in state.messages.iter().enumerate() {
            if !message.is_accepted || self.has(Flaw::StampAcceptedTwice) {
                actions.push(Action::Receive { stamp });
            }
            if message.held == 0 {
                continue;
            }
            let (leader, has_restarted) = (state.leader(message.term), message.has_restarted);
            let receiver = state.raft.member(leader);
            // Only the process that has led a term knows which of its stamps were accepted.
            let may_pass_on = if has_restarted { self.has(Flaw::PassedOnAfterRestart) } else { !message.is_promised };
            if receiver.leads {
                if receiver.term == message.term || may_pass_on || self.has(Flaw::AppendedInAnyTerm) {
                    actions.push(Action::AppendHeld { stamp });
                }
            } else if state.leader(receiver.term) != leader
                && (may_pass_on || !has_restarted && self.has(Flaw::PromiseBroken))
            {
                actions.push(Action::PassOn { stamp });
            }
        }
    }

    fn step(&self, state: &mut State, action: Action) {
        match action {
            Action::Elect { candidate, voter } => {
                state.raft.elect(candidate, voter);
                state.leaders.push(candidate);
            }
            Action::Replicate { leader, follower, length } => {
                state.raft.replicate(leader, follower, length);
                if let Write::Sent { term, promise: promise @ Promise::Unheard, .. } = &mut state.origin.write
                    && (follower, state.raft.member(leader).term) == (ORIGIN, *term)
                {
                    *promise = Promise::Heard;
                }
            }
            Action::Commit { leader, length } => state.raft.commit(leader, length),
            Action::Crash(id) => state.crash(id),
            Action::Snapshot { leader, length } => {
                state.raft.replicate(leader, ORIGIN, length);
                state.origin.applied = length as u8;
                if let Write::Sent { has_gap, .. } = &mut state.origin.write {
                    *has_gap = true;
                }
            }
            Action::Apply => {
                let entry = state.raft.committed[usize::from(state.origin.applied)];
                state.origin.applied += 1;
                if entry.attempt > 0 && !self.has(Flaw::CommittedEntriesIgnored) {
                    state.origin.finish(Write::Applied);
                }
            }
            Action::Propose(promise) => state.propose(promise),
            Action::DeclareLost => {
                state.origin.lost += 1;
                state.origin.write = Write::Unsent;
            }
            Action::GiveUp => state.origin.finish(Write::Doubtful),
            Action::Receive { stamp } => {
                state.messages[stamp].is_accepted = true;
                state.messages[stamp].held += 1;
            }
            Action::AppendHeld { stamp } => {
                let (receiver, attempt) = state.take_held(stamp);
                state.raft.append(receiver, attempt);
            }
            Action::PassOn { stamp } => {
                let (receiver, attempt) = state.take_held(stamp);
                state.forward(state.raft.member(receiver).term, attempt, false);
            }
        }
    }
}

impl State {
    fn leader(&self, term: Term) -> Id {
        self.leaders[usize::from(term) - 1]
    }

    fn committed_attempts(&self) -> impl Iterator<Item = u8> {
        self.raft.committed.iter().map(|entry| entry.attempt).filter(|&attempt| attempt > 0)
    }

    fn propose(&mut self, promise: Promise) {
        let member = self.raft.member(ORIGIN);
        let (term, leads, attempt) = (member.term, member.leads, self.origin.lost + 1);
        self.origin.write = Write::Sent { term, promise, has_gap: false };
        if leads { self.raft.append(ORIGIN, attempt) } else { self.forward(term, attempt, promise != Promise::NotMade) }
    }

    fn forward(&mut self, term: Term, attempt: u8, is_promised: bool) {
        self.messages.push(Message { term, attempt, is_promised, has_restarted: false, is_accepted: false, held: 0 });
    }

    /// Takes a copy out of the receiver's queue. Returns the receiver and the attempt.
    fn take_held(&mut self, stamp: usize) -> (Id, u8) {
        self.messages[stamp].held -= 1;
        let Message { term, attempt, .. } = self.messages[stamp];
        (self.leader(term), attempt)
    }

    /// The member restarts at once, with its term and its log.
    fn crash(&mut self, id: Id) {
        self.raft.step_down(id);
        for message in self.messages.iter_mut().filter(|message| self.leaders[usize::from(message.term) - 1] == id) {
            (message.has_restarted, message.is_accepted, message.held) = (true, false, 0);
        }
        if id == ORIGIN && matches!(self.origin.write, Write::Sent { .. }) {
            self.origin.finish(Write::Forgotten);
        }
    }
}

impl Origin {
    /// Also clears what no longer matters, so that states which differ only in that count as one.
    fn finish(&mut self, write: Write) {
        *self = Origin { write, lost: self.lost, ..Origin::default() };
    }
}
