//! What a running member does for its repair: carries out the actions of the core's [`Rounds`].

use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::life_cycle::force::spends_flag;
use lockstep_core::member::life_cycle::{Ending, record_stop};
use lockstep_core::member::membership::reconfigure;
use lockstep_core::member::repair::files::Peers;
use lockstep_core::member::repair::helper::{Help, Helper};
use lockstep_core::member::repair::rejoin::{PROMOTION_PAUSE_MS, is_to_be_promoted};
use lockstep_core::member::repair::rounds::{Action, Cluster, Outcome, Rounds};
use lockstep_core::member::repair::{Cause, Part};
use lockstep_core::mvcc::read::Revision;
use lockstep_core::mvcc::{Unmendable, View};
use lockstep_core::sometimes;

use super::{Keeper, POLL_US, Repairs};
use crate::facts::{Fact, RepairFact};
use crate::fault::change::{self, Change, peer_url};
use crate::world::Simulation;
use crate::world::events::{Chore, What};
use crate::world::fleet::deeds::Deed;
use crate::world::site::Site;
use crate::world::site::demand;

const UNASKED: &str = "the rows of a connected peer are not fetched";

impl Simulation {
    pub(in crate::world) fn start_chores(&mut self, id: u64) {
        let flags = self.site.repair_flags();
        self.repairs.helpers.insert(id, Helper::new(self.site.id_at(id), flags));
        self.repairs.keepers.insert(id, Keeper { rounds: Rounds::new(true), ..Keeper::default() });
        if flags.auto_repair || flags.auto_rejoin || self.site.is_operated() {
            self.next_chore(id, 1, Chore::Upkeep);
        }
        if flags.auto_repair {
            self.next_chore(id, 2, Chore::Round);
        }
    }

    pub(in crate::world) fn do_chore(&mut self, id: u64, chore: Chore) {
        let Some(view) = self.site.machines[&id].member.view().filter(|_| !self.site.keepers_rest()) else { return };
        match chore {
            Chore::Upkeep => {
                self.keep_notes(id);
                self.seek_promotion(id);
                self.inspect_store(id, &view);
                if !self.site.is_operated() {
                    self.judge_handover(id, &view);
                }
                self.next_chore(id, PROMOTION_PAUSE_MS * 1_000, Chore::Upkeep);
            }
            Chore::Round => {
                let (site, keeper) = (&self.site, self.repairs.keepers.get_mut(&id).expect("the member has booted"));
                let action = keeper.rounds.begin(site.clock_of(id), cluster(site, id), &site.connected(id), &view);
                let waits = matches!(action, Action::End { outcome: Outcome::Waiting, .. });
                let lost = (waits || matches!(action, Action::Ask { .. })).then(|| view.lost_rows());
                keeper.intact = matches!(lost, Some(Err(Unmendable::NeedsStore))).then(Vec::new);
                keeper.wanted = lost.iter().flatten().flat_map(|lost| lost.wanted()).collect();
                let before = std::mem::replace(&mut keeper.connected, site.connected(id));
                let peers = cluster(site, id).membership.members().map(|peer| peer.id);
                keeper.unasked = peers.filter(|peer| keeper.connected.contains(peer)).collect();
                let has_new_peer = keeper.unasked.iter().any(|peer| !before.contains(peer));
                self.site.note(demand(!waits || keeper.wanted.is_empty() || !has_new_peer, id, UNASKED));
                self.mend(id, action);
            }
            Chore::Ask(peer, question, sent_us) => {
                let Some(reached) = self.site.taker(id, &peer.peer_urls[0], sent_us, Help::Rows.limit_ms()) else {
                    return self.next_chore(id, POLL_US, Chore::Ask(peer, question, sent_us));
                };
                let theirs = reached.as_ref().ok().and_then(|at| self.site.machines[at].member.view());
                let intact = theirs.as_ref().filter(|it| it.known_damage() == 0).map(|_| peer.id);
                let is_reliable = self.site.knobs.flaky_every == 0
                    && reached.as_ref().is_ok_and(|at| self.site.machines[at].damaged == 0);
                let answer = reached.and_then(|at| self.give_rows(at, id, &question)).map_err(|why| why.to_string());
                let keeper = self.repairs.keepers.get_mut(&id).expect("the member has booted");
                keeper.intact.iter_mut().for_each(|ids| ids.extend(intact));
                let theirs = theirs.filter(|_| is_reliable && answer.is_ok());
                let has_row = theirs.is_some_and(|it| !it.rows_at(keeper.wanted.clone(), 1).is_empty());
                keeper.unasked.retain(|other| *other != peer.id || has_row);
                let (rows, action) = keeper.rounds.answered(cluster(&self.site, id), answer);
                self.site.say(&format!("{id:x} has fetched {rows} rows from {:x}", self.site.home_of(peer.id)));
                self.mend(id, action);
            }
        }
    }

