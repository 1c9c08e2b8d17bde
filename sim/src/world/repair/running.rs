//! What a running member does for its repair: the counterpart of the server's `jobs/mend.rs`.

use lockstep_core::member::repair::Part;
use lockstep_core::member::repair::files::{Damage, Peers};
use lockstep_core::member::repair::rows::{Answer, Mender, Question, Step, may_restart};
use lockstep_core::mvcc::read::Revision;
use lockstep_core::mvcc::{LostRows, View};
use lockstep_core::sometimes;

use super::PAUSE_US;
use crate::facts::{Fact, RepairFact};
use crate::fault::change::{self, Change};
use crate::world::World;
use crate::world::events::What;

#[derive(Default)]
pub(super) struct Keeper {
    mender: Mender,
    noted: Option<Peers>,
    /// The peer that was last asked for rows.
    asked: u64,
}

pub(in crate::world) enum Chore {
    Due,
    Rows(Box<(LostRows, Answer)>),
}

impl World {
    pub(in crate::world) fn start_chores(&mut self, id: u64) {
        let flags = self.site.repair_flags();
        if flags.auto_repair || flags.auto_rejoin {
            self.repairs.keepers.insert(id, Keeper::default());
            self.next_chore(id, 1, Chore::Due);
        }
    }

    pub(in crate::world) fn do_chore(&mut self, id: u64, chore: Chore) {
        if let Chore::Rows(answered) = chore {
            let (mut lost, answer) = *answered;
            let rows = answer.mend(&mut lost);
            sometimes!(rows > 0, "rows fetched");
            self.site.say(&format!("{id:x} has fetched {rows} rows"));
            return self.next_chore(id, if rows > 0 { 1 } else { PAUSE_US }, Chore::Due);
        }
        if self.site.keepers_rest() {
            return;
        }
        self.note_peers(id);
        self.seek_promotion(id);
        let (wait_us, chore) = self.mend(id);
        self.next_chore(id, wait_us, chore);
    }

    /// A process is about to end for this reason. Returns whether the next one repairs the cause.
    pub(in crate::world) fn note_damage(&mut self, id: u64, part: Option<Part>, reason: &str) -> bool {
        let (flags, files) = (self.site.repair_flags(), self.site.files_of(id));
        let has_peers = || files.peers().is_some_and(|noted| !noted.peer_urls.is_empty());
        let Some(part) = part.filter(|part| flags.cover(*part) && has_peers()) else { return false };
        // The note may be in place although its last sync has failed.
        let _ = files.set_damage(&Damage { part, reason: reason.to_owned() });
        let is_noted = files.damage().is_some();
        if is_noted {
            self.site.needs_repair(id, part);
        }
        is_noted
    }

    fn next_chore(&mut self, id: u64, wait_us: u64, chore: Chore) {
        self.site.after(wait_us, id, self.site.boot_of(id), What::Chore(chore));
    }

    fn keeper(&mut self, id: u64) -> &mut Keeper {
        self.repairs.keepers.get_mut(&id).expect("the member has booted")
    }

    fn note_peers(&mut self, id: u64) {
        let membership = self.site.machines[&id].member.membership().filter(|it| it.member(id).is_some());
        let peers = membership.map(|membership| Peers::of(id, self.site.local(id).cluster_id, membership));
        if let Some(peers) = peers.filter(|peers| self.repairs.keepers[&id].noted.as_ref() != Some(peers)) {
            self.keeper(id).noted = self.site.files_of(id).set_peers(&peers).ok().map(|()| peers);
        }
    }

    /// A member that has applied its own attributes has caught up. The fault budget does not see this change coming,
    /// so a member with a faulty disk waits.
    fn seek_promotion(&mut self, id: u64) {
        let machine = &self.site.machines[&id];
        let own = machine.member.membership().and_then(|membership| membership.member(id));
        let is_due = own.is_some_and(|own| own.is_learner && own.is_started()) && !machine.has_damage();
        let leader = machine.member.status().map_or(0, |status| status.leader);
        if is_due && self.repairs.aspirants.contains(&id) && self.site.can_ask(id, leader) {
            self.change_membership(leader, Change { what: change::What::Promote, member: id });
        }
    }

    /// Returns the next chore, and the time until then.
    fn mend(&mut self, id: u64) -> (u64, Chore) {
        let (rest, now) = ((PAUSE_US, Chore::Due), self.site.clock_of(id));
        let Some(view) = self.site.machines[&id].member.view() else { return rest };
        // This stands for the server's scrub, which finds nothing on a sound disk.
        if self.site.machines[&id].has_damage() {
            scrub(&view);
        }
        if view.known_damage() == 0 && !view.is_mended() {
            self.keeper(id).mender.file_is_sound();
            self.has_healed(id);
            return rest;
        }
        if !self.site.repair_flags().auto_repair || self.keeper(id).noted.is_none() {
            return rest;
        }
        self.site.needs_repair(id, Part::Store);
        match self.keeper(id).mender.next(now, &view) {
            Step::Continue => return (self.site.knobs.stage_us + 1, Chore::Due),
            Step::Fetch(mut lost) => {
                lost.accept(Vec::new());
                let peer = self.site.next_peer(id, self.repairs.keepers[&id].asked);
                self.keeper(id).asked = peer.unwrap_or(id);
                if let Some(answer) = peer.and_then(|peer| self.ask_for_rows(id, peer, &Question::of(&lost))) {
                    return (2 * self.site.knobs.delay_us, Chore::Rows(Box::new((lost, answer))));
                }
            }
            Step::Rewrite if !self.site.machines[&id].member.queues().defragments => {
                self.site.say(&format!("{id:x} rewrites its store"));
                self.site.machine(id).member.defragment();
            }
            Step::Replace => self.restart_for_store(id),
            Step::Rewrite | Step::Rest => {}
        }
        rest
    }

    fn ask_for_rows(&self, id: u64, peer: u64, question: &Question) -> Option<Answer> {
        let member = &self.site.machines[&peer].member;
        member.membership()?.member(id).filter(|_| self.site.can_ask(id, peer))?;
        Some(question.answer(&*member.view()?))
    }

    fn restart_for_store(&mut self, id: u64) {
        let is_sound = |peer: &u64| self.ask_for_rows(id, *peer, &Question::default()).is_some_and(|it| it.is_sound);
        let sound = Vec::from_iter(self.site.ids().into_iter().filter(|peer| *peer != id).filter(is_sound));
        let member = &self.site.machines[&id].member;
        let leads = member.status().is_some_and(|status| status.leader == id);
        let may = !leads && member.membership().is_some_and(|membership| may_restart(membership, &sound));
        if may && self.note_damage(id, Some(Part::Store), "copies of rows cannot replace what is damaged") {
            self.stop(id, 0);
        }
    }

    /// Flipped bits that are left are in unused space, or behind a cache. The process may have met them before.
    fn has_healed(&mut self, id: u64) {
        let machine = self.site.machine(id);
        if machine.needs.take().is_some() {
            for (path, offset, mask) in machine.neglected.drain(..) {
                machine.member.disk().repair_bits(&path, offset, mask);
            }
            machine.excuse();
            self.site.say(&format!("{id:x} is sound again"));
            self.site.tell(id, Fact::Repair(RepairFact::Sound));
        }
    }
}

fn scrub(view: &View) {
    let mut from = Some(Revision::default());
    while let Some(revision) = from {
        from = view.verify(revision, usize::MAX).next;
    }
}
