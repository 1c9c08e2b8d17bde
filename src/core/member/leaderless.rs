//! When a member tells clients that require a leader that there is none.
//!
//! etcd's clients take `no leader` as final, so a routine election must not cause it.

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

    /// Handles a tick. Streams also end at a member that is behind: their clients must not miss changes in silence.
    pub fn ends_streams(&mut self, now: Instant, leadership: Leadership, is_behind: bool, election_ms: u64) -> bool {
        self.leaderless_since = (leadership != Leadership::Known).then(|| self.leaderless_since.unwrap_or(now));
        let waited_ms = self.leaderless_since.map_or(0, |since| now.saturating_since(since));
        // A leader may have come and gone between two ticks.
        let is_over = leadership == Leadership::Missing && waited_ms >= STREAM_ELECTIONS * election_ms;
        is_over && !mutation!(LeaderlessWatchStays) || is_behind
    }
}
