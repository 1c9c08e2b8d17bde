//! The rows of the table. Members are named by their role: 0 leads when the fault begins.

use super::relay::Slowness;
use super::table::{ELECTIONS, FAILED, FAILED_AT_HEALTHY, Figure, GAP, LATE_PERCENT, WORST_GAP};
use std::time::Duration;

pub struct Row {
    pub name: &'static str,
    pub fault: Fault,
    pub links: Links,
    pub voters: usize,
    /// The member that plain Raft cannot serve at. All others are the healthy members.
    pub struck: Option<usize>,
    /// For each contender.
    pub rounds: [usize; 3],
    /// The contenders take turns, and get more requests, because milliseconds count.
    pub is_precise: bool,
    pub goals: &'static [(Figure, Goal)],
}

#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    None,
    /// The leader gets this signal, and exits.
    Exit(libc::c_int),
    Freeze,
    Cut(&'static [(usize, usize)]),
    /// Only the hub reaches a quorum, and its log is too short to win an election.
    Constrained,
    /// A follower lacks much of the log, and has no link to the leader.
    CatchUp,
    /// Busy threads compete with the members for all cores.
    Overload,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Links {
    /// Loopback without relays, which cannot be cut.
    Direct,
    Quick,
    /// 20 Mbit/s, of which large puts fill two thirds.
    Narrow,
    /// A round trip of 150 ms.
    Far,
    /// The same, but only to an additional learner.
    FarLearner,
    /// 50 to 150 ms each way, and 10 Mbit/s.
    Erratic,
}

/// What a figure of the defaults should be, with no allowance for noise.
pub enum Goal {
    AtMost(f64),
    NoMoreThanA,
}

/// Of five members, the only one that keeps its links when [`AROUND_HUB`] are cut.
pub const HUB: usize = 2;
pub const AROUND_HUB: &[(usize, usize)] = &[(0, 1), (0, 3), (0, 4), (1, 3), (1, 4), (3, 4)];

const KILL: Row = Row {
    name: "kill",
    fault: Fault::Exit(libc::SIGKILL),
    links: Links::Direct,
    voters: 3,
    struck: Some(0),
    rounds: [2; 3],
    is_precise: false,
    goals: &[],
};
const STOP: Row = Row { name: "stop", fault: Fault::Exit(libc::SIGTERM), ..KILL };
const FREEZE: Row = Row { name: "freeze", fault: Fault::Freeze, rounds: [1; 3], ..KILL };
const ISOLATE: Row = Row { name: "isolate", fault: Fault::Cut(&[(0, 1), (0, 2)]), links: Links::Quick, ..FREEZE };
const CHAINED: Row = Row { name: "chained", fault: Fault::Cut(&[(0, 1)]), struck: Some(1), ..ISOLATE };
const OVERLOADED: Row = Row {
    name: "overloaded",
    fault: Fault::Overload,
    struck: None,
    goals: &[(ELECTIONS, Goal::NoMoreThanA)],
    ..FREEZE
};

const NONE_FAILS: (Figure, Goal) = (FAILED_AT_HEALTHY, Goal::AtMost(0.0));
const EACH_SERVES: &[(Figure, Goal)] = &[(LATE_PERCENT, Goal::AtMost(10.0))];

pub const ROWS: &[Row] = &[
    Row {
        // A round in which a request times out takes twice as long.
        rounds: [5, 5, 20],
        is_precise: true,
        goals: &[(GAP, Goal::AtMost(50.0)), (WORST_GAP, Goal::AtMost(250.0)), NONE_FAILS],
        ..KILL
    },
    Row { rounds: [5; 3], is_precise: true, goals: &[(GAP, Goal::NoMoreThanA), (FAILED, Goal::NoMoreThanA)], ..STOP },
    // 1.2 times the default election timeout.
    Row { rounds: [2; 3], goals: &[(WORST_GAP, Goal::AtMost(1200.0)), NONE_FAILS], ..FREEZE },
    ISOLATE,
    Row { goals: EACH_SERVES, ..CHAINED },
    Row { name: "constrained", fault: Fault::Constrained, voters: 5, goals: EACH_SERVES, ..ISOLATE },
    // The hub still hears from the leader, and so has no reason to campaign.
    Row { name: "quorum-loss", fault: Fault::Cut(AROUND_HUB), voters: 5, struck: None, goals: EACH_SERVES, ..ISOLATE },
    Row { name: "kill-narrow", links: Links::Narrow, ..KILL },
    Row { name: "stop-narrow", links: Links::Narrow, ..STOP },
    Row { name: "freeze-narrow", links: Links::Narrow, ..FREEZE },
    Row { name: "isolate-narrow", links: Links::Narrow, ..ISOLATE },
    Row { name: "chained-narrow", links: Links::Narrow, ..CHAINED },
    // The fault makes the links narrow, once it has written the backlog.
    Row { name: "catch-up-narrow", fault: Fault::CatchUp, ..CHAINED },
    Row { name: "kill-far", links: Links::Far, ..KILL },
    Row { name: "stop-far", links: Links::Far, ..STOP },
    Row { name: "freeze-far", links: Links::Far, ..FREEZE },
    Row { name: "isolate-far", links: Links::Far, ..ISOLATE },
    Row { name: "chained-far", links: Links::Far, ..CHAINED },
    Row { name: "learner-far", links: Links::FarLearner, ..ISOLATE },
    OVERLOADED,
    Row { name: "slow-link", fault: Fault::None, links: Links::Erratic, ..OVERLOADED },
];

impl Row {
    pub fn has_signal(&self) -> bool {
        matches!(self.fault, Fault::Exit(_) | Fault::Freeze)
    }
}

impl Links {
    pub fn slowness(self) -> Option<Slowness> {
        let link = |latency_ms, jitter_ms, megabits: f64| Slowness {
            latency: Duration::from_millis(latency_ms),
            jitter: Duration::from_millis(jitter_ms),
            bytes_per_second: megabits * 1e6 / 8.0,
            only_member: None,
        };
        match self {
            Links::Direct | Links::Quick => None,
            Links::Narrow => Some(link(0, 0, 20.0)),
            Links::Far => Some(link(75, 0, 1000.0)),
            Links::FarLearner => Some(Slowness { only_member: Some(3), ..link(75, 0, 1000.0) }),
            Links::Erratic => Some(link(50, 100, 10.0)),
        }
    }

    /// The size and the interval of large puts.
    pub fn bulk(self) -> Option<(usize, Duration)> {
        match self {
            // The interval is a prime number, or the client's round robin could send all of them to one member.
            Links::Narrow => Some((78_000, Duration::from_millis(47))),
            // A value occupies the link for 0.8 s, most of an election timeout.
            Links::Erratic => Some((1_000_000, Duration::from_secs(3))),
            _ => None,
        }
    }
}
