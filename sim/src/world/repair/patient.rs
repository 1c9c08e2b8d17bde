//! A member that cannot boot: carries out the actions of the core's [`BootRepair`].
//!
//! Its changes of the disk take no time, so faults would seldom hit them. A power cut is drawn before each one.

use std::io::Cursor;

use lockstep_core::member::boot::{self, STORE_PATH, WAL_DIR};
use lockstep_core::member::life_cycle::evidence::Force;
use lockstep_core::member::life_cycle::{self, Start};
use lockstep_core::member::membership::guard::Answer;
use lockstep_core::member::repair::Part;
use lockstep_core::member::repair::boot_repair::{Action, BootRepair, Input, LISTEN_LIMIT_MS, Outcome, Setup, Symptom};
use lockstep_core::member::repair::helper::Help;
use lockstep_core::member::repair::rejoin::{Applicant, Heard, Presence, Verdict};
use lockstep_core::sometimes;
use lockstep_core::wal::Wal;

use super::{POLL_US, Step, demand};
use crate::disk::{Loss, MemDisk};
use crate::facts::{Fact, RepairFact};
use crate::fault::change::peer_url;
use crate::machine::Place::{Awaited, Gone, Lost, Member, Wiped};
use crate::world::events::What;
use crate::world::process::{OPERATOR_US, put_out_fuse};
use crate::world::site::{Failure, Site};
use crate::world::{Simulation, guard, transport};

/// A power cut is planned for one in so many changes of the disk, within so many operations.
const CUT_EVERY: u64 = 3;
const CUT_WITHIN: u64 = 48;

pub(in crate::world) enum News {
    /// A pause has ended, or an answer has arrived.
    Input(Input),
    /// A request that was sent at this time may have arrived.
    Request(Action, u64),
    /// The transfer of a store ends, which the peer has begun in this term.
    Store { peer: u64, term: u64, body: Vec<u8> },
}

impl Simulation {
    /// What a process does before its boot. Returns whether it may boot now.
    pub(in crate::world) fn prepare_boot(&mut self, id: u64) -> bool {
        let (flags, files) = (self.site.repair_flags(), self.site.files_of(id));
        if !flags.auto_repair && !flags.auto_rejoin {
            return true;
        }
        let mut start = Start::examine(self.setup(id), Force::Off);
        let why = loop {
            match start.step() {
                life_cycle::Step::Tidy => match start.tidy() {
                    Ok(()) => {}
                    Err(error) => break error.to_string(),
                },
                // No disk is rolled back in these runs.
                life_cycle::Step::Compare { .. } => start.hear_ends(None, &[]),
                life_cycle::Step::Repair { part, symptom, reason } => {
                    self.begin_repair(id, part, symptom, &reason);
                    return false;
                }
                life_cycle::Step::Refuse(why) => break why,
                // A machine here always knows its IDs, so its boot would never report that it has none.
                _ if !flags.auto_rejoin || Wal::exists(&*files.wal_disk, WAL_DIR).unwrap_or(true) => return true,
                _ => return self.find_place(id),
            }
        };
        self.patient_ends(id, &why);
        false
    }

    /// Returns whether the member asks its peers for help.
    pub(in crate::world) fn repair_after(&mut self, id: u64, error: &boot::Error) -> bool {
        let mut start = Start::examine(self.setup(id), Force::Off);
        start.failed(error);
        let life_cycle::Step::Repair { part, symptom, reason } = start.step() else { return false };
        self.begin_repair(id, part, symptom, &reason);
        true
    }

    /// Returns whether the member may boot now.
    fn find_place(&mut self, id: u64) -> bool {
        if self.repairs.dismissed.remove(&id) && !self.site.was_wiped(id) {
            self.forget_member(id, "files put aside");
        }
        // A spare has been given its place.
        if id > self.site.knobs.members && !self.site.was_wiped(id) {
            return true;
        }
        let initial = (id <= self.site.knobs.members).then(|| self.site.local(id));
        let patient = self.setup(id).empty(initial, None);
        self.admit_patient(id, patient);
        false
    }

