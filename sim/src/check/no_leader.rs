//! What clients that require a leader are told (`docs/internals/failover.md`). E is the election timeout.
//!
//! * **Not too early.** A member says `no leader` only after E without one, after it has stepped down, or before its
//!   first leader. It ends open watches only after 3 E, or when it lags by 2 E.
//! * **Not too late.** Without a leader, it holds no request for more than E, and keeps no watch for more than 3 E.
//!   A member that is cut off has no leader after 2 E; if it has failed its quorum check as the leader, it then holds
//!   no request at all. One that lags by 5 E keeps no watch.
//!
//! Members count ticks, so a time in which one is paused or has a wrong clock is not judged.
//!
//! The checker is off if members differ in `election_ms`.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::replica;
use lockstep_core::member::raft::{Role, Status};
use lockstep_proto::raftpb::MessageType;

use super::{Checker, Objection, PerMember, Seen, WatchEvent, object};
use crate::facts::Fact;
use crate::health::{Condition, Health, LinkState};
use crate::history::{Operation, Outcome};
use crate::knobs::{BEAT_US, Knobs};

#[derive(Default)]
pub(super) struct NoLeader {
    election_us: u64,
    /// A tick, and the longest wait for a step of consensus.
    slack_us: u64,
    message_us: u64,
    machines: u64,
    checks_quorum: bool,
    /// The clients that require a leader, and their watchers.
    clients: Vec<u64>,
    watchers: BTreeSet<u64>,
    health: Health,
    /// When each commit index was first seen.
    committed_us: BTreeMap<u64, u64>,
    members: PerMember<Member>,
}

#[derive(Default)]
struct Member {
    status: Option<Status>,
    is_replica: bool,
    /// The last moment at which it had a leader; `None` if it may say `no leader` at once.
    led_us: Option<u64>,
    /// Since when it has certainly had no leader, and a steady clock.
    leaderless_us: u64,
    /// When it last asked a successor to campaign.
    yielded_us: u64,
    /// Since when it has been healthy, and cut off.
    alone_us: u64,
    /// When it was last faulty, and until when it may take itself for behind.
    faulty_us: u64,
    lags_until_us: u64,
    /// When it last had no leader, and when it last had one for long enough that its streams have noticed.
    unled_us: u64,
    steady_us: u64,
    /// When it last had no healthy leader to compare itself with.
    untold_us: u64,
    /// The requests that have arrived since it had a leader, and the open watchers, each with the time of its arrival.
    held: BTreeMap<u64, u64>,
    watching: BTreeMap<u64, u64>,
}

impl NoLeader {
    pub(super) fn new(knobs: &Knobs) -> NoLeader {
        let slack_us = knobs.heartbeat_ms * 1_000 + knobs.stage_us + knobs.late_stage_most_us;
        NoLeader {
            election_us: knobs.election_ms * 1_000,
            slack_us,
            clients: knobs.go_clients.clone(),
            message_us: knobs.delay_us + knobs.latest_message_us(),
            machines: knobs.machines(),
            checks_quorum: knobs.check_quorum > 0,
            ..Self::default()
        }
    }

    fn stepped(&mut self, now_us: u64, status: Status, voters: &[u64]) -> Result<(), Objection> {
        let NoLeader { election_us, slack_us, .. } = *self;
        let (member, condition) = (self.members.of(status.id), self.health.of(status.id));
        let before = member.status.replace(status).unwrap_or(status);
        if self.committed_us.range(status.commit..).next().is_none() {
            self.committed_us.insert(status.commit, now_us);
        }
        let lag_us = self.committed_us.range(before.applied + 1..).next().map_or(0, |(_, at_us)| now_us - at_us);
        // A stalled log lags, too. A member stays behind until it has kept up once, which may take 2 E.
        if lag_us + 2 * slack_us >= 2 * election_us || condition != Condition::Healthy {
            member.lags_until_us = now_us + 2 * (election_us + slack_us);
        }
        if status.leader == 0 {
            member.unled_us = now_us;
        } else if now_us > member.unled_us.max(member.faulty_us) + 2 * (BEAT_US + slack_us) {
            member.steady_us = now_us;
        }
        let is_told = self.health.links.is_empty() && self.health.of(status.leader) == Condition::Healthy;
        if !is_told || condition == Condition::Faulty || [0, status.id].contains(&status.leader) {
            member.untold_us = now_us;
        }
        let known_lag_us = lag_us.min(now_us - member.untold_us.max(member.faulty_us));
        if known_lag_us > 5 * election_us
            && member.watching.values().any(|at_us| now_us > at_us + election_us + BEAT_US + slack_us)
        {
            return object("watch stays at a member that lags", format!("it lags by {} ms", lag_us / 1_000));
        }
        if before.leader != 0 || status.leader != 0 {
            let has_stepped_down = before.role == Role::Leader && status.leader == 0;
            let is_transfer = before.transferee != 0 && status.term > before.term;
            (member.led_us, member.leaderless_us) = ((!has_stepped_down || is_transfer).then_some(now_us), now_us);
            member.held.clear();
        }
        // A leader may come and go within one step.
        if status.role == Role::Follower && status.term > before.term {
            member.leaderless_us = now_us;
        }
        let hears = (1..=self.machines).any(|id| id != status.id && self.health.link(id, status.id) != LinkState::Cut);
        // As in etcd, a learner has no election timeout. A replica has one.
        let times_out = member.is_replica || voters.len() > 1 && voters.contains(&status.id);
        if hears || condition != Condition::Healthy || !times_out || !self.checks_quorum {
            member.alone_us = member.alone_us.max(now_us + self.message_us);
        }
        if status.leader != 0 && now_us > member.alone_us.max(member.faulty_us) + 2 * (election_us + slack_us) {
            return object("cut-off member keeps its leader", format!("cut off since {} ms", member.alone_us / 1_000));
        }
        let from_us = if condition == Condition::Faulty { now_us } else { member.leaderless_us.max(member.faulty_us) };
        let has_lost_quorum = member.led_us.is_none() && member.alone_us.max(member.yielded_us) < member.leaderless_us;
        let hold_us = if has_lost_quorum { 0 } else { election_us + 2 * slack_us };
        let waits = |at_us: u64, until_us: u64| now_us > until_us.max(at_us + 2 * BEAT_US);
        // For a stream that opens during the election, the time may begin then.
        let ends_us = |at_us: u64| at_us.clamp(from_us, from_us + election_us + slack_us) + 3 * (election_us + BEAT_US);
        let request = member.held.iter().find(|(_, at_us)| waits(**at_us, from_us + hold_us));
        let watcher = member.watching.iter().find(|(_, at_us)| waits(**at_us, ends_us(**at_us)));
        for (place, open) in
            [("request waits for a leader too long", request), ("watch stays without a leader", watcher)]
        {
            if let Some((number, _)) = open {
                return object(place, format!("no leader since {} ms, but number {number} is open", from_us / 1_000));
            }
        }
        Ok(())
    }

