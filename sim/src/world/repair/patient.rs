//! A member that cannot boot: carries out the actions of the core's [`BootRepair`].
//!
//! Its changes of the disk take no time, so faults would seldom hit them. A power cut is drawn before each one.

use std::io::Cursor;

use lockstep_core::member::boot::{STORE_PATH, WAL_DIR};
use lockstep_core::member::life_cycle::evidence::Log;
use lockstep_core::member::life_cycle::{Seat, Start};
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::repair::boot_repair::{Action, Delay, Input, LISTEN_LIMIT_MS, Outcome};
use lockstep_core::member::repair::helper::Help;
use lockstep_core::member::repair::rejoin::{Admission, Applicant, Heard, Presence, Verdict};
use lockstep_core::sometimes;

use super::POLL_US;
use crate::disk::{Loss, MemDisk};
use crate::facts::{Fact, RepairFact};
use crate::fault::change::peer_url;
use crate::machine::Patient;
use crate::machine::Place::{Awaited, Lost, Member};
use crate::world::events::{News, RepairStep};
use crate::world::fleet::deeds::Deed;
use crate::world::process::{OPERATOR_US, put_out_fuse};
use crate::world::site::demand;
use crate::world::site::{Failure, Site};
use crate::world::{Simulation, transport};

/// A power cut is planned for one in so many changes of the disk, within so many operations.
const CUT_EVERY: u64 = 3;
const CUT_WITHIN: u64 = 48;