    fn begin_repair(&mut self, id: u64, part: Part, symptom: Symptom, reason: &str) {
        let setup = self.setup(id);
        self.site.say(&format!("{id:x} asks for a repair: {reason}"));
        let machine = &self.site.machines[&id];
        let (options, harm) = (machine.member.setup().boot_config(id).wal, machine.harm);
        self.site.tell(id, Fact::Repair(RepairFact::Begins { reason, is_harmed: harm.store || harm.log }));
        match setup.damaged(part, symptom, options) {
            Ok(patient) => {
                let keeps_log = patient.local().is_some();
                let store_suffices = !harm.log && setup.flags.auto_repair && setup.files.peers().is_some();
                self.site.note(demand(keeps_log || !store_suffices, id, "a sound log is given up"));
                self.site.needs_repair(id, if keeps_log { Part::Store } else { Part::Log });
                self.admit_patient(id, patient);
            }
            Err(error) => self.patient_ends(id, &error.to_string()),
        }
    }

    /// The flags of a new process.
    pub(super) fn setup(&mut self, id: u64) -> Setup {
        self.repairs.lives += 1;
        let site = &self.site;
        let named = |id: u64| (format!("m{id}"), vec![peer_url(site.machines[&id].home)]);
        let is_other = |other: &u64| *other != id && matches!(site.machines[other].place, Member | Wiped);
        let ((name, peer_urls), others) = (named(id), site.ids().into_iter().filter(is_other).map(named).collect());
        let (nonce, is_replica) = (self.repairs.lives, site.has_replica_flag(id));
        let applicant = Applicant { name, peer_urls, nonce, is_replica, ..Applicant::default() };
        Setup { flags: site.repair_flags(), files: site.files_of(id), applicant, others }
    }

    fn admit_patient(&mut self, id: u64, patient: BootRepair) {
        self.tell_patient(id, patient.presence().nonce, 0, News::Input(Input::Due));
        let machine = self.site.machine(id);
        (machine.patient, machine.paused_until_us) = (Some(patient), 0);
    }

    pub(super) fn tell_patient(&mut self, member: u64, life: u64, wait_us: u64, news: News) {
        self.site.after(wait_us, 0, 0, What::Repair(Step::Waiting { member, life, news }));
    }

    pub(super) fn patient_hears(&mut self, id: u64, life: u64, news: News) -> Result<(), Failure> {
        let machine = &self.site.machines[&id];
        if machine.patient.as_ref().is_none_or(|patient| patient.presence().nonce != life) {
            return Ok(());
        }
        let (input, term) = match news {
            news if machine.paused_until_us > self.site.now_us => {
                self.tell_patient(id, life, POLL_US, news);
                return Ok(());
            }
            News::Request(request, sent_us) => {
                if self.deliver_request(id, life, &request, sent_us).is_none() {
                    self.tell_patient(id, life, POLL_US, News::Request(request, sent_us));
                }
                return Ok(());
            }
            News::Store { peer, term, mut body } => {
                if !self.site.can_ask(id, peer) {
                    body.truncate(body.len() / 2);
                }
                self.plan_cut(id);
                (Input::Store(Box::new(Cursor::new(body))), term)
            }
            News::Input(input) => (input, 0),
        };
        let now = self.site.clock_of(id);
        let heard = if let Input::Heard(heard) = &input { heard.clone() } else { Vec::new() };
        // The component `patient` judges the pauses, and when a member that asks for a store gives up.
        let keeps_log = self.site.machines[&id].patient.as_ref().is_some_and(|patient| patient.local().is_some());
        let must_end = matches!(input, Input::Verdict(Verdict::Refused(_)));
        let may_end = must_end || keeps_log || !self.site.cluster.belongs(id);
        let action = self.site.machine(id).patient.as_mut().expect("just found").step(now, input);
        judge_survey(id, &heard, &action)?;
        match action {
            _ if self.site.machines[&id].member.disk().crashed() => self.patient_ends(id, "the power fails"),
            Action::End(Ok(outcome)) => return self.finish_repair(id, outcome, term),
            Action::End(Err(_)) if !may_end => return demand(false, id, "a member gives up on absent peers"),
            Action::End(Err(why)) => self.patient_ends(id, &why),
            Action::Pause { pause_ms, why } => {
                demand(!must_end, id, "a member waits although it was refused")?;
                put_out_fuse(&mut self.site, id);
                self.site.say(&format!("{id:x} waits for {pause_ms}ms: {why:?}"));
                // No run outlasts the longest pauses, so these end with the faults.
                let most_us = (self.site.knobs.safety_ms * 1_000).saturating_sub(self.site.now_us).max(4_000_000);
                self.tell_patient(id, life, most_us.min(pause_ms * 1_000), News::Input(Input::Due));
            }
            request => self.tell_patient(id, life, self.site.knobs.delay_us, News::Request(request, self.site.now_us)),
        }
        Ok(())
    }

