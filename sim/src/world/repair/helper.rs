//! A running member answers a damaged one: collects the facts for the core's [`Helper`].

use lockstep_core::member::membership::border::Claim;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::{DEFAULT_MAX_LEARNERS, Member, reconfigure, replica};
use lockstep_core::member::repair::boot_repair::Input;
use lockstep_core::member::repair::helper::{Declined, Help, Helper, later};
use lockstep_core::member::repair::precheck::Condition;
use lockstep_core::member::repair::rejoin::{self, Applicant, Decision, Sponsor, Verdict};
use lockstep_core::member::repair::{rows, store};
use lockstep_core::mvcc::read::Revision;
use lockstep_core::ports::clock::Instant;
use prost::Message;

use super::Hearing;
use crate::facts::{Fact, RepairFact};
use crate::fault::change::{self, Change};
use crate::machine::Place;
use crate::scenario::MOST_MEMBERS;
use crate::world::events::{News, RepairStep, What};
use crate::world::fleet::deeds::Deed;
use crate::world::site::Phase;
use crate::world::site::demand;
use crate::world::state::naming::TOKEN;
use crate::world::{Simulation, transport};

/// After the safety phase, the limit on the rate of repairs sees this much more time. No run is long enough for it.
const HOUR_MS: u64 = 3_600_000;

type Reply<T> = Result<T, Declined>;

impl Simulation {
    /// A second process with the flags of a member, and an empty directory, applies at `sponsor`.
    pub(in crate::world) fn start_twin(&mut self, member: u64, sponsor: u64) {
        let twin = self.setup(member).applicant;
        let _ = self.apply_at(sponsor, member, twin);
    }

    pub(super) fn give_rows(&mut self, peer: u64, id: u64, question: &rows::Question) -> Reply<rows::Answer> {
        let asker = self.site.running(id).expect("it asks");
        let (local, claim) = (asker.local, asker.claim(self.site.id_at(peer)));
        let to = self.recipient(peer, Help::Rows, (id, local, &claim))?;
        let (helper, now) = self.helper(peer, Help::Rows)?;
        let view = self.site.machines[&peer].member.view().expect("it runs");
        let mut body = helper.rows(now, &to, question, &view).encode_to_vec();
        self.corrupt_if_flaky(&mut body);
        // Damage seldom hits the oldest or the newest row, so all rows are tried.
        if !self.site.machines[&peer].has_damage()
            && let Ok(all) = view.rows(Revision::default(), usize::MAX)
        {
            let given = view.rows_at(all.iter().map(|row| row.revision), usize::MAX);
            self.site.note(demand(given == all, peer, "a peer withholds a row"));
        }
        rows::Answer::decode(&body[..]).map_err(later)
    }

    pub(super) fn give_store(&mut self, peer: u64, id: u64, life: u64, question: &store::Question) -> Reply<()> {
        let patient = self.site.machines[&id].patient.as_ref().expect("it asks");
        let (local, claim) =
            (patient.repair.local().expect("it keeps its log"), Claim::of_files(&self.site.files_of(id)));
        self.site.knock(id, local.cluster_id, false, peer);
        let to = self.recipient(peer, Help::Store, (id, local, &claim))?;
        let ((helper, now), member) = (self.helper(peer, Help::Store)?, &self.site.machines[&peer].member);
        let (view, status) = member.view().zip(member.status()).expect("it runs");
        let (index, term, mut body) = (view.applied_index(), view.term(), Vec::new());
        let may_give = view.known_damage() == 0 && index <= status.commit;
        if helper.store(now, &to, question, view, &status)?.write(&mut body).is_ok() {
            helper.store_sent(now, &to);
        }
        self.corrupt_if_flaky(&mut body);
        self.site.note(demand(may_give, peer, "a damaged or uncommitted store is given"));
        self.site.say(&format!("{peer:x} gives {id:x} the store of entry {index}"));
        self.site.tell(id, Fact::Repair(RepairFact::Offered { index, term, peer_term: status.term }));
        self.observe(id, Deed::IsAnswered { by: peer });
        let most_us = self.site.knobs.transfer_most_ms * 1_000;
        let wait_us = self.site.knobs.delay_us + transport::duration_us(&mut self.site, most_us);
        self.tell_patient(id, life, wait_us, News::Store { peer, term: status.term, body });
        Ok(())
    }

