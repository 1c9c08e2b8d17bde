//! The jobs that compare a member with its leader, as `log_check.rs` and `replica.rs` of `src/server/jobs/` do.

use lockstep_core::member::jobs::corruption::{Comparison, Landmark, Reached, compare_replica, hash_for_check};
use lockstep_core::member::jobs::log_check::{End, Finding, Sample};
use lockstep_core::member::life_cycle::record_stop;
use lockstep_core::member::raft::{Role, Status};
use lockstep_core::member::repair::Cause;
use lockstep_core::ports::clock::Instant;

use super::Scene;
use super::host::Jobs;
use crate::world::events::What;
use crate::world::state::peering::Running;

impl Jobs {
    pub(super) fn new(now: Instant, booted: &Status) -> Jobs {
        Jobs {
            leader: 0,
            leader_since: now,
            unchecked: Some(End::of(booted)),
            breaks: vec![booted.commit],
            asked: None,
        }
    }
}

impl Scene<'_> {
    /// Whether a comparison is still to come.
    pub(super) fn is_unchecked(&self, at: u64) -> bool {
        let (jobs, is_replica) = (&self.hosts[&at].process.jobs, self.running(at).is_some_and(Running::is_replica));
        jobs.unchecked.is_some() || is_replica && (!jobs.breaks.is_empty() || jobs.asked.is_some())
    }

    /// After each step of the member.
    pub(super) fn check_log(&mut self, at: u64) -> Option<()> {
        let (now, running) = (self.now, self.running(at)?);
        let (status, is_replica) = (running.status(), running.is_replica());
        let jobs = self.jobs(at);
        if jobs.leader != status.leader {
            (jobs.leader, jobs.leader_since) = (status.leader, now);
            jobs.unchecked.get_or_insert(End::of(&status));
        }
        jobs.unchecked.take_if(|_| status.leader == status.id || is_replica);
        let end = jobs.unchecked?;
        let sample = Sample::take(&self.leader_of(at)?.member.log_reader()?, end);
        match sample.compare(&self.running(at)?.member.log_reader()?, end) {
            Finding::TooEarly => {}
            Finding::NoDifference => self.jobs(at).unchecked = None,
            Finding::Differs { index, .. } => self.give_up(at, &format!("its leader has another entry {index}")),
        }
        Some(())
    }

    /// After a linearizable read that was `sent` then. The leader stands for a majority of the voters.
    pub(super) fn check_replica(&mut self, at: u64, sent: Instant) -> Option<()> {
        const DIFFERS: &str = "its data differs from that of the voters";
        let now = self.now;
        let running = self.running(at).filter(|running| running.is_replica())?;
        let (view, log) = (running.view(), running.member.log_reader()?);
        if self.jobs(at).asked.is_some() {
            let (_, before, theirs) = self.jobs(at).asked.take_if(|(asked, ..)| *asked < sent)?;
            let differs = compare_replica(before, theirs, &view).ok()? == Comparison::Different;
            return differs.then(|| self.give_up(at, DIFFERS));
        }
        let mut breaks = self.jobs(at).breaks.clone();
        breaks.dedup();
        // A leader that has applied an entry of its term has all that a linearizable read would show.
        let leader = self.leader_of(at).filter(|it| !breaks.is_empty() && it.view().term() == it.status().term)?;
        let (theirs, their_log) = (leader.view(), leader.member.log_reader()?);
        let mut landmarks = breaks.into_iter().filter_map(|commit| Landmark::before(&log, commit));
        if landmarks.any(|landmark| landmark.is_contradicted_by(&their_log, theirs.applied_index())) {
            self.give_up(at, DIFFERS);
            return None;
        }
        let jobs = self.jobs(at);
        (jobs.breaks, jobs.asked) = (Vec::new(), Some((now, Reached::by(&view), hash_for_check(&theirs, 0).ok()?)));
        Some(())
    }

    /// The leader that this member follows, if it leads, and can be called.
    pub(super) fn leader_of(&self, at: u64) -> Option<Running<'_>> {
        let own = self.running(at)?.status();
        let leads = |theirs: Status| (theirs.role, theirs.id, theirs.term) == (Role::Leader, own.leader, own.term);
        let by = self.site.home_of(own.leader);
        let is_same_history = self.hosts.get(&by)?.volume.truth.past == self.hosts[&at].volume.truth.past;
        self.reach(at, by).filter(|leader| is_same_history && leads(leader.status()))
    }

    pub(super) fn give_up(&mut self, at: u64, reason: &str) {
        let _ = record_stop(self.site.repair_flags(), &self.site.files_of(at), Cause::Diverged, reason);
        self.judge(at, |ledger, truth| ledger.diverges(truth));
        self.jobs(at).unchecked = None;
        self.site.after(0, at, self.site.boot_of(at), What::Exit(reason.to_owned()));
    }

    fn jobs(&mut self, at: u64) -> &mut Jobs {
        &mut self.host(at).process.jobs
    }
}
