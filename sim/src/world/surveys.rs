//! What a process finds at the peer URL of another one. These requests take no time.
//!
//! A peer answers if it is not paused, and the links in both directions are open.

use lockstep_core::member::life_cycle::force::{Bid, Runner, Sighting};
use lockstep_core::member::life_cycle::{LogEnd, Reply, Step};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::guard::Answer;
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::repair::rejoin::Heard;

use super::naming::number_in;
use super::peers::Running;
use super::site::Site;

impl Site {
    /// The machine whose process has this peer URL.
    pub(super) fn process_at(&self, url: &str) -> Option<u64> {
        let home = number_in(url);
        self.machines.iter().find(|(_, machine)| machine.home == home && machine.has_process()).map(|(at, _)| *at)
    }

    pub(super) fn are_linked(&self, one: u64, other: u64) -> bool {
        self.network.is_open(one, other) && self.network.is_open(other, one)
    }

    /// The member at the machine `to`, if it has booted and `from` can call it.
    pub(super) fn reach(&self, from: u64, to: u64) -> Option<Running<'_>> {
        self.running(to).filter(|_| self.can_ask(from, to))
    }

    pub(super) fn hear(&self, by: u64, url: &str) -> Heard {
        let answers = |at: &u64| self.are_linked(by, *at) && self.machines[at].paused_until_us <= self.now_us;
        self.process_at(url).filter(answers).map_or(Heard::Silent, |at| self.heard_at(at))
    }

    /// The question takes the detour of Raft's messages, if they have one.
    pub(super) fn can_question(&self, by: u64, at: u64) -> bool {
        self.via(by, at).map_or(self.can_ask(by, at), |via| self.can_ask(by, via) && self.can_ask(via, at))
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
}