    /// `None` if the request has to wait.
    fn deliver_request(&mut self, id: u64, life: u64, request: &Action, sent_us: u64) -> Option<()> {
        let reach = |url, help: Help| self.site.reach(id, url, sent_us, help.limit_ms());
        let taken = match request {
            Action::Listen(peers) => {
                let heard = peers.iter().map(|urls| self.site.listen(id, urls, sent_us)).collect::<Option<_>>()?;
                self.tell_patient(id, life, self.site.knobs.delay_us, News::Input(Input::Heard(heard)));
                Ok(())
            }
            Action::Fetch { url, question } => {
                reach(url, Help::Store)?.and_then(|peer| self.give_store(peer, id, life, question))
            }
            Action::Apply { url, applicant } => {
                reach(url, Help::Rejoin)?.and_then(|peer| self.apply_at(peer, id, applicant.clone()))
            }
            Action::Pause { .. } | Action::End(_) => unreachable!("no request"),
        };
        if let Err(declined) = taken {
            self.tell_patient(id, life, self.site.knobs.delay_us, News::Input(Input::Declined(declined)));
        }
        Some(())
    }

    /// `term` is that of the peer that has given its store.
    fn finish_repair(&mut self, id: u64, outcome: Outcome, term: u64) -> Result<(), Failure> {
        self.site.machine(id).patient = None;
        let (files, disk) = (self.site.files_of(id), self.site.machines[&id].member.disk().clone());
        let mut replaced = disk.files();
        let done = match outcome {
            Outcome::Bootstrap => return self.keep_id(id, true),
            Outcome::Enter { place, .. } if place.member_id == id => return self.keep_id(id, false),
            Outcome::Enter { place, .. } => return self.enter(id, place.member_id),
            Outcome::Fetched { index, .. } => {
                self.site.say(&format!("{id:x} has fetched the store of entry {index}"));
                self.site.tell(id, Fact::Repair(RepairFact::Fetched { term }));
                let machine = self.site.machine(id);
                replaced.retain(|path| path == STORE_PATH && machine.stored > 0);
                files.forget_damage().inspect(|()| machine.harm.store &= machine.damaged > 0)
            }
            Outcome::Postponed => {
                replaced.clear();
                Ok(())
            }
            Outcome::PutAside | Outcome::Discard => {
                self.site.say(&format!("{id:x} puts its files aside"));
                self.repairs.dismissed.insert(id);
                self.plan_cut(id);
                replaced.retain(|path| path == STORE_PATH || path.starts_with(WAL_DIR) && path.ends_with(".seg"));
                replaced.retain(|_| outcome == Outcome::PutAside || !disk.is_limited());
                if outcome == Outcome::PutAside { files.put_aside() } else { files.discard() }
            }
        };
        if let Err(error) = done {
            self.patient_ends(id, &error.to_string());
            return Ok(());
        }
        let is_kept = |path| disk.files().contains(&format!("damaged/{path}"));
        demand(replaced.iter().all(is_kept), id, "a damaged file is not kept")?;
        put_out_fuse(&mut self.site, id);
        self.start(id)
    }

    /// The member starts under the ID that it has always had.
    fn keep_id(&mut self, id: u64, founds: bool) -> Result<(), Failure> {
        if !self.site.was_wiped(id) {
            return self.boot_member(id);
        }
        self.site.tell(id, Fact::Repair(RepairFact::Returns { founds }));
        // It has never published its attributes: the limit that the fault model names.
        self.take_out(id);
        Ok(())
    }

