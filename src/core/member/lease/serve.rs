//! The leader's part of keep-alives and `LeaseTimeToLive`.
//!
//! The caller first waits for a read-index round that begins after the request has arrived, and for this member to
//! apply the round's index. The round's result is `led`: the term that this member leads, or `None`. Only then is the
//! [`Keeper`] asked, so a deposed leader renews no lease.

use lockstep_proto::etcdserverpb::LeaseTimeToLiveResponse;

use super::{Keeper, Renewal, TimeToLive};
use crate::member::error::EtcdError;
use crate::ports::clock::Instant;

/// Stands for the TTL of a lease whose renewal is not answered yet.
const OPEN: i64 = i64::MIN;

/// Why this member cannot answer a request about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unable {
    /// This member is not the leader. The request must be sent to the leader.
    NotPrimary,
    /// The request has failed, and the client receives this error.
    Failed(EtcdError),
}

/// The keep-alives that one read-index round has confirmed.
#[derive(Debug)]
pub struct Renewals {
    term: u64,
    deadline: Instant,
    ttls: Vec<i64>,
}

impl Renewals {
    /// Begins to renew `count` leases after their read-index round.
    pub fn confirmed(led: Option<u64>, count: usize, deadline: Instant) -> Result<Renewals, Unable> {
        Ok(Renewals { term: led.ok_or(Unable::NotPrimary)?, deadline, ttls: vec![OPEN; count] })
    }

    /// Renews those of `ids` that are not answered yet. Returns for each lease its TTL in seconds, or 0 if the lease
    /// does not exist.
    ///
    /// `None` means that a lease waits for a log entry. The caller then lets the keeper work, and repeats the call
    /// with the same `ids` when leases or the leadership have changed, and at the deadline.
    pub fn renew(&mut self, now: Instant, keeper: &mut Keeper, ids: &[i64]) -> Result<Option<Vec<i64>>, Unable> {
        for (id, ttl) in ids.iter().zip(&mut self.ttls).filter(|(_, ttl)| **ttl == OPEN) {
            match keeper.renew(now, *id, self.term) {
                Renewal::Renewed { ttl_s } => *ttl = ttl_s,
                Renewal::NotFound => *ttl = 0,
                Renewal::Later => {}
                Renewal::NotLeader => {
                    sometimes!("keep-alive was with a leader that was deposed");
                    return Err(Unable::NotPrimary);
                }
            }
        }
        if !self.ttls.contains(&OPEN) {
            return Ok(Some(std::mem::take(&mut self.ttls)));
        }
        if now >= self.deadline { Err(Unable::Failed(EtcdError::Timeout)) } else { Ok(None) }
    }
}

/// Answers `LeaseTimeToLive`, without header and keys. Returns `None` if the lease does not exist.
pub fn time_to_live(
    now: Instant,
    keeper: &mut Keeper,
    led: Option<u64>,
    id: i64,
) -> Result<Option<LeaseTimeToLiveResponse>, Unable> {
    match keeper.time_to_live(now, id, led.ok_or(Unable::NotPrimary)?) {
        TimeToLive::Left { ttl_s: ttl, granted_ttl_s: granted_ttl } => {
            Ok(Some(LeaseTimeToLiveResponse { header: None, id, ttl, granted_ttl, keys: Vec::new() }))
        }
        TimeToLive::NotFound => Ok(None),
        TimeToLive::NotLeader => Err(Unable::NotPrimary),
    }
}
