//! Lease keep-alives and time-to-live requests. Clients send them to any member; a follower forwards them to the
//! leader over the network, as the server does over the peer port.
//!
//! Each request is a [`LeaseCall`]. The member that received the request asks the current leader, and repeats this
//! until the request is answered or times out. The leader confirms its leadership with a read index round before it
//! answers. If a keep-alive was not answered, its client tries the next member.

use std::collections::BTreeMap;

use lockstep_core::member::lease::{Renewal, TimeToLive};

use super::{Failure, Happening, What, World};
use crate::check::Seen;
use crate::choices::Point;
use crate::history::Outcome;
use crate::ops::{LeaseOp, OpAnswer};
use lockstep_core::sometimes;

/// The pause between two attempts to reach the leader.
const PAUSE_US: u64 = 50_000;
/// The delay before a failed keep-alive is sent to another member.
const TURN_US: u64 = 20_000;

#[derive(Default)]
pub(super) struct LeaseCalls {
    opened: u64,
    forwarded: u64,
    open: BTreeMap<u64, LeaseCall>,
    /// The leases that clients keep alive, by lease ID.
    kept: BTreeMap<i64, Kept>,
    /// (member, id of a read index request at this member) -> the number of the call that waits for its result.
    reads: BTreeMap<(u64, u64), u64>,
}

struct LeaseCall {
    lease: i64,
    /// The member that received the request, and the number of that member's boot at that time.
    member: u64,
    boot: u64,
    /// The client and the number of its operation, for a time-to-live request; `None` for a keep-alive.
    operation: Option<(u64, u64)>,
    sent_us: u64,
    /// Counts the attempts. Answers to earlier attempts are dropped.
    attempt: u64,
    /// The presumed leader that the current attempt asks.
    at: Option<u64>,
    /// The term for which the presumed leader has confirmed its leadership; `None` until then.
    term: Option<u64>,
}

struct Kept {
    client: u64,
    /// The member to which the next keep-alive is sent.
    member: u64,
    every_us: u64,
    /// Counts the planned keep-alives. An event for an earlier keep-alive is dropped.
    turn: u64,
}

/// The events of a lease call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Try {
        attempt: u64,
    },
    /// `answer` is `None` if the member that was asked is not the leader.
    Answered {
        attempt: u64,
        answer: Option<Answer>,
    },
    GiveUp,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Answer {
    /// The renewed TTL in seconds; 0 if the lease does not exist.
    Renewed(i64),
    /// The remaining TTL in seconds; -1 if the lease does not exist.
    Left(i64),
}

impl World {
    /// Executes the lease requests that do not go through the log.
    pub(super) fn ask_lease(&mut self, client: u64, number: u64, member: u64, ask: &LeaseOp) -> Result<(), Failure> {
        match *ask {
            LeaseOp::Left { lease } => return self.new_call(lease, member, Some((client, number))),
            LeaseOp::Keep { lease, every_us } => {
                let turn = self.lease_calls.kept.get(&lease).map_or(0, |kept| kept.turn) + 1;
                self.lease_calls.kept.insert(lease, Kept { client, member, every_us, turn });
                self.after(1, 0, 0, What::Renew { lease, turn });
            }
            LeaseOp::Leave { lease } => drop(self.lease_calls.kept.remove(&lease)),
            LeaseOp::Grant { .. } | LeaseOp::Revoke { .. } | LeaseOp::Attach { .. } | LeaseOp::Keys { .. } => {
                unreachable!("{ask} does not concern the keeper")
            }
        }
        self.answered(client, Outcome::Answer { revision: 0, answer: OpAnswer::Sent })
    }

