//! The consensus state machine: passes inputs to raft-rs, and returns effects.
//!
//! Safety depends on the order of effects and disk writes. An effect that depends on durable state (a vote, an
//! acknowledgement of entries, a new leader's first message) is held back until [`Input::Persisted`] reports that
//! the [`Persist`] with this state is durable. But a leader sends its appends while its own write of the same
//! entries is still in progress (Ongaro's thesis, section 10.2.1), unless it is to become the [`last_voter`].
//!
//! Persists are numbered and completed in order, and many may be in flight. `RawNode::advance` and `advance_append`
//! are never called, because they would mark every persist in flight as durable.

mod backlog;
mod detours;
mod diversion;
mod early;
mod etcd_leader;
mod feed;
mod forwarded;
mod handover;
mod interface;
mod least_term;
mod notice;
mod outbound;
mod outcomes;
mod pair;
mod proposals;
mod release;
mod standing;
mod status;
mod successor;
mod transit;
mod vacancy;

use std::collections::{BTreeSet, VecDeque};

use lockstep_proto::raftpb;
use raft::eraftpb::{self, MessageType};
use raft::{INVALID_ID, RawNode, ReadOnlyOption, ReadState, StateRole};

use self::detours::Detours;
use self::diversion::Diversion;
use self::early::Early;
use self::etcd_leader::EtcdLeader;
use self::feed::Feed;
use self::handover::Handover;
pub use self::handover::{Reason, Yielded};
pub use self::interface::{Config, Effect, Input, Persist, Proposal, Recovered, SnapshotMeta};
pub(crate) use self::outcomes::Outcome;
use self::outcomes::Outcomes;
use self::proposals::Queued;
use self::standing::Chase;
pub use self::standing::{Lag, Standing};
pub use self::status::{Role, Status};
use self::successor::{Search, Trial};
use self::transit::Transit;
use self::vacancy::Signs;
use super::changes::Changes;
use super::followers::Followers;
use super::inbound;
use super::last_voter;
use super::log::Log;
use super::pace::{Limits, Paces};
pub use super::reads::ReadRequest;
use super::reads::Reads;
use super::report::Report;
use super::stamp::{AcceptedStamps, Stamp};
use super::translate as tr;
use super::wrong;
use crate::member::fair::SMALL_BYTES;
use crate::member::nonce::Nonce;
use crate::member::repair::Cause;
use crate::ports::clock::Instant;
use crate::tunable::Tunable;
use crate::wal::SnapshotMark;

const MAX_MESSAGE_BYTES: Tunable = Tunable::new(1 << 20, 4 << 10);
const MAX_INFLIGHT_MESSAGES: Tunable = Tunable::new(512, 32);

/// The consensus state machine of one member.
pub struct Consensus {
    config: Config,
    node: RawNode<Log>,
    /// The random election time-out in ticks, and (in `drawn_for`) the term and role for which it was drawn.
    election_timeout: usize,
    drawn_for: (u64, StateRole),
    sequence: u64,
    accepted_stamps: AcceptedStamps,
    reads: Reads,
    proposals: VecDeque<Queued>,
    /// The request ids of this step's withdrawals.
    withdrawn: BTreeSet<u64>,
    outcomes: Outcomes,
    changes: Changes,
    /// The `Ready`s of raft-rs that are not complete yet, oldest first.
    unpersisted: VecDeque<UnpersistedReady>,
    /// The newest term and vote that had to be persisted, and (in `latest_vote_persist`) the number of that
    /// persist, or of a later one that [`Consensus::must_write_commit`] has asked for.
    latest_vote: (u64, u64),
    latest_vote_persist: u64,
    /// The commit index as of the last `Ready`.
    latest_commit: u64,
    leader: u64,
    /// The last leader and its term, until this member has been without one for an election time-out.
    recent_leader: Option<(u64, u64)>,
    /// The last term that this member has led since it was started.
    led: u64,
    /// A connection with the leader has ended, and it has not led since. What is forwarded to it now would probably be
    /// lost.
    leader_is_lost: bool,
    applied: u64,
    early: Early,
    store_durable: u64,
    /// The index of a snapshot that was accepted and is not installed yet.
    installing: Option<u64>,
    /// [`Effect::TakeSnapshot`] was emitted, and [`Input::Snapshot`] has not arrived yet.
    snapshot_requested: bool,
    followers: Followers,
    log_slack_bytes: u64,
    backlog_bytes: u64,
    /// About the size of `proposals`. It is exact after each tick.
    held_bytes: u64,
    /// What `store_durable` was when large proposals were last appended.
    large_passed: u64,
    /// See [`Consensus::bypass_slow_log`].
    heartbeat_response: Option<eraftpb::Message>,
    limits: Limits,
    paces: Paces,
    /// See [`Consensus::store_commits`].
    store_commits: bool,
    chase: Chase,
    standing: Standing,
    handover: Handover,
    transit: Transit,
    signs: Signs,
    detours: Detours,
    search: Search,
    trial: Trial,
    /// As of the last tick. This member may be among them.
    replicas: Vec<u64>,
    feed: Feed,
    diversion: Diversion,
    etcd_leader: EtcdLeader,
    /// This member asks for no vote in a lower term.
    pub(crate) least_term: u64,
    is_damaged: bool,
    stopped: bool,
    /// Why this member has stopped, if the leader's log has shown that.
    pub(crate) cause: Option<Cause>,
}