    /// After `Ok`, a verdict will come.
    pub(super) fn apply_at(&mut self, sponsor: u64, member: u64, applicant: Applicant) -> Reply<()> {
        self.site.knock(member, 0, false, sponsor);
        self.helper(sponsor, Help::Rejoin)?;
        let (expires, boot) = (self.site.expires_at(sponsor), self.site.boot_of(sponsor));
        let is_busy = self.repairs.hearings.iter().any(|((by, _), hearing)| *by == sponsor && hearing.boot == boot);
        if is_busy
            || self.site.running(sponsor).is_none_or(|it| replica::lacks_vote(it.membership(), it.local.member_id))
        {
            return Err(later("it is busy, or has no vote"));
        }
        let read = self.site.machine(sponsor).member.read(expires).ok_or_else(|| later("it stops"))?;
        if applicant.has_files {
            self.site.tell(member, Fact::Repair(RepairFact::Applies));
        }
        self.await_request(sponsor, read, Hearing { member, applicant, boot, change: None });
        Ok(())
    }

    pub(super) fn judge_applicant(&mut self, sponsor: u64, request: u64, is_ok: bool) {
        let Some(hearing) = self.repairs.hearings.remove(&(sponsor, request)) else { return };
        let verdict = match self.decide(sponsor, &hearing, is_ok) {
            Ok(Decision::Say(verdict)) => verdict,
            Ok(Decision::Change(change)) => match self.sponsor_changes(sponsor, &hearing, change.clone()) {
                Some(next) => return self.await_request(sponsor, next, Hearing { change: Some(change), ..hearing }),
                None => Verdict::Wait("it cannot change the members yet".to_owned()),
            },
            Err(why) => Verdict::Wait(why.to_string()),
        };
        let Hearing { member, applicant, .. } = hearing;
        if matches!(verdict, Verdict::PutAside | Verdict::Redundant { .. }) {
            self.site.tell(member, Fact::Repair(RepairFact::Dismissed { has_quorum: is_ok }));
        }
        self.observe(member, Deed::IsAnswered { by: sponsor });
        self.tell_patient(member, applicant.nonce, self.site.knobs.delay_us, News::Input(Input::Verdict(verdict)));
    }

    /// The helper of a member that runs, and its time.
    fn helper(&self, id: u64, help: Help) -> Reply<(&Helper, Instant)> {
        let helper = self.repairs.helpers.get(&id).filter(|_| self.site.is_running(id));
        let helper = helper.ok_or_else(|| later("it has no sound data"))?;
        let skipped_ms = if self.site.phase == Phase::Safety { 0 } else { HOUR_MS };
        helper.admit(help).map(|()| (helper, Instant(self.site.clock_of(id).0 + skipped_ms)))
    }

    /// The entry of the member that asks, with its machine, its IDs and its claim.
    fn recipient(&mut self, peer: u64, help: Help, (id, local, claim): (u64, Local, &Claim)) -> Reply<Member> {
        self.helper(peer, help)?;
        let running = self.site.running(peer).expect("it has a helper");
        let (from, own) =
            ((local.cluster_id == running.local.cluster_id).then_some(local.member_id), running.claim(local.member_id));
        if from.is_some() && self.site.are_strangers((peer, &own), (id, claim)) {
            return Err(later("it belongs to another history"));
        }
        let member = &self.site.machines[&peer].member;
        self.repairs.helpers[&peer].recipient(from, member.membership().expect("it runs"), member.alarms())
    }

