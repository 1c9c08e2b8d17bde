//! Executes the events of a running member.
//!
//! A member works in stages ([`Stage`]). When a stage has work, one event is scheduled for it. The delay of the
//! event is a constant from the [`Knobs`], sometimes plus a random time.

use lockstep_core::member::raft::{Input, Role};
use lockstep_core::member::relay::{Effect, Envelope};
use lockstep_proto::raftpb::{Message, MessageType};
use prost::Message as _;

use super::events::Question;
use super::events::{Class, Happening, What};
use super::fleet::deeds::Deed;
use super::process::{self, REFUSED};
use super::site::{Failure, Phase, Site};
use super::{Simulation, audit, drawing, relays, transport};
use crate::check::Seen;
use crate::choices::{Point, Stage};
use crate::knobs::BEAT_US;
use crate::member::Event;
use crate::notation;
use crate::words::print_time;

impl Simulation {
    pub(super) fn happen_to(&mut self, id: u64, boot: u64, what: What) -> Result<(), Failure> {
        let now_us = self.site.now_us;
        if let What::Start = what {
            return self.start(id);
        }
        if let What::EndListening = what {
            return self.end_listening(id);
        }
        if let What::Resume = what {
            process::resume(&mut self.site, id);
            return Ok(());
        }
        let machine = self.site.machines.get_mut(&id).expect("a member of this world");
        if (boot != 0 && machine.boot != boot) || !machine.member.is_up() {
            return Ok(());
        }
        if machine.paused_until_us > now_us && !matches!(what, What::Fuse) {
            if !self.site.deferred.contains_key(&id) {
                let until_us = machine.paused_until_us;
                self.site.at(until_us, Class::World, Happening { member: id, boot: 0, what: What::Resume });
            }
            let paused = self.site.boot_of(id);
            self.site.deferred.entry(id).or_default().push((paused, boot, what));
            return Ok(());
        }
        let events = match what {
            What::Tick => {
                machine.member.input(Input::Tick);
                machine.member.set_clock(machine.clock.now(now_us));
                let period_us = machine.clock.tick_us(self.site.knobs.heartbeat_ms * 1_000);
                let effects = machine.member.tick_relay();
                self.site.after(period_us, id, boot, What::Tick);
                self.times.tick(&self.site, id);
                relays::audit(&mut self.site, id, !effects.is_empty())?;
                effects.into_iter().for_each(|effect| drop(self.carry_out(id, effect)));
                self.dial_peers(id);
                self.observe(id, Deed::Ticks);
                self.ask_locally(id);
                self.remove_surplus(id);
                Vec::new()
            }
            What::Arrive(mut message, number) => {
                let (from, to, kind) = (message.from(), message.to(), notation::kind(&message));
                self.site.off_wire(&mut message);
                // Boot 0 marks a message that outlives its connection ([`Arrival::outlives`]). It arrives even if
                // its link is cut.
                if self.site.network.is_cut(from, to) && boot != 0 {
                    self.site.trace.line(now_us, format_args!("{from:x}->{to:x} #{number} lost on its way"));
                    // TCP loses a message only together with its connection.
                    if message.r#type() == MessageType::MsgProp {
                        self.site.machine(from).member.input(Input::Unreachable(message.to()));
                    }
                } else {
                    self.site.trace.line(now_us, format_args!("{from:x}->{to:x} #{number} arrives, {kind}"));
                    drawing::draw_arrival(&mut self.site, (from, to), number);
                    self.arrive(id, message);
                }
                // A received snapshot is written to disk immediately. If the power fails during this write, the
                // member's events report the end of its process.
                let member = &mut self.site.machine(id).member;
                if member.is_up() { Vec::new() } else { member.take_events() }
            }
            What::TransferEnds(message) => {
                if let Some(message) = transport::end_transfer(&mut self.site, message) {
                    self.receive(id, message);
                }
                self.site.machine(id).member.take_events()
            }
            What::Hangup(peer) => {
                machine.member.input(Input::Disconnected(peer));
                Vec::new()
            }
            What::Refused(peer) => {
                if !self.site.is_running(peer) && self.site.network.is_open(id, peer) {
                    let gone = self.site.id_at(peer);
                    self.site.machine(id).member.find_gone(gone);
                }
                Vec::new()
            }
            What::PartOfSnapshot(message) => {
                let (wanted, events) =
                    (machine.member.receive_part_of_snapshot(&message), machine.member.take_events());
                if let Some(from) = wanted {
                    self.site.machine(self.site.home_of(message.from())).member.resume_snapshot(message.to(), from);
                }
                events
            }
            What::SnapshotSent { to, ok } => {
                machine.snapshot_sent_us = Some(now_us);
                machine.member.input(Input::SnapshotSent { to, ok });
                Vec::new()
            }
            What::Beat => {
                let period_us = machine.clock.tick_us(BEAT_US);
                machine.excused_beats = machine.excused_beats.saturating_sub(1);
                let now = machine.clock.now(now_us);
                machine.member.set_clock(now);
                let events = machine.member.beat();
                self.site.after(period_us, id, boot, What::Beat);
                self.watches.divert(&mut self.site, &mut self.clients, id)?;
                events
            }
            What::Release { task } => {
                self.site.at_server(id, |server| server.hold(task, false));
                return Ok(());
            }
            What::PeerAsks(Question { asker, parcel, answer }) => {
                self.site.at_server(id, |server| server.answer_peer(asker, parcel, answer));
                return Ok(());
            }
            What::PeerAnswers(Question { parcel, answer, .. }) => {
                let _ = answer.send(parcel);
                Vec::new()
            }
            What::Guard(step) => {
                self.guard_step(id, step);
                self.site.machine(id).member.take_events()
            }
            What::Archive(step) => {
                self.archives.archive_step(&mut self.site, id, step);
                return Ok(());
            }
            What::Chore(chore) => {
                self.do_chore(id, chore);
                self.site.machine(id).member.take_events()
            }
            What::Stage(stage) => return self.work(id, stage),
            What::Fsync => {
                machine.due[Stage::Log as usize] = false;
                let events = machine.member.sync();
                self.site.after(2 * self.site.knobs.stage_us, id, boot, What::FinishLog);
                events
            }
            What::FinishLog => machine.member.finish_log(),
            // Waking the member checks its timer.
            What::StoreCommitDue => Vec::new(),
            What::Leave => return self.leave(id),
            What::Exit(reason) => return self.exit(id, &format!("stops: {reason}"), Some(REFUSED)),
            What::Fuse => {
                if let Some((loss, down_us)) = machine.fuse.take() {
                    self.crash(id, loss, down_us);
                }
                return Ok(());
            }
            _ => unreachable!("no event of a member"),
        };
        self.happened(id, events)?;
        self.site.wake(id);
        Ok(())
    }

    fn arrive(&mut self, id: u64, hop: Box<Message>) -> Option<()> {
        let (now, from) = (self.site.clock_of(id), hop.from());
        self.admits(id, from).then_some(())?;
        let member = &mut self.site.machine(id).member;
        let message = match Envelope::read(&hop) {
            Some(envelope) => {
                let effect = member.open_envelope(now, from, envelope)?;
                self.carry_out(id, effect).filter(|message| self.admits(id, message.from()))?
            }
            None => {
                member.relay().into_iter().for_each(|relay| relay.heard(from));
                hop
            }
        };
        if self.site.knobs.transfer_most_ms > 0 && message.r#type() == MessageType::MsgSnap {
            transport::begin_transfer(&mut self.site, message);
            return None;
        }
        self.receive(id, message)
    }

    /// Does what the relay of a member asks for. Returns the message that has arrived for that member.
    fn carry_out(&mut self, id: u64, effect: Effect) -> Option<Box<Message>> {
        match effect {
            Effect::Deliver(bytes) => return Some(Box::new(Message::decode(bytes).expect("a member has encoded it"))),
            Effect::Send(hop) => drop(transport::send_hop(&mut self.site, id, &hop)),
            Effect::Routed { peer, via } => {
                let way = via.map_or("directly".to_owned(), |via| format!("through {:x}", self.site.home_of(via)));
                self.site.say(&format!("{id:x} sends to {:x} {way}", self.site.home_of(peer)));
                self.site.machine(id).member.input(Input::Unreachable(peer));
                self.site.at_server(id, |server| server.set_detour(peer, via));
            }
        }
        None
    }

    fn work(&mut self, id: u64, stage: Stage) -> Result<(), Failure> {
        let now_us = self.site.now_us;
        let machine = self.site.machines.get_mut(&id).expect("a member of this world");
        let boot = machine.boot;
        machine.due[stage as usize] = false;
        let now = machine.clock.now(now_us);
        machine.member.set_clock(now);
        let events = match stage {
            Stage::Consensus => {
                let led = machine.member.status().is_some_and(|status| status.role == Role::Leader);
                let events = machine.member.step(now);
                // Consensus uses no disk, so only a log that has lost entries excuses its end.
                if let Some(Event::Died(reason)) = events.last()
                    && !(machine.member.cause.is_some() && machine.harm.log)
                {
                    let story = format!("member {id} stops: {reason}");
                    return Err(Failure { checker: "process", place: "a member stops", story });
                }
                let voters = machine.member.voters();
                if let Some(status) = machine.member.status() {
                    if led || status.role == Role::Leader {
                        self.site.show(&Seen::Clocks(&[(status.id, now)]))?;
                    }
                    self.observe(id, Deed::Steps(status));
                    self.site.show_from(id, &Seen::Stepped { status: &status, voters: &voters })?;
                    drawing::draw_role(&mut self.site, id, status);
                }
                events
            }
            Stage::Log => {
                machine.due[stage as usize] = true;
                machine.fsyncs += 1;
                let point = Point::Fsync { member: id, number: machine.fsyncs };
                let wait_us = self.site.knobs.fsync_us + machine.extra_fsync_us + late_fsync_us(&mut self.site, point);
                let events = self.site.machine(id).member.append(usize::MAX);
                self.site.after(wait_us, id, boot, What::Fsync);
                events
            }
            Stage::Apply => {
                let waiting = machine.member.queues().apply as u64;
                let point = Point::Leave { member: id, number: machine.works[stage as usize] };
                let permille = self.site.knobs.late_stage_permille;
                let left = self.site.choices.choose(point, |random| {
                    if waiting > 1 && random.permille(permille) { random.below(waiting) } else { 0 }
                });
                let count = waiting.saturating_sub(left).max(1);
                self.site.machine(id).member.apply(count as usize)
            }
            Stage::Backend => {
                if begin_install(&mut self.site, id) {
                    return Ok(());
                }
                let machine = self.site.machine(id);
                let crash = machine.crash_in_commit.take();
                if let Some(crash) = crash {
                    self.site.say(&format!("{id:x} commits its store, and will not end"));
                    process::crash_after(&mut self.site, id, crash.after_operations, crash.loss, crash.down_us);
                }
                if self.site.machine(id).member.queues().batches == 0 {
                    self.site.machine(id).next_copy_us = now_us + self.site.background_pause_us();
                }
                let was_copying = self.site.machine(id).member.queues().defragments;
                let events = step_backend(&mut self.site, id)?;
                let machine = self.site.machine(id);
                let is_copied = was_copying && !machine.member.queues().defragments;
                if let Some(crash) = machine.crash_after_defragment.take_if(|_| is_copied) {
                    self.site.say(&format!("{id:x} has defragmented its store, and will not live long"));
                    process::crash_after(&mut self.site, id, crash.after_operations, crash.loss, crash.down_us);
                }
                events
            }
            Stage::Compaction => {
                machine.member.compaction_due();
                Vec::new()
            }
            Stage::Watch => {
                let waiting = machine.member.queues().serving as u64;
                let point = Point::LeaveWatch { member: id, number: machine.works[stage as usize] };
                let permille = self.site.knobs.late_stage_permille;
                let left = self.site.choices.choose(point, |random| {
                    if waiting > 0 && random.permille(permille) { random.between(1, waiting) } else { 0 }
                });
                self.site.machine(id).member.run_tasks(true, left as usize)
            }
            Stage::Lease => machine.member.run_tasks(false, 0),
        };
        self.happened(id, events)?;
        self.site.wake(id);
        Ok(())
    }
}

