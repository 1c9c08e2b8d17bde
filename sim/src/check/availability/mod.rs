//! The rule of liveness: a member of a healthy majority answers each request in time, whatever the others do.
//!
//! ```text
//! cluster     which members are a healthy majority, and the limits of Raft
//! duties      what each member owes now, and the exemptions
//! requests    writes, reads and keep-alives are answered in time
//! leadership  a leader is replaced in time, and only for a cause
//! leases      renewed leases live, abandoned ones expire
//! queues      backlog and queues of a member stay bounded
//! ```
//!
//! The bounds are those of `docs/internals/fault-model.md`. Each judgement is counted as a mark.
//!
//! A *healthy majority* is a majority of the voters that run with sound disks and clocks, and whose links to each other
//! have no fault, or are cut and bridged by a member that relays. A link of at least 8 Mbit/s has no fault while its
//! own messages wait at most 100 ms. The other members may be in any state. The list has each objection with its bound.
//! E is the election timeout, and each bound grows by eight messages with their fsyncs.
//!
//! * `writes are not answered`, `reads …`, `keep-alives …`: under a working leader, each request takes at most two
//!   ticks. That includes the requests of a lost leader, unless the manual allows their loss. Otherwise, clients wait
//!   at most 4 E for an answer.
//! * `election is late`: a leader is replaced at once after its exit, and within 1.2 E of silence, if the others had
//!   been in touch for E and elect early. In any other case within 4 E.
//! * `needless elections`: a working leader stays, unless it hands over to a better member or is to be removed; a
//!   silent one stays for nearly E. A member that wakes in the middle of a pre-vote may finish it within a tick.
//! * `leader does not hand over`: 5 E if it needs a detour and another voter does not; 8 E for a higher priority.
//! * `needless detour`, `needless probes`: a detour ends 2 E after its cause, and probes 5 E after the last fault.
//! * `relay could be removed`: `--strict-reconfig-check` knows who depends on a relay.
//! * `renewed lease is lost`: a lease lives while its client keeps sending keep-alives to these members, also when the
//!   leader's disk stalls.
//! * `abandoned lease does not expire`: 4 E, plus twice the sum of its TTL and E: a new leader begins the TTL anew.
//! * `backlog grows`, `queues grow`: on any member: while its disk has work, it stops taking entries at
//!   `backlog_bytes`, and its queues grow only with these entries.
//!
//! A healthy replica has the same bounds for requests, while its direct link to a working leader is sound.
//!
//! `database space exceeded` is an answer; `too many requests` and `no leader` are not. A request may take E / 2 longer
//! if a message was lost, 400 ms longer while messages queue, and about E longer with tiny sizes or a quota.
//!
//! These situations are exempt:
//!
//! * **A member has become healthy.** This covers that member, and ends after six ticks, and when it stops gaining on
//!   what was committed by then.
//! * **A snapshot is sent.** This covers its receiver, and ends with the installation, or with the pause before the
//!   next attempt.
//! * **A link has failed or returned.** This covers that link, and ends after six ticks, or eight for one direction; E
//!   later if a detour must be replaced.
//! * **A detour is narrow or erratic.** This covers the member behind it, while it gains entries, and ends 3 s after
//!   the last late message.
//! * **A fault or an election, without a working leader.** This covers the 4 E, which begin anew, and ends after eight
//!   elections in a row.
//! * **A message is late, and nobody leads.** This covers that election, and ends when the message arrives.
//!
//! If clients wait longer under a limit of Raft, the verdict is `limit`.
//!
//! Without `pre_vote` or `check_quorum`, elections need no cause, and have a bound only while all links work.

mod cluster;
mod duties;
mod leadership;
mod leases;
mod queues;
mod requests;

use lockstep_core::sometimes;

use self::cluster::Cluster;
use self::duties::{Duties, Duty};
use self::leadership::Leadership;
use self::leases::Leases;
use self::queues::Queues;
use self::requests::Requests;
use super::{Checker, Objection, Seen};
use crate::facts::Fact;
use crate::knobs::Knobs;
use crate::limits::Circumstance;

/// The number of messages, each with an fsync, that a request or an election may need one after the other.
const HOPS: u64 = 8;
/// Bounds are checked this often, and after each change.
const JUDGE_US: u64 = 20_000;

#[derive(Debug)]
pub struct Availability {
    bounds: Bounds,
    cluster: Cluster,
    duties: Duties,
    requests: Requests,
    leadership: Leadership,
    leases: Leases,
    queues: Queues,
    judged_us: u64,
    /// From this time on, the world brings the cluster to rest, and no lease expires.
    rest_us: u64,
    circumstance: Option<Circumstance>,
}

