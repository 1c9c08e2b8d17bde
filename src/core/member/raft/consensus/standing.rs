//! Whether a member keeps up, and if not, why.
//!
//! A follower compares itself with what its leader has applied, which each heartbeat says. So if all members are slow,
//! none of them lags. An etcd does not say it; under such a leader, a follower compares itself with the commit index
//! that it knows, and cannot notice entries that never arrive.

use std::fmt;

use raft::StateRole;

use super::Consensus;

/// A follower lags if it has not reached, after this many election time-outs, what its leader had applied.
const BEHIND_ELECTIONS: u64 = 2;
/// A commit of the store that takes this many election time-outs counts as hung if the log's disk is quick.
const STORE_ELECTIONS: u64 = 3;
/// No disk that works takes this many election time-outs for an fsync. A commit of the store needs up to two.
const HUNG_ELECTIONS: u64 = 12;

/// Why a member does not keep up with its leader, or with its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lag {
    Log,
    Store,
    Apply,
    Snapshot,
    Replication,
    Quorum,
}

/// How well a member keeps up. It changes only at a tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    pub lag: Option<Lag>,
    /// The member is behind its leader. Its clients should watch at another member.
    pub is_behind: bool,
    /// A stall keeps the member from answering any write.
    pub is_blocked: bool,
    /// The member is blocked, and a further write should not wait for it.
    pub refuses_writes: bool,
    /// The other members can serve without this one, and commit the writes that it passes on.
    pub is_dispensable: bool,
    /// The member is dispensable, and cannot serve. It closes its clients' connections.
    pub diverts_clients: bool,
    /// The applied index in the leader's last heartbeat; 0 if there is none.
    pub leader_applied: u64,
}

/// Follows the leader's applied index.
#[derive(Debug, Default)]
pub(super) struct Chase {
    /// What the last heartbeat has said; 0 if it has said nothing.
    pub(super) leader_applied: u64,
    /// How this member's view follows it, and how its log does.
    view: Pursuit,
    log: Pursuit,
}

#[derive(Debug, Default)]
struct Pursuit {
    /// What the leader had applied `ticks` ticks ago, and this member has not reached yet.
    target: u64,
    ticks: u64,
    is_behind: bool,
}

impl Lag {
    pub const ALL: &[Lag] = &[Lag::Log, Lag::Store, Lag::Apply, Lag::Snapshot, Lag::Replication, Lag::Quorum];

    /// One word, for labels of metrics.
    pub fn name(self) -> &'static str {
        match self {
            Lag::Log => "log",
            Lag::Store => "store",
            Lag::Apply => "apply",
            Lag::Snapshot => "snapshot",
            Lag::Replication => "replication",
            Lag::Quorum => "quorum",
        }
    }
}

impl fmt::Display for Lag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Lag::Log => "writes to the write-ahead log hang or are too slow",
            Lag::Store => "commits of the store hang or are too slow",
            Lag::Apply => "committed entries are applied too slowly",
            Lag::Snapshot => "a snapshot of the leader is being installed",
            Lag::Replication => "the leader's entries do not arrive, or arrive too slowly",
            Lag::Quorum => "no majority of the members stores this leader's entries",
        })
    }
}

impl Chase {
    /// For how many ticks this member has not reached what its leader had applied.
    pub(super) fn ticks(&self) -> u64 {
        self.view.ticks.max(self.log.ticks)
    }
}

impl Pursuit {
    /// A member that has fallen behind stays so until it reaches a target in time.
    fn tick(&mut self, reached: u64, newest: u64, limit: u64) {
        self.ticks += 1;
        self.is_behind |= self.ticks > limit;
        if reached >= self.target.min(newest) {
            self.is_behind = self.ticks > limit && reached < newest;
            (self.target, self.ticks) = (newest, 0);
        }
    }
}

impl Consensus {
    pub fn standing(&self) -> Standing {
        self.standing
    }

    pub fn lag(&self) -> Option<Lag> {
        self.standing.lag
    }