/// If the backend's next message is a received snapshot, draws how long its installation takes. The backend pauses
/// for that time, while the other stages continue. Returns whether such a pause begins now.
fn begin_install(site: &mut Site, id: u64) -> bool {
    let machine = site.machines.get_mut(&id).expect("a member of this world");
    if std::mem::take(&mut machine.installing) || !machine.member.queues().install {
        return false;
    }
    machine.installs += 1;
    let (boot, point) = (machine.boot, Point::Install { member: id, number: machine.installs });
    // In the rest phase installing takes no time, so that the cluster becomes quiet before the end.
    let most_us = if site.phase == Phase::Rest { 0 } else { site.knobs.install_most_ms * 1_000 };
    let takes_us = site.choices.choose(point, |random| if most_us > 0 { random.below(most_us) } else { 0 });
    if takes_us == 0 {
        return false;
    }
    site.say(&format!("{id:x} installs a snapshot, and will for {}", print_time(takes_us)));
    let machine = site.machine(id);
    machine.installing = true;
    machine.due[Stage::Backend as usize] = true;
    site.after(takes_us, id, boot, What::Stage(Stage::Backend));
    true
}

/// If a snapshot replaces the store in this step, a view of the old store is hashed before and after
/// the replacement. The checkers compare the two hashes, because a real member may be hashing a view while its
/// store is replaced.
fn step_backend(site: &mut Site, id: u64) -> Result<Vec<Event>, Failure> {
    let machine = site.machine(id);
    let asked = machine.member.view().filter(|_| machine.member.queues().install);
    let asked = match asked.filter(|_| !machine.may_fail()).map(|view| (view.hash(), view)) {
        Some((Ok(hash), view)) => Some((hash, view)),
        Some((Err(error), _)) if !machine.member.disk().crashed() => {
            return Err(Failure { checker: "process", place: "a read fails", story: format!("member {id}: {error}") });
        }
        _ => None,
    };
    let events = machine.member.store_commit();
    if machine.may_fail() && !machine.member.is_up() {
        machine.member.note_failed_commit();
    }
    if let Some((before, view)) = asked.filter(|_| machine.member.is_up()) {
        let after = view.hash();
        site.show(&Seen::Replaced { member: id, index: view.applied_index(), before, after })?;
        audit::received_store(site, id)?;
    }
    Ok(events)
}

fn late_fsync_us(site: &mut Site, point: Point) -> u64 {
    let (permille, most_us) = (site.knobs.slow_fsync_permille, site.knobs.slow_fsync_most_us);
    site.choices.choose(point, |random| random.delay_us(permille, most_us))
}
