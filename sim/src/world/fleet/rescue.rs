//! `cluster recover` and `salvage --backup`. The core decides whether data may be dropped or combined. The steps around
//! that are a model of `lockstepctl`'s, without archives.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::bit_flip::Corrector;
use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::apply::{Applier, Input};
use lockstep_core::member::boot::{SNAP_DIR, STORE_PATH};
use lockstep_core::member::life_cycle::{Candidate, best_copy};
use lockstep_core::member::remains::{self, Remains};
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::salvage::{Kinship, kinship};
use lockstep_core::member::skip::unused_revision;
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{Backend, Options, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::salvage::Log;

use super::Fleet;
use super::host::{Process, Running, home};
use super::ledger::{Writes, writes_in};
use crate::disk::MemDisk;

impl Fleet {
    /// The machine `at` is the endpoint. The operator reaches isolated machines, too.
    pub(super) fn recover(&mut self, at: u64) -> Result<(), String> {
        let membership = self.running(at).ok_or("it has not booted")?.membership();
        let is_ours =
            |other: &u64| !self.hosts[other].files().history().unwrap_or_default().differs(membership.history());
        let machines = Vec::from_iter(membership.members().map(home).filter(is_ours));
        let mut survivors = Vec::from_iter(machines.iter().filter_map(|other| Some((*other, self.running(*other)?))));
        let is_voter = |it: &Running| membership.voters().any(|voter| voter.id == it.local.member_id);
        // A learner remembers its dead leader.
        let is_led =
            |(at, it): &(u64, &Running)| it.status().leader != 0 && (is_voter(it) || self.leader_of(*at).is_some());
        let voters = survivors.iter().filter(|(_, it)| is_voter(it)).count();
        if survivors.iter().any(is_led) || 2 * voters > membership.voters().count() {
            return Err("the quorum is not lost".to_owned());
        }
        let describe = |(at, running): &(u64, &Running)| Candidate {
            last: self.last_entry(*at),
            is_learner: running.membership().member(running.local.member_id).is_some_and(|own| own.is_learner),
            ..Candidate::default()
        };
        survivors.sort_by_key(|(at, _)| *at);
        let seen = survivors.iter().map(|(_, it)| it.view().rev()).max().ok_or("it is no member")?;
        let leavers = Vec::from_iter(survivors.iter().map(|(at, _)| *at));
        let (best, chosen) = best_copy(survivors, describe).expect("there is a survivor");
        // Some operators give `--force-new-cluster-bump-amount`.
        let amount = if seen % 4 == 0 { unused_revision(seen, self.unix_ms()) - chosen.view().rev() } else { 0 };
        let last = self.last_entry(best);
        let (former, mut answered) = (self.hosts[&best].volume.truth.past.clone(), Writes::new());
        for (other, host) in &self.hosts {
            let has_data = match &host.process {
                Process::Down => continue,
                Process::Waiting(process) => machines.contains(other) && process.patient.kind() != Obstacle::Empty,
                Process::Running(_) => false,
            };
            if has_data && remains::may_have_more(self.last_entry(*other), last) {
                return Err(format!("machine {other} may have writes that the new cluster would lack"));
            }
            if membership.members().any(|member| home(member) == *other) && host.volume.truth.past == former {
                answered.extend(&host.volume.truth.writes);
            }
        }
        self.kill(best);
        self.host(best).order = Some(amount);
        self.start(best);
        self.host(best).order = None;
        self.running(best).ok_or("the chosen member does not start")?;
        self.host(best).is_replica = false;
        self.say(best, "is recovered");
        self.judge(best, |ledger, truth| ledger.recovers(truth, &former, answered));
        let forced = self.hosts[&best].volume.truth.past.clone();
        for other in leavers.into_iter().filter(|other| *other != best) {
            self.judge(other, |ledger, truth| truth.is_left_out = ledger.succeeds(&forced, &truth.past));
            self.running_mut(other).expect("it has survived").is_left_out = true;
            self.leave(other);
        }
        Ok(())
    }

    /// Continues the snapshot of `from` with the log of `at`, whose store counts as destroyed. The result becomes the
    /// snapshot of `at`, unless the command would report a loss or a doubt.
    pub(super) fn salvage(&mut self, at: u64, from: u64) -> Result<(), Box<dyn Error>> {
        self.kill(at);
        let (files, (file, _)) = (self.hosts[&at].files(), self.backups.get(&from).ok_or("there is no such snapshot")?);
        let log = Log::read(&*files.wal_disk, &files.wal_dir, &Corrector::with_budget(0), &mut |_, _| {})?;
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        disk.create_dir_all(SNAP_DIR)?;
        store::load(&disk, STORE_PATH, Bytes::copy_from_slice(file), file.len() as u64, &mut Everything)?;
        let (backup, backend) = open(disk)?;
        let (own, theirs) = (files.history().unwrap_or_default(), backup.membership().history());
        let (mut copy, _backend) = match kinship(own, theirs, &backup.view())? {
            Kinship::Same => (backup, backend),
            Kinship::Origin => open(Arc::new(self.restored(at, from)?.disk))?,
            Kinship::Other | Kinship::Unknown => return Err("the backup may be of another history".into()),
        };
        let (index, term) = (copy.applied(), copy.view().term());
        if log.is_cut || log.reach(index) < log.last_index || log.term(index).is_some_and(|own| own != term) {
            return Err("the log does not continue the backup".into());
        }
        for next in index + 1..=log.last_index {
            copy.step([Input::Entries(log.entries(next, 0)?)]);
        }
        let salvaged = writes_in(&copy.view());
        self.say(at, format_args!("is salvaged with {} writes", salvaged.len()));
        self.judge(at, |ledger, truth| ledger.salvages(truth, &salvaged));
        Ok(self.save(at, copy.view())?)
    }

    /// Its term and index, as far as the files show them.
    fn last_entry(&self, at: u64) -> (u64, u64) {
        let remains = Remains::read(&self.hosts[&at].files(), |_| true);
        (remains.last_term, remains.last_index)
    }
}

fn open(disk: Arc<dyn Disk>) -> Result<(Applier, Backend), Box<dyn Error>> {
    let (store, backend) = Store::open(disk, STORE_PATH, Options::default())?;
    Ok((Applier::new(store)?, backend))
}
