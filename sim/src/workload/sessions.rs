//! Sessions of clients that take locks or run for elections. A client keeps a lease alive, puts a key with this lease
//! into a room ([`crate::ops::lock`]), and waits until no older key is there. Then it sends fenced writes. It waits
//! by itself, as client libraries do, or calls `Lock` or `Campaign`.
//!
//! Half of the sessions are erratic. At any point they may call again with the same lease, abandon their calls, delete
//! their key and create it again, stop their keep-alives, or revoke their lease and grant its id again. The others
//! are patient, so that a wait that never ends shows.

use std::collections::BTreeMap;

use super::{Kind, Work};
use crate::history::{Operation, Outcome};
use crate::ops::{LeaseOp, LockOp, OpAnswer, lock};
use crate::random::Random;

pub(crate) const LOCK: Kind = Kind { name: "lock", make: |_| Sessions::boxed("lock", 200_000), weight: 6 };
pub(crate) const ELECTION: Kind = Kind { name: "election", make: |_| Sessions::boxed("elect", 300_000), weight: 6 };

/// Most sessions meet in the first of two rooms, so that its queue is long.
const SECOND_ROOM_PERMILLE: u64 = 200;
/// How often an erratic session takes a detour.
const DETOUR_PERMILLE: u64 = 350;

const DETOURS: &[&[Move]] = {
    use Move::*;
    &[
        &[Contend],
        &[Contend, Abandon],
        &[Abandon],
        &[Abandon, Contend],
        // The first move learns the create revision of a call's key.
        &[Enter, Exit],
        &[Enter, Exit, Enter],
        &[Enter, Exit, Contend],
        &[Exit, Contend, Proclaim, Exit],
        &[Proclaim],
        &[Leave],
        &[Revoke],
        &[Revoke, Grant, Contend, Keep],
    ]
};

#[derive(Debug)]
struct Sessions {
    kind: &'static str,
    /// The last lease id. Each workload has its own range of ids.
    lease: i64,
    of: BTreeMap<u64, Session>,
}

#[derive(Debug)]
struct Session {
    lease: i64,
    ttl_s: i64,
    room: String,
    is_erratic: bool,
    stage: Stage,
    /// The moves that come next, whatever the stage is.
    plan: &'static [Move],
}

/// What the client believes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Outside,
    Waiting,
    /// A member waits for the client.
    Calling,
    Owner,
    /// The session has to end its lease, or its key would block the room for ever.
    Failed,
    Over,
}

#[derive(Clone, Copy, Debug)]
enum Move {
    Grant,
    Keep,
    Leave,
    Revoke,
    Contend,
    Abandon,
    Enter,
    Await,
    Fenced,
    Proclaim,
    Exit,
    Observe,
}

impl Sessions {
    fn boxed(kind: &'static str, lease: i64) -> Box<dyn Work> {
        Box::new(Sessions { kind, lease, of: BTreeMap::new() })
    }

    fn session_of(&mut self, client: u64, operation: &Operation) -> Option<&mut Session> {
        self.of.get_mut(&client).filter(|session| match operation {
            Operation::Lease(ask) => ask.lease() == session.lease,
            Operation::Lock(ask) => ask.key() == Some(lock::key(&session.room, session.lease)),
            _ => false,
        })
    }
}

impl Session {
    fn draw(&mut self, random: &mut Random) -> Move {
        if self.plan.is_empty() && self.is_erratic && self.stage != Stage::Failed && random.permille(DETOUR_PERMILLE) {
            self.plan = *random.pick(DETOURS);
        }
        if self.plan.is_empty() && self.is_erratic && self.stage == Stage::Calling {
            // The call times out, and is repeated.
            self.plan = &[Move::Abandon, Move::Contend, Move::Observe];
        }
        if let Some(planned) = self.plan.split_off_first() {
            return *planned;
        }
        *random.pick::<Move>(match self.stage {
            Stage::Outside => &[Move::Contend, Move::Contend, Move::Contend, Move::Enter, Move::Revoke],
            Stage::Waiting => &[Move::Await],
            Stage::Calling => &[Move::Observe],
            Stage::Owner => &[Move::Fenced, Move::Fenced, Move::Proclaim, Move::Await, Move::Exit, Move::Exit],
            Stage::Failed | Stage::Over => &[Move::Revoke, Move::Revoke, Move::Leave],
        })
    }
}

