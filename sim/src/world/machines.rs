//! Machines: each has a member's process, a disk and a clock, and is driven by the world's events.
//!
//! A member works in stages ([`Stage`]). When a stage has work, one event is scheduled for it. The delay of the
//! event is a constant from the [`Knobs`], sometimes plus a random time. This module shows the results of each stage
//! ([`Event`]) to the checkers, sends them to other members, or returns them to clients.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::boot::RaftConfig;
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::{Input, Role, Status, Yielded};
use lockstep_core::member::{lease, watch};
use lockstep_core::mvcc::read::{Read, Revision};
use lockstep_core::mvcc::{Row, View};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::AlarmMember;
use lockstep_proto::raftpb::{Message, MessageType};

use super::cluster::Place;
use super::{Class, Failure, Happening, Phase, What, World, loss_name};
use crate::check::Seen;
use crate::choices::{ElectionDice, Point, Stage};
use crate::clock::Clock;
use crate::disk::Loss;
use crate::knobs::Knobs;
use crate::member::{Event, Setup, SimMember};
use crate::network::{Arrival, Fate, Released};
use crate::words::print_time;
use crate::{notation, restored, timeline};

const BEAT_US: u64 = 100_000;
const COMPACT_PAUSE_US: u64 = 10_000;
/// The sender of a snapshot considers the transfer failed if no result has arrived after this time.
const SNAPSHOT_PATIENCE_US: u64 = 3_000_000;
/// A power cut can be planned for a future disk operation. If that operation has not happened after this time, the
/// power fails anyway.
const FUSE_US: u64 = 300_000;
/// The delay before a stopped process is started again, once no fault keeps it down any more.
const OPERATOR_US: u64 = 100_000;

fn took(ok: bool) -> &'static str {
    if ok { "taken" } else { "refused" }
}

/// A machine: a member with its disk and clock.
pub struct Machine {
    pub member: SimMember,
    pub clock: Clock,
    /// The process is paused until this time.
    pub paused_until_us: u64,
    /// Additional duration of every fsync.
    pub extra_fsync_us: u64,
    /// Additional duration of every start.
    pub slow_start_us: u64,
    /// If set, the power fails during the next commit of the store.
    pub crash_in_commit: Option<PowerCut>,
    /// If set, the power fails after the next defragmentation of the store.
    pub crash_after_defragment: Option<PowerCut>,
    /// The alarms that this member knew at the operator's last poll.
    pub(super) alarms_seen: Vec<AlarmMember>,
    /// The operator has compacted because of `alarms_seen`, and disarms these alarms at the next poll.
    pub(super) has_compacted: bool,
    /// The number of faults that cut the clients from this member.
    pub(crate) client_cuts: u64,
    pub(super) place: Place,
    /// The log index up to which the store is durable.
    pub(super) stored: u64,
    /// The number of active disk faults that allow this member to stop, or to refuse to start.
    pub damaged: u64,
    /// The number of a boot in which the process met a disk error. The fault that caused the error is over, but
    /// until the next boot, the member may still stop because of the error. 0: there is no such boot.
    excused: u64,
    pub(super) ended_by: String,
    /// Counts the boots. Events that belong to an earlier boot are dropped.
    pub(super) boot: u64,
    starting: bool,
    /// The member is installing a received snapshot, for a random time ([`Point::Install`]).
    installing: bool,
    /// Events that were deferred by a pause, with the boot that they belong to.
    deferred: Vec<(u64, What)>,
    /// A power cut that is planned for a future disk operation: which unsynced data it loses, and how many
    /// microseconds the machine is down afterwards.
    fuse: Option<(Loss, u64)>,
    /// For each stage: whether an event is scheduled for it.
    due: [bool; Stage::ALL.len()],
    /// `works`, `fsyncs`, `crashes` and `installs` are counters. They number the points at which choices are made
    /// ([`Point`]). `works` has one counter for each stage.
    works: [u64; Stage::ALL.len()],
    fsyncs: u64,
    crashes: u64,
    installs: u64,
    /// The role, term and commit index that the timeline recorded last.
    shown: Option<(Role, u64, u64)>,
}

/// A power cut after `after_operations` more disk operations that change data. They are counted from the start of
/// the next commit, or from the end of the next defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PowerCut {
    pub after_operations: u64,
    pub loss: Loss,
    pub down_us: u64,
}

