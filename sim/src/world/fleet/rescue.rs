//! `cluster recover` and `salvage --backup`, without an archive. The core decides, and this module asks and orders.

use std::error::Error;
use std::sync::Arc;

use lockstep_core::member::boot::{STORE_PATH, restored_at};
use lockstep_core::member::life_cycle::recovery::{Answer, Facts, Page, Prober, Survey};
use lockstep_core::member::membership::Membership;
use lockstep_core::member::remains::Remains;
use lockstep_core::member::repair::boot_repair::Waiting;
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::salvage::{Accepted, Report};
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::disk::Disk;
use lockstep_core::sometimes;

use super::Scene;
use super::ledger::writes_in;
use crate::world::salvage;
use crate::world::state::naming::{home, number_in};

impl Scene<'_> {
    /// `cluster recover --dry-run` at a member without a leader, if all that run are alike in that and in their list.
    /// It must be refused if and only if a majority of the voters runs.
    pub(super) fn audit_recovery(&mut self, at: u64) -> Option<()> {
        let (own, past) = (self.running(at)?, &self.hosts[&at].volume.truth.past);
        let mut running = 0;
        for member in own.membership().members() {
            let host = &self.hosts[&home(member)];
            if self.answers(home(member)) {
                let peer = self.running(home(member)).filter(|it| it.status().leader == 0)?;
                let is_alike = peer.local.member_id == member.id && peer.membership().is_stored_as(own.membership());
                (is_alike && host.volume.truth.past == *past && !member.client_urls.is_empty()).then_some(())?;
                running += usize::from(!member.is_learner);
            }
        }
        own.membership().member(own.local.member_id).filter(|it| home(it) == at)?;
        sometimes!("judged: fleet's quorum is surveyed");
        let has_quorum = 2 * running > own.membership().voters().count();
        let (place, story) = match Survey::take(self, &[format!("http://m{at}:2379")], &[], true) {
            Ok(_) if has_quorum => ("a recovery overrules a majority", "may be recovered".to_owned()),
            Err(why) if !has_quorum => ("a recovery is refused without a cause", format!("is told: {why}")),
            _ => return None,
        };
        self.judge(at, |ledger, _| ledger.object(place, &story));
        Some(())
    }

    /// Salvages the idle volume of `at` with the snapshot of `from`. If the volume has no damage, its store counts as
    /// destroyed. The result becomes the snapshot of `at`, unless the command reports a loss or a doubt.
    pub(super) fn salvage(&mut self, at: u64, from: u64) -> Result<(), Box<dyn Error>> {
        let (host, (file, saved)) =
            (&self.hosts[&at], self.operator.backups.get(&from).ok_or("there is no such snapshot")?);
        let copy = Arc::new(host.volume.disk.fork());
        if !host.volume.truth.is_damaged() && !host.volume.truth.lacks_values {
            copy.remove(STORE_PATH)?;
        }
        let (files, mut report) =
            (Files { disk: copy.clone(), wal_disk: copy, ..self.site.files_of(at) }, Report::default());
        let damaged = salvage::read(&files, &mut report)?;
        let accepted = Accepted { allow_auth_off: true, bump_revision: None };
        let state = match salvage::rebuild(&damaged, Some(file), accepted, &mut report) {
            Ok(state) if report.is_complete() => state,
            other => {
                let (log, saved) = (&damaged.log, saved.clone());
                // The first record of a restored log names the entry after which it begins.
                if log.snapshot.1 == restored_at(1).term && log.reach(log.snapshot.0) == log.last_index && !log.is_cut {
                    self.judge(at, |ledger, truth| ledger.doubts(truth, saved));
                }
                return Err(other.err().map_or("the salvage reports a loss or a doubt".into(), Into::into));
            }
        };
        let (view, salvaged) = (state.replay.applier.view(), writes_in(&state.replay.applier.view()));
        self.say(at, format_args!("is salvaged with {} writes", salvaged.len()));
        self.judge(at, |ledger, truth| ledger.salvages(truth, &salvaged));
        Ok(self.save(at, view)?)
    }

    /// Whether the client port of this machine answers.
    pub(super) fn answers(&self, at: u64) -> bool {
        let machine = &self.site.machines[&at];
        (machine.member.is_up() || machine.patient.is_some()) && machine.paused_until_us <= self.site.now_us
    }

    /// As `/lockstep/recovery` answers.
    fn page(&self, url: &str) -> Answer {
        let at = number_in(url);
        let (machine, files) = (&self.site.machines[&at], self.site.files_of(at));
        let page = |member_id: u64, cluster_id: u64, membership: &Membership| Page {
            facts: Facts { history: files.history().map(|history| history.to_string()), ..Facts::default() },
            url: url.to_owned(),
            ..Page::of(cluster_id, member_id).with_members(membership)
        };
        match (self.running(at).filter(|_| self.answers(at)), machine.patient.as_ref().filter(|_| self.answers(at))) {
            (None, None) => Answer::Closed("connection refused".to_owned()),
            (None, Some(patient)) => {
                let Remains { member_id, cluster_id, last_term, last_index, revision, membership, .. } =
                    Remains::read(&files, |_| true);
                let waiting = Some(Waiting {
                    kind: patient.repair.kind(),
                    reason: machine.trouble.clone(),
                    ..Waiting::default()
                });
                Answer::Waiting(Page {
                    last_term,
                    last_index,
                    revision,
                    waiting,
                    ..page(member_id, cluster_id, &membership)
                })
            }
            (Some(it), _) => {
                let Remains { last_term, last_index, .. } = Remains::read(&files, |_| true);
                // A learner remembers its dead leader.
                let is_voter = it.membership().voters().any(|voter| voter.id == it.local.member_id);
                let has_leader = it.status().leader != 0 && (is_voter || self.leader_of(at).is_some());
                let page = page(it.local.member_id, it.local.cluster_id, it.membership());
                Answer::Page(Page { last_term, last_index, revision: it.view().rev(), has_leader, ..page })
            }
        }
    }
}

impl Prober for Scene<'_> {
    fn ask(&self, urls: &[String]) -> Vec<Answer> {
        urls.iter().map(|url| self.page(url)).collect()
    }

    fn ask_quickly(&self, urls: &[String], replicas: &[String]) -> (Vec<Answer>, Vec<Option<bool>>) {
        (self.ask(urls), vec![None; replicas.len()])
    }

    fn is_same(&self, one: &str, other: &str) -> bool {
        one == other
    }

    fn is_linked(&self, urls: &[String], id: &str) -> bool {
        let mut peers = urls.iter().flat_map(|url| self.site.connected_ms(number_in(url)).into_keys());
        peers.any(|peer| format!("{peer:x}") == id)
    }
}
