//! Keeps a leader's [detours](crate::member::relay) from harming its quorum.
//!
//! Relayed entries share a link with the quorum's own. So while a quorum answers on direct links, a follower behind a
//! detour gets its entries in the bursts of a [`Throttle`]. raft-rs limits only the number of appends in flight. That
//! number is therefore set to zero, and the appends are made here.
//!
//! Nothing here affects safety: a leader may send any part of its log at any time.

use std::collections::{BTreeMap, VecDeque};

use lockstep_proto::raftpb;
use raft::eraftpb::{Message, MessageType};
use raft::{Inflights, ProgressState, Raft, StateRole};

use super::super::log::{Log, cost};
use super::super::report::Reach;
use super::{Consensus, MAX_INFLIGHT_MESSAGES};
use crate::member::relay::Throttle;
use crate::ports::clock::Instant;
use crate::ports::network::Links;
use crate::tunable::Tunable;

/// An append may take this much longer than a probe, because the follower writes it to disk.
const FSYNC_MS: u64 = 50;
/// A follower that lacks so much should get it from a leader with a direct link.
const BACKLOG_BYTES: Tunable = Tunable::new(1 << 20, 1 << 10);

#[derive(Debug, Default)]
pub(super) struct Detours {
    links: Links,
    windows: BTreeMap<u64, Window>,
}

#[derive(Debug, Default)]
struct Window {
    in_flight: VecDeque<Append>,
    throttle: Throttle,
    rests_until: Instant,
    /// The commit index in the last append.
    commit: u64,
}

#[derive(Debug)]
struct Append {
    last_index: u64,
    bytes: u64,
    sent: Instant,
    /// The next burst waits for the acknowledgement of this append.
    ends_burst: bool,
}

impl Detours {
    /// Whether this member or its leader has a dead link.
    pub(super) fn are_near(&self) -> bool {
        !self.links.round_trips_ms.is_empty()
    }

    pub(super) fn exist(&self) -> bool {
        !self.links.relayed.is_empty()
    }
}

impl Consensus {
    pub(crate) fn set_links(&mut self, links: Links) {
        if !mutation!(RelayOverloadsLink) {
            self.detours.links = links;
        }
    }

    /// Whom this member reaches directly. A leader also counts the followers that answer it, but echo no probes.
    pub(super) fn own_reach(&self) -> Reach {
        let mut round_trips_ms = BTreeMap::from_iter(self.direct_followers().map(|id| (id, 0)));
        round_trips_ms.extend(&self.detours.links.round_trips_ms);
        if round_trips_ms.is_empty() {
            return Reach::default();
        }
        let all = self.voters();
        let mut voters_ms = Vec::from_iter(all.iter().filter_map(|id| round_trips_ms.get(id).copied()));
        voters_ms.sort_unstable();
        let quorum_ms = voters_ms.get((all.len() / 2).saturating_sub(1)).copied();
        Reach::new(voters_ms.len(), round_trips_ms.len() - voters_ms.len(), quorum_ms)
    }

    pub(super) fn has_direct_quorum(&self) -> bool {
        self.node.raft.prs().has_quorum(&self.direct_followers().chain([self.config.id]).collect())
    }

    /// Whether this member leads, and can commit without its detours. Only then does their traffic yield.
    pub(crate) fn commits_directly(&self) -> bool {
        let raft = &self.node.raft;
        let is_busy = |id| self.reporting_voters().any(|(voter, report)| voter == id && report.is_busy);
        let takes_entries =
            |id: &u64| !is_busy(*id) && raft.prs().get(*id).is_some_and(|it| it.state != ProgressState::Snapshot);
        raft.state == StateRole::Leader
            && raft.prs().has_quorum(&self.direct_followers().filter(takes_entries).chain([raft.id]).collect())
    }

    pub(super) fn has_relayed_backlog(&self) -> bool {
        self.detours.links.relayed.keys().any(|id| self.bytes_missing_at(*id) >= BACKLOG_BYTES.get_u64())
    }

    /// Must be called at the end of each step, and while fetched entries are readable.
    pub(super) fn send_through_windows(&mut self, now: Instant) {
        if !self.detours.exist() && self.detours.windows.is_empty() {
            return;
        }
        let leads = self.node.raft.state == StateRole::Leader;
        // A new leader has no reports yet.
        let yields = leads && (self.commits_directly() || self.reporting_voters().next().is_none());
        let awaits_successor = yields && self.search.age <= self.limits.election && self.has_relayed_backlog();
        let (raft, Detours { links, windows }) = (&mut self.node.raft, &mut self.detours);
        for (id, _) in windows.extract_if(.., |id, _| !yields || !links.relayed.contains_key(id)) {
            allow_appends(raft, id, MAX_INFLIGHT_MESSAGES.get());
        }
        for (&id, round_trip_ms) in links.relayed.iter().filter(|_| yields) {
            let window = windows.entry(id).or_default();
            // If all entries are large, even the quickest append includes a delay.
            window.throttle.observe(round_trip_ms.saturating_add(FSYNC_MS));
            if !awaits_successor {
                window.send(raft, id, now);
            }
            allow_appends(raft, id, 0);
        }
    }