impl Simulation {
    fn patient_hears(&mut self, id: u64, life: u64, news: News) -> Result<(), Failure> {
        let machine = &self.site.machines[&id];
        if machine.patient.as_ref().is_none_or(|patient| patient.repair.presence().nonce != life) {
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
        if matches!(input, Input::Due) {
            self.site.ask_replicas(id);
        }
        let (now, is_operated) = (self.site.clock_of(id), self.site.is_operated());
        let has_other_reason = is_operated || !self.site.cluster.belongs(id);
        let Patient { start, repair } = self.site.machine(id).patient.as_deref_mut().expect("just found");
        // The owner of an empty log has forgotten nothing. With an operator, answers may be of another cluster.
        let is_judged = !is_operated && start.evidence().log != Log::Present;
        let heard = if let (Input::Heard(heard), true) = (&input, is_judged) { heard.clone() } else { Vec::new() };
        // The component `patient` judges the pauses, and when a member that asks for a store gives up.
        let must_end = matches!(input, Input::Verdict(Verdict::Refused(_)));
        let may_end = must_end || repair.local().is_some() || has_other_reason;
        let action = repair.step(now, input);
        judge_survey(id, &heard, &action)?;
        match action {
            _ if self.site.machines[&id].member.disk().crashed() => self.patient_ends(id, None, "the power fails")?,
            Action::End(Err(_)) if !may_end => return demand(false, id, "a member gives up on absent peers"),
            Action::End(outcome) => {
                let start = self.site.machine(id).patient.take().expect("just found").start;
                match outcome {
                    Ok(outcome) => self.finish_repair(id, start, outcome, term)?,
                    Err(why) => self.patient_ends(id, Some(start), &why)?,
                }
            }
            Action::Pause { pause_ms, why } => {
                demand(!must_end, id, "a member waits although it was refused")?;
                put_out_fuse(&mut self.site, id);
                if let Delay::Peers(reason) | Delay::Transfer { reason, .. } = why {
                    self.site.report(id, &format!("waits: {reason}"));
                }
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
        let reach = |url, help: Help| self.site.taker(id, url, sent_us, help.limit_ms());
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
                let machine = &self.site.machines[&id];
                let taken_bytes = || machine.member.disk().used() + self.site.knobs.segment_bytes;
                let free_bytes = machine.flags.capacity_bytes.map(|bytes| bytes.saturating_sub(taken_bytes()));
                let applicant = Applicant { free_bytes, ..applicant.clone() };
                reach(url, Help::Rejoin)?.and_then(|peer| self.apply_at(peer, id, applicant))
            }
            Action::Pause { .. } | Action::End(_) => unreachable!("no request"),
        };
        if let Err(declined) = taken {
            self.tell_patient(id, life, self.site.knobs.delay_us, News::Input(Input::Declined(declined)));
        }
        Some(())
    }

    /// `term` is that of the peer that has given its store.
    fn finish_repair(&mut self, id: u64, mut start: Start, outcome: Outcome, term: u64) -> Result<(), Failure> {
        let (files, disk) = (self.site.files_of(id), self.site.machines[&id].member.disk().clone());
        let mut replaced = disk.files();
        let done = match outcome {
            Outcome::Bootstrap => return self.keep_id(id, None, true),
            Outcome::Enter { is_initial: true, .. } => return self.keep_id(id, None, false),
            Outcome::Enter { place: Admission { member_id, cluster_id, members }, .. } => {
                let seat = Seat::listed(Local { member_id, cluster_id }, members);
                let stays = member_id == id || self.site.is_operated();
                return if stays { self.keep_id(id, Some(seat), false) } else { self.enter(id, seat) };
            }
            Outcome::Fetched { index, .. } => {
                self.site.say(&format!("{id:x} has fetched the store of entry {index}"));
                self.site.tell(id, Fact::Repair(RepairFact::Fetched { term }));
                self.observe(id, Deed::HasFetched);
                let machine = self.site.machine(id);
                replaced.retain(|path| path == STORE_PATH && machine.stored > 0);
                start.end_repair().inspect(|()| machine.harm.store &= machine.damaged > 0 || machine.is_operated)
            }
            Outcome::Postponed => {
                replaced.clear();
                Ok(())
            }
            Outcome::PutAside | Outcome::Discard => {
                let keeps = outcome == Outcome::PutAside;
                self.site.say(&format!("{id:x} {}", if keeps { "puts its files aside" } else { "deletes its files" }));
                self.observe(id, Deed::GivesUp { keeps });
                self.repairs.dismissed.extend((!self.site.is_operated()).then_some(id));
                self.plan_cut(id);
                replaced.retain(|path| path == STORE_PATH || path.starts_with(WAL_DIR) && path.ends_with(".seg"));
                replaced.retain(|_| keeps || !disk.is_limited());
                if keeps { files.put_aside() } else { files.discard() }
            }
        };
        let ended = start.end_repair();
        if let Err(error) = done.and(ended) {
            return self.patient_ends(id, None, &error.to_string());
        }
        let is_kept = |path| disk.files().contains(&format!("damaged/{path}"));
        demand(replaced.iter().all(is_kept), id, "a damaged file is not kept")?;
        put_out_fuse(&mut self.site, id);
        // A copy from the middle of the repair would ask for another repair, and not start.
        disk.take_image();
        self.start(id)
    }

    /// The member starts on its own machine; without a seat, as an initial one.
    fn keep_id(&mut self, id: u64, seat: Option<Seat>, founds: bool) -> Result<(), Failure> {
        if !self.site.was_wiped(id) {
            return if let Some(seat) = seat { self.join(id, seat) } else { self.bootstrap(id, &[]) };
        }
        self.site.tell(id, Fact::Repair(RepairFact::Returns { founds }));
        // It has never published its attributes: the limit that the fault model names.
        self.take_out(id);
        Ok(())
    }

    /// The member moves to the machine whose number is its new ID.
    fn enter(&mut self, id: u64, seat: Seat) -> Result<(), Failure> {
        let new = seat.local.member_id;
        let stays_learner = !self.repairs.aspirants.contains(&new);
        if self.site.machines[&new].place != Awaited {
            self.site.tell(new, Fact::Repair(RepairFact::Returns { founds: false }));
            return Ok(());
        }
        sometimes!("member rejoined");
        self.site.say(&format!("{id:x} rejoins as {new:x}"));
        self.site.tell(id, Fact::Repair(RepairFact::Enters { id: new, stays_learner }));
        let (old, disk, home) = (self.site.machines[&id].member.disk(), MemDisk::new(), self.site.machines[&id].home);
        // A server would put an empty log aside at its next boot.
        for path in old.files().iter().filter(|path| path.starts_with("member/") && self.site.machines[&id].has_entries)
        {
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
        self.join(new, seat)
    }

    fn plan_cut(&mut self, id: u64) {
        let drawn = transport::duration_us(&mut self.site, CUT_EVERY * CUT_WITHIN);
        if (1..=CUT_WITHIN).contains(&drawn) {
            let machine = self.site.machine(id);
            machine.fuse = Some((Loss::ALL[drawn as usize % Loss::ALL.len()], OPERATOR_US));
            machine.member.disk().crash_after(drawn - 1);
        }
    }

    pub(in crate::world) fn repair_step(&mut self, step: RepairStep) -> Result<(), Failure> {
        match step {
            // The cluster becomes quiet before the end of the run.
            _ if self.site.keepers_rest() => {}
            RepairStep::Waiting { member, life, news } => self.patient_hears(member, life, news)?,
            RepairStep::Heard { sponsor, request, is_ok } => self.judge_applicant(sponsor, request, is_ok),
            RepairStep::Examine(member) => self.site.watch_healing(member),
        }
        Ok(())
    }
}

impl Site {
    /// What the machine `by` hears at the first of these URLs that answers. `None` while it waits.
    fn listen(&self, by: u64, urls: &[String], sent_us: u64) -> Option<Heard> {
        for url in urls {
            let heard = self.taker(by, url, sent_us, LISTEN_LIMIT_MS)?.map_or(Heard::Silent, |_| self.hear(by, url));
            if heard != Heard::Silent {
                return Some(heard);
            }
        }
        Some(Heard::Silent)
    }

    /// An operator names the replicas in `--replica-peer-urls` of the initial machines.
    fn ask_replicas(&mut self, id: u64) {
        let is_named = |other: &u64| *other != id && id <= self.knobs.members && self.has_replica_flag(*other);
        let urls = Vec::from_iter(self.ids().into_iter().filter(|it| self.is_operated() && is_named(it)).map(peer_url));
        let heard = Vec::from_iter(urls.iter().map(|url| self.hear(id, url)));
        if let Some(patient) = self.machine(id).patient.as_mut().filter(|patient| patient.repair.may_bootstrap()) {
            patient.repair.hear_replicas(&urls, &heard);
        }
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