    /// A process is about to end. Returns whether the next one repairs the cause.
    pub(in crate::world) fn note_damage(&mut self, id: u64, cause: Cause, reason: &str) -> bool {
        let files = self.site.files_of(id);
        let is_noted =
            record_stop(self.site.repair_flags(), &files, cause, reason).is_ok_and(|it| it == Ending::Restart);
        let Some(damage) = cause.damage(reason) else { return false };
        // The note may be in place although its last sync has failed.
        if is_noted || files.damage().is_some() {
            self.site.needs_repair(id, damage.part);
        }
        is_noted
    }

    fn next_chore(&mut self, id: u64, wait_us: u64, chore: Chore) {
        self.site.after(wait_us, id, self.site.boot_of(id), What::Chore(chore));
    }

    fn keeper(&mut self, id: u64) -> &mut Keeper {
        self.repairs.keepers.get_mut(&id).expect("the member has booted")
    }

    /// After each change of the members, and again if that has failed.
    pub(in crate::world) fn keep_notes(&mut self, id: u64) -> Option<()> {
        let (site, flags) = (&self.site, self.site.repair_flags());
        let running = site.running(id).filter(|_| site.has_guards || flags.auto_repair)?;
        let (local, membership) = (running.local, running.membership());
        membership.member(local.member_id)?;
        let is_spent = running.has_force_flag && spends_flag(local.member_id, membership);
        let partner = &mut self.repairs.keepers.get_mut(&id)?.partner;
        let is_connected = |peer| running.streams.contains_key(&peer);
        let peers = Peers {
            has_force_flag: Some(is_spent),
            has_outlived_partner: is_spent && partner.has_outlived(local.member_id, membership, is_connected),
            advertised: vec![peer_url(site.machines[&id].home)],
            ..Peers::of(local.member_id, local.cluster_id, membership)
        };
        let notes =
            Some((membership.history(), peers)).filter(|it| self.repairs.keepers[&id].noted.as_ref() != Some(it))?;
        let files = site.files_of(id);
        let written = files.set_history(notes.0).and_then(|()| files.set_peers(&notes.1));
        self.keeper(id).noted = written.ok().map(|()| notes);
        Some(())
    }

    /// The fault budget does not see this change coming, so a member with a faulty disk waits.
    fn seek_promotion(&mut self, id: u64) -> Option<()> {
        let running = self.site.running(id).filter(|running| running.is_published)?;
        let own = running.membership().member(running.local.member_id)?;
        sometimes!(running.is_replica() && self.site.is_operated(), "judged: fleet's replica stays a learner");
        let Repairs { keepers, aspirants, .. } = &mut self.repairs;
        let has_rejoined = || match self.site.is_operated() {
            true => is_to_be_promoted(running.local.cluster_id, own),
            false => aspirants.contains(&own.id),
        };
        let member =
            (*keepers.get_mut(&id)?.aspires.get_or_insert_with(has_rejoined) && own.is_learner).then_some(own.id)?;
        self.observe(id, Deed::SeeksPromotion);
        let leader = self.site.promoter(id).filter(|_| !self.site.machines[&id].has_damage())?;
        if self.site.is_operated() {
            self.site.propose(leader, &reconfigure::Change::Promote { id: member, is_ready: true }, false).ok()?;
        } else {
            self.change_membership(leader, Change { what: change::What::Promote, member });
        }
        Some(())
    }

