//! The steps of a member's stages. The caller of these functions stands for the threads and their timers.

use std::mem::discriminant;

use lockstep_core::member::apply;
use lockstep_core::member::driver::ToConsensus;
use lockstep_core::member::driver::{Done, Job, NeverFull, Output, ToApply, ToBackend};
use lockstep_core::member::raft::Input;
use lockstep_core::ports::clock::Instant;

use super::server::SimServer;
use super::{Event, Process, SimMember};

impl SimMember {
    /// Consensus processes all messages that wait for it.
    pub fn step(&mut self, now: Instant) -> Vec<Event> {
        self.set_clock(now);
        let Some(process) = &self.process else { return self.take_events() };
        let shows_progress = |message| matches!(message, &ToConsensus::Input(Input::Tick | Input::ConfChange(_)));
        let shows_progress = process.to_consensus.messages.iter().any(shows_progress);
        self.run(|process, out| process.consensus.step(now, process.to_consensus.take(usize::MAX), out));
        if let Some(Process { server: Some(server), consensus, .. }) = &self.process {
            server.end_step_of_consensus(consensus, shows_progress);
        }
        self.take_events()
    }

    /// Runs the tasks that are due: see [`SimServer::step`].
    pub(crate) fn run_tasks(&mut self, serves: bool, left: usize) -> Vec<Event> {
        self.server().into_iter().for_each(|server| server.step(serves, left));
        self.take_from_server();
        self.take_events()
    }

    /// The node looks at its deadlines.
    pub(crate) fn beat(&mut self) -> Vec<Event> {
        self.server().into_iter().for_each(SimServer::tick);
        self.take_from_server();
        self.take_events()
    }

    /// A further part of a large message of this peer has arrived.
    pub fn part_arrived(&mut self, from: u64) {
        self.run(|process, _| process.consensus.part_arrived(from));
    }

    /// The log writes the first `count` messages in its queue, without an fsync. If none is needed, the round ends.
    pub fn append(&mut self, count: usize) -> Vec<Event> {
        self.run(|process, out| process.log.append(process.to_log.drain(..count.min(process.to_log.len())), out));
        self.finish_log()
    }

    /// Makes appended data durable, and notifies consensus. [`SimMember::finish_log`] ends the round.
    pub fn sync(&mut self) -> Vec<Event> {
        self.run(|process, out| process.log.sync(out));
        self.take_events()
    }

    /// Ends the log's round, unless that still needs its fsync.
    pub(crate) fn finish_log(&mut self) -> Vec<Event> {
        let now = self.now;
        self.run(|process, out| {
            if !process.log.needs_sync() {
                process.log.finish(now, out);
            }
        });
        self.take_events()
    }

    /// [`SimMember::sync`] and [`SimMember::finish_log`].
    pub fn fsync(&mut self) -> Vec<Event> {
        let mut events = self.sync();
        events.extend(self.finish_log());
        events
    }

    /// The apply stage processes the first `count` messages that wait for it.
    pub fn apply(&mut self, count: usize) -> Vec<Event> {
        self.run(|process, out| process.apply.step(process.to_apply.take(count), &mut (), out));
        if let Some(process) = &mut self.process {
            process.check_attached();
            process.check_defragmentations();
        }
        self.take_events()
    }

    /// Does what the apply thread does before it sleeps. Returns the time at which to call again, if that has changed.
    pub(crate) fn check_commit_timer(&mut self, now: Instant) -> Option<Instant> {
        let process = self.process.as_mut()?;
        if process.apply.awaits_log() {
            process.to_apply.due = process.to_apply.messages.len();
        }
        let known = process.commit_timer.deadline();
        process.commit_timer.follow(&process.apply, || now);
        if process.commit_timer.expires(now) {
            process.timer_expired(ToApply::CommitDue);
        }
        process.commit_timer.deadline().filter(|at| Some(*at) != known)
    }

    /// The timer for commits of the store has expired.
    pub fn commit_due(&mut self) {
        self.run(|process, _| process.timer_expired(ToApply::CommitDue));
    }

    /// The jobs end, and so does the pause after a step of a compaction.
    pub fn compaction_due(&mut self) {
        self.run_jobs();
        self.run(|process, _| {
            if process.apply.compacts() {
                process.timer_expired(ToApply::CompactionDue);
            }
        });
    }

    /// Runs the jobs that the stages have started. Their errors stop nothing, as in a real member.
    pub fn run_jobs(&mut self) {
        self.run(|process, _| {
            for job in std::mem::take(&mut process.jobs) {
                match job {
                    Job::Spare(spare) => drop(spare.prepare()),
                    Job::Remove(refused) => drop(refused.remove()),
                    Job::Hash(job) => {
                        let pass = job.pass;
                        let _ = job.run(&process.compaction_hashes);
                        process.to_apply.push(ToApply::Hashed(pass));
                    }
                }
            }
        });
    }

    /// The backend processes one message, or does one step of a defragmentation.
    pub fn store_commit(&mut self) -> Vec<Event> {
        let now = self.now;
        let mut done = None;
        self.run(|process, out| match process.to_backend.pop_front() {
            Some(message) => done = Some(process.backend.take(now, message, &NeverFull, out)),
            None if process.backend.backend().is_defragmenting() => drop(process.backend.copy(now, out)),
            None => {}
        });
        self.may_have_left_rows |= matches!(done, Some(Done::Committed { damage: Some(_) }));
        self.take_events()
    }

    /// Runs the first of these that has work: the log, apply, an installation, the jobs. `None` if all are idle.
    pub fn work_without_commit(&mut self) -> Option<Vec<Event>> {
        let queues = self.queues();
        if queues.log > 0 || queues.unsynced {
            Some(self.append(usize::MAX).into_iter().chain(self.fsync()).collect())
        } else if queues.apply > 0 {
            Some(self.apply(usize::MAX))
        } else if self.waits_to_install() {
            Some(self.store_commit())
        } else {
            self.run_jobs();
            (queues.jobs > 0).then(Vec::new)
        }
    }

    /// Whether a received snapshot waits for the backend, which may have other messages before it.
    pub fn waits_to_install(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.to_backend.iter().any(|message| matches!(message, ToBackend::Install(_))))
    }

    /// Adds a request for a defragmentation to the queue of apply.
    pub(crate) fn defragment(&mut self) {
        let Some(process) = &mut self.process else { return };
        let id = process.next_id(self.id);
        process.open_defragmentations += 1;
        process.ask_apply(apply::Input::Defragment { id });
    }

    pub(super) fn run(&mut self, step: impl FnOnce(&mut Process, &mut Vec<Output>)) {
        let Some(process) = &mut self.process else { return };
        let mut out = Vec::new();
        step(process, &mut out);
        self.deliver(out);
    }
}

impl Process {
    /// The server's apply thread looks at its timers between two steps. So however long a step takes, each timer adds
    /// one message, behind those that have arrived meanwhile.
    fn timer_expired(&mut self, timer: ToApply) {
        self.to_apply.messages.retain(|message| discriminant(message) != discriminant(&timer));
        self.to_apply.push(timer);
    }
}
