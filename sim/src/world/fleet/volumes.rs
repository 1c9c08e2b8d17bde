//! What the operator does to the volume, the links and the supervisor of a machine.

use super::Scene;
use super::host::{SEPARATE_WAL_DIR, Volume};
use super::ledger::{Past, Saved, Truth};
use crate::machine::Place;
use crate::network::Network;
use crate::restored;
use lockstep_core::interop::store::{Export, For};
use lockstep_core::member::boot::{self, WAL_DIR};
use lockstep_core::member::repair::Part;
use lockstep_core::member::skip::Plan;
use lockstep_core::mvcc::View;
use lockstep_core::ports::disk::Disk;
use std::io;
use std::sync::Arc;

impl Scene<'_> {
    /// The supervisor starts the process after this time, unless it does that already.
    pub(super) fn enable(&mut self, at: u64, wait_us: u64) {
        if !self.site.is_wanted(at) {
            self.site.machine(at).place = Place::Member;
            self.site.restart_after(at, wait_us);
        }
    }

    /// Gives the machine the volume that its host has now. It has no process.
    pub(super) fn mount(&mut self, at: u64) {
        let (volume, machine) = (&self.hosts[&at].volume, self.site.machine(at));
        machine.member.replace_disk(volume.disk.clone());
        (machine.flags.wal_dir, machine.flags.capacity_bytes) = (volume.wal_dir(), volume.capacity_bytes);
        // Only then does its member scrub its store.
        machine.needs = volume.truth.lacks_values.then_some(Part::Store);
        self.judge(at, |_, _| {});
    }

    pub(super) fn isolate(&mut self, at: u64, is_isolated: bool) {
        let now = self.now;
        self.host(at).steady_since = now;
        if std::mem::replace(&mut self.host(at).is_isolated, is_isolated) == is_isolated {
            return;
        }
        let change = if is_isolated { Network::cut } else { Network::uncut };
        for other in self.site.ids().into_iter().filter(|other| *other != at) {
            change(&mut self.site.network, at, other);
            change(&mut self.site.network, other, at);
        }
    }

    pub(super) fn save(&mut self, at: u64, view: Arc<View>) -> Result<(), String> {
        let (saved, mut file) = (Saved::of(&view).map_err(|it| it.to_string())?, Vec::new());
        saved.writes.first().ok_or("it has no data")?;
        Export::new(view, For::Restore).and_then(|export| export.write(&mut file)).map_err(|it| it.to_string())?;
        self.operator.backups.insert(at, (file, saved));
        Ok(())
    }

    /// As in the runbook, the command names all initial machines, whatever the flags of the server say.
    pub(super) fn restored(&self, at: u64, from: u64) -> Result<Volume, String> {
        let (file, saved) = self.operator.backups.get(&from).ok_or("there is no such snapshot")?;
        if at > self.site.knobs.members {
            return Err("it is a spare".to_owned());
        }
        let (local, initial_members) = self.site.initial(at, &Vec::from_iter(1..=self.site.knobs.members));
        let usual = self.site.machines[&at].member.setup().boot_config(local.member_id);
        let config = boot::Config { cluster_id: local.cluster_id, initial_members, ..usual };
        let truth = Truth { past: Past::Restored(saved.clone()), writes: saved.writes.clone(), ..Truth::default() };
        Ok(Volume {
            disk: restored::disk_of(config, file, Plan::Skip { after: 0, seen: 0 }),
            truth,
            ..Volume::default()
        })
    }
}

/// The command gets no `--wal-dir`, so a separate log stays.
pub(super) fn restore(volume: &mut Volume, mut restored: Volume) {
    for path in volume.disk.files().iter().filter(|path| path.starts_with(SEPARATE_WAL_DIR)) {
        volume.disk.contents(path).and_then(|bytes| restored.disk.plant(path, &bytes)).expect("it is listed");
        (restored.has_wal_dir, restored.truth.lacks_log) = (true, true);
    }
    *volume = restored;
}

pub(super) fn move_log(Volume { disk, has_wal_dir, .. }: &mut Volume) -> io::Result<()> {
    disk.rename(WAL_DIR, SEPARATE_WAL_DIR)?;
    disk.sync_dir("member")?;
    disk.sync_dir("")?;
    *has_wal_dir = true;
    Ok(())
}
