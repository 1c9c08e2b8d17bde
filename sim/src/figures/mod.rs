//! The availability of a run, measured by what clients and the network see.
//!
//! Requests count if only a majority can answer them: writes of keys, and linearizable reads. A *gap* lasts from such
//! a request until the next answer to any request of the same kind. So answered reads do not hide an outage of
//! writes, and a time in which nobody asks is no gap.

mod logs;

use std::collections::{BTreeMap, BTreeSet};

use lockstep_proto::raftpb::MessageType;

pub(crate) use self::logs::Logs;
use crate::check::Seen;
use crate::health::Health;
use crate::history::Outcome;
use crate::timeline::{Arrow, Span};

/// What stands in the place of figures that were not counted.
pub(crate) const NOT_COUNTED: &str = "not counted in a run with an operator";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Figures {
    /// False for a run with an operator, which no [`Meter`] sees. The other fields then mean nothing.
    pub are_counted: bool,
    pub all: Served,
    /// By the member that has received the requests.
    pub members: BTreeMap<u64, Served>,
    /// The terms in which a member has asked for votes, after the first leader. Pre-votes do not count.
    pub elections: u64,
    /// The leaders in the order of their terms.
    pub leaders: Vec<Leadership>,
    /// The leases of which a keep-alive was told that they no longer exist.
    pub leases_lost: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Served {
    pub asked: u64,
    pub answered: u64,
    /// Begin and end of the longest gap.
    pub gap_us: (u64, u64),
    /// The latencies of answered requests.
    pub p50_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
    /// The longest wait of any request, also of one that has failed.
    pub slowest_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub from_us: u64,
    pub member: u64,
    pub term: u64,
}

/// What pictures need besides the timeline.
#[derive(Clone, Debug, Default)]
pub struct Details {
    /// Filled in every simulated run.
    pub(crate) pairs: crate::marks::Pairs,
    /// The number of messages of each type. Also filled in every simulated run.
    pub(crate) sent: BTreeMap<MessageType, u64>,
    pub(crate) health: Vec<(u64, Health)>,
    pub(crate) logs: Logs,
    /// Second arrivals of messages.
    pub(crate) copies: Vec<Arrow>,
}

/// Measures a run.
#[derive(Debug, Default)]
pub struct Meter {
    has_seen: bool,
    /// When each open request was sent.
    open: BTreeMap<u64, u64>,
    all: Count,
    members: BTreeMap<u64, Count>,
    campaigns: BTreeSet<u64>,
    leaders: Vec<Leadership>,
    lost: BTreeSet<i64>,
    pub details: Option<Details>,
}

#[derive(Debug, Default)]
struct Count {
    served: Served,
    latencies_us: Vec<u64>,
    /// The begin of the current gap of writes, and of reads.
    waiting_us: [Option<u64>; 2],
}

impl Served {
    pub fn longest_gap_us(&self) -> u64 {
        self.gap_us.1 - self.gap_us.0
    }

    pub(crate) fn answered_permille(&self) -> u64 {
        (1_000 * self.answered).checked_div(self.asked).unwrap_or(0)
    }
}

impl Meter {
    /// With `keeps_details`, it also collects what pictures need.
    pub fn new(keeps_details: bool) -> Meter {
        Meter { details: keeps_details.then(Details::default), ..Meter::default() }
    }

    /// The leader of the newest term. Every scenario begins with member 1.
    pub fn leader(&self) -> u64 {
        self.leaders.last().map_or(1, |leader| leader.member)
    }

    pub fn see(&mut self, now_us: u64, seen: &Seen) {
        self.has_seen = true;
        match seen {
            Seen::Asked { number, member, operation, .. } if operation.shows_progress() => {
                self.open.insert(*number, now_us);
                for count in [&mut self.all, self.members.entry(*member).or_default()] {
                    count.asked(now_us, operation.is_read());
                }
            }
            Seen::Answered { number, member, operation, outcome, .. } => {
                let Some(sent_us) = self.open.remove(number) else { return };
                for count in [&mut self.all, self.members.entry(*member).or_default()] {
                    count.ended(sent_us, now_us, operation.is_read(), outcome);
                }
            }
            Seen::Renewed { lease, ttl_s: ..=0, .. } => drop(self.lost.insert(*lease)),
            Seen::Sent { message, .. } => {
                let (member, term) = (message.from(), message.term());
                match message.r#type() {
                    MessageType::MsgVote if self.leaders.first().is_some_and(|first| first.term < term) => {
                        self.campaigns.insert(term);
                    }
                    MessageType::MsgApp | MessageType::MsgHeartbeat
                        if self.leaders.last().is_none_or(|last| last.term < term) =>
                    {
                        self.leaders.push(Leadership { from_us: now_us, member, term });
                        self.details.iter_mut().for_each(|details| details.logs.keep(now_us));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        let Some(details) = &mut self.details else { return };
        details.logs.see(seen);
        if let Seen::Health(health) = seen {
            details.health.push((now_us, (*health).clone()));
            details.logs.keep(now_us);
        }
    }

    /// Notes an arrival of a message: the first in its arrow, and later ones in the details.
    pub fn arrived(&mut self, now_us: u64, arrow: &mut Arrow) {
        match (arrow.arrived_us, &mut self.details) {
            (None, _) => arrow.arrived_us = Some(now_us),
            (Some(_), Some(details)) => details.copies.push(Arrow { arrived_us: Some(now_us), ..arrow.clone() }),
            (Some(_), None) => {}
        }
    }

    pub fn figures(&self) -> Figures {
        Figures {
            are_counted: self.has_seen,
            all: self.all.served(),
            members: self.members.iter().map(|(member, count)| (*member, count.served())).collect(),
            elections: self.campaigns.len() as u64,
            leaders: self.leaders.clone(),
            leases_lost: self.lost.len() as u64,
        }
    }
}

impl Count {
    fn asked(&mut self, now_us: u64, is_read: bool) {
        self.served.asked += 1;
        self.waiting_us[usize::from(is_read)].get_or_insert(now_us);
    }

    fn ended(&mut self, sent_us: u64, now_us: u64, is_read: bool, outcome: &Outcome) {
        let waiting_us = &mut self.waiting_us[usize::from(is_read)];
        if let Some(from_us) = waiting_us.filter(|from_us| now_us - from_us > self.served.longest_gap_us()) {
            self.served.gap_us = (from_us, now_us);
        }
        self.served.slowest_us = self.served.slowest_us.max(now_us - sent_us);
        if matches!(outcome, Outcome::Done { .. } | Outcome::Read { .. }) {
            *waiting_us = None;
            self.served.answered += 1;
            self.latencies_us.push(now_us - sent_us);
        }
    }

    fn served(&self) -> Served {
        let mut sorted = self.latencies_us.clone();
        sorted.sort_unstable();
        let [p50_us, p99_us, max_us] = [50, 99, 100].map(|percent| percentile(&sorted, percent));
        Served { p50_us, p99_us, max_us, ..self.served.clone() }
    }
}

/// Begin and end of the longest gap of these operations.
pub(crate) fn longest_gap_us<'a>(operations: impl Iterator<Item = &'a Span>) -> (u64, u64) {
    let mut events = Vec::new();
    for span in operations.filter(|span| span.operation.shows_progress()) {
        events.push((span.from_us, span, None));
        events.extend(span.told_us.zip(span.outcome.as_ref()).map(|(at_us, outcome)| (at_us, span, Some(outcome))));
    }
    events.sort_by_key(|(at_us, ..)| *at_us);
    let mut count = Count::default();
    for (at_us, span, outcome) in events {
        match outcome {
            Some(outcome) => count.ended(span.from_us, at_us, span.operation.is_read(), outcome),
            None => count.asked(at_us, span.operation.is_read()),
        }
    }
    count.served.gap_us
}

/// The nearest-rank percentile; 0 if there are no values.
pub(crate) fn percentile(sorted: &[u64], percent: usize) -> u64 {
    sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or(0)
}