    fn corrupt_if_flaky(&mut self, body: &mut [u8]) {
        self.repairs.answers += 1;
        if self.site.is_flaky(self.repairs.answers) && body.len() > 2 {
            body[body.len() / 2] ^= 1;
        }
    }

    fn await_request(&mut self, sponsor: u64, request: u64, hearing: Hearing) {
        self.repairs.hearings.insert((sponsor, request), hearing);
        let has_leader = self.site.machines[&sponsor].member.status().is_some_and(|status| status.leader != 0);
        let wait_us = if has_leader { self.site.knobs.request_timeout_ms * 1_000 } else { 1 };
        self.site.after(wait_us, 0, 0, What::Repair(RepairStep::Heard { sponsor, request, is_ok: false }));
        self.site.wake(sponsor);
    }

    fn decide(&self, id: u64, hearing: &Hearing, has_quorum: bool) -> Reply<Decision> {
        let (site, applicant, (helper, now)) = (&self.site, &hearing.applicant, self.helper(id, Help::Rejoin)?);
        if site.boot_of(id) != hearing.boot || !site.can_ask(id, id) || hearing.change.is_some() && !has_quorum {
            return Err(later("its change has failed"));
        }
        hearing.change.iter().for_each(|change| helper.changed(now, applicant, change));
        let running = site.running(id).expect("it has a helper");
        let (membership, view) = (running.membership(), running.view());
        if !rejoin::owes_addition(hearing.change.as_ref(), applicant, membership) {
            applicant.check_presence(&site.hear(id, &applicant.peer_urls[0])).map_err(later)?;
        }
        let damaged = (view.known_damage() > 0).then_some((running.local.member_id, Condition::Damaged));
        let absent = site.checks(id).expect("it runs").unhealthy_voters().into_iter().map(|id| (id, Condition::Absent));
        let sponsor = Sponsor {
            local: running.local,
            has_quorum,
            token: TOKEN,
            membership,
            connected: &site.connected(id),
            // The fault budget does not count learners that keep a member from rejoining.
            max_learners: if site.is_operated() { DEFAULT_MAX_LEARNERS } else { MOST_MEMBERS },
            unsound: &Vec::from_iter(absent.chain(damaged)),
            store_bytes: view.packed_size_bytes(),
        };
        Ok(helper.sponsor(now, &sponsor, applicant))
    }

    /// Returns the id of the proposal.
    fn sponsor_changes(&mut self, sponsor: u64, hearing: &Hearing, mut request: reconfigure::Change) -> Option<u64> {
        let (applicant, is_replica) = (hearing.member, hearing.applicant.is_replica);
        if self.site.is_operated() {
            let proposal = self.site.propose(sponsor, &request, is_replica).ok()?;
            self.observe(sponsor, Deed::Sponsors { applicant, change: &request });
            return Some(proposal);
        }
        let what = if let reconfigure::Change::Add { member, .. } = &mut request {
            let Some(spare) = self.spare_for(applicant) else {
                self.site.say(&format!("no ID is left for {applicant:x}"));
                self.retire(applicant, Place::Lost, "wiped");
                return None;
            };
            if rejoin::is_to_be_promoted(self.site.running(sponsor)?.local.cluster_id, member) {
                self.site.judge_promotion(applicant, "--auto-rejoin");
                self.repairs.aspirants.insert(spare);
            }
            member.id = spare;
            change::What::Learner
        } else {
            // It has published itself before its first entry. No sponsor can tell that from a lost log.
            let machine = &self.site.machines[&applicant];
            if request.id() == applicant && machine.patient.is_some() && !machine.has_entries {
                self.write_off(applicant);
            }
            self.site.tell(request.id(), Fact::Repair(RepairFact::Removes));
            change::What::Remove
        };
        let change = Change { what, member: request.id() };
        self.site.say(&format!("for {applicant:x}: {}", change::line(change, sponsor)));
        self.propose_change(sponsor, change, &request, is_replica)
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
