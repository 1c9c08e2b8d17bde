//! A member that cannot boot: the counterpart of the server's `start/repair.rs`.
//!
//! Such a process has no stages, so faults do not see it. Instead, a power cut is drawn before each change of its disk,
//! and the process begins anew whenever the world starts its member.

use lockstep_core::member::boot::{self, WAL_DIR};
use lockstep_core::member::repair::rejoin::{Applicant, Heard, Place, Plan, Presence, Search, Verdict};
use lockstep_core::member::repair::store::Fetcher;
use lockstep_core::member::repair::{Cure, Part};
use lockstep_core::sometimes;
use lockstep_core::wal::Wal;

use super::{PAUSE_US, Step};
use crate::check::Seen;
use crate::disk::{Loss, MemDisk};
use crate::facts::{Fact, RepairFact};
use crate::fault::change::peer_url;
use crate::machine::Place::{Awaited, Gone, Lost, Member, Wiped};
use crate::world::events::What;
use crate::world::process::{OPERATOR_US, put_out_fuse};
use crate::world::site::{Failure, Site};
use crate::world::{World, transport};

/// A power cut is planned for one in so many changes of the disk, within so many operations.
const CUT_EVERY: u64 = 3;
const CUT_WITHIN: u64 = 48;

pub(super) struct Patient {
    life: u64,
    /// The peer that it has asked last.
    asked: u64,
    state: State,
}

enum State {
    Fetching { fetcher: Box<Fetcher>, keeps_old: bool },
    Applying(Applicant),
    Searching(Search),
}

pub(in crate::world) enum News {
    Due,
    /// A peer's store, or the beginning of it.
    Store {
        body: Vec<u8>,
        term: u64,
    },
    Verdict(Verdict),
}

impl World {
    /// What a process does before its boot. Returns whether it may boot now.
    pub(in crate::world) fn prepare_boot(&mut self, id: u64) -> bool {
        let (flags, files) = (self.site.repair_flags(), self.site.files_of(id));
        self.repairs.patients.remove(&id);
        if !flags.auto_repair && !flags.auto_rejoin {
            return true;
        }
        if files.is_putting_aside()
            && let Err(error) = files.finish_putting_aside()
        {
            self.patient_ends(id, &error.to_string());
            return false;
        }
        if let Some(damage) = files.damage().filter(|damage| flags.ask_peers(&files, damage.part)) {
            self.begin_cure(id, damage.part, &damage.reason, true);
            return false;
        }
        if !flags.auto_rejoin || Wal::exists(&*files.wal_disk, WAL_DIR).unwrap_or(true) {
            return true;
        }
        if flags.miss_log(&files) {
            self.begin_cure(id, Part::Log, "its log is missing", true);
            return false;
        }
        if self.repairs.dismissed.remove(&id) && !self.site.was_wiped(id) {
            self.forget_member(id, "files put aside");
        }
        // A spare has been given its place.
        if id > self.site.knobs.members && !self.site.was_wiped(id) {
            return true;
        }
        let founds = (id <= self.site.knobs.members).then(|| self.site.local(id).cluster_id);
        let life = self.repairs.lives + 1;
        let search = Search::new(applicant(&self.site, id, life), files.peers().as_ref(), founds, None);
        self.admit_patient(id, State::Searching(search));
        false
    }

    /// Returns whether the member repairs the cause of this error.
    pub(in crate::world) fn repairs_after(&mut self, id: u64, error: &boot::Error) -> bool {
        let (flags, files) = (self.site.repair_flags(), self.site.files_of(id));
        let Some(part) = Part::of(error).filter(|part| flags.ask_peers(&files, *part)) else { return false };
        self.begin_cure(id, part, &error.to_string(), !matches!(error, boot::Error::LogTooLate { applied: 0, .. }));
        true
    }

    fn begin_cure(&mut self, id: u64, part: Part, reason: &str, keeps_old: bool) {
        self.site.say(&format!("{id:x} asks for a repair: {reason}"));
        let (machine, files) = (&self.site.machines[&id], self.site.files_of(id));
        let (options, is_harmed) = (machine.member.setup().boot_config(id).wal, machine.is_harmed);
        self.site.tell(id, Fact::Repair(RepairFact::Begins { reason, is_harmed }));
        match self.site.repair_flags().cure(&files, part, options) {
            Ok(Cure::Store(fetcher)) => {
                self.site.needs_repair(id, Part::Store);
                self.admit_patient(id, State::Fetching { fetcher, keeps_old });
            }
            Ok(Cure::Rejoin) => {
                self.site.needs_repair(id, Part::Log);
                let applicant = Applicant { has_files: true, ..applicant(&self.site, id, self.repairs.lives + 1) };
                self.admit_patient(id, State::Applying(applicant));
            }
            Err(error) => self.patient_ends(id, &error.to_string()),
        }
    }

