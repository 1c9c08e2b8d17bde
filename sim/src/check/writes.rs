//! What the answer to an operation says about keys and revisions, for all checkers that judge answers.

use super::model::shape::{Part, parts};
use crate::history::{Operation, Outcome};
use crate::ops::{LeaseOp, LockOp, UserOp, lock};

/// The keys and values that a call, or an operation on a lease, a lock or a user, may put. Such a key can also be
/// deleted without a request for it, when its lease ends. So the checkers of plain reads and writes cannot know its
/// state. The first key of a call's deletion is among them, with an empty value.
pub(crate) fn of_session(operation: &Operation) -> impl Iterator<Item = (String, &str)> {
    let writes: Vec<(String, &str)> = match operation {
        Operation::Lease(LeaseOp::Attach { key, value, .. }) | Operation::User(UserOp::Swap { key, value, .. }) => {
            vec![(key.clone(), value)]
        }
        Operation::Lock(LockOp::Enter { room, lease, value } | LockOp::Proclaim { room, lease, value }) => {
            vec![(lock::key(room, *lease), value)]
        }
        Operation::Lock(LockOp::Fenced { room, value, .. }) => vec![(lock::guard(room), value)],
        Operation::Api(ask) => Vec::from_iter(parts(ask.request()).into_iter().filter_map(|part| match part {
            Part::Put(put) => Some((String::from_utf8_lossy(&put.key).into_owned(), str::from_utf8(&put.value).ok()?)),
            Part::Delete(delete) => Some((String::from_utf8_lossy(&delete.key).into_owned(), "")),
            _ => None,
        })),
        _ => Vec::new(),
    };
    writes.into_iter()
}

/// The revision that a successful write has created; `None` if the operation changed nothing.
pub fn changed_at(operation: &Operation, outcome: &Outcome) -> Option<i64> {
    let Outcome::Done { revision, succeeded, found } = outcome else { return None };
    let changed = match operation {
        Operation::Put { .. } => true,
        Operation::Delete { .. } => found.iter().any(|(_, value)| value.is_some()),
        Operation::Cas { .. } | Operation::Transfer { .. } => *succeeded,
        Operation::Get { .. } | Operation::Range { .. } | Operation::Compact { .. } => false,
        Operation::Watch(_) | Operation::Lease(_) | Operation::Lock(_) => false,
        Operation::User(_) | Operation::V2(_) | Operation::Api(_) => false,
    };
    changed.then_some(*revision)
}

/// The header revision of an answer; `None` if the answer has no revision.
pub fn revision(outcome: &Outcome) -> Option<i64> {
    match outcome {
        Outcome::Done { revision, .. } | Outcome::Read { revision, .. } => Some(*revision),
        Outcome::Answer { revision, .. } => (*revision > 0).then_some(*revision),
        Outcome::Refused { .. } | Outcome::Unknown { .. } => None,
    }
}

/// The values of keys that an answer reveals, and the revision at which the keys had these values. These are the
/// values that a read returned, that a successful txn compared with, that a failed txn found instead, or that a
/// delete removed.
pub(crate) fn observed(operation: &Operation, outcome: &Outcome) -> (i64, Vec<(String, Option<String>)>) {
    let own = |key: &String, value: &Option<String>| vec![(key.clone(), value.clone())];
    match (operation, outcome) {
        (_, Outcome::Read { revision, found, .. }) => (*revision, found.clone()),
        (Operation::Delete { .. }, Outcome::Done { revision, found, .. }) => {
            (revision - i64::from(changed_at(operation, outcome).is_some()), found.clone())
        }
        (_, Outcome::Done { revision, succeeded: false, found }) => (*revision, found.clone()),
        (Operation::Cas { key, old, .. }, Outcome::Done { revision, .. }) => (revision - 1, own(key, old)),
        (Operation::Transfer { from, .. }, Outcome::Done { revision, .. }) => (revision - 1, from.clone()),
        _ => (0, Vec::new()),
    }
}
