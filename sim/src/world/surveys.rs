//! What a process finds at the peer URL of another one. These requests take no time.
//!
//! A peer answers if it is not paused, and the links in both directions are open.

use lockstep_core::member::life_cycle::Start;
use lockstep_core::member::life_cycle::evidence::Force;
use lockstep_core::member::life_cycle::force::{Bid, Runner, Sighting};
use lockstep_core::member::life_cycle::{LogEnd, Reply, Step};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::guard::Answer;
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::repair::boot_repair::Setup;
use lockstep_core::member::repair::rejoin::Applicant;
use lockstep_core::member::repair::rejoin::Heard;

use super::site::Site;
use super::state::naming::TOKEN;
use super::state::naming::number_in;
use crate::fault::change::peer_url;

impl Site {
    /// The machine whose process has this peer URL.
    pub(super) fn process_at(&self, url: &str) -> Option<u64> {
        let home = number_in(url);
        self.machines.iter().find(|(_, machine)| machine.home == home && machine.has_process()).map(|(at, _)| *at)
    }

    pub(super) fn hear(&self, by: u64, url: &str) -> Heard {
        let answers = |at: &u64| self.are_linked(by, *at) && self.machines[at].paused_until_us <= self.now_us;
        self.process_at(url).filter(answers).map_or(Heard::Silent, |at| self.heard_at(at))
    }

    pub(super) fn members_at(&self, by: u64, peer: &Member) -> Answer {
        let at = self.process_at(&peer.peer_urls[0]).filter(|at| self.can_question(by, *at));
        match at.map_or(Heard::Silent, |at| self.heard_at(at)) {
            Heard::Silent | Heard::Applicant(_) => Answer::Silent,
            Heard::Newcomer => Answer::NoMembers,
            Heard::Cluster { cluster_id, members, .. } => Answer::Cluster { cluster_id, members },
        }
    }

    pub(super) fn log_end(&self, by: u64, url: &str) -> Reply {
        let at = self.process_at(url).unwrap_or(number_in(url));
        let (machine, of_files) =
            (&self.machines[&at], || LogEnd::of_files(&self.files_of(at)).map_or(Reply::CannotTell, Reply::End));
        match (self.running(at), &machine.patient) {
            _ if !self.are_linked(by, at) || machine.paused_until_us > self.now_us => Reply::Silent,
            (Some(peer), _) => {
                let status = peer.status();
                Reply::End(LogEnd { history: peer.claim(0).history, term: status.term, index: status.last_index })
            }
            (_, Some(patient)) if patient.repair.kind() == Obstacle::OldCopy => of_files(),
            (_, Some(_)) => Reply::CannotTell,
            // The supervisor's restarts stand for the pauses of a process that compares.
            _ if self.is_wanted(at) && matches!(self.examine(at).step(), Step::Compare { .. }) => of_files(),
            _ => Reply::Silent,
        }
    }

    /// `own` is the bid of the process that asks. A start takes no time, so no two members bid at once.
    pub(super) fn sight(&self, by: u64, url: &str, own: Option<Bid>) -> Sighting {
        let Some(peer) = self.process_at(url).and_then(|at| self.reach(by, at)) else {
            return own.filter(|_| number_in(url) == self.machines[&by].home).map_or(Sighting::Nobody, Sighting::Bids);
        };
        let claim = peer.claim(0);
        Sighting::Runs(Runner {
            member_id: Some(peer.local.member_id),
            cluster_id: peer.local.cluster_id,
            members: peer.membership().members().cloned().collect(),
            history: claim.history,
            has_leader: claim.has_leader,
            log_end: if let Reply::End(end) = self.log_end(by, url) { Some(end) } else { None },
        })
    }

    fn heard_at(&self, at: u64) -> Heard {
        match (self.running(at), &self.machines[&at].patient) {
            (Some(peer), _) if peer.membership().members().next().is_none() => Heard::Newcomer,
            (Some(peer), _) => Heard::Cluster {
                cluster_id: peer.local.cluster_id,
                members: peer.membership().members().cloned().collect(),
                history: peer.claim(0).history,
            },
            (_, Some(patient)) => Heard::Applicant(patient.repair.presence()),
            _ => Heard::Silent,
        }
    }

    /// Also asks the peers about a force.
    pub(super) fn examine(&self, at: u64) -> Start {
        let force = match &self.machines[&at].flags {
            flags if flags.order.is_some() => Force::Ordered,
            flags if flags.forces => Force::Flag,
            _ => Force::Off,
        };
        let mut start = Start::examine(self.setup(at, 0), force);
        if let Step::Survey { urls, .. } = start.step() {
            self.survey(at, &mut start, &urls);
        }
        start
    }

    /// What a process knows before its boot.
    pub(super) fn setup(&self, at: u64, nonce: u64) -> Setup {
        let named = |at: u64| (format!("m{at}"), vec![peer_url(self.machines[&at].home)]);
        let ((name, peer_urls), is_replica) = (named(at), self.has_replica_flag(at));
        let token = (!self.machines[&at].flags.joins).then(|| TOKEN.to_owned());
        let applicant = Applicant { name, peer_urls, token, nonce, is_replica, ..Applicant::default() };
        let others = self.others(at).into_iter().map(named).collect();
        Setup { flags: self.repair_flags(), files: self.files_of(at), applicant, others }
    }

    pub(super) fn survey(&self, at: u64, start: &mut Start, urls: &[String]) {
        start.hear_cluster(&Vec::from_iter(urls.iter().map(|url| self.sight(at, url, start.bid()))));
    }
}