/// A `Ready` of raft-rs that is complete once its persist and all earlier ones are durable. Only then may `messages`
/// be sent.
struct UnpersistedReady {
    number: u64,
    /// Whether this `Ready` has data to persist. If not, it is complete as soon as the previous `Ready` is complete.
    writes: bool,
    install: Option<u64>,
    messages: Vec<raftpb::Message>,
}

impl Consensus {
    pub fn new(config: Config, recovered: Recovered) -> Result<Consensus, String> {
        assert!(config.id != 0 && config.epoch != 0, "a member has an id and an epoch");
        let mut hard_state = tr::hard_state_in(&recovered.hard_state);
        if mutation!(VoteForgotten) {
            hard_state.vote = 0;
        }
        // A hard state that only advances the commit index is not synced. So after a crash, the commit index in the
        // log may be lower than the index up to which the store has applied entries. These entries were committed,
        // so the commit index is raised.
        let was_committed = recovered.applied.max(recovered.truncated.0);
        if hard_state.commit < was_committed && !mutation!(CommitNotRaised) {
            sometimes!("commit raised at boot to what the store had applied");
            hard_state.commit = was_committed;
        }
        if hard_state.commit > recovered.last_index {
            return Err(format!(
                "the write-ahead log ends at entry {}, but entries up to {} were committed: the log was truncated or \
                 belongs to another member",
                recovered.last_index, hard_state.commit
            ));
        }
        let raft_config = raft::Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: recovered.applied,
            // The mutation `CommitOfOldTerm` needs messages with only one entry. With larger messages, a new
            // leader's own entry always arrives together with the older entries before it.
            max_size_per_msg: if mutation!(CommitOfOldTerm) { 0 } else { MAX_MESSAGE_BYTES.get_u64() },
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES.get(),
            check_quorum: config.check_quorum && !mutation!(NoCheckQuorum),
            pre_vote: config.pre_vote && !mutation!(NoPreVote),
            read_only_option: if mutation!(LeaseReads) { ReadOnlyOption::LeaseBased } else { ReadOnlyOption::Safe },
            // With this option, raft-rs adds entries to a queued append at the wrong log position; see
            // `src/core/member/raft/mod.rs`.
            batch_append: mutation!(BatchAppend),
            ..Default::default()
        };
        let log = Log::new(
            hard_state,
            tr::conf_state_in(&recovered.conf_state),
            recovered.truncated,
            recovered.term_runs,
            recovered.last_index,
            recovered.entries.into_iter().map(tr::entry_in).collect(),
            config.log_cache_bytes,
        );
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node =
            RawNode::new(&raft_config, log, &logger).map_err(|e| format!("raft refuses the state on disk: {e}"))?;
        let mut consensus = Consensus {
            drawn_for: (node.raft.term, node.raft.state),
            latest_commit: node.raft.raft_log.committed,
            node,
            election_timeout: 0,
            sequence: 0,
            accepted_stamps: AcceptedStamps::default(),
            reads: Reads::default(),
            proposals: VecDeque::new(),
            withdrawn: BTreeSet::new(),
            outcomes: Outcomes::default(),
            changes: Changes::new(recovered.removed),
            unpersisted: VecDeque::new(),
            latest_vote: (recovered.hard_state.term(), recovered.hard_state.vote()),
            latest_vote_persist: 0,
            leader: 0,
            recent_leader: None,
            led: 0,
            leader_is_lost: false,
            applied: recovered.applied,
            early: Early::at(recovered.applied),
            store_durable: recovered.applied,
            installing: None,
            snapshot_requested: false,
            followers: Followers::default(),
            log_slack_bytes: release::SLACK_BYTES,
            backlog_bytes: backlog::BACKLOG_BYTES,
            held_bytes: 0,
            large_passed: 0,
            heartbeat_response: None,
            limits: Limits::new(config.election_ticks),
            paces: Paces::default(),
            store_commits: false,
            chase: Chase::default(),
            standing: Standing::default(),
            handover: Handover::default(),
            transit: Transit::default(),
            signs: Signs::default(),
            detours: Detours::default(),
            search: Search::default(),
            trial: Trial::None,
            replicas: Vec::new(),
            feed: Feed::default(),
            diversion: Diversion::default(),
            etcd_leader: EtcdLeader::default(),
            least_term: 0,
            is_damaged: false,
            stopped: false,
            cause: None,
            config,
        };
        consensus.draw_election_timeout();
        consensus.after_raft();
        Ok(consensus)
    }

    /// Sets the sizes of the log's entries, as boot has found them. Each item is a chunk of consecutive entries: the
    /// index of its last entry, and its size in bytes.
    pub(crate) fn learn_log_sizes(&mut self, chunks: impl IntoIterator<Item = (u64, u64)>) {
        self.node.mut_store().learn_sizes(chunks);
    }

    /// Makes the stamps of this process differ from those of any other with the same member id and boot epoch. Call
    /// this before the first step.
    pub fn set_nonce(&mut self, nonce: Nonce) {
        self.sequence = nonce.first_sequence();
    }

    /// Tells consensus which learners are replicas. Call this before each tick.
    pub(crate) fn set_replicas(&mut self, replicas: Vec<u64>) {
        self.replicas = replicas;
    }

    /// Replaces the limit `SLACK_BYTES` of 128 MiB, which is too large for a test.
    pub fn set_log_slack_bytes(&mut self, bytes: u64) {
        self.log_slack_bytes = bytes;
    }

    /// Processes inputs in order and returns the resulting effects, in order.
    pub fn step(&mut self, now: Instant, inputs: impl IntoIterator<Item = Input>) -> Vec<Effect> {
        let (mut effects, mut has_ticked) = (Vec::new(), false);
        for input in inputs {
            if self.stopped {
                return effects;
            }
            has_ticked |= matches!(input, Input::Tick);
            self.take(now, input, &mut effects);
        }
        self.propose(now);
        self.propose_changes(now);
        self.drop_withdrawn();
        self.yield_to_last_voter(now, false, &mut effects);
        self.start_read_rounds(now, &mut effects);
        self.send_through_windows(now);
        self.bypass_slow_log(&mut effects);
        self.handle_readies(&mut effects);
        self.pass_early(&mut effects);
        self.thin_out(has_ticked, &mut effects);
        self.outcomes.follow(&effects);
        // Entries that were applied early may have become durable in this step.
        self.report_applied();
        effects
    }

    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        Status {
            id: self.config.id,
            term: raft.term,
            vote: raft.vote,
            leader: raft.leader_id,
            role: match raft.state {
                StateRole::Follower => Role::Follower,
                StateRole::PreCandidate => Role::PreCandidate,
                StateRole::Candidate => Role::Candidate,
                StateRole::Leader => Role::Leader,
            },
            commit: raft.raft_log.committed,
            applied: self.applied,
            last_index: raft.raft_log.last_index(),
            transferee: raft.lead_transferee.unwrap_or(0),
        }
    }

    pub(crate) fn recent_leader(&self) -> Option<(u64, u64)> {
        self.recent_leader
    }

    /// The term of a log entry; `None` if the entry is released or beyond the end of the log.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft.raft_log.term(index).ok()
    }

    /// The match index of each member, as the leader knows it; empty on other members.
    pub fn progress(&self) -> Vec<(u64, u64)> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return Vec::new();
        }
        raft.prs().iter().map(|(id, progress)| (*id, progress.matched)).collect()
    }

    /// The voters of the current configuration, ascending.
    pub fn voters(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.node.raft.prs().conf().voters().ids().iter().collect();
        ids.sort_unstable();
        ids
    }

    fn take(&mut self, now: Instant, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Tick => self.tick(now, effects),
            Input::Message(message) => self.receive(now, *message, effects),
            Input::Propose(proposal) => self.proposals.push_back(Queued::own(proposal)),
            Input::ProposeConfChange(change) => self.changes.push(change),
            Input::Read(read) => self.reads.push(read),
            Input::Persisted(number) => self.persisted(number, effects),
            Input::Applied(index) => {
                assert!(index >= self.applied, "applied goes back from {} to {index}", self.applied);
                self.applied = index;
                self.paces.apply.progressed();
                self.installing = self.installing.filter(|installing| *installing > index);
                // Report at once, so that a queued membership change can be proposed in this step.
                self.report_applied();
            }
            Input::StoreDurable(index) => {
                (self.store_durable, self.store_commits) = (index, false);
                self.paces.store.progressed();
                self.release(effects);
            }
            Input::ObsoleteLog(index) => {
                self.node.mut_store().obsolete = index.max(self.node.store().obsolete);
                // The store of an earlier snapshot has the former cluster version.
                if self.node.mut_store().prepared.index().is_some_and(|kept| kept <= index) {
                    self.drop_snapshot(effects);
                }
                self.release(effects);
            }
            // Ignore this change, because the accepted snapshot is newer and brings its own membership.
            Input::ConfChange(_) if self.is_installing() => {
                sometimes!("conf change of before the snapshot left out");
            }
            Input::ConfChange(change) => {
                if let Some(change) = tr::conf_change_in(&change)
                    && let Some(change) = self.changes.applied(change, &self.node.raft)
                {
                    self.apply_conf_change(&change);
                    self.etcd_leader.changed(now, &change, &self.node.raft);
                    if mutation!(LeaderLeavesAtOnce) {
                        wrong::step_down_if_removed(&mut self.node.raft);
                    }
                }
            }
            Input::Removed(ids) => self.changes.learn_removed(ids),
            Input::Fetched { id, entries } => {
                let entries = entries.into_iter().map(tr::entry_in).collect();
                if let Some((first, context)) = self.node.mut_store().fetched(id, entries) {
                    self.node.on_entries_fetched(context);
                    self.send_to_followers_at(first);
                    self.send_through_windows(now);
                    self.node.mut_store().drop_fetched();
                }
            }
            Input::Unreachable(peer) => {
                self.node.report_unreachable(peer);
                self.outcomes.may_have_lost_messages();
            }
            Input::Disconnected(peer) if self.replicas.contains(&peer) && peer != self.leader => {}
            Input::Disconnected(peer) => {
                self.leader_is_lost |= peer == self.node.raft.leader_id;
                self.outcomes.may_have_lost_messages();
                self.connection_broke(peer);
            }
            Input::Gone(peer) if self.etcd_leader.is(peer) => self.etcd_leader.has_exited(),
            Input::Gone(peer) => self.peer_is_gone(peer),
            Input::Snapshot(meta) => {
                self.snapshot_requested = false;
                let log = self.node.mut_store();
                if meta.index <= log.obsolete || !log.prepare(tr::snapshot_meta_in(&meta)) {
                    // While the snapshot was taken, the log released some of the entries that follow it. So a
                    // follower could not continue from this snapshot.
                    effects.push(Effect::DropSnapshot);
                }
            }
            Input::SnapshotSent { to, ok } => self.snapshot_sent(now, to, ok, effects),
            Input::Transfer(INVALID_ID) => {
                self.any_successor(|_| true).into_iter().for_each(|to| self.node.transfer_leader(to))
            }
            Input::Transfer(to) => self.node.transfer_leader(to),
        }
        self.after_raft();
    }

    fn tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.followers.tick(now, &self.node.raft, self.catch_up_floor(self.applied));
        self.drop_idle_snapshot(effects);
        self.transit.tick();
        self.tick_windows();
        self.judge_standing();
        self.judge_diversion();
        self.answer_heartbeat(effects);
        self.consider_handover(effects);
        // raft-rs asserts that the only voter of a cluster has persisted its whole log when it campaigns. So such a
        // voter waits until its log is persisted.
        let raft = &self.node.raft;
        let (followed, was_transferring) = (raft.leader_id, raft.lead_transferee.is_some());
        let is_persisted = raft.raft_log.persisted == raft.raft_log.last_index();
        let is_sole_voter = raft.prs().is_singleton() && raft.promotable();
        if self.must_not_campaign() {
            // This member does not campaign while it installs a snapshot. But its election timer must advance:
            // raft-rs refuses to vote for another member until the timer has expired.
            let elapsed = raft.election_elapsed + 1;
            sometimes!(elapsed >= self.election_timeout, "no leader was known while a snapshot was installed");
            self.node.raft.election_elapsed = elapsed;
        } else if !is_sole_voter && (self.abstains() || self.replicas.contains(&raft.id)) {
            // The leader is forgotten when its time is over, as it would be in a campaign.
            let raft = &mut self.node.raft;
            raft.election_elapsed += 1;
            if raft.election_elapsed >= self.election_timeout && raft.leader_id != INVALID_ID {
                sometimes!("stalled member left an election to the others");
                let term = raft.term;
                raft.become_follower(term, INVALID_ID);
            }
        } else if !is_sole_voter || raft.state == StateRole::Leader {
            // Term 1 is that of a new data directory. A member that raised it alone would look, at its next start, as
            // if it had taken part in the cluster, and pass the guard against wiped members.
            let is_new = raft.term <= 1 && !mutation!(WipedMemberRaisesTerm);
            self.node.raft.pre_vote = (self.config.pre_vote || is_new) && !mutation!(NoPreVote);
            self.node.tick();
        } else if is_persisted && !self.etcd_leader.may_serve(now) {
            // The only voter need not wait for an election time-out.
            self.campaign_from_least_term();
        }
        self.watch_leader(followed);
        // A leader that fails its quorum check has been of no use for an election time-out already.
        let has_lost_quorum = followed == self.config.id && self.node.raft.leader_id == INVALID_ID;
        if has_lost_quorum || self.handover.ticks_without_leader() > self.limits.election {
            self.recent_leader = None;
        }
        if let Some(informed) = self.changes.possible_transferees(&self.node.raft)
            && let Some(to) = self.any_successor(|id| informed.contains(&id))
        {
            self.node.raft.abort_leader_transfer();
            self.node.transfer_leader(to);
        }
        // A transfer may have timed out. If entries were appended before the next one, a slow voter would never win.
        self.yield_to_last_voter(now, was_transferring, effects);
        let patience_ticks = (self.config.election_ticks / 2).max(1) as u64;
        self.reads.tick(now, patience_ticks);
        self.expire_proposals(now);
        self.age_proposals(now);
    }

    fn receive(&mut self, now: Instant, message: raftpb::Message, effects: &mut Vec<Effect>) {
        let Ok(mut inbound) = tr::message_in(message) else { return };
        if inbound.get_msg_type() == MessageType::MsgSnapshot {
            return self.receive_snapshot(inbound, effects);
        }
        if !inbound::is_sound(&inbound, &self.node.raft) {
            sometimes!("message refused that no correct peer sends");
            return;
        }
        if self.changes.refuses(&inbound) && !mutation!(RemovedMemberHeard) {
            sometimes!("message of a removed member refused");
            return;
        }
        // A leader that has crashed and returned does not lead any more, and sends neither of these.
        let is_leaders = matches!(inbound.get_msg_type(), MessageType::MsgAppend | MessageType::MsgHeartbeat);
        if is_leaders && inbound.from == self.node.raft.leader_id {
            self.leader_is_lost = false;
        }
        if is_leaders {
            self.leader_spoke(&inbound);
            self.etcd_leader.heard(&inbound);
        }
        if self.has_no_room_for(&inbound) {
            sometimes!("message dropped because the backlog was full");
            return;
        }
        last_voter::refuse_partner(&self.node.raft, &mut inbound);
        match inbound.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if mutation!(LearnerRefusesToVote) && !self.node.raft.promotable() =>
            {
                return;
            }
            MessageType::MsgRequestPreVote if mutation!(OldPreVoteIgnored) && inbound.term < self.node.raft.term => {
                return;
            }
            MessageType::MsgRequestPreVote if !self.admits_pre_vote(&inbound) => return,
            MessageType::MsgRequestPreVote => self.repeat_vote_request(inbound.from),
            MessageType::MsgRequestVoteResponse if !inbound.reject => self.note_vote(inbound.term),
            MessageType::MsgRequestVoteResponse => self.note_answer(&inbound),
            MessageType::MsgRequestPreVoteResponse if !inbound.reject => self.note_answer(&inbound),
            MessageType::MsgPropose if !mutation!(ProposalTwice) && !self.accept_stamp(&inbound.context) => {
                sometimes!("proposal dropped as a repeat");
                return;
            }
            MessageType::MsgPropose if inbound.term != 0 => {
                // A forwarded proposal contains the term of the leader to which it was sent. Only that leader knows
                // which stamps it has accepted. The leader of another term might append a second copy of the
                // proposal, even if that leader is the same member after a restart.
                let raft = &self.node.raft;
                if (inbound.term, StateRole::Leader) != (raft.term, raft.state) {
                    if inbound.term == self.led {
                        return self.pass_on(now, inbound);
                    }
                    sometimes!("proposal dropped that was for another leader");
                    return;
                }
                inbound.term = 0;
            }
            MessageType::MsgReadIndex if self.awaits_first_commit() => {
                return self.reads.postpone(tr::message_out(&inbound));
            }
            MessageType::MsgReadIndex if !mutation!(StockReadIndex) && !self.accept_stamp(&inbound.entries[0].data) => {
                sometimes!("read index dropped as a repeat");
                return;
            }
            MessageType::MsgReadIndex if mutation!(ReadIndexBeforeOwnCommit) => {
                wrong::read_index_at_once(&mut self.node.raft, inbound);
                return;
            }
            // `StockReadIndex` only shows in a round of heartbeats, so it switches this shortcut off.
            MessageType::MsgReadIndex if self.is_majority_with_reader(&inbound) && !mutation!(StockReadIndex) => {
                return self.answer_read_index(inbound);
            }
            MessageType::MsgReadIndex => self.stamp_read_of_etcd(&mut inbound),
            MessageType::MsgTimeoutNow if self.must_not_campaign() => {
                sometimes!("leadership refused while a snapshot was installed");
                return;
            }
            MessageType::MsgTimeoutNow if self.etcd_leader.may_serve(now) => return,
            MessageType::MsgTimeoutNow if inbound.term >= self.node.raft.term => {
                self.asked_to_campaign();
                self.begin_trial(&inbound);
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if inbound.term == self.node.raft.term && self.node.raft.state == StateRole::Leader =>
            {
                self.followers.responded(inbound.from);
                if inbound.get_msg_type() == MessageType::MsgHeartbeatResponse {
                    self.followers.reported(inbound.from, Report::read(&inbound));
                } else if !inbound.reject {
                    self.end_empty_probe(inbound.from, inbound.index);
                }
            }
            MessageType::MsgAppend
                if inbound.term >= self.node.raft.term
                    && let Some(index) = self.contradicted_by(&inbound.entries) =>
            {
                let reason = format!(
                    "leader {:x} has another entry {index} than the one that this member has committed: the other \
                     members have lost acknowledged writes, as after a start from an old copy of a data directory. \
                     Keep this directory, which has these writes",
                    inbound.from
                );
                self.cause = Some(Cause::Diverged);
                return self.stop(reason, effects);
            }
            MessageType::MsgHeartbeat
                if inbound.term >= self.node.raft.term && inbound.commit > self.node.raft.raft_log.last_index() =>
            {
                self.cause = Some(Cause::OldCopy(Some((inbound.term, inbound.commit))));
                self.stop(
                    format!(
                        "leader {:x} says that this member has acknowledged entry {}, but its log ends at {}: was the \
                         data directory truncated, lost or restored from an old copy?",
                        inbound.from,
                        inbound.commit,
                        self.node.raft.raft_log.last_index()
                    ),
                    effects,
                );
                return;
            }
            MessageType::MsgHeartbeat if inbound.term >= self.node.raft.term => {
                self.chase.leader_applied = inbound.index;
                self.diversion.heard(&inbound);
            }
            _ => {}
        }
        if inbound.get_msg_type() == MessageType::MsgPropose && self.node.raft.state == StateRole::Leader {
            self.changes.take_from(&mut inbound, &self.node.raft);
            if inbound.entries.is_empty() {
                return;
            }
            let has_large = inbound.entries.iter().any(|entry| entry.data.len() as u64 > SMALL_BYTES);
            if self.node.raft.lead_transferee.is_some() || self.holds_proposals() || has_large {
                return self.pass_on(now, inbound);
            }
        }
        let queued = self.node.raft.msgs.len();
        let is_read = inbound.get_msg_type() == MessageType::MsgReadIndex;
        self.step_silently(inbound);
        if is_read {
            self.spare_replicas(queued);
        }
        self.bind_proposals_to_term(queued);
        if mutation!(CommitOfOldTerm) {
            wrong::commit_whatever_a_majority_has(&mut self.node.raft);
        }
        if mutation!(CommitWithoutMajority) {
            wrong::commit_with_one_copy_too_few(&mut self.node.raft);
        }
    }

    /// Handles a `MsgSnap`. The caller has already written the received store to a separate file. The caller passes
    /// on the next snapshot only after this one is installed or refused.
    fn receive_snapshot(&mut self, message: eraftpb::Message, effects: &mut Vec<Effect>) {
        let index = message.get_snapshot().get_metadata().index;
        let is_sound = inbound::is_sound(&message, &self.node.raft);
        if is_sound {
            let _ = self.node.step(message);
        }
        let accepted = self.node.raft.raft_log.unstable_snapshot().as_ref().map(|snap| snap.get_metadata().index);
        if accepted != Some(index) {
            sometimes!(is_sound, "snapshot came that was of no use");
            effects.push(Effect::SnapshotRefused { index });
        }
    }

    /// Whether a snapshot was accepted, but its store has not replaced this member's store yet. raft-rs takes the
    /// snapshot's members as soon as it gets the message, but `installing` is set only at the end of that step.
    fn is_installing(&self) -> bool {
        self.installing.is_some() || self.node.raft.raft_log.unstable_snapshot().is_some()
    }

    /// While a snapshot is installed, raft-rs must not campaign: it would look for the entries between the applied
    /// index and the snapshot, and panic because the log does not have them.
    fn must_not_campaign(&self) -> bool {
        self.is_installing() && !mutation!(CampaignsWhileInstalling)
    }

    /// Sends the entries that were just fetched, which begin at `first`, to every follower that waits for them.
    /// raft-rs itself retries only the follower that caused the fetch.
    fn send_to_followers_at(&mut self, first: u64) {
        let raft = &mut self.node.raft;
        if raft.state != StateRole::Leader {
            return;
        }
        let waits = raft.prs().iter().filter(|(id, progress)| **id != raft.id && progress.next_idx == first);
        let mut waiting: Vec<u64> = waits.map(|(id, _)| *id).collect();
        waiting.sort_unstable();
        for id in waiting {
            // raft-rs sends nothing here if it still waits for a response of this follower.
            raft.send_append(id);
        }
    }

    /// Whether the request with this stamp is new, and not a repeat. Requests of etcd members have no stamp, and
    /// always count as new.
    fn accept_stamp(&mut self, bytes: &[u8]) -> bool {
        Stamp::decode(bytes).is_none_or(|stamp| self.accepted_stamps.accept(stamp))
    }

    fn stamp(&mut self) -> Stamp {
        self.sequence += 1;
        Stamp { member: self.config.id, epoch: self.config.epoch, sequence: self.sequence }
    }

    fn is_ours(&self, stamp: &Stamp) -> bool {
        stamp.member == self.config.id && (stamp.epoch == self.config.epoch || mutation!(PreviousBootAnswers))
    }

    /// Appends queued membership changes to the log, or forwards them to the leader, one at a time.
    fn propose_changes(&mut self, now: Instant) {
        if self.leader_is_lost {
            return;
        }
        let (id, epoch, sequence) = (self.config.id, self.config.epoch, &mut self.sequence);
        self.changes.propose(now, &mut self.node.raft, self.paces.log.is_slow_now(self.limits) == Some(true), || {
            *sequence += 1;
            Stamp { member: id, epoch, sequence: *sequence }.encode()
        });
        self.after_raft();
    }

    fn apply_conf_change(&mut self, change: &eraftpb::ConfChange) {
        self.node.apply_conf_change(change).expect("raft can make every change that apply accepts");
    }

    /// A new leader does not know the commit index until it has committed an entry of its own term.
    fn awaits_first_commit(&self) -> bool {
        let raft = &self.node.raft;
        raft.state == StateRole::Leader && !raft.commit_to_current_term() && !mutation!(ReadIndexBeforeOwnCommit)
    }

    fn start_read_rounds(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.node.raft.leader_id == 0 || self.awaits_first_commit() || self.stopped {
            return;
        }
        for request in self.reads.take_postponed() {
            self.receive(now, request, effects);
        }
        let next = self.sequence + 1;
        if let Some(sequence) = self.reads.start_round(|| next) {
            let stamp = self.stamp();
            assert_eq!(stamp.sequence, sequence);
            if mutation!(ReadIndexBeforeOwnCommit) {
                wrong::read_index_at_once(&mut self.node.raft, wrong::read_index_request(stamp.encode()));
            } else {
                let queued = self.node.raft.msgs.len();
                self.node.read_index(stamp.encode().to_vec());
                self.spare_replicas(queued);
            }
            self.after_raft();
        }
    }

    /// Must be called after every call into raft-rs. Restores the election time-out, which raft-rs may have
    /// replaced by a random one of its own, and handles a change of the leader.
    fn after_raft(&mut self) {
        self.skip_low_terms();
        let raft = &self.node.raft;
        if raft.election_elapsed == 0 {
            // Draw a time-out only once per term and role, because the time-out must not change with every
            // heartbeat.
            if (raft.term, raft.state) != self.drawn_for {
                self.drawn_for = (raft.term, raft.state);
                self.draw_election_timeout();
            }
            self.node.raft.set_randomized_election_timeout(self.election_timeout);
        }
        if let Some(change) = self.changes.take_own_removal(&self.node.raft) {
            self.apply_conf_change(&change);
        }
        if self.node.raft.state == StateRole::Leader {
            self.led = self.node.raft.term;
        }
        let leader = self.node.raft.leader_id;
        let known = (leader, self.node.raft.term);
        // The same member may lead a later term, and has then forgotten the rounds of the earlier one.
        if leader != INVALID_ID && self.recent_leader.replace(known) != Some(known) && leader == self.leader {
            self.reads.restart();
        }
        if leader != self.leader {
            sometimes!(leader == self.config.id, "election won");
            sometimes!(self.leader == self.config.id && leader == 0, "leader stepped down and knew no successor");
            sometimes!(self.leader == self.config.id && leader != 0, "leader learnt that it was deposed");
            self.leader = leader;
            self.leader_is_lost = false;
            self.reads.restart();
            self.handover.leader_changed(leader != 0 && leader != self.config.id);
        }
        if mutation!(ConfChangeUnguarded) {
            self.node.raft.pending_conf_index = 0;
        }
    }

    fn draw_election_timeout(&mut self) {
        let ticks = self.config.election_ticks as u64;
        self.election_timeout = (ticks + self.config.dice.roll(self.config.id, ticks)) as usize;
    }

    /// Whether the commit index has just passed an entry that makes this member the [`last_voter`].
    fn must_write_commit(&self) -> bool {
        last_voter::removes_partner(&self.node.raft, self.latest_commit + 1..=self.node.raft.raft_log.committed)
    }

    fn handle_readies(&mut self, effects: &mut Vec<Effect>) {
        while self.node.has_ready() && !self.stopped {
            let mut ready = self.node.ready();
            let number = ready.number();
            if let Some(state) = ready.hs()
                && self.latest_vote != (state.term, state.vote)
            {
                let (term, vote) = self.latest_vote;
                let advances = state.term > term || (state.term == term && vote == INVALID_ID);
                assert!(advances || mutation!(VoteForgotten), "terms ascend, and each has one vote");
                self.latest_vote = (state.term, state.vote);
                self.latest_vote_persist = number;
            }
            let writes_commit = self.must_write_commit();
            self.latest_commit = self.node.raft.raft_log.committed;
            if writes_commit {
                self.latest_vote_persist = number;
                self.early.withhold_until(number);
            }
            // A leader sends the messages from `take_messages` before its own write is durable. But if its term or
            // vote has just changed, they must wait until the new term and vote are durable.
            let vote_is_durable = self.latest_vote_persist < number
                && self.unpersisted.front().is_none_or(|h| h.number > self.latest_vote_persist);
            let mut at_once = self.outbound(&ready.take_messages());
            if mutation!(AppendsReversed) {
                at_once.reverse();
            }
            let mut held = self.outbound(ready.persisted_messages());
            let writes = std::mem::take(&mut self.handover.wants_write)
                || writes_commit
                || if mutation!(VoteNotDurable) { !ready.entries().is_empty() } else { ready.must_sync() };
            sometimes!(!vote_is_durable && !at_once.is_empty(), "new leader's messages waited for its term's fsync");
            let is_early = vote_is_durable && writes && !at_once.is_empty();
            sometimes!(is_early, "leader's append left before its own fsync");
            if !vote_is_durable {
                held.splice(0..0, std::mem::take(&mut at_once));
            }
            let is_append = |message: &raftpb::Message| message.r#type() == raftpb::MessageType::MsgApp;
            if at_once.iter().any(is_append) && last_voter::awaits_commit(&self.node.raft) {
                held.extend(at_once.extract_if(.., |message| is_append(message)));
            }
            // raft-rs holds back all messages of a follower, but requests say nothing about its log or its vote.
            if vote_is_durable || self.has_taken_part() {
                at_once.extend(held.extract_if(.., |message| is_request(message)));
            }
            // Reads wait for the response to a heartbeat, which promises only that this member has no later term.
            if vote_is_durable {
                at_once.extend(held.extract_if(.., |it| it.r#type() == raftpb::MessageType::MsgHeartbeatResp));
            }
            if !at_once.is_empty() {
                effects.push(Effect::Send(at_once));
            }
            self.finish_reads(ready.take_read_states(), effects);
            let meta = ready.snapshot().get_metadata();
            let snapshot = (meta.index > 0).then_some(SnapshotMark { index: meta.index, term: meta.term });
            if writes {
                if let Some(mark) = snapshot {
                    sometimes!("snapshot accepted from the leader");
                    self.drop_snapshot(effects);
                    self.outcomes.skipped_entries();
                    self.installing = Some(mark.index);
                    self.early = Early::at(mark.index);
                    self.node.mut_store().restart_after(mark);
                }
                let entries = ready.entries();
                let are_new = entries.first().is_none_or(|first| first.index > self.early.passed());
                assert!(are_new || mutation!(ReplyBeforeCommit), "an applied entry is never overwritten");
                self.node.mut_store().append(entries);
                let hard_state = tr::hard_state_out(&self.node.raft.hard_state());
                let entries = entries.iter().map(tr::entry_out).collect();
                effects.push(Effect::Persist(Persist { number, snapshot, hard_state, entries }));
            }
            let install = snapshot.map(|mark| mark.index);
            self.early.pass_durable(&ready.take_committed_entries(), effects);
            self.node.advance_append_async(ready);
            let waits = writes || !self.unpersisted.is_empty();
            // The mutation `AckBeforeFsync` does not wait until entries are durable, but still waits for a new term
            // or vote. The mutation `VoteNotDurable` skips that wait too.
            if waits && (self.latest_vote_persist == number || !mutation!(AckBeforeFsync)) {
                sometimes!(writes && self.unpersisted.len() > 1, "three writes of a member were in flight at once");
                self.unpersisted.push_back(UnpersistedReady { number, writes, install, messages: held });
            } else {
                self.node.on_persist_ready(number);
                effects.extend(install.map(|index| Effect::Install { index }));
                if !held.is_empty() {
                    effects.push(Effect::Send(held));
                }
            }
            self.after_raft();
        }
        for fetch in self.node.mut_store().take_fetches() {
            effects.push(Effect::Fetch(fetch));
        }
        if self.node.mut_store().prepared.take_wanted() && !self.snapshot_requested {
            self.snapshot_requested = true;
            effects.push(Effect::TakeSnapshot);
        }
    }

    fn finish_reads(&mut self, states: Vec<ReadState>, effects: &mut Vec<Effect>) {
        for state in states {
            // Skip late answers to the read-index rounds of another member, or of an earlier process of this
            // member. Those rounds may have the same sequence numbers as the rounds of this process.
            let Some(stamp) = Stamp::decode(&state.request_ctx).filter(|stamp| self.is_ours(stamp)) else {
                sometimes!("answer to a read of an earlier boot dropped");
                continue;
            };
            let reads = self.reads.finish(stamp.sequence);
            sometimes!(reads.is_empty(), "read index came after its round was given up");
            if !reads.is_empty() {
                // All rounds are abandoned when the leader changes. So a round that finishes was started in the
                // current term.
                let raft = &self.node.raft;
                let led = (raft.state == StateRole::Leader).then_some(raft.term);
                effects.push(Effect::ReadReady { reads, index: state.index, led });
            }
        }
    }

    fn persisted(&mut self, number: u64, effects: &mut Vec<Effect>) {
        let mut done = 0;
        let mut messages: Vec<raftpb::Message> = Vec::new();
        let mut installs = Vec::new();
        let is_done =
            |held: &UnpersistedReady| held.number <= number || !held.writes || mutation!(FsyncCoversLaterWrites);
        while self.unpersisted.front().is_some_and(is_done) {
            let held = self.unpersisted.pop_front().expect("checked");
            done = held.number;
            messages.extend(held.messages);
            installs.extend(held.install);
        }
        if done > 0 {
            self.paces.log.progressed();
            self.node.on_persist_ready(done);
        }
        // These responses were made before it was known how long the write would take.
        for response in messages.iter_mut().filter(|held| held.r#type() == raftpb::MessageType::MsgHeartbeatResp) {
            self.report().write(response);
        }
        effects.extend(installs.into_iter().map(|index| Effect::Install { index }));
        if !messages.is_empty() {
            effects.push(Effect::Send(messages));
        }
        self.early.persisted(done, effects);
        self.release(effects);
    }

    /// The first of a leader's entries that differs from a committed one. raft-rs would ignore such an append for ever.
    fn contradicted_by(&self, entries: &[eraftpb::Entry]) -> Option<u64> {
        let log = &self.node.raft.raft_log;
        let mut committed = entries.iter().take_while(|entry| entry.index <= log.committed);
        committed
            .find(|entry| entry.index >= log.first_index() && !log.match_term(entry.index, entry.term))
            .map(|it| it.index)
    }

    fn stop(&mut self, reason: String, effects: &mut Vec<Effect>) {
        self.stopped = true;
        effects.push(Effect::Stop(reason));
    }
}

/// Whether a message forwards proposals or reads to the leader.
fn is_request(message: &raftpb::Message) -> bool {
    matches!(message.r#type(), raftpb::MessageType::MsgProp | raftpb::MessageType::MsgReadIndex)
}