    /// Sends a keep-alive that is due, to [`Kept::member`]. If that member is down or left out of the liveness phase,
    /// the next running member that is not left out takes its place.
    pub(super) fn renew_due(&mut self, lease: i64, turn: u64) -> Result<(), Failure> {
        if self.clients_rest() {
            return Ok(());
        }
        let Some(kept) = self.lease_calls.kept.get(&lease).filter(|kept| kept.turn == turn) else { return Ok(()) };
        let (before, every_us) = (kept.member, kept.every_us);
        let ids = self.ids();
        let from = ids.iter().position(|id| *id == before).unwrap_or(0);
        let around = (0..ids.len()).map(|step| ids[(from + step) % ids.len()]);
        let found = around.into_iter().find(|id| self.is_up(*id) && !self.schedule.is_out(*id));
        let Some(member) = found else {
            self.after(every_us, 0, 0, What::Renew { lease, turn });
            return Ok(());
        };
        if let Some(kept) = self.lease_calls.kept.get_mut(&lease) {
            kept.member = member;
        }
        self.new_call(lease, member, None)
    }

    pub(super) fn new_call(&mut self, lease: i64, member: u64, operation: Option<(u64, u64)>) -> Result<(), Failure> {
        self.lease_calls.opened += 1;
        let number = self.lease_calls.opened;
        let boot = self.boot_of(member);
        let (sent_us, attempt) = (self.now_us, 0);
        let call = LeaseCall { lease, member, boot, operation, sent_us, attempt, at: None, term: None };
        self.lease_calls.open.insert(number, call);
        if operation.is_none() {
            self.trace.line(self.now_us, format_args!("keep-alive {number} of lease {lease} at {member:x}"));
            self.show_clocks()?;
            self.show(&Seen::Renews { number, lease })?;
            self.show(&Seen::RenewsAt { number, lease, member })?;
        }
        let patience_us = self.knobs.request_timeout_ms * 1_000;
        self.after(patience_us, 0, 0, What::LeaseCall { call: number, step: Step::GiveUp });
        self.at_call(number, 1, Step::Try { attempt: 0 })
    }

