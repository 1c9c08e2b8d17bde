//! A running member judges an applicant: the counterpart of the server's `cluster/helper.rs`.

use lockstep_core::member::membership::reconfigure;
use lockstep_core::member::repair::rejoin::{Applicant, Decision, Sponsor, Verdict};

use super::Step;
use super::patient::{News, applicant};
use crate::facts::{Fact, RepairFact};
use crate::fault::change::{self, Change};
use crate::machine::Place;
use crate::scenario::MOST_MEMBERS;
use crate::world::World;
use crate::world::events::What;

/// No process of a patient has this nonce.
const TWIN_NONCE: u64 = 0;

pub(super) struct Hearing {
    /// The machine at the applicant's peer URL.
    member: u64,
    applicant: Applicant,
    /// That of the sponsor.
    boot: u64,
}

impl World {
    /// A second process with the flags of a member, and an empty directory, applies at `sponsor`.
    pub(in crate::world) fn start_twin(&mut self, member: u64, sponsor: u64) {
        let twin = Applicant { lost_id: 0, cluster_id: 0, ..applicant(&self.site, member, TWIN_NONCE) };
        self.apply_at(sponsor, member, twin);
    }

    /// Returns whether a verdict will come.
    pub(super) fn apply_at(&mut self, sponsor: u64, member: u64, applicant: Applicant) -> bool {
        let expires = self.site.expires_at(sponsor);
        let Some(read) = self.site.machine(sponsor).member.read(expires) else { return false };
        if applicant.has_files {
            self.site.tell(member, Fact::Repair(RepairFact::Applies));
        }
        self.repairs.hearings.insert((sponsor, read), Hearing { member, applicant, boot: self.site.boot_of(sponsor) });
        let has_leader = self.site.machines[&sponsor].member.status().is_some_and(|status| status.leader != 0);
        let wait_us = if has_leader { self.site.knobs.request_timeout_ms.min(1_000) * 1_000 } else { 1 };
        self.site.after(wait_us, 0, 0, What::Repair(Step::Heard { sponsor, read, has_quorum: false }));
        self.site.wake(sponsor);
        true
    }

    pub(super) fn judge_applicant(&mut self, sponsor: u64, read: u64, has_quorum: bool) {
        let Some(Hearing { member, applicant, boot }) = self.repairs.hearings.remove(&(sponsor, read)) else { return };
        let is_there = self.site.boot_of(sponsor) == boot && self.site.can_ask(sponsor, sponsor);
        let verdict = match self.decide(sponsor, member, &applicant, has_quorum).filter(|_| is_there) {
            Some(Decision::Say(verdict)) => verdict,
            Some(Decision::Change(change)) => {
                self.sponsor_changes(sponsor, member, change);
                Verdict::Wait(String::new())
            }
            None => Verdict::Wait(String::new()),
        };
        if verdict == Verdict::PutAside {
            self.site.tell(member, Fact::Repair(RepairFact::Dismissed { has_quorum }));
        }
        self.tell_patient(member, applicant.nonce, self.site.knobs.delay_us, News::Verdict(verdict));
    }

    fn decide(&self, sponsor: u64, member: u64, applicant: &Applicant, has_quorum: bool) -> Option<Decision> {
        let site = &self.site;
        let membership = site.machines[&sponsor].member.membership()?;
        applicant.check_presence(&self.listen(sponsor, member)).ok()?;
        let connected = Vec::from_iter(site.ids().into_iter().filter(|peer| site.can_ask(sponsor, *peer)));
        let local = site.local(sponsor);
        let sponsor =
            Sponsor { local, has_quorum, token: "", membership, connected: &connected, max_learners: MOST_MEMBERS };
        Some(sponsor.decide(applicant, site.now_us / 1_000_000))
    }

    fn sponsor_changes(&mut self, sponsor: u64, applicant: u64, mut request: reconfigure::Change) {
        let what = if let reconfigure::Change::Add { member, .. } = &mut request {
            let Some(spare) = self.spare_for(applicant) else {
                self.site.say(&format!("no ID is left for {applicant:x}"));
                return self.retire(applicant, Place::Lost, "wiped");
            };
            member.id = spare;
            change::What::Learner
        } else {
            self.site.tell(request.id(), Fact::Repair(RepairFact::Removes));
            change::What::Remove
        };
        let change = Change { what, member: request.id() };
        self.site.say(&format!("for {applicant:x}: {}", change::line(change, sponsor)));
        self.propose_change(sponsor, change, &request);
    }

    /// The operator takes the first spare, so an applicant gets the last one that no other has asked for.
    fn spare_for(&mut self, applicant: u64) -> Option<u64> {
        let (spares, proposed) = (self.site.spares(), &mut self.repairs.proposed);
        let free = spares.iter().filter(|spare| !proposed.values().any(|other| other == *spare)).max();
        let spare = *proposed.get(&applicant).filter(|spare| spares.contains(spare)).or(free)?;
        proposed.insert(applicant, spare);
        Some(spare)
    }
}