#[derive(Debug)]
struct Bounds {
    knobs: Knobs,
    tick_us: u64,
    /// The shortest election timeout. The longest is twice as long.
    election_us: u64,
    /// [`HOPS`], if each message and step is as late as the knobs allow.
    hops_us: u64,
    /// The time for a request under a working leader.
    answer_us: u64,
    /// The time to replace a leader, whatever is wrong with it.
    recovery_us: u64,
}

/// What the parts of the rule judge by.
#[derive(Clone, Copy)]
struct Scene<'a> {
    now_us: u64,
    cluster: &'a Cluster,
    duties: &'a Duties,
    bounds: &'a Bounds,
}

impl Bounds {
    fn new(knobs: &Knobs) -> Bounds {
        let (tick_us, election_us) = (knobs.heartbeat_ms * 1_000, knobs.election_ms * 1_000);
        let hops_us = HOPS * knobs.worst_hop_us();
        // With tiny messages, gates or backlogs, a request waits for many others; with a tiny quota, for compactions.
        let is_tiny =
            knobs.sizes_seed + knobs.gate_bytes + knobs.backlog_bytes + knobs.sweep_keys + knobs.quota_bytes > 0;
        let commits_us = if knobs.backlog_bytes > 0 { HOPS * knobs.store_commit_ms * 1_000 } else { 0 };
        let queue_us = if is_tiny { election_us + 2 * hops_us + commits_us } else { 0 };
        let answer_us = 2 * tick_us + hops_us + queue_us;
        Bounds {
            knobs: knobs.clone(),
            tick_us,
            election_us,
            hops_us,
            answer_us,
            recovery_us: 4 * election_us + hops_us,
        }
    }

    /// How long a client waits for an answer.
    fn patience_us(&self) -> u64 {
        self.knobs.request_timeout_ms * 1_000
    }

    /// Whether all members have the flag of this knob.
    fn all_have(&self, knob: u64) -> bool {
        knob > 0 && self.knobs.plain_member == 0
    }

    fn proposes_again(&self, member: u64) -> bool {
        self.knobs.propose_again > 0 && self.knobs.plain_member != member
    }

    /// Without pre-vote and check-quorum, or with a timeout that is too short for the links, no leader is stable.
    fn has_stable_leaders(&self) -> bool {
        let knobs = &self.knobs;
        knobs.pre_vote > 0 && knobs.check_quorum > 0 && 4 * knobs.hop_us() + knobs.worst_hop_us() < self.election_us
    }
}

impl Availability {
    pub fn new(knobs: &Knobs) -> Availability {
        Availability {
            bounds: Bounds::new(knobs),
            cluster: Cluster::new(knobs),
            duties: Duties::default(),
            requests: Requests::default(),
            leadership: Leadership::default(),
            leases: Leases::default(),
            queues: Queues::new(knobs),
            judged_us: 0,
            circumstance: None,
            rest_us: (knobs.safety_ms + knobs.core_ms + knobs.rest_ms * 2 / 3) * 1_000,
        }
    }

    fn check(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        let Availability { bounds, cluster, duties, requests, leadership, leases, .. } = self;
        self.queues.see(seen)?;
        leadership.see(seen, Scene { now_us, cluster, duties, bounds })?;
        duties.see(now_us, seen, cluster, bounds);
        let change = cluster.see(now_us, seen);
        if let Some(change) = &change {
            leadership.changed(change, Scene { now_us, cluster, duties, bounds });
            duties.changed(now_us, change, cluster, bounds);
        }
        if (change.is_some() || now_us >= self.judged_us + JUDGE_US) && now_us < self.rest_us {
            let passed_us = now_us - std::mem::replace(&mut self.judged_us, now_us);
            duties.update(now_us, cluster, bounds);
            leadership.judge(Scene { now_us, cluster, duties, bounds })?;
            requests.judge(passed_us, Scene { now_us, cluster, duties, bounds })?;
            leases.judge(now_us, duties, bounds)?;
            if now_us / bounds.tick_us != (now_us - passed_us) / bounds.tick_us && !cluster.is_calm() {
                sometimes!("judged: tick with faults");
                sometimes!(duties.any(Duty::Recover), "judged: tick with faults, under a bound");
                sometimes!(duties.any(Duty::Serve), "judged: tick with faults, under the bound of each request");
            }
        }
        requests.see(seen, Scene { now_us, cluster, duties, bounds })?;
        leases.see(now_us, seen, duties, bounds)
    }
}

impl Checker for Availability {
    fn name(&self) -> &'static str {
        "availability"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        if let Seen::Within { fact: Fact::RemovalProposed(member), .. } = seen {
            self.leadership.removals.insert(*member);
        }
        self.circumstance = None;
        self.check(now_us, seen).map_err(|it| Objection { story: format!("{}{}", it.story, self.cluster), ..it })?;
        self.circumstance = Some(Circumstance::LeaderCannotYield);
        self.requests.at_limit.take().map_or(Ok(()), Err)
    }

    fn circumstances(&self) -> &[Circumstance] {
        self.circumstance.as_slice()
    }
}
