//! Decides which member is asked about a lease, and for how long. Only the leader answers keep-alives and
//! `LeaseTimeToLive`, so the member that receives such a request takes it there, and retries until it times out.
//!
//! A [`Route`] belongs to one request. Its caller carries out one [`Step`] at a time. An answer ends the request;
//! every other event is an [`Input`]. A new step replaces the former one, whose answer is then ignored.

use super::serve::Unable;
use crate::member::error::EtcdError;
use crate::ports::clock::Instant;

/// The pause between two attempts, unless the leader changes.
const PAUSE_MS: u64 = 50;

/// The way of one request to the leader.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    member: u64,
    /// 0 if no leader is known.
    leader: u64,
    deadline: Instant,
    paused_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The leader that this member knows now; 0 if there is none.
    Leader(u64),
    /// This member could not answer after [`Step::Serve`].
    Unable(Unable),
    /// [`Step::Forward`] has brought no answer: the peer is unreachable, or has refused the request.
    Unanswered,
    /// The time of [`Route::wake_at`] may have come.
    Timer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// This member leads, and answers the request itself.
    Serve,
    /// Send the request to this peer.
    Forward { leader: u64 },
    /// Wait for the next input.
    Pause,
    /// The client receives this error.
    Fail(EtcdError),
}

impl Route {
    /// Begins a request at `member`, which takes `leader` for the leader. Returns the first step.
    pub fn begin(now: Instant, member: u64, leader: u64, timeout_ms: u64) -> (Route, Step) {
        let mut route = Route { member, leader, deadline: Instant(now.0 + timeout_ms), paused_until: None };
        let step = route.attempt(now);
        (route, step)
    }

    /// Returns the next step, or `None` if the current one continues.
    pub fn step(&mut self, now: Instant, input: Input) -> Option<Step> {
        let former = self.leader;
        if let Input::Leader(leader) = input {
            self.leader = leader;
        }
        match input {
            Input::Unable(Unable::Failed(error)) => Some(self.fail(error)),
            _ if now >= self.deadline => Some(self.fail(EtcdError::Timeout)),
            // A leader that is paused or partitioned, or whose disk hangs, may never answer. That includes this
            // member. So an attempt ends when the leader changes, and the new leader is asked at once.
            Input::Leader(leader) => (leader != former).then(|| self.attempt(now)),
            Input::Unable(Unable::NotPrimary) | Input::Unanswered => Some(self.pause(now)),
            Input::Timer => self.paused_until.is_some_and(|until| until <= now).then(|| self.attempt(now)),
        }
    }

    /// When [`Input::Timer`] is due.
    pub fn wake_at(&self) -> Instant {
        self.paused_until.map_or(self.deadline, |until| until.min(self.deadline))
    }

    /// The time at which the request times out.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    fn attempt(&mut self, now: Instant) -> Step {
        self.paused_until = None;
        match self.leader {
            0 => self.pause(now),
            leader if leader == self.member => Step::Serve,
            leader => Step::Forward { leader },
        }
    }

    fn pause(&mut self, now: Instant) -> Step {
        self.paused_until = Some(Instant(now.0 + PAUSE_MS));
        Step::Pause
    }

    /// As in etcd, a request that times out without a leader says so.
    fn fail(&self, error: EtcdError) -> Step {
        Step::Fail(if error == EtcdError::Timeout && self.leader == 0 { EtcdError::NoLeader } else { error })
    }
}