    fn enter(&mut self, id: u64, new: u64) -> Result<(), Failure> {
        let stays_learner = !self.repairs.aspirants.contains(&new);
        if self.site.machines[&new].place != Awaited {
            self.site.tell(new, Fact::Repair(RepairFact::Returns { founds: false }));
            return Ok(());
        }
        sometimes!("member rejoined");
        self.site.say(&format!("{id:x} rejoins as {new:x}"));
        self.site.tell(id, Fact::Repair(RepairFact::Enters { id: new, stays_learner }));
        let (old, disk, home) = (self.site.machines[&id].member.disk(), MemDisk::new(), self.site.machines[&id].home);
        for path in old.files().iter().filter(|path| path.starts_with("member/")) {
            let is_old = [".seg", ".spare", "/db", "damage.json"].iter().any(|end| path.ends_with(end));
            demand(!is_old, id, "a new member inherits files")?;
            old.contents(path).and_then(|contents| disk.plant(path, &contents)).expect("a file of this disk");
        }
        self.retire(id, Lost, "rejoined");
        let has_replica_flag = self.site.has_replica_flag(id);
        let machine = self.site.machine(new);
        machine.member.has_replica_flag = has_replica_flag;
        (machine.place, machine.home) = (Member, home);
        machine.member.replace_disk(disk);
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

    /// A supervisor starts the process again, unless its member has been removed.
    fn patient_ends(&mut self, id: u64, reason: &str) {
        self.site.say(&format!("{id:x} is not repaired: {reason}"));
        let files = self.site.files_of(id);
        if !files.damage().is_some_and(|damage| damage.forbids_boot()) {
            let _ = files.forget_damage();
        }
        let machine = self.site.machine(id);
        machine.patient = None;
        if machine.member.disk().crashed() {
            sometimes!("power cut during a repair");
            let (loss, down_us) = machine.fuse.take().unwrap_or((Loss::Everything, OPERATOR_US));
            return self.crash(id, loss, down_us);
        }
        put_out_fuse(&mut self.site, id);
        if self.site.cluster.belongs(id) || self.site.was_wiped(id) {
            self.site.start_after(id, OPERATOR_US);
        } else {
            self.retire(id, Gone, "removed");
        }
    }
}

impl Site {
    /// What the machine `by` hears at the first of these URLs that answers. `None` while it waits.
    pub(super) fn listen(&self, by: u64, urls: &[String], sent_us: u64) -> Option<Heard> {
        for url in urls {
            let Ok(peer) = self.reach(by, url, sent_us, LISTEN_LIMIT_MS)? else { continue };
            if let Some(patient) = &self.machines[&peer].patient {
                return Some(Heard::Applicant(patient.presence()));
            }
            let history = self.machines[&peer].member.membership().map(|it| it.history()).unwrap_or_default();
            match guard::answer_of(self, peer, by) {
                Answer::Cluster { cluster_id, members } => {
                    return Some(Heard::Cluster { cluster_id, members, history });
                }
                Answer::NoMembers => return Some(Heard::Newcomer),
                Answer::Silent => {}
            }
        }
        Some(Heard::Silent)
    }
}

/// What an empty member may conclude from the answers of its peers, without a sponsor.
fn judge_survey(id: u64, heard: &[Heard], action: &Action) -> Result<(), Failure> {
    let listed = heard.iter().flat_map(|it| if let Heard::Cluster { members, .. } = it { &members[..] } else { &[] });
    let started = Vec::from_iter(listed.filter(|member| !member.client_urls.is_empty()));
    let may_know = |it: &Heard| matches!(it, Heard::Silent | Heard::Applicant(Presence { founds: None, .. }));
    match action {
        Action::End(Ok(Outcome::Bootstrap)) => demand(!heard.iter().any(may_know), id, "second cluster"),
        Action::End(Ok(_)) => demand(!heard.iter().any(may_know), id, "an empty member starts without all answers"),
        Action::Apply { applicant, .. } if started.iter().any(|member| member.id == id) => {
            sometimes!("judged: role after rejoining");
            // A peer that is behind lists the member under its former ID.
            let mut own = started.iter().filter(|member| member.peer_urls == applicant.peer_urls || member.id == id);
            let keeps_role = own.any(|it| (it.is_learner || applicant.is_replica) == applicant.stays_learner);
            demand(keeps_role, id, "rejoining changes a role")
        }
        _ => Ok(()),
    }
}
