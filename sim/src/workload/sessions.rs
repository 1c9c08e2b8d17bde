//! Sessions of clients that take locks or run for elections, as client libraries implement them. A client keeps a
//! lease alive, puts a key with this lease into a room ([`crate::ops::lock`]), and waits until no older key is
//! there. Then it sends fenced writes. There are two locks, and two elections in which all clients campaign,
//! proclaim, resign and observe.
//!
//! Half of the sessions leave the waiting to a member, and call `Lock` or `Campaign`. Some of them abandon the call, or
//! revoke their lease during the wait. Some clients stop their keep-alives, and continue as if they still had the
//! lease.
//!
//! Finds two holders at a time although no lease has ended, a holder whose key is gone, a write or proclamation of
//! a former holder, a leader that does not have the oldest key, and observers that see a former leader.

use std::collections::BTreeMap;

use super::{Kind, Work};
use crate::history::{Operation, Outcome};
use crate::ops::{LeaseOp, LockOp, OpAnswer};
use crate::random::Random;

pub const LOCK: Kind = Kind { name: "lock", make: |_| Sessions::boxed("lock", 200_000), weight: 4 };
pub const ELECTION: Kind = Kind { name: "election", make: |_| Sessions::boxed("elect", 300_000), weight: 4 };

const ROOMS: u64 = 2;

#[derive(Debug)]
struct Sessions {
    kind: &'static str,
    /// The lease ids of this workload are greater than this number. Each workload has its own range of ids.
    first: i64,
    made: i64,
    of: BTreeMap<u64, Session>,
}

#[derive(Debug)]
struct Session {
    lease: i64,
    ttl_s: i64,
    room: String,
    stage: Stage,
    is_kept: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Granting,
    Granted,
    Outside,
    Waiting,
    /// A member waits for the client.
    Calling,
    Owner,
    Leaving,
}

impl Sessions {
    fn boxed(kind: &'static str, first: i64) -> Box<dyn Work> {
        Box::new(Sessions { kind, first, made: 0, of: BTreeMap::new() })
    }
}

impl Work for Sessions {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let is_election = self.kind == "elect";
        let any_room = format!("{}/{}", self.kind, random.below(ROOMS));
        if is_election && random.permille(200) {
            return Operation::Lock(LockOp::Observe { room: any_room });
        }
        let Some(session) = self.of.get_mut(&client).filter(|session| session.stage != Stage::Granting) else {
            self.made += 1;
            let (lease, ttl_s) = (self.first + self.made, *random.pick(&[2, 3, 5]));
            let session = Session { lease, ttl_s, room: any_room, stage: Stage::Granting, is_kept: false };
            self.of.insert(client, session);
            return Operation::Lease(LeaseOp::Grant { lease, ttl_s });
        };
        let (lease, room) = (session.lease, session.room.clone());
        let value = |fresh: &mut dyn FnMut() -> String| if is_election { fresh() } else { String::new() };
        match session.stage {
            Stage::Granting => unreachable!("filtered"),
            Stage::Granted => {
                (session.stage, session.is_kept) = (Stage::Outside, true);
                let every_us = session.ttl_s as u64 * 1_000_000 / 4;
                Operation::Lease(LeaseOp::Keep { lease, every_us })
            }
            Stage::Outside if lease % 4 >= 2 => Operation::Lock(LockOp::Contend { room, lease, value: value(fresh) }),
            Stage::Calling => match random.below(20) {
                0 => {
                    session.stage = Stage::Leaving;
                    Operation::Lock(LockOp::Abandon { room, lease })
                }
                1 => Operation::Lease(LeaseOp::Revoke { lease }),
                _ => Operation::Lock(LockOp::Observe { room }),
            },
            Stage::Outside => Operation::Lock(LockOp::Enter { room, lease, value: value(fresh) }),
            Stage::Waiting => Operation::Lock(LockOp::Await { room, lease }),
            Stage::Owner => match random.below(20) {
                0..12 if is_election => Operation::Lock(LockOp::Proclaim { room, lease, value: fresh() }),
                0..12 => Operation::Lock(LockOp::Fenced { room, lease, value: fresh() }),
                12..15 => Operation::Lock(LockOp::Await { room, lease }),
                15..17 if session.is_kept => {
                    session.is_kept = false;
                    Operation::Lease(LeaseOp::Leave { lease })
                }
                _ => {
                    session.stage = Stage::Leaving;
                    Operation::Lock(LockOp::Exit { room, lease })
                }
            },
            Stage::Leaving => {
                self.of.remove(&client);
                Operation::Lease(LeaseOp::Revoke { lease })
            }
        }
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        let Some(session) = self.of.get_mut(&client) else { return };
        let is_mine = match operation {
            Operation::Lease(ask) => ask.lease() == session.lease,
            Operation::Lock(ask) => ask.key() == Some(crate::ops::lock::key(&session.room, session.lease)),
            _ => false,
        };
        if !is_mine {
            return;
        }
        match (outcome, session.stage) {
            (Outcome::Answer { answer, .. }, stage) => match answer {
                OpAnswer::Granted { .. } => session.stage = Stage::Granted,
                OpAnswer::Entered { .. } => session.stage = Stage::Waiting,
                OpAnswer::Sent if matches!(operation, Operation::Lock(LockOp::Contend { .. })) => {
                    session.stage = Stage::Calling
                }
                OpAnswer::Owns => session.stage = Stage::Owner,
                OpAnswer::Ousted | OpAnswer::Stamped(false) => drop(self.of.remove(&client)),
                // The client has left the room. If it still renews its lease, it may enter the room again; half of
                // the clients do, those with an even lease id.
                OpAnswer::Stamped(true) if stage == Stage::Leaving && session.lease % 2 == 0 && session.is_kept => {
                    session.stage = Stage::Outside;
                }
                _ => {}
            },
            (Outcome::Refused { .. }, _) => drop(self.of.remove(&client)),
            _ => {}
        }
    }

    fn ended(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        if let Some(session) = self.of.get_mut(&client).filter(|session| session.stage == Stage::Calling)
            && matches!(operation, Operation::Lock(LockOp::Contend { lease, .. }) if *lease == session.lease)
        {
            session.stage = if matches!(outcome, Outcome::Answer { .. }) { Stage::Owner } else { Stage::Leaving };
        }
    }

    fn lost(&mut self, client: u64, lease: i64) {
        // A third of the clients, those whose lease id is divisible by 3, do not notice that their lease is lost.
        // They continue as if they still had it.
        if self.of.get(&client).is_some_and(|session| session.lease == lease && lease % 3 != 0) {
            self.of.remove(&client);
        }
    }
}
