//! Decides when the leader removes the keys of the v2 API whose TTL is over. The leader proposes an entry with its
//! time, so that all members remove the same keys.
//!
//! Keys expire by the wall clock, `unix_ns`. Pauses between entries are measured on the monotonic clock, `now`.

use lockstep_proto::etcdserverpb::InternalRaftRequest;

use crate::member::membership::Membership;
use crate::member::membership::generation::Generation;
use crate::member::v2::expiry_request;
use crate::ports::clock::Instant;

/// The wall clock is read again after this time at the latest, because it may have been set. An entry that was lost
/// is proposed again after the same time.
const INTERVAL_MS: u64 = 500;
/// The minimum time between two entries.
const PAUSE_MS: u64 = 50;

#[derive(Debug, Default)]
pub struct Expiry {
    /// When the next key expires, in nanoseconds of Unix time.
    next_ns: Option<i64>,
    /// The time of the last proposal, and `next_ns` at that time.
    proposed: Option<(Instant, Option<i64>)>,
}

/// One turn of the job's loop: the entry to propose in the term that this member leads, and the time until the next
/// turn. The host also calls this when the leader changes, and for a change of the keys that [`is_urgent`].
pub fn step(
    expiry: &mut Expiry,
    (now, unix_ns): (Instant, i64),
    leads: bool,
    membership: &Membership,
) -> (Option<InternalRaftRequest>, Option<u64>) {
    let is_known = |_: &_| Generation::Lockstep.unknown_to_running(membership).next().is_none();
    (expiry.check(now, unix_ns, leads).filter(is_known), expiry.wait_ms(now, unix_ns, leads))
}

/// Whether the job needs a turn at once, because the next expiry has moved from `old_ns` to `new_ns`. Most writes with
/// a TTL only postpone it, which the job notices in the turn that it has planned.
pub fn is_urgent(old_ns: Option<i64>, new_ns: Option<i64>, unix_ns: impl FnOnce() -> i64) -> bool {
    match (old_ns, new_ns) {
        (_, None) => false,
        (None, Some(_)) => true,
        // After an expiry, the job has planned the long pause that is meant for a lost entry.
        (Some(old_ns), Some(new_ns)) => new_ns < old_ns || (new_ns > old_ns && old_ns <= unix_ns()),
    }
}

impl Expiry {
    /// Takes the time at which the next key expires; `None` if no key has a TTL. Returns the former time.
    pub fn changed(&mut self, next_ns: Option<i64>) -> Option<i64> {
        std::mem::replace(&mut self.next_ns, next_ns)
    }

    /// Returns the entry that is due. The caller proposes it only in the term that this member leads.
    pub(crate) fn check(&mut self, now: Instant, unix_ns: i64, leads: bool) -> Option<InternalRaftRequest> {
        if !leads || self.pause_ms(now) > 0 {
            return None;
        }
        let request = expiry_request(self.next_ns, unix_ns)?;
        self.proposed = Some((now, self.next_ns));
        Some(InternalRaftRequest { v2: Some(Box::new(request)), ..Default::default() })
    }

    /// The time until the next check. `None` if none is needed before the keys or the leader change.
    pub(crate) fn wait_ms(&self, now: Instant, unix_ns: i64, leads: bool) -> Option<u64> {
        let left_ns = self.next_ns.filter(|_| leads)?.saturating_sub(unix_ns).max(0) as u64;
        Some(left_ns.div_ceil(1_000_000).min(INTERVAL_MS).max(self.pause_ms(now)))
    }

    fn pause_ms(&self, now: Instant) -> u64 {
        let Some((at, next_ns)) = self.proposed else { return 0 };
        let pause_ms = if next_ns == self.next_ns { INTERVAL_MS } else { PAUSE_MS };
        pause_ms.saturating_sub(now.saturating_since(at))
    }
}