    /// Schedules a step of a call at the member that received the request.
    fn at_call(&mut self, number: u64, wait_us: u64, step: Step) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.get(&number) else { return Ok(()) };
        let (member, boot) = (call.member, call.boot);
        self.after(wait_us, member, boot, What::LeaseCall { call: number, step });
        Ok(())
    }

    pub(super) fn call_step(&mut self, number: u64, step: Step) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.get_mut(&number) else { return Ok(()) };
        match step {
            Step::GiveUp => self.give_up(number),
            Step::Try { attempt } if attempt == call.attempt => self.try_call(number),
            Step::Answered { attempt, answer } if attempt == call.attempt => match answer {
                Some(answer) => self.call_answered(number, answer),
                None => self.try_again(number),
            },
            Step::Try { .. } | Step::Answered { .. } => Ok(()),
        }
    }

    fn try_again(&mut self, number: u64) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.get_mut(&number) else { return Ok(()) };
        call.attempt += 1;
        (call.at, call.term) = (None, None);
        let attempt = call.attempt;
        self.at_call(number, PAUSE_US, Step::Try { attempt })
    }

    fn try_call(&mut self, number: u64) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.get(&number) else { return Ok(()) };
        let member = call.member;
        let leader = self.machines[&member].member.status().map_or(0, |status| status.leader);
        if leader == member {
            return self.ask_leader(number, member);
        }
        if leader == 0 || self.network.is_cut(member, leader) || !self.is_up(leader) {
            return self.try_again(number);
        }
        sometimes!("question about a lease passed on to the leader");
        if let Some(call) = self.lease_calls.open.get_mut(&number) {
            call.at = Some(leader);
        }
        if let Some(way_us) = self.way_us(member, leader) {
            let boot = self.boot_of(leader);
            self.after(way_us, leader, boot, What::Asked { call: number });
        }
        Ok(())
    }

    /// The network delay of a forwarded request or its answer; `None` if the message is lost and no member notices.
    fn way_us(&mut self, from: u64, to: u64) -> Option<u64> {
        self.lease_calls.forwarded += 1;
        let point = Point::Forward { number: self.lease_calls.forwarded };
        let (permille, most_us) = (self.knobs.late_permille, self.knobs.late_most_us);
        let late_us = self.choices.choose(point, |random| random.delay_us(permille, most_us));
        self.network.is_open(from, to).then_some(self.knobs.delay_us + late_us)
    }

    /// The request has arrived at the presumed leader. Before the leader answers, it confirms its leadership with a
    /// read index round, which begins here.
    pub(super) fn ask_leader(&mut self, number: u64, leader: u64) -> Result<(), Failure> {
        let timeout_ms = self.knobs.request_timeout_ms;
        let Some(call) = self.lease_calls.open.get_mut(&number) else { return Ok(()) };
        call.at = Some(leader);
        let now_us = self.now_us;
        let machine = self.machine(leader);
        let mut expires = machine.clock.now(now_us);
        expires.0 += timeout_ms;
        if let Some(read) = machine.member.read(expires) {
            self.lease_calls.reads.insert((leader, read), number);
        }
        self.wake(leader);
        Ok(())
    }

    /// A read index round of this member is complete. Returns whether the round was for a lease call, which then
    /// continues.
    pub(super) fn confirmed_for(&mut self, member: u64, read: u64, led: Option<u64>) -> Result<bool, Failure> {
        let Some(number) = self.lease_calls.reads.remove(&(member, read)) else { return Ok(false) };
        if let Some(call) = self.lease_calls.open.get_mut(&number).filter(|call| call.at == Some(member)) {
            call.term = led;
            match led {
                Some(term) => self.ask_keeper(number, member, term)?,
                None => self.answer(number, member, None)?,
            }
        }
        Ok(true)
    }

    /// The state of a member's lease keeper has changed. Calls that the lease keeper has postponed are tried again.
    pub(super) fn lease_news(&mut self, member: u64) -> Result<(), Failure> {
        let here = self.lease_calls.open.iter().filter(|(_, call)| call.at == Some(member));
        let waiting: Vec<(u64, u64)> = here.filter_map(|(number, call)| Some((*number, call.term?))).collect();
        for (number, term) in waiting {
            self.ask_keeper(number, member, term)?;
        }
        Ok(())
    }

    fn ask_keeper(&mut self, number: u64, member: u64, term: u64) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.get(&number) else { return Ok(()) };
        let (lease, is_renewal) = (call.lease, call.operation.is_none());
        let now_us = self.now_us;
        let machine = self.machine(member);
        machine.member.set_clock(machine.clock.now(now_us));
        let answer = if is_renewal {
            match machine.member.renew(lease, term) {
                Some(Renewal::Renewed { ttl_s }) => Some(Answer::Renewed(ttl_s)),
                Some(Renewal::NotFound) => Some(Answer::Renewed(0)),
                Some(Renewal::Later) => {
                    self.wake(member);
                    return Ok(());
                }
                Some(Renewal::NotLeader) | None => {
                    sometimes!("keep-alive was with a leader that was deposed");
                    None
                }
            }
        } else {
            match machine.member.time_to_live(lease, term) {
                Some(TimeToLive::Left { ttl_s, .. }) => Some(Answer::Left(ttl_s)),
                Some(TimeToLive::NotFound) => Some(Answer::Left(-1)),
                Some(TimeToLive::NotLeader) | None => None,
            }
        };
        self.answer(number, member, answer)
    }

    fn answer(&mut self, number: u64, member: u64, answer: Option<Answer>) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.get_mut(&number) else { return Ok(()) };
        call.term = None;
        let (asker, attempt) = (call.member, call.attempt);
        let way_us = if asker == member { Some(1) } else { self.way_us(member, asker) };
        match way_us {
            Some(way_us) => self.at_call(number, way_us, Step::Answered { attempt, answer }),
            None => Ok(()),
        }
    }

    fn call_answered(&mut self, number: u64, answer: Answer) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.remove(&number) else { return Ok(()) };
        let lease = call.lease;
        match (answer, call.operation) {
            (Answer::Left(ttl_s), Some((client, operation))) => {
                if self.waits_for(client, operation) {
                    self.answered(client, Outcome::Answer { revision: 0, answer: OpAnswer::Left { ttl_s } })?;
                }
            }
            (Answer::Renewed(ttl_s), None) => {
                self.trace.line(self.now_us, format_args!("keep-alive {number} of lease {lease}: {ttl_s} s"));
                self.show(&Seen::Renewed { number, lease, ttl_s })?;
                if ttl_s > 0 {
                    self.counted.acknowledged += 1;
                    self.next_turn(lease, call.sent_us, None);
                } else if let Some(kept) = self.lease_calls.kept.remove(&lease) {
                    self.lease_lost(kept.client, lease);
                }
            }
            _ => unreachable!("the answer has the kind of its request"),
        }
        Ok(())
    }

    fn give_up(&mut self, number: u64) -> Result<(), Failure> {
        let Some(call) = self.lease_calls.open.remove(&number) else { return Ok(()) };
        if call.operation.is_none() {
            sometimes!("keep-alive not answered in time");
            self.next_turn(call.lease, self.now_us, Some(call.member));
        }
        Ok(())
    }

    /// Schedules the next keep-alive of a lease. If the last keep-alive failed at the member `failed`, the next
    /// keep-alive goes to another member.
    fn next_turn(&mut self, lease: i64, sent_us: u64, failed: Option<u64>) {
        let other = failed.map(|member| self.next_voter(member));
        let Some(kept) = self.lease_calls.kept.get_mut(&lease) else { return };
        kept.turn += 1;
        let due_us = match other {
            Some(other) => {
                kept.member = other;
                self.now_us + TURN_US
            }
            None => (sent_us + kept.every_us).max(self.now_us + 1),
        };
        let turn = kept.turn;
        self.after(due_us - self.now_us, 0, 0, What::Renew { lease, turn });
    }

    /// The process of this member has ended. Keep-alives that the member had received are sent to another member,
    /// and calls that had been forwarded to this member are tried again.
    pub(super) fn drop_lease_calls(&mut self, member: u64) {
        self.lease_calls.reads.retain(|(at, _), _| *at != member);
        let asked = self.lease_calls.open.iter().filter(|(_, call)| call.member == member);
        for number in asked.map(|(number, _)| *number).collect::<Vec<_>>() {
            let Some(call) = self.lease_calls.open.remove(&number) else { continue };
            if call.operation.is_none() {
                self.next_turn(call.lease, self.now_us, Some(member));
            }
        }
        let passed_on = self.lease_calls.open.iter().filter(|(_, call)| call.at == Some(member));
        for number in passed_on.map(|(number, _)| *number).collect::<Vec<_>>() {
            let again = self.try_again(number);
            self.note(again);
        }
    }

    /// Shows the readings of all clocks to the checkers.
    pub(super) fn show_clocks(&mut self) -> Result<(), Failure> {
        let now_us = self.now_us;
        let clocks: Vec<_> = self.machines.iter().map(|(id, machine)| (*id, machine.clock.now(now_us))).collect();
        self.show(&Seen::Clocks(&clocks))
    }

    pub(super) fn step_of_member(&mut self, id: u64, what: What) -> Result<(), Failure> {
        match what {
            What::Asked { call } => self.ask_leader(call, id),
            What::LeaseCall { call, step } => self.call_step(call, step),
            _ => unreachable!("not an event of a call"),
        }
    }

    /// Schedules an event of a member at an absolute time. The event is dropped if the member restarts before that
    /// time.
    pub(super) fn at_boot(&mut self, at_us: u64, member: u64, boot: u64, what: What) {
        self.at(at_us, super::Class::World, Happening { member, boot, what });
    }
}
