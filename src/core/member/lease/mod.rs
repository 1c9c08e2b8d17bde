//! Leases: a table that is replicated to every member, and expiry times that only the leader tracks.
//!
//! [`Table`] is replicated. It contains the leases, their TTLs, and the keys attached to them. It belongs to the
//! apply machine, changes only through log entries, and has no notion of time.
//!
//! [`Keeper`] is local to one member, and receives every [`Change`] of the table. While this member leads, the
//! keeper tracks when each lease expires, answers renewals, and proposes to revoke expired leases. Only the leader
//! decides that a lease has expired, and the lease is removed only when the entry that revokes it is applied.
//!
//! Keep-alives and `LeaseTimeToLive` do not go through the log: [`route`] takes them to the leader, and [`serve`]
//! answers them there.

mod clock;
mod keeper;
pub mod route;
pub mod serve;
mod table;

pub use keeper::{Counts, Effect, Keeper, Renewal, Settings, TimeToLive};
pub use table::{Change, MAX_TTL_S, Table};

/// The minimal TTL of a lease, in seconds: one and a half election time-outs, rounded up as in etcd. The member
/// that proposes a grant raises a shorter TTL to this minimum. The other members do not check the minimum again
/// when they apply the entry, because their flags may differ. Grants of an etcd are the exception; see
/// [`Applier::set_min_lease_ttl`](super::apply::Applier::set_min_lease_ttl).
pub fn min_ttl_s(election_ticks: u64, heartbeat_ms: u64) -> i64 {
    let ms = (3 * election_ticks / 2).saturating_mul(heartbeat_ms);
    i64::try_from(ms.div_ceil(1000)).unwrap_or(MAX_TTL_S).clamp(1, MAX_TTL_S)
}