impl Machine {
    pub(super) fn new(id: u64, knobs: &Knobs, dice: &ElectionDice) -> Machine {
        let setup = Setup {
            joins: id > knobs.members,
            forces_new_cluster: false,
            nonce: if knobs.restored_puts > 0 && knobs.former_clients > 0 { restored::NONCE } else { Nonce(0) },
            members: knobs.members,
            raft: RaftConfig {
                election_ticks: knobs.election_ticks(),
                heartbeat_ticks: 1,
                pre_vote: knobs.pre_vote > 0,
                check_quorum: knobs.check_quorum > 0,
                log_cache_bytes: knobs.log_cache_bytes,
                log_slack_entries: knobs.log_slack_entries,
                log_catch_up_entries: knobs.log_catch_up_entries,
                dice: Arc::new(dice.clone()),
            },
            // This is less than in production, because simulated logs are short.
            log_slack_bytes: Some(8 * knobs.segment_bytes),
            backlog_bytes: (knobs.backlog_bytes > 0).then_some(knobs.backlog_bytes),
            priority: knobs.priority(id),
            segment_bytes: knobs.segment_bytes,
            store_cache_bytes: knobs.store_cache_bytes as usize,
            copy_step_bytes: 4 << 10,
            // No compaction removes the last 1,000 changes of the v2 API.
            quota_bytes: (knobs.quota_bytes > 0).then_some(knobs.quota_bytes * if knobs.v2 > 0 { 2 } else { 1 }),
            watch: watch::Options {
                progress_interval_ms: knobs.watch_progress_ms,
                fragment_bytes: knobs.watch_fragment_bytes as usize,
                stream_bytes: knobs.watch_stream_bytes as usize,
                catch_up_rows: knobs.watch_catch_up_rows as usize,
                ..watch::Options::default()
            },
            lease: lease::Settings {
                checkpoint_ms: knobs.lease_checkpoint_ms,
                ..lease::Settings::new(knobs.election_ms)
            },
        };
        Machine {
            member: SimMember::new(id, setup).with_limits(knobs),
            clock: Clock::default(),
            paused_until_us: 0,
            extra_fsync_us: 0,
            slow_start_us: 0,
            crash_in_commit: None,
            crash_after_defragment: None,
            alarms_seen: Vec::new(),
            has_compacted: false,
            place: if id > knobs.members { Place::Spare } else { Place::Member },
            client_cuts: 0,
            stored: 0,
            damaged: 0,
            excused: 0,
            ended_by: "never started".into(),
            boot: 0,
            starting: id <= knobs.members,
            installing: false,
            deferred: Vec::new(),
            fuse: None,
            due: Default::default(),
            works: Default::default(),
            fsyncs: 0,
            crashes: 0,
            installs: 0,
            shown: None,
        }
    }

    /// The process has met a disk error, and may stop because of this error at any time.
    pub fn excuse(&mut self) {
        self.excused = self.boot;
    }

    /// Whether a disk fault allows this member to fail.
    pub(super) fn may_fail(&self) -> bool {
        self.damaged > 0 || (self.excused == self.boot && self.boot > 0)
    }
}

impl World {
    // Functions that faults call.

    /// The power fails now, and is back after `down_us`.
    pub fn crash(&mut self, id: u64, loss: Loss, down_us: u64) {
        self.say(&format!("{id:x} crashes, {}, back in {}", loss_name(loss), print_time(down_us)));
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        machine.crashes += 1;
        machine.fuse = None;
        let (crash, choices) = (machine.crashes, &mut self.choices);
        let mut nth = 0;
        machine.member.crash(loss, &mut |bound| {
            nth += 1;
            let point = Point::Kept { member: id, crash, nth };
            let value = choices.choose(point, |random| random.below(bound as u64));
            value.min(bound as u64 - 1) as usize
        });
        self.ended(id, "crash");
        self.start_after(id, down_us);
    }

    /// Plans a power cut: `operations` more disk operations that change data succeed, and the power fails during the
    /// one after them. If there are too few operations, the power fails after [`FUSE_US`].
    pub fn crash_after(&mut self, id: u64, operations: u64, loss: Loss, down_us: u64) {
        self.plan_power_cut(id, loss, down_us);
        self.machine(id).member.disk().crash_after(operations);
    }

    /// Sets what the next power cut loses, and how long the machine is down afterwards. The caller must also tell
    /// the machine's disk at which operation the power fails.
    pub fn plan_power_cut(&mut self, id: u64, loss: Loss, down_us: u64) {
        let machine = self.machine(id);
        machine.fuse = Some((loss, down_us));
        let boot = machine.boot;
        self.after(FUSE_US, id, boot, What::Fuse);
    }

    /// SIGTERM: the process ends, and no written data is lost.
    pub fn stop(&mut self, id: u64, down_us: u64) {
        self.say(&format!("{id:x} stops, back in {}", print_time(down_us)));
        self.machine(id).member.kill();
        self.ended(id, "stop");
        // The others notice the end of their connections. After a power cut there is no such sign.
        for machine in self.machines.values_mut() {
            machine.member.input(Input::Disconnected(id));
        }
        self.start_after(id, down_us);
    }