    fn told(&mut self, now_us: u64, id: u64, place: &'static str) -> Result<(), Objection> {
        let member = self.members.of(id);
        let Some(led_us) = member.led_us else { return Ok(()) };
        let was_faulty = member.faulty_us + self.slack_us >= led_us || self.health.of(id) == Condition::Faulty;
        let has_none = member.status.is_some_and(|status| status.leader == 0);
        if has_none && (was_faulty || now_us + self.slack_us >= led_us + self.election_us) {
            return Ok(());
        }
        object(place, format!("member {id} says `no leader`, but had one {} ms ago", (now_us - led_us) / 1_000))
    }
}

impl Checker for NoLeader {
    fn name(&self) -> &'static str {
        "no-leader"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match *seen {
            _ if self.clients.is_empty() => {}
            Seen::Health(health) => {
                let faulty = self.health.members.iter().filter(|(_, condition)| **condition == Condition::Faulty);
                faulty.for_each(|(id, _)| self.members.of(*id).faulty_us = now_us);
                self.health.clone_from(health);
            }
            Seen::Booted { member, .. } => {
                *self.members.of(member) = Member {
                    faulty_us: now_us,
                    alone_us: now_us.max(self.members.of(member).alone_us),
                    ..Member::default()
                }
            }
            Seen::Members { member, membership, .. } => {
                self.members.of(member).is_replica = replica::is_replica(membership, member);
            }
            Seen::Stepped { status, voters } => {
                return self.stepped(now_us, *status, voters).map_err(|it| it.at(status.id));
            }
            Seen::Sent { message, .. } if message.r#type() == MessageType::MsgTimeoutNow => {
                self.members.of(message.from()).yielded_us = now_us;
            }
            Seen::Within { member, fact: &Fact::Straggler { until_us } } => {
                self.members.of(member).alone_us = until_us.max(self.members.of(member).alone_us);
            }
            Seen::Within { member, fact: Fact::SlowReader(watcher) } => {
                _ = self.members.of(member).watching.remove(watcher)
            }
            Seen::Asked { number, client, member, operation } if self.clients.contains(&client) => {
                if let Operation::Watch(ask) = operation {
                    self.watchers.insert(ask.watcher());
                } else if operation.shows_progress() && self.health.of(member) != Condition::Faulty {
                    self.members.of(member).held.insert(number, now_us);
                }
            }
            Seen::Answered { number, member, outcome, .. } => {
                self.members.of(member).held.remove(&number);
                if matches!(outcome, Outcome::Refused { error } if error == EtcdError::NoLeader.message()) {
                    return self.told(now_us, member, "request refused too early");
                }
            }
            Seen::Watch { watcher, member, event } if self.watchers.contains(&watcher) => {
                let Member { watching, lags_until_us, steady_us, faulty_us, .. } = self.members.of(member);
                // A pause preserves a lag.
                let may_lag_us = (*lags_until_us).max(*faulty_us + self.slack_us);
                match event {
                    WatchEvent::Asked { .. } => _ = watching.insert(watcher, now_us),
                    WatchEvent::Refused { .. } if watching.contains_key(&watcher) && now_us <= may_lag_us => {}
                    WatchEvent::Refused { .. }
                        if watching.contains_key(&watcher)
                            && faulty_us < steady_us
                            && self.health.of(member) != Condition::Faulty
                            && now_us + 2 * BEAT_US < *steady_us + 3 * self.election_us =>
                    {
                        return object(
                            "watch ended too early",
                            format!("member {member} had a leader at {} ms", *steady_us / 1_000),
                        );
                    }
                    WatchEvent::Refused { .. } => return self.told(now_us, member, "watch ended too early"),
                    WatchEvent::Broken | WatchEvent::Canceled | WatchEvent::Compacted { .. } => {
                        watching.remove(&watcher);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }
}