    fn mend(&mut self, id: u64, action: Action) {
        let (outcome, pause_ms) = match action {
            Action::Ask { peer, question } => {
                let ask = Chore::Ask(Box::new(peer), question, self.site.now_us);
                return self.next_chore(id, 2 * self.site.knobs.delay_us, ask);
            }
            Action::End { outcome, pause_ms } => (outcome, pause_ms),
        };
        self.next_chore(id, pause_ms * 1_000 + self.site.knobs.stage_us + 1, Chore::Round);
        match outcome {
            Outcome::Rewrite if !self.site.machines[&id].member.queues().defragments => {
                self.site.say(&format!("{id:x} rewrites its store"));
                self.site.machine(id).member.defragment();
            }
            Outcome::NoRows(_) => self.site.note(demand(self.repairs.keepers[&id].unasked.is_empty(), id, UNASKED)),
            Outcome::Restart(reason) => {
                sometimes!("judged: restart for a store");
                let intact = self.keeper(id).intact.take();
                self.site.note(demand(intact.is_some(), id, "a store is fetched where rows suffice"));
                let Cluster { member_id, leader, membership } = cluster(&self.site, id);
                let others =
                    membership.voters().filter(|voter| intact.iter().any(|ids| ids.contains(&voter.id))).count();
                let is_dispensable = leader != member_id && 2 * others > membership.voters().count();
                self.site.note(demand(is_dispensable, id, "a member restarts that the cluster needs"));
                if self.note_damage(id, Cause::DamagedStore, reason) {
                    self.stop(id, 0);
                }
            }
            _ => {}
        }
    }

    fn judge_handover(&mut self, id: u64, view: &View) {
        let (site, keeper) = (&self.site, self.repairs.keepers.get_mut(&id).expect("the member has booted"));
        let (health, voters) = (&site.monitor.shown, site.machines[&id].member.voters());
        let is_fit = |peer: &u64| *peer == id || !health.members.contains_key(peer);
        let is_calm = health.links.is_empty() && voters.len() > 1 && voters.iter().all(is_fit) && !site.is_slow(id);
        let is_calm = is_calm && site.knobs.worst_hop_us() < 500 * site.knobs.heartbeat_ms;
        let is_due = view.known_damage() > 0 && cluster(site, id).leader == id;
        sometimes!(is_due && is_calm, "judged: damaged leader hands over");
        keeper.led_ms =
            if is_due { keeper.led_ms.filter(|_| is_calm).map(|ms| ms + PROMOTION_PAUSE_MS) } else { Some(0) };
        let is_in_time = keeper.led_ms <= Some(site.knobs.election_ms + PROMOTION_PAUSE_MS);
        self.site.note(demand(is_in_time, id, "a damaged leader stays"));
    }

    /// Notices when the member begins to need a repair, and when it has healed.
    fn inspect_store(&mut self, id: u64, view: &View) {
        let machine = self.site.machine(id);
        // This stands for the server's scrub, which finds nothing on a sound disk.
        if machine.has_damage() {
            std::iter::successors(Some(Revision::default()), |from| view.verify(*from, usize::MAX).next).for_each(drop);
        }
        if view.known_damage() > 0 || view.is_mended() {
            if self.site.repair_flags().auto_repair && self.keeper(id).noted.is_some() {
                self.site.needs_repair(id, Part::Store);
            }
        } else if machine.needs.take().is_some() {
            // Flipped bits that are left are in unused space, or behind a cache.
            for (path, offset, mask) in machine.neglected.drain(..) {
                // The process has the checksums of what it has read, so it would take the change for damage.
                if path == STORE_PATH && machine.boot > machine.neglected_in {
                    machine.harmless.push((path, offset, mask));
                } else {
                    machine.member.disk().repair_bits(&path, offset, mask);
                }
            }
            if machine.harm.store || machine.harm.log {
                machine.excuse();
            }
            self.site.say(&format!("{id:x} is sound again"));
            self.site.tell(id, Fact::Repair(RepairFact::Sound));
            self.observe(id, Deed::IsSound);
        }
    }
}

fn cluster(site: &Site, at: u64) -> Cluster<'_> {
    let member = &site.machines[&at].member;
    let (status, membership) = member.status().zip(member.membership()).expect("it runs");
    Cluster { member_id: member.id(), leader: status.leader, membership }
}
