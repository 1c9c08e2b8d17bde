//! Client operations on watches, leases, locks, elections and users, and those of the v2 API. Locks and elections are
//! built from leases and txns, as in client libraries.
//!
//! Each file defines how its operations are written in a scenario, which requests they send to a member, and what
//! the responses mean. [`OpAnswer`] is the answer to any of these operations.

pub(crate) mod api;
#[doc(hidden)]
pub mod lease;
#[doc(hidden)]
pub mod lock;
#[doc(hidden)]
pub mod user;
#[doc(hidden)]
pub mod v2;
#[doc(hidden)]
pub mod watch;

use std::fmt;

pub(crate) use api::{ApiAnswer, ApiOp};
pub use lease::LeaseOp;
pub use lock::LockOp;
pub(crate) use user::UserOp;
pub use v2::V2Answer;
pub(crate) use v2::V2Op;
pub use watch::{WatchOp, WatchSpec};

/// The prefixes of the keys that workloads write with the operations of this module, and with no other operation.
/// The linearizability checker leaves these keys to other checkers, like any other key that these operations put: a
/// key with a lease is also deleted when the lease expires, without a request from a client.
pub const KEYS: &[&str] = &["held", "lock/", "elect/", "guard/", "vault"];

/// The answer that the client receives to an operation of this module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpAnswer {
    /// The client does not wait for the result of this operation: the responses to a watch request arrive on the
    /// watch stream, and keep-alives are sent in the background.
    Sent,
    Granted {
        ttl_s: i64,
    },
    Revoked,
    Attached,
    /// The remaining time of a lease; below 0 if the lease does not exist.
    Left {
        ttl_s: i64,
    },
    /// The client's key is in the room (see [`lock`]), and was created at this revision.
    Entered {
        create_revision: i64,
    },
    /// Another contender's key is older, so the client must wait.
    Waits,
    /// The client's key is the oldest in the room: the client holds the lock, or has won the election.
    Owns,
    /// The client's key is no longer in the room.
    Ousted,
    /// The answer to a txn that first compares the create revision of the client's key. `true`: the key still
    /// exists, and the txn has taken effect. `false`: the key is gone, and the txn has written nothing.
    Stamped(bool),
    /// The leader of an election: its key, and the value that it proclaims. `None` if the election has no leader.
    Leads(Option<(String, String)>),
    /// The keys that are attached to a lease.
    Keys(Vec<String>),
    /// Users, roles or permissions were changed.
    Changed,
    /// The previous value of a key that was put.
    Was(Option<String>),
    V2(V2Answer),
    Api(ApiAnswer),
}

impl fmt::Display for OpAnswer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpAnswer::Sent => write!(out, "sent"),
            OpAnswer::Granted { ttl_s } => write!(out, "granted {ttl_s} s"),
            OpAnswer::Revoked => write!(out, "revoked"),
            OpAnswer::Attached => write!(out, "attached"),
            OpAnswer::Left { ttl_s } => write!(out, "left {ttl_s} s"),
            OpAnswer::Entered { create_revision } => write!(out, "entered since:{create_revision}"),
            OpAnswer::Waits => write!(out, "waits"),
            OpAnswer::Owns => write!(out, "owns"),
            OpAnswer::Ousted => write!(out, "ousted"),
            OpAnswer::Stamped(done) => write!(out, "{}", if *done { "stamped" } else { "fenced off" }),
            OpAnswer::Leads(Some((key, value))) => write!(out, "leader {key}={value}"),
            OpAnswer::Leads(None) => write!(out, "no leader"),
            OpAnswer::Keys(keys) if keys.is_empty() => write!(out, "no keys"),
            OpAnswer::Keys(keys) => write!(out, "keys {}", keys.join(" ")),
            OpAnswer::Changed => write!(out, "changed"),
            OpAnswer::Was(value) => write!(out, "was {}", value.as_deref().unwrap_or("-")),
            OpAnswer::Api(answer) => write!(out, "{answer}"),
            OpAnswer::V2(answer) => write!(out, "{answer}"),
        }
    }
}

/// The `range_end` that selects all keys with this prefix: the first key after all of them.
pub(crate) fn prefix_end(prefix: &str) -> String {
    let mut end = prefix.as_bytes().to_vec();
    match end.last_mut() {
        Some(last) if *last < 0x7f => *last += 1,
        _ => end = vec![0x7f],
    }
    String::from_utf8(end).expect("still ASCII")
}