    /// Tells consensus that the store has begun a commit. [`Input::StoreDurable`](super::Input) ends it.
    pub(crate) fn store_commits(&mut self) {
        self.store_commits = true;
    }

    /// Handles a tick.
    pub(super) fn judge_standing(&mut self) {
        self.paces.log.tick(!self.unpersisted.is_empty());
        self.paces.apply.tick(self.early.passed() > self.applied);
        self.paces.store.tick(self.store_commits);
        let (raft, limits, paces) = (&self.node.raft, self.limits, self.paces);
        if raft.state == StateRole::Leader {
            self.chase = Chase::default();
        } else {
            let newest = Some(self.chase.leader_applied).filter(|index| *index > 0).unwrap_or(raft.raft_log.committed);
            self.chase.view.tick(self.applied, newest, BEHIND_ELECTIONS * limits.election);
            self.chase.log.tick(raft.raft_log.persisted, newest, BEHIND_ELECTIONS * limits.election);
        }
        let is_behind = self.chase.view.is_behind || self.chase.log.is_behind;
        let disk_has_stalled = paces.log.waited.max(paces.store.waited) >= limits.stall;
        let is_blocked = disk_has_stalled && (self.waits_for_disk() || self.chase.view.is_behind);
        let hung = HUNG_ELECTIONS * limits.election;
        let may_be_slow = paces.log.is_slow(limits) && self.standing.lag != Some(Lag::Store);
        let store_hangs_after = if may_be_slow { 2 * hung } else { STORE_ELECTIONS * limits.election };
        let lag = if is_behind || is_blocked {
            Some(self.cause_of_lag())
        } else {
            let hangs = [
                (paces.log.waited >= hung, Lag::Log),
                (paces.store.waited >= store_hangs_after, Lag::Store),
                (paces.apply.waited >= hung, Lag::Apply),
                (self.handover.ticks_without_quorum() >= hung, Lag::Quorum),
            ];
            hangs.into_iter().find_map(|(hangs, lag)| hangs.then_some(lag))
        };
        sometimes!(is_behind, "member was behind its leader");
        sometimes!(is_blocked, "stall blocked all writes at a member");
        // A busy disk can take seconds for one commit. Writes wait for it, unless they would be better off at another
        // member, or too many wait already.
        let is_hopeless = is_behind || paces.longest_wait() >= hung || self.holds_too_much();
        let refuses_writes = is_blocked && is_hopeless;
        // Entries are applied before the log has them, so watches may go on. Under an etcd, their end would not show.
        let leader_applied = self.chase.leader_applied;
        let is_behind = self.chase.view.is_behind || is_behind && leader_applied == 0;
        self.standing = Standing { lag, is_behind, is_blocked, refuses_writes, leader_applied, ..self.standing };
    }

    /// Whether a stall of its own keeps this member from serving. That ends only when the member has caught up.
    pub(super) fn is_stuck(&self) -> bool {
        let (Standing { is_behind, refuses_writes, diverts_clients, .. }, limits) = (self.standing, self.limits);
        // A member that cannot store a new term answers nothing, so it is sent no commit index.
        let lacks_term =
            !self.is_vote_durable() && self.paces.log.waited > limits.stall + BEHIND_ELECTIONS * limits.election;
        refuses_writes || lacks_term || is_behind && (diverts_clients || self.paces.longest_wait() >= limits.stall)
    }

    fn cause_of_lag(&self) -> Lag {
        let (limits, paces) = (self.limits, self.paces);
        if paces.log.is_slow(limits) && paces.log.waited >= paces.store.waited.min(limits.slow) {
            Lag::Log
        } else if self.is_installing() && paces.store.waited < limits.stall {
            Lag::Snapshot
        } else if self.is_installing() || self.waits_for_disk() {
            Lag::Store
        } else if self.applied < self.chase.view.target.min(self.early.passed()) {
            Lag::Apply
        } else {
            Lag::Replication
        }
    }
}