impl Work for Sessions {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        self.of.retain(|_, session| session.stage != Stage::Over || !session.plan.is_empty());
        let session = self.of.entry(client).or_insert_with(|| {
            self.lease += 1;
            Session {
                lease: self.lease,
                ttl_s: *random.pick(&[2, 3, 5]),
                room: format!("{}/{}", self.kind, u64::from(random.permille(SECOND_ROOM_PERMILLE))),
                is_erratic: random.permille(500),
                stage: Stage::Outside,
                plan: &[Move::Grant, Move::Keep],
            }
        });
        let (lease, ttl_s, room) = (session.lease, session.ttl_s, session.room.clone());
        let mut value = || if self.kind == "elect" { fresh() } else { String::new() };
        match session.draw(random) {
            Move::Grant => Operation::Lease(LeaseOp::Grant { lease, ttl_s }),
            Move::Keep => Operation::Lease(LeaseOp::Keep { lease, every_us: ttl_s as u64 * 1_000_000 / 4 }),
            Move::Leave => Operation::Lease(LeaseOp::Leave { lease }),
            Move::Revoke => Operation::Lease(LeaseOp::Revoke { lease }),
            Move::Contend => Operation::Lock(LockOp::Contend { room, lease, value: value() }),
            Move::Abandon => Operation::Lock(LockOp::Abandon { room, lease }),
            Move::Enter => Operation::Lock(LockOp::Enter { room, lease, value: value() }),
            Move::Await => Operation::Lock(LockOp::Await { room, lease }),
            Move::Fenced => Operation::Lock(LockOp::Fenced { room, lease, value: fresh() }),
            Move::Proclaim => Operation::Lock(LockOp::Proclaim { room, lease, value: fresh() }),
            Move::Exit => Operation::Lock(LockOp::Exit { room, lease }),
            Move::Observe if random.permille(100) => Operation::Lock(LockOp::Follow { room }),
            Move::Observe => Operation::Lock(LockOp::Observe { room }),
        }
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        let Some(session) = self.session_of(client, operation) else { return };
        let Outcome::Answer { answer, .. } = outcome else {
            let is_refused = matches!(outcome, Outcome::Refused { error } if error.starts_with("etcdserver"));
            if is_refused || matches!(operation, Operation::Lease(LeaseOp::Grant { .. })) {
                (session.stage, session.plan) = (Stage::Failed, &[]);
            }
            return;
        };
        session.stage = match (operation, answer) {
            (Operation::Lease(LeaseOp::Leave { .. }), _) if session.stage == Stage::Failed => Stage::Over,
            // Some owners go on as if they still had their lease.
            (_, OpAnswer::Revoked) if session.stage != Stage::Owner => Stage::Over,
            (Operation::Lock(LockOp::Contend { .. }), _) => Stage::Calling,
            (Operation::Lock(LockOp::Abandon { .. } | LockOp::Exit { .. }), _) => Stage::Outside,
            (_, OpAnswer::Granted { .. } | OpAnswer::Ousted | OpAnswer::Stamped(false)) => Stage::Outside,
            (_, OpAnswer::Entered { .. }) => Stage::Waiting,
            (_, OpAnswer::Owns) => Stage::Owner,
            _ => session.stage,
        };
    }

    fn ended(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        if let Some(session) = self.session_of(client, operation).filter(|session| session.stage == Stage::Calling) {
            session.stage = if matches!(outcome, Outcome::Answer { .. }) { Stage::Owner } else { Stage::Outside };
        }
    }

    fn lost(&mut self, client: u64, lease: i64) {
        // An erratic client does not notice.
        if self.of.get(&client).is_some_and(|session| session.lease == lease && !session.is_erratic) {
            self.of.remove(&client);
        }
    }
}