    pub fn start_after(&mut self, id: u64, wait_us: u64) {
        let machine = self.machine(id);
        if !machine.starting {
            machine.starting = true;
            let wait_us = wait_us + machine.slow_start_us;
            self.after(wait_us, id, 0, What::Start);
        }
    }

    /// All members that believe they are the leader, ordered by term; the newest term is last.
    pub fn leaders(&self) -> Vec<u64> {
        let statuses = self.machines.values().filter_map(|machine| machine.member.status());
        let mut leaders: Vec<_> = statuses.filter(|s| s.role == Role::Leader).map(|s| (s.term, s.id)).collect();
        leaders.sort_unstable();
        leaders.into_iter().map(|(_, id)| id).collect()
    }

    /// Delivers messages that the network no longer holds back.
    pub fn release_held(&mut self) {
        for Released { message, number, arrivals } in self.network.take_released() {
            self.on_its_way(&message, number, &arrivals);
        }
    }

    /// Restarts the members that are down and no longer affected by a fault.
    pub(super) fn restart_stopped(&mut self) {
        for id in self.ids() {
            let machine = &self.machines[&id];
            let is_wanted = machine.place == Place::Member && !self.must_stay_down(id);
            if !machine.member.is_up() && machine.damaged == 0 && is_wanted {
                self.start_after(id, OPERATOR_US);
            }
        }
    }

    /// Cancels a planned power cut.
    pub(super) fn put_out_fuse(&mut self, id: u64) {
        let machine = self.machine(id);
        machine.fuse = None;
        machine.member.disk().crash_after(u64::MAX);
    }

    /// If this member is down, starts it soon, even if its start was planned for later.
    pub(super) fn start_soon(&mut self, id: u64) {
        self.machine(id).starting = false;
        if !self.is_up(id) && self.takes_part(id) {
            self.start_after(id, OPERATOR_US);
        }
    }

    pub(super) fn boot_of(&self, id: u64) -> u64 {
        self.machines.get(&id).map_or(0, |machine| machine.boot)
    }

    // The execution of events.

