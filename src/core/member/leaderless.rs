//! When a member tells clients that require a leader that there is none.
//!
//! etcd's clients take `no leader` as final, so a routine election must not cause it.

use super::error::EtcdError;
use super::raft::Standing;
use crate::ports::clock::Instant;

/// An open stream ends after this number of election timeouts without a leader.
pub const STREAM_ELECTIONS: u64 = 3;

/// Whether a member has a leader, as far as clients are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    Known,
    /// Requests wait, and streams open at once.
    Electing,
    /// Requests and new streams get `no leader`.
    Missing,
}

/// Decides when the watch streams that require a leader end.
#[derive(Debug, Default)]
pub struct StreamTimer {
    leaderless_since: Option<Instant>,
}

/// Which of these streams end now, and how.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// Clients take `no leader` as final, and list all keys again. After any other `Unavailable`, they resume.
    pub error: EtcdError,
    /// `None` if the time does not matter.
    opened_by: Option<Instant>,
}

impl Ending {
    pub fn includes(&self, opened: Instant) -> bool {
        self.opened_by.is_none_or(|latest| opened <= latest)
    }
}

impl Leadership {
    /// `leader` is that of Raft, and `recent` is
    /// [`ConsensusStage::recent_leader`](super::driver::ConsensusStage::recent_leader).
    pub fn of(leader: u64, recent: Option<(u64, u64)>) -> Leadership {
        match (leader, recent) {
            (1.., _) => Leadership::Known,
            (0, Some(_)) if !mutation!(NoLeaderAtOnce) => Leadership::Electing,
            (0, _) => Leadership::Missing,
        }
    }
}

impl StreamTimer {
    pub fn is_running(&self) -> bool {
        self.leaderless_since.is_some()
    }

    /// Streams also end at a member that is behind: their clients must not miss changes in silence.
    pub fn tick(
        &mut self,
        now: Instant,
        leadership: Leadership,
        standing: &Standing,
        election_ms: u64,
    ) -> Option<Ending> {
        self.leaderless_since = (leadership != Leadership::Known).then(|| self.leaderless_since.unwrap_or(now));
        let waited_ms = self.leaderless_since.map_or(0, |since| now.saturating_since(since));
        // A leader may have come and gone between two ticks.
        let is_over = leadership == Leadership::Missing && waited_ms >= STREAM_ELECTIONS * election_ms;
        // A diverted client loses its connection anyway.
        let is_behind = standing.is_behind && !standing.diverts_clients;
        (is_over && !mutation!(LeaderlessWatchStays) || is_behind).then(|| match leadership {
            Leadership::Missing => Ending { error: EtcdError::NoLeader, opened_by: None },
            // A client without another endpoint comes back, and must not create its watches again at each tick.
            _ => Ending {
                error: EtcdError::TimeoutWaitAppliedIndex,
                opened_by: Some(Instant(now.0.saturating_sub(election_ms))),
            },
        })
    }
}