    /// Handles a tick. If an append was lost, the follower rejects the empty one that is sent after it here.
    pub(super) fn tick_windows(&mut self) {
        let raft = &mut self.node.raft;
        for &to in self.detours.windows.keys() {
            let progress = raft.prs().get(to).filter(|progress| progress.state == ProgressState::Replicate);
            let unacknowledged = progress.filter(|it| raft.state == StateRole::Leader && it.next_idx > it.matched + 1);
            let Some(index) = unacknowledged.map(|progress| progress.next_idx - 1) else { continue };
            let Ok(log_term @ 1..) = raft.raft_log.term(index) else {
                raft.mut_prs().get_mut(to).expect("found above").become_probe();
                continue;
            };
            let (from, term, msg_type) = (raft.id, raft.term, MessageType::MsgAppend);
            raft.msgs.push(Message { msg_type, from, to, term, index, log_term, ..Default::default() });
        }
    }

    /// raft-rs repeats the append with which it probes a follower's log, so no window could count its entries.
    pub(super) fn keep_probe_empty(&self, append: &mut raftpb::Message) {
        if self.detours.windows.contains_key(&append.to())
            && self.node.raft.prs().get(append.to()).is_some_and(|progress| progress.state == ProgressState::Probe)
        {
            append.entries.clear();
        }
    }

    /// Handles an acknowledgement. raft-rs ignores one that names no new index, as that of an empty probe may.
    pub(super) fn end_empty_probe(&mut self, from: u64, index: u64) {
        if self.detours.windows.contains_key(&from)
            && let Some(progress) = self.node.raft.mut_prs().get_mut(from)
            && (progress.state, progress.matched, progress.next_idx) == (ProgressState::Probe, index, index + 1)
        {
            progress.become_replicate();
        }
    }

    fn direct_followers(&self) -> impl Iterator<Item = u64> {
        let reporting = self.followers.reports(self.limits.election).map(|(id, _)| id);
        reporting.filter(|id| !self.detours.links.relayed.contains_key(id) && !self.replicas.contains(id))
    }
}

impl Window {
    fn send(&mut self, raft: &mut Raft<Log>, to: u64, now: Instant) {
        let Some(progress) = raft.prs().get(to).filter(|progress| progress.state == ProgressState::Replicate) else {
            return self.in_flight.clear();
        };
        while let Some(done) = self.in_flight.pop_front_if(|append| append.last_index <= progress.matched) {
            let took_ms = now.saturating_since(done.sent);
            self.throttle.observe(took_ms);
            if done.ends_burst {
                self.rests_until = Instant(now.0 + self.throttle.rest_ms(took_ms));
            }
        }
        // raft-rs has taken the others for lost.
        self.in_flight.retain(|append| append.last_index < progress.next_idx);
        let has_news = progress.next_idx <= raft.raft_log.last_index() || self.commit < raft.raft_log.committed;
        if self.in_flight.back().is_some_and(|last| last.ends_burst) || now < self.rests_until || !has_news {
            return;
        }
        let queued = raft.msgs.len();
        let sent_bytes: u64 = self.in_flight.iter().map(|append| append.bytes).sum();
        let usual_bytes = raft.max_msg_size;
        raft.max_msg_size = usual_bytes.min(self.throttle.burst_bytes() - sent_bytes);
        allow_appends(raft, to, 1);
        raft.send_append(to);
        raft.max_msg_size = usual_bytes;
        let Some(append) = raft.msgs.get(queued) else { return };
        self.commit = append.commit;
        let bytes = append.entries.iter().map(cost).sum();
        let ends_burst = 2 * (sent_bytes + bytes) >= self.throttle.burst_bytes();
        self.in_flight.extend(append.entries.last().map(|last| Append {
            last_index: last.index,
            bytes,
            sent: now,
            ends_burst,
        }));
    }
}

fn allow_appends(raft: &mut Raft<Log>, to: u64, count: usize) {
    if let Some(progress) = raft.mut_prs().get_mut(to) {
        progress.ins = Inflights::new(count);
    }
}