    fn admit_patient(&mut self, id: u64, state: State) {
        self.repairs.lives += 1;
        self.repairs.patients.insert(id, Patient { life: self.repairs.lives, asked: id, state });
        self.tell_patient(id, self.repairs.lives, 2 * self.site.knobs.delay_us, News::Due);
    }

    pub(super) fn tell_patient(&mut self, member: u64, life: u64, wait_us: u64, news: News) {
        self.site.after(wait_us, 0, 0, What::Repair(Step::Patient { member, life, news }));
    }

    pub(super) fn patient_hears(&mut self, id: u64, life: u64, news: News) -> Result<(), Failure> {
        if self.repairs.patients.get(&id).is_none_or(|patient| patient.life != life) {
            return Ok(());
        }
        let mut patient = self.repairs.patients.remove(&id).expect("just found");
        if self.site.must_stay_down(id) || !matches!(self.site.machines[&id].place, Member | Wiped) {
            return Ok(());
        }
        match (news, &mut patient.state) {
            (News::Store { body, term }, State::Fetching { fetcher, keeps_old }) => {
                self.plan_cut(id);
                let received = fetcher.receive(&mut &body[..], *keeps_old);
                match received.and_then(|index| self.site.files_of(id).forget_damage().map(|()| index)) {
                    Ok(index) => {
                        sometimes!("store fetched");
                        self.site.say(&format!("{id:x} has fetched the store of entry {index}"));
                        self.site.tell(id, Fact::Repair(RepairFact::Fetched { term }));
                        drop(patient);
                        return self.start_again(id);
                    }
                    Err(error) if self.site.machines[&id].member.disk().crashed() => {
                        drop(patient);
                        self.patient_ends(id, &error.to_string());
                        return Ok(());
                    }
                    Err(error) => self.site.say(&format!("{id:x} gets no store: {error}")),
                }
                self.site.machine(id).member.disk().crash_after(u64::MAX);
            }
            (News::Verdict(Verdict::PutAside), State::Applying(_)) => return self.put_aside(id),
            (News::Verdict(Verdict::Enter(place)), State::Searching(search)) => return self.enter(id, search, &place),
            (News::Verdict(Verdict::Refused(why)), _) => {
                sometimes!("applicant refused");
                self.patient_ends(id, &why);
                return Ok(());
            }
            (News::Verdict(_) | News::Store { .. }, _) => {}
            (News::Due, _) => return self.attempt(id, patient),
        }
        self.repairs.patients.insert(id, patient);
        self.tell_patient(id, life, PAUSE_US, News::Due);
        Ok(())
    }

    fn attempt(&mut self, id: u64, mut patient: Patient) -> Result<(), Failure> {
        let (life, peer) = (patient.life, self.site.next_peer(id, patient.asked));
        patient.asked = peer.unwrap_or(id);
        let is_answered = match &mut patient.state {
            State::Fetching { fetcher, .. } => peer.is_some_and(|peer| self.ask_for_store(id, life, fetcher, peer)),
            State::Applying(applicant) => peer.is_some_and(|peer| self.apply_at(peer, id, applicant.clone())),
            State::Searching(search) => {
                let others = self.site.machines.iter().filter(|(_, machine)| matches!(machine.place, Member | Wiped));
                let others = others.map(|(other, _)| *other).filter(|other| *other != id);
                match search.hear(&Vec::from_iter(others.map(|other| (format!("m{other}"), self.listen(id, other))))) {
                    Plan::Found => return self.keep_id(id, true),
                    Plan::Enter(place) => return self.enter(id, search, &place),
                    Plan::Apply => peer.is_some_and(|peer| self.apply_at(peer, id, search.applicant.clone())),
                    Plan::Wait(_) => false,
                }
            }
        };
        self.repairs.patients.insert(id, patient);
        if !is_answered {
            self.tell_patient(id, life, PAUSE_US, News::Due);
        }
        Ok(())
    }

    /// What the machine `by` hears at the peer URL of the machine `other`.
    pub(super) fn listen(&self, by: u64, other: u64) -> Heard {
        let (site, network) = (&self.site, &self.site.network);
        match (self.repairs.patients.get(&other), site.machines[&other].member.membership()) {
            _ if !network.is_open(by, other) || !network.is_open(other, by) => Heard::Silent,
            (Some(Patient { state: State::Searching(search), .. }), _) => Heard::Applicant(search.presence()),
            (Some(patient), _) => Heard::Applicant(Presence { nonce: patient.life, founds: None }),
            (None, Some(membership)) if site.can_ask(by, other) && membership.members().next().is_some() => {
                let members = membership.members().cloned().collect();
                Heard::Cluster { cluster_id: site.local(other).cluster_id, members }
            }
            (None, _) => Heard::Silent,
        }
    }

