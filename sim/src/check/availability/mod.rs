//! Checks that a healthy, connected majority serves, whatever the other members do. It runs in all phases.
//!
//! ```text
//! majority   since when a member has been obliged to serve, and the limits of Raft that excuse it
//! requests   writes, reads and keep-alives are answered within a bound
//! leases     renewed leases live, abandoned ones expire
//! elections  nobody keeps campaigning against a healthy leader
//! queues     backlog and queues of a member stay bounded
//! ```
//!
//! The checker judges by the requests that clients send. It does not notice an outage during which nobody asks, or one
//! that the next fault ends before the bound.

mod elections;
mod leases;
mod majority;
mod queues;
mod requests;

use std::fmt::Write;

use super::{Checker, Objection, Seen};
use crate::health::Condition;
use crate::knobs::Knobs;
use crate::notation;
use elections::Elections;
use leases::Leases;
use majority::Majorities;
use queues::Queues;
use requests::Requests;

/// The bound in a network without delays, in election timeouts: two until a leader that has lost its quorum steps
/// down, two until a follower campaigns, and two for each of two split votes.
const RECOVERY_ELECTIONS: u64 = 8;
/// The number of messages, each with an fsync, that a request may need one after the other.
const HOPS: u64 = 8;
/// Bounds are checked this often.
const JUDGE_US: u64 = 100_000;

#[derive(Debug)]
pub struct Availability {
    bounds: Bounds,
    majorities: Majorities,
    requests: Requests,
    leases: Leases,
    elections: Elections,
    queues: Queues,
    judged_us: u64,
    /// From this time on, the world brings the cluster to rest, and no lease expires.
    rest_us: u64,
}

#[derive(Debug)]
struct Bounds {
    /// The shortest election timeout. The longest is twice as long.
    election_us: u64,
    /// The longest gap in the answers of a member that is obliged to serve.
    recovery_us: u64,
    /// The time that a request takes at most if no message or step is late.
    round_trip_us: u64,
    /// The same if each is as late as the knobs allow.
    worst_round_trip_us: u64,
    /// How long a client waits for the answer to a keep-alive.
    patience_us: u64,
}

impl Availability {
    pub fn new(knobs: &Knobs) -> Availability {
        let (hop_us, worst_hop_us) = (knobs.hop_us(), knobs.worst_hop_us());
        // Timers for retries and leases do not shrink with the election timeout.
        let election_us = knobs.election_ms.max(1_000) * 1_000;
        Availability {
            bounds: Bounds {
                election_us,
                recovery_us: RECOVERY_ELECTIONS * election_us + HOPS * worst_hop_us,
                round_trip_us: HOPS * hop_us,
                worst_round_trip_us: HOPS * worst_hop_us,
                patience_us: knobs.request_timeout_ms * 1_000,
            },
            majorities: Majorities::new(knobs),
            requests: Requests::default(),
            leases: Leases::default(),
            elections: Elections::default(),
            queues: Queues::new(knobs),
            judged_us: 0,
            rest_us: (knobs.safety_ms + knobs.core_ms + knobs.rest_ms * 2 / 3) * 1_000,
        }
    }

    fn check(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        if now_us >= self.judged_us + JUDGE_US && now_us < self.rest_us {
            self.judged_us = now_us;
            self.requests.judge(now_us, &self.majorities, &self.bounds)?;
            self.leases.judge(now_us, &self.majorities, &self.bounds)?;
        }
        self.queues.see(seen)?;
        self.majorities.see(now_us, seen);
        self.requests.see(now_us, seen, &self.bounds);
        if let Seen::Stepped { status, voters } = seen {
            self.elections.stepped(now_us, status, voters, &self.majorities)?;
        }
        self.leases.see(now_us, seen, &self.majorities, &self.bounds)
    }

    /// Adds the state of each running member, and the links that are not healthy.
    fn describe(&self, mut objection: Objection) -> Objection {
        let health = self.majorities.health();
        let mut line = |text: String| write!(objection.story, "\n  {text}").expect("a string takes everything");
        for status in self.majorities.statuses() {
            let condition = match health.of(status.id) {
                Condition::Healthy => "",
                Condition::Stalled => " (stalled)",
                Condition::Faulty => " (faulty)",
            };
            line(format!("{}{condition}", notation::status(status)));
        }
        let links: Vec<String> = health.links.keys().map(|(from, to)| format!("{from}->{to}")).collect();
        if !links.is_empty() {
            line(format!("links with faults: {}", links.join(" ")));
        }
        objection
    }
}

impl Checker for Availability {
    fn name(&self) -> &'static str {
        "availability"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        self.check(now_us, seen).map_err(|objection| self.describe(objection))
    }
}