    pub(super) fn happen_to(&mut self, id: u64, boot: u64, what: What) -> Result<(), Failure> {
        let now_us = self.now_us;
        if let What::Start = what {
            return self.start(id);
        }
        if let What::Resume = what {
            self.resume(id);
            return Ok(());
        }
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        if (boot != 0 && machine.boot != boot) || !machine.member.is_up() {
            return Ok(());
        }
        if machine.paused_until_us > now_us && !matches!(what, What::Fuse) {
            if machine.deferred.is_empty() {
                let until_us = machine.paused_until_us;
                self.at(until_us, Class::World, Happening { member: id, boot: 0, what: What::Resume });
            }
            self.machine(id).deferred.push((boot, what));
            return Ok(());
        }
        let events = match what {
            What::Tick => {
                machine.member.input(Input::Tick);
                machine.member.set_clock(machine.clock.now(now_us));
                machine.member.tick_turns();
                let period_us = machine.clock.tick_us(self.knobs.heartbeat_ms * 1_000);
                self.after(period_us, id, boot, What::Tick);
                Vec::new()
            }
            What::Arrive(message, number) => {
                let (from, to, kind) = (message.from(), message.to(), message.r#type().as_str_name());
                // Boot 0 marks a message that outlives its connection ([`Arrival::outlives`]). It arrives even if
                // its link is cut.
                if self.network.is_cut(from, to) && boot != 0 {
                    self.trace.line(now_us, format_args!("{from:x}->{to:x} #{number} lost on its way"));
                } else {
                    self.trace.line(now_us, format_args!("{from:x}->{to:x} #{number} arrives, {kind}"));
                    self.draw_arrival((from, to), number);
                    self.receive(id, message)?;
                }
                // A received snapshot is written to disk immediately. If the power fails during this write, the
                // member's events report the end of its process.
                let member = &mut self.machine(id).member;
                if member.is_up() { Vec::new() } else { member.take_events() }
            }
            What::PartOfSnapshot(message) => {
                let (wanted, events) =
                    (machine.member.receive_part_of_snapshot(&message), machine.member.take_events());
                if let Some(from) = wanted {
                    self.machine(message.from()).member.resume_snapshot(id, from);
                }
                events
            }
            What::SnapshotSent { to, ok } => {
                machine.member.input(Input::SnapshotSent { to, ok });
                Vec::new()
            }
            What::Beat => {
                let period_us = machine.clock.tick_us(BEAT_US);
                let now = machine.clock.now(now_us);
                machine.member.set_clock(now);
                let events = machine.member.beat();
                if !self.keepers_rest() {
                    self.machine(id).member.v2_expire();
                }
                self.after(period_us, id, boot, What::Beat);
                events
            }
            What::WatchTaken { stream, charge } => {
                machine.member.set_clock(machine.clock.now(now_us));
                if !self.takes(stream, charge) {
                    return Ok(());
                }
                self.machine(id).member.watch_taken(stream, charge)
            }
            What::Guard(step) => return self.guard_step(id, step),
            What::LeaseCall { call, step } => return self.call_step(call, step),
            What::LockCall(step) => return self.lock_step(id, step),
            What::Job(step) => {
                self.job_step(id, step);
                return Ok(());
            }
            What::Archive(step) => {
                self.archive_step(id, step);
                return Ok(());
            }
            What::Stage(stage) => return self.work(id, stage),
            What::Fsync => {
                machine.due[Stage::Log as usize] = false;
                let events = machine.member.sync();
                self.after(2 * self.knobs.stage_us, id, boot, What::FinishLog);
                events
            }
            What::FinishLog => machine.member.finish_log(),
            What::StoreCommitDue => {
                machine.member.commit_due();
                self.after(self.knobs.store_commit_ms * 1_000, id, boot, What::StoreCommitDue);
                Vec::new()
            }
            What::Leave => {
                self.say(&format!("{id:x} was removed, and stops"));
                self.retire(id, Place::Gone, "removed");
                return Ok(());
            }
            What::Fuse => {
                if let Some((loss, down_us)) = machine.fuse.take() {
                    self.crash(id, loss, down_us);
                }
                return Ok(());
            }
            _ => unreachable!("no event of a member"),
        };
        self.happened(id, events)?;
        self.wake(id);
        Ok(())
    }

    /// Executes the events that a pause has deferred. If the process has been paused again, the events wait until
    /// the new pause is over.
    pub(super) fn resume(&mut self, id: u64) {
        let now_us = self.now_us;
        let machine = self.machine(id);
        if machine.paused_until_us > now_us && !machine.deferred.is_empty() {
            let until_us = machine.paused_until_us;
            self.at(until_us, Class::World, Happening { member: id, boot: 0, what: What::Resume });
            return;
        }
        for (boot, what) in std::mem::take(&mut machine.deferred) {
            self.after(0, id, boot, what);
        }
    }

    fn work(&mut self, id: u64, stage: Stage) -> Result<(), Failure> {
        let now_us = self.now_us;
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        let boot = machine.boot;
        machine.due[stage as usize] = false;
        let now = machine.clock.now(now_us);
        machine.member.set_clock(now);
        let events = match stage {
            Stage::Consensus => {
                let led = machine.member.status().is_some_and(|status| status.role == Role::Leader);
                let events = machine.member.step(now);
                let voters = machine.member.voters();
                if let Some(status) = machine.member.status() {
                    if led || status.role == Role::Leader {
                        self.show(&Seen::Clocks(&[(id, now)]))?;
                    }
                    self.show(&Seen::Stepped { status: &status, voters: &voters })?;
                    self.draw_role(status);
                    self.leader_known(id, status.leader);
                }
                events
            }
            Stage::Log => {
                machine.due[stage as usize] = true;
                machine.fsyncs += 1;
                let point = Point::Fsync { member: id, number: machine.fsyncs };
                let wait_us = self.knobs.fsync_us + machine.extra_fsync_us + self.late_fsync_us(point);
                let events = self.machine(id).member.append(usize::MAX);
                self.after(wait_us, id, boot, What::Fsync);
                events
            }
            Stage::Apply => {
                let waiting = machine.member.queues().apply as u64;
                let point = Point::Leave { member: id, number: machine.works[stage as usize] };
                let permille = self.knobs.late_stage_permille;
                let left = self.choices.choose(point, |random| {
                    if waiting > 1 && random.permille(permille) { random.below(waiting) } else { 0 }
                });
                let count = waiting.saturating_sub(left).max(1);
                self.machine(id).member.apply(count as usize)
            }
            Stage::Backend => {
                if self.begin_install(id) {
                    return Ok(());
                }
                let machine = self.machine(id);
                let crash = machine.crash_in_commit.take();
                if let Some(crash) = crash {
                    self.say(&format!("{id:x} commits its store, and will not end"));
                    self.crash_after(id, crash.after_operations, crash.loss, crash.down_us);
                }
                let was_copying = self.machine(id).member.queues().defragments;
                let events = self.step_backend(id)?;
                let machine = self.machine(id);
                let is_copied = was_copying && !machine.member.queues().defragments;
                if let Some(crash) = machine.crash_after_defragment.take_if(|_| is_copied) {
                    self.say(&format!("{id:x} has defragmented its store, and will not live long"));
                    self.crash_after(id, crash.after_operations, crash.loss, crash.down_us);
                }
                events
            }
            Stage::Compaction => {
                machine.member.compaction_due();
                Vec::new()
            }
            Stage::Watch => {
                let waiting = machine.member.queues().published as u64;
                let point = Point::LeaveWatch { member: id, number: machine.works[stage as usize] };
                let permille = self.knobs.late_stage_permille;
                let left = self.choices.choose(point, |random| {
                    if waiting > 0 && random.permille(permille) { random.between(1, waiting) } else { 0 }
                });
                self.machine(id).member.watch_work(waiting.saturating_sub(left) as usize)
            }
            Stage::Lease => {
                let expires = Instant(now.0 + self.knobs.request_timeout_ms);
                self.machine(id).member.lease_work(expires)
            }
        };
        self.happened(id, events)?;
        self.wake(id);
        Ok(())
    }

    /// If the backend's next message is a received snapshot, draws how long its installation takes. The backend pauses
    /// for that time, while the other stages continue. Returns whether such a pause begins now.
    fn begin_install(&mut self, id: u64) -> bool {
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        if std::mem::take(&mut machine.installing) || !machine.member.queues().install {
            return false;
        }
        machine.installs += 1;
        let (boot, point) = (machine.boot, Point::Install { member: id, number: machine.installs });
        // In the rest phase installing takes no time, so that the cluster becomes quiet before the end.
        let most_us = if self.phase == Phase::Rest { 0 } else { self.knobs.install_most_ms * 1_000 };
        let takes_us = self.choices.choose(point, |random| if most_us > 0 { random.below(most_us) } else { 0 });
        if takes_us == 0 {
            return false;
        }
        self.say(&format!("{id:x} installs a snapshot, and will for {}", print_time(takes_us)));
        let machine = self.machine(id);
        machine.installing = true;
        machine.due[Stage::Backend as usize] = true;
        self.after(takes_us, id, boot, What::Stage(Stage::Backend));
        true
    }

    /// If a snapshot replaces the store in this step, a view of the old store is hashed before and after
    /// the replacement. The checkers compare the two hashes, because a real member may be hashing a view while its
    /// store is replaced.
    fn step_backend(&mut self, id: u64) -> Result<Vec<Event>, Failure> {
        let machine = self.machine(id);
        let asked = machine.member.view().filter(|_| machine.member.queues().install);
        let asked = asked.filter(|_| !machine.may_fail()).and_then(|view| Some((view.hash().ok()?, view)));
        let events = machine.member.store_commit();
        if let Some((before, view)) = asked.filter(|_| machine.member.is_up()) {
            let after = view.hash();
            self.show(&Seen::Replaced { member: id, index: view.applied_index(), before, after })?;
        }
        Ok(events)
    }

    fn start(&mut self, id: u64) -> Result<(), Failure> {
        let now_us = self.now_us;
        if self.must_stay_down(id) || !matches!(self.machines[&id].place, Place::Member | Place::Wiped) {
            self.machine(id).starting = false;
            return Ok(());
        }
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        machine.starting = false;
        if machine.member.is_up() {
            return Ok(());
        }
        machine.member.set_clock(machine.clock.now(now_us));
        match machine.member.boot() {
            Ok(events) => {
                if !self.guard_boot(id)? {
                    return Ok(());
                }
                let machine = self.machine(id);
                machine.boot += 1;
                machine.due = Default::default();
                machine.installing = false;
                machine.paused_until_us = 0;
                machine.shown = None;
                let boot = machine.boot;
                let line = self.trace.line(now_us, format_args!("{id:x} starts, life {boot}"));
                self.draw_life(id, line);
                let member = &self.machines[&id].member;
                let log = match member.log_entries() {
                    Ok(log) => log,
                    Err(error) => {
                        self.machine(id).member.kill();
                        return self.ends_itself(
                            id,
                            format!("cannot read its log back: {error}"),
                            "a log is unreadable",
                        );
                    }
                };
                let (view, hard_state) = (member.view().expect("it runs"), member.log_hard_state().unwrap_or_default());
                let first = member.log_first();
                self.machine(id).stored = view.applied_index();
                self.show(&Seen::Booted { member: id, first, log: &log, hard_state, view: &view })?;
                self.show_v2_tree(id)?;
                self.start_jobs(id);
                self.start_archiver(id);
                self.happened(id, events)?;
                let point = Point::FirstTick { member: id, boot };
                let tick_us = self.choices.choose(point, |random| random.below(self.knobs.heartbeat_ms * 1_000));
                self.after(tick_us, id, boot, What::Tick);
                self.after(tick_us + BEAT_US / 2, id, boot, What::Beat);
                self.after(self.knobs.store_commit_ms * 1_000, id, boot, What::StoreCommitDue);
                self.wake(id);
                Ok(())
            }
            Err(_) if machine.member.disk().crashed() => {
                self.trace.line(now_us, format_args!("{id:x} dies starting"));
                let (loss, down_us) = machine.fuse.take().unwrap_or((Loss::Everything, OPERATOR_US));
                self.crash(id, loss, down_us);
                Ok(())
            }
            Err(reason) if !self.cluster.belongs(id) => {
                self.say(&format!("{id:x} does not start: {reason}"));
                self.retire(id, Place::Gone, "removed");
                Ok(())
            }
            Err(reason) => self.ends_itself(id, format!("does not start: {reason}"), "a member does not start"),
        }
    }

    pub(super) fn ends_itself(&mut self, id: u64, reason: String, place: &'static str) -> Result<(), Failure> {
        self.say(&format!("{id:x} {reason}"));
        let machine = &self.machines[&id];
        let (may_fail, is_mended) = (machine.may_fail(), machine.damaged == 0);
        self.ended(id, &reason);
        if self.was_wiped(id) {
            self.take_out(id);
            return Ok(());
        }
        if !may_fail {
            return Err(Failure { checker: "process", place, story: format!("member {id} {reason}") });
        }
        if is_mended {
            self.start_after(id, OPERATOR_US);
        }
        Ok(())
    }

    pub(super) fn ended(&mut self, id: u64, why: &str) {
        why.clone_into(&mut self.machine(id).ended_by);
        self.draw_death(id, why);
        let shown = self.show(&Seen::Ended { member: id });
        self.note(shown);
        self.drop_client_connections(id);
        self.drop_watch_streams(id);
        self.drop_lease_calls(id);
        self.drop_lock_calls(id);
        self.drop_v2_watches(id);
    }

    pub(super) fn happened(&mut self, id: u64, events: Vec<Event>) -> Result<(), Failure> {
        let now_us = self.now_us;
        for event in events {
            match event {
                Event::Send(message) => self.send(message),
                Event::Persist(persist) => {
                    self.show(&Seen::Persist { member: id, persist: &persist })?;
                    self.trace.line(now_us, format_args!("{id:x} Persist {}", notation::persist(&persist)));
                }
                Event::Synced(number) => {
                    self.show(&Seen::Synced { member: id, number })?;
                    self.trace.line(now_us, format_args!("{id:x} Synced #{number}"));
                }
                Event::Committed(entries) => {
                    self.cluster.committed(&entries);
                    self.show(&Seen::Committed { member: id, entries: &entries })?;
                    self.trace.line(now_us, format_args!("{id:x} Commit [{}]", notation::entries(&entries)));
                }
                Event::Fetch(fetch) => {
                    self.trace.line(now_us, format_args!("{id:x} Fetch [{}, {})", fetch.low, fetch.high));
                }
                Event::Release(index) => {
                    self.trace.line(now_us, format_args!("{id:x} Release up to {index}"));
                }
                Event::ReadIndex { reads, index } => {
                    self.trace.line(now_us, format_args!("{id:x} ReadIndex {} reads Index:{index}", reads.len()));
                }
                Event::ReadView { read, view, led } => {
                    if !self.confirmed_for(id, read, led) {
                        self.view_for(id, read, view)?;
                    }
                }
                Event::Published(view) => {
                    self.made(&view)?;
                    self.archive_published(id, &view);
                    self.show(&Seen::Published { member: id, view: &view })?;
                }
                Event::Watch(told) => self.watch_told(told),
                Event::UsersChanged => self.check_watch_rights(id)?,
                Event::LeaseChanged => self.lease_news(id),
                Event::V2(notice) => self.v2_noticed(id, notice),
                Event::SnapshotEnded { sender, ok } => {
                    self.trace.line(now_us, format_args!("{id:x} snapshot of {sender:x} {}", took(ok)));
                    let (boot, wait_us) = (self.boot_of(sender), self.knobs.delay_us);
                    self.after(wait_us, sender, boot, What::SnapshotSent { to: id, ok });
                }
                Event::Installed(index) => {
                    self.machine(id).stored = index;
                    self.trace.line(now_us, format_args!("{id:x} Installed:{index}"));
                    self.show_v2_tree(id)?;
                }
                Event::Members { index, membership } => self.members_shown(id, index, &membership)?,
                Event::Applied { index } => {
                    self.cluster.applied(index);
                    self.trace.line(now_us, format_args!("{id:x} Applied:{index}"));
                }
                Event::Alarms { index, raised } => {
                    self.show(&Seen::Alarms { member: id, index, raised: &raised })?;
                }
                Event::Reply { request, result } => {
                    self.reply(id, request, &result)?;
                    match &result {
                        Ok(_) => self.guard_applied(id, request)?,
                        Err(error) => self.request_failed(id, request, error),
                    }
                }
                Event::Turn(turn) => self.show(&Seen::Turn { member: id, turn: &turn })?,
                Event::Batch { consistent_index } => {
                    self.trace.line(now_us, format_args!("{id:x} Batch up to {consistent_index}"));
                }
                Event::StoreDurable(index) => {
                    self.show(&Seen::Stored { member: id, index })?;
                    self.machine(id).stored = index;
                    self.trace.line(now_us, format_args!("{id:x} StoreDurable:{index}"));
                }
                Event::Yielded(Yielded { to, reason }) => self.say(&format!("{id:x} yields to {to:x}: {reason}")),
                Event::Died(reason) => {
                    let machine = self.machine(id);
                    if !machine.member.disk().crashed() {
                        return self.ends_itself(id, format!("stops: {reason}"), "a member stops");
                    }
                    let (loss, down_us) = machine.fuse.take().unwrap_or((Loss::Everything, OPERATOR_US));
                    self.crash(id, loss, down_us);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Shows the checkers all revisions of this view that they have not seen yet.
    fn made(&mut self, view: &View) -> Result<(), Failure> {
        // Revisions below the compacted revision may be deleted already, and are skipped.
        let from = (self.made + 1).max(view.compact_rev());
        if view.rev() < from {
            return Ok(());
        }
        let rows = match view.rows(Revision { main: from, sub: 0 }, usize::MAX) {
            Ok(rows) => {
                self.made = view.rev();
                rows
            }
            Err(_) => {
                let rows = rows_in_memory(view, from);
                self.made = rows.last().map_or(self.made, |row| row.revision.main);
                rows
            }
        };
        let mut rows = rows.iter().filter_map(|row| row.decode().ok()).peekable();
        while let Some(first) = rows.next() {
            let revision = first.mod_revision;
            let mut events = vec![first];
            while let Some(kv) = rows.next_if(|kv| kv.mod_revision == revision) {
                events.push(kv);
            }
            self.show(&Seen::Made { revision, events: &events })?;
        }
        Ok(())
    }

    /// Schedules an event for every stage that has work and no event yet.
    pub(crate) fn wake(&mut self, id: u64) {
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        if !machine.member.is_up() {
            return;
        }
        let queues = machine.member.queues();
        let boot = machine.boot;
        let keepers_rest = self.keepers_rest();
        for (stage, has_work) in [
            (Stage::Consensus, queues.inputs > 0),
            (Stage::Log, queues.log > 0),
            (Stage::Apply, queues.apply > 0),
            (Stage::Backend, queues.batches > 0 || queues.defragments),
            (Stage::Compaction, queues.compaction || queues.jobs > 0),
            (Stage::Watch, queues.watch),
            (Stage::Lease, queues.lease && !keepers_rest),
        ] {
            let machine = self.machines.get_mut(&id).expect("a member of this world");
            if !has_work || machine.due[stage as usize] {
                continue;
            }
            machine.due[stage as usize] = true;
            machine.works[stage as usize] += 1;
            let point = Point::Stage { member: id, stage, number: machine.works[stage as usize] };
            let (permille, most_us) = (self.knobs.late_stage_permille, self.knobs.late_stage_most_us);
            let late_us = self.choices.choose(point, |random| random.delay_us(permille, most_us));
            let constant_us = self.knobs.stage_us
                + match stage {
                    Stage::Backend => 2 * (self.knobs.fsync_us + self.machines[&id].extra_fsync_us),
                    Stage::Compaction => COMPACT_PAUSE_US,
                    _ => 0,
                };
            self.after(constant_us + late_us, id, boot, What::Stage(stage));
        }
    }

    fn late_fsync_us(&mut self, point: Point) -> u64 {
        let (permille, most_us) = (self.knobs.slow_fsync_permille, self.knobs.slow_fsync_most_us);
        self.choices.choose(point, |random| random.delay_us(permille, most_us))
    }

    fn send(&mut self, message: Box<Message>) {
        let (now_us, link) = (self.now_us, (message.from(), message.to()));
        self.counted.messages += 1;
        let fate = self.network.fate(&mut self.choices, &self.knobs, &message);
        let number = self.network.number(link);
        let text = notation::message(&message);
        let usual = Arrival { after_us: self.knobs.delay_us, outlives: false };
        let in_time = matches!(&fate, Fate::Arrives(arrivals) if *arrivals == [usual]);
        let shown = self.show(&Seen::Sent { message: &message, in_time });
        self.note(shown);
        let is_up = self.is_running(link.1);
        let (copies, noticed) = match fate {
            Fate::Lost { noticed } => (Vec::new(), noticed),
            Fate::Held => {
                let line = self.trace.line(now_us, format_args!("{text} #{number} (held)"));
                self.draw_message(&message, number, text, line);
                return;
            }
            Fate::Arrives(copies) => (copies, false),
        };
        let note = match copies.len() {
            0 => " (lost)",
            1 => "",
            _ => " (twice)",
        };
        let line = self.trace.line(now_us, format_args!("{text} #{number}{note}"));
        self.draw_message(&message, number, text, line);
        self.on_its_way(&message, number, &copies);
        let is_noticed = noticed || !is_up;
        if is_noticed {
            self.machine(link.0).member.input(Input::Unreachable(link.1));
        }
        if message.r#type() == MessageType::MsgSnap {
            if copies.is_empty() && is_up {
                self.after(0, link.1, self.boot_of(link.1), What::PartOfSnapshot(message.clone()));
            }
            let wait_us = if is_noticed { self.knobs.delay_us } else { SNAPSHOT_PATIENCE_US };
            let boot = self.boot_of(link.0);
            self.after(wait_us, link.0, boot, What::SnapshotSent { to: link.1, ok: false });
        }
    }

    fn on_its_way(&mut self, message: &Message, number: u64, arrivals: &[Arrival]) {
        let to = message.to();
        let (is_up, boot) = (self.is_running(to), self.boot_of(to));
        for arrival in arrivals {
            // A connection ends with the receiving process. Only messages that outlive their connection may reach
            // the receiver's next process.
            if is_up || arrival.outlives {
                let boot = if arrival.outlives { 0 } else { boot };
                self.after(arrival.after_us, to, boot, What::Arrive(Box::new(message.clone()), number));
            }
        }
    }

    // The timeline, from which pictures are drawn.

    fn draw_role(&mut self, status: Status) {
        let Some(timeline) = &mut self.timeline else { return };
        let machine = self.machines.get_mut(&status.id).expect("a member of this world");
        let shown = Some((status.role, status.term, status.commit));
        if machine.shown == shown {
            return;
        }
        machine.shown = shown;
        timeline.roles.push(timeline::RoleChange {
            at_us: self.now_us,
            member: status.id,
            role: notation::role(status.role),
            term: status.term,
            commit: status.commit,
            applied: status.applied,
            line: self.trace.lines(),
        });
    }

    fn draw_life(&mut self, member: u64, line: u64) {
        if let Some(timeline) = &mut self.timeline {
            let from_us = self.now_us;
            timeline.processes.push(timeline::ProcessRun {
                member,
                from_us,
                to_us: None,
                ended_by: String::new(),
                line,
            });
        }
    }

    fn draw_death(&mut self, member: u64, why: &str) {
        let Some(timeline) = &mut self.timeline else { return };
        let run = timeline.processes.iter_mut().rfind(|run| run.member == member && run.to_us.is_none());
        if let Some(run) = run {
            run.to_us = Some(self.now_us);
            why.clone_into(&mut run.ended_by);
        }
    }

    fn draw_message(&mut self, message: &Message, number: u64, text: String, line: u64) {
        let Some(timeline) = &mut self.timeline else { return };
        self.schedule.arrows.insert((message.from(), message.to(), number), timeline.messages.len());
        timeline.messages.push(timeline::Arrow {
            from: message.from(),
            to: message.to(),
            sent_us: self.now_us,
            arrived_us: None,
            kind: message.r#type().as_str_name(),
            text,
            line,
        });
    }

    fn draw_arrival(&mut self, (from, to): (u64, u64), number: u64) {
        let Some(timeline) = &mut self.timeline else { return };
        if let Some(arrow) = self.schedule.arrows.get(&(from, to, number)) {
            self.director.meter.arrived(self.now_us, &mut timeline.messages[*arrow]);
        }
    }
}

/// The rows of all revisions from `from` on, up to the first unreadable revision. Each revision is read separately.
/// The checkers need these rows: a member with a failed disk still has the newest revisions in memory, and sends
/// them to its watchers before other members have applied them.
fn rows_in_memory(view: &View, from: i64) -> Vec<Row> {
    let row = |main, sub| {
        let revision = Revision { main, sub };
        let value = view.with_row(revision, Bytes::copy_from_slice).ok()?;
        Some(Row { revision, value })
    };
    let revisions = (from..=view.rev()).map(|main| (0..).map_while(|sub| row(main, sub)).collect::<Vec<Row>>());
    revisions.take_while(|rows| !rows.is_empty()).flatten().collect()
}