    /// Returns whether an answer is on its way.
    fn ask_for_store(&mut self, id: u64, life: u64, fetcher: &Fetcher, peer: u64) -> bool {
        let member = &self.site.machines[&peer].member;
        let (Some(view), Some(status), Some(membership)) = (member.view(), member.status(), member.membership()) else {
            return false;
        };
        let (index, term, mut body) = (view.applied_index(), view.term(), Vec::new());
        let Some(gift) = membership.member(id).and_then(|_| fetcher.question().grant(view, &status).ok()) else {
            return false;
        };
        if gift.write(&mut body).is_err() || self.site.is_flaky(self.site.now_us) {
            body.truncate(body.len() / 2);
        }
        self.site.say(&format!("{peer:x} gives {id:x} the store of entry {index}"));
        self.site.tell(id, Fact::Repair(RepairFact::Offered { index, term, peer_term: status.term }));
        let most_us = self.site.knobs.transfer_most_ms * 1_000;
        let wait_us = 2 * self.site.knobs.delay_us + transport::duration_us(&mut self.site, most_us);
        self.tell_patient(id, life, wait_us, News::Store { body, term: status.term });
        true
    }

    fn put_aside(&mut self, id: u64) -> Result<(), Failure> {
        self.site.say(&format!("{id:x} puts its files aside"));
        self.repairs.dismissed.insert(id);
        self.plan_cut(id);
        match self.site.files_of(id).put_aside() {
            Ok(()) => return self.start_again(id),
            Err(error) => self.patient_ends(id, &error.to_string()),
        }
        Ok(())
    }

    /// The member starts under the ID that it has always had.
    fn keep_id(&mut self, id: u64, founds: bool) -> Result<(), Failure> {
        if !self.site.was_wiped(id) {
            return self.boot_member(id);
        }
        self.site.show(&Seen::Within { member: id, fact: &Fact::Repair(RepairFact::Returns { founds }) })?;
        // It has never published its attributes: the limit that the fault model names.
        self.take_out(id);
        Ok(())
    }

    fn enter(&mut self, id: u64, search: &Search, place: &Place) -> Result<(), Failure> {
        let (new, stays_learner) = (place.member_id, search.applicant.stays_learner);
        if new == id {
            return self.keep_id(id, false);
        }
        if self.site.machines[&new].place != Awaited {
            return self
                .site
                .show(&Seen::Within { member: new, fact: &Fact::Repair(RepairFact::Returns { founds: false }) });
        }
        sometimes!("member rejoined");
        self.site.say(&format!("{id:x} rejoins as {new:x}"));
        self.site.tell(id, Fact::Repair(RepairFact::Enters { id: new, stays_learner }));
        let (old, disk, home) = (self.site.machines[&id].member.disk(), MemDisk::new(), self.site.machines[&id].home);
        for path in old.files().iter().filter(|path| path.starts_with("member/")) {
            old.contents(path).and_then(|contents| disk.plant(path, &contents)).expect("a file of this disk");
        }
        self.retire(id, Lost, "rejoined");
        let machine = self.site.machine(new);
        (machine.place, machine.home) = (Member, home);
        machine.member.replace_disk(disk);
        self.repairs.aspirants.extend((!stays_learner).then_some(new));
        self.site.start_after(new, 0);
        Ok(())
    }

    fn plan_cut(&mut self, id: u64) {
        let drawn = transport::duration_us(&mut self.site, CUT_EVERY * CUT_WITHIN);
        if (1..=CUT_WITHIN).contains(&drawn) {
            let machine = self.site.machine(id);
            machine.fuse = Some((Loss::ALL[drawn as usize % Loss::ALL.len()], OPERATOR_US));
            machine.member.disk().crash_after(drawn - 1);
        }
    }

    fn start_again(&mut self, id: u64) -> Result<(), Failure> {
        put_out_fuse(&mut self.site, id);
        self.start(id)
    }

    /// A supervisor starts the process again, unless its member has been removed.
    fn patient_ends(&mut self, id: u64, reason: &str) {
        self.site.say(&format!("{id:x} is not repaired: {reason}"));
        let machine = self.site.machine(id);
        if machine.member.disk().crashed() {
            sometimes!("power cut during a repair");
            let (loss, down_us) = machine.fuse.take().unwrap_or((Loss::Everything, OPERATOR_US));
            return self.crash(id, loss, down_us);
        }
        put_out_fuse(&mut self.site, id);
        if self.site.cluster.belongs(id) || self.site.was_wiped(id) {
            self.site.start_after(id, PAUSE_US);
        } else {
            self.retire(id, Gone, "removed");
        }
    }

    /// Ends the process of a member that cannot boot, if it has one.
    pub(in crate::world) fn dismiss_patient(&mut self, id: u64) {
        self.repairs.patients.remove(&id);
    }
}

pub(super) fn applicant(site: &Site, id: u64, nonce: u64) -> Applicant {
    let known = site.files_of(id).peers().unwrap_or_default();
    Applicant {
        name: format!("m{id}"),
        peer_urls: vec![peer_url(site.machines[&id].home)],
        nonce,
        lost_id: known.member_id,
        cluster_id: known.cluster_id,
        ..Applicant::default()
    }
}
