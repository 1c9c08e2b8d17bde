//! Carries out what the operator does to a machine.

use std::collections::BTreeSet;
use std::sync::Arc;

use lockstep_core::interop::store::{Export, For};
use lockstep_core::member::boot::{self, STORE_PATH, WAL_DIR};
use lockstep_core::member::skip::Plan;
use lockstep_core::mvcc::View;
use lockstep_core::ports::disk::Disk;

use super::Fleet;
use super::answers::large_value;
use super::host::{SEPARATE_WAL_DIR, Volume, initial};
use super::ledger::{KEY_PREFIX, Past, Saved, Truth};
use crate::disk::Loss;
use crate::fault::operator::{Act, Verb};
use crate::restored;

impl Fleet {
    /// The error says why the act has no effect on any of its machines.
    pub(in crate::world) fn operate(&mut self, act: &Act) -> Result<(), String> {
        // The operator does one thing at a time.
        self.retention = None;
        self.last_act = self.now;
        if !matches!(act.verb, Verb::Start | Verb::Connect) {
            self.reverted.clear();
        }
        if act.verb == Verb::Retain {
            return self.retain(&act.machines);
        }
        act.machines.iter().map(|at| self.operate_on(*at, act)).reduce(Result::or).unwrap_or(Ok(()))
    }

    fn operate_on(&mut self, at: u64, act: &Act) -> Result<(), String> {
        let (now, wal_dir) = (self.now, self.hosts[&at].volume.wal_dir());
        let now_ms = self.now.0;
        let host = self.host(at);
        match act.verb {
            Verb::Stop => {
                host.is_enabled = false;
                self.kill(at);
            }
            Verb::Start if host.is_enabled => return Err("it is not stopped".to_owned()),
            Verb::Start => (host.is_enabled, host.due) = (true, now),
            Verb::Crash => self.idle_volume(at).disk.crash(Loss::Everything, &mut |_| 0),
            Verb::Isolate => {
                host.is_isolated = true;
                self.hang_up(at);
            }
            Verb::Connect => (host.is_isolated, host.steady_since) = (false, now),
            Verb::Save => self.save(at, self.running(at).ok_or("it is down")?.view())?,
            Verb::Restore => self.restore(at, act.others[0])?,
            Verb::Wipe => *self.idle_volume(at) = Volume::default(),
            Verb::Unmount if host.unmounted.is_some() => return Err("it is not mounted".to_owned()),
            Verb::Unmount => self.host(at).unmounted = Some(std::mem::take(self.idle_volume(at))),
            Verb::Mount => {
                let mut volume = host.unmounted.take().ok_or("it is mounted")?;
                volume.truth.is_rolled_back |= self.ledger.continues(&self.hosts[&at].volume.truth, &volume.truth);
                *self.idle_volume(at) = volume;
            }
            Verb::Image => host.image = Some(Volume { imaged_ms: now_ms, ..host.volume.copy() }),
            Verb::RollBack => {
                let mut volume = host.image.as_ref().ok_or("there is no image")?.copy();
                volume.disk.crash(Loss::Everything, &mut |_| 0);
                volume.truth.is_rolled_back = true;
                *self.idle_volume(at) = volume;
                self.reverted = self.all_reverted(at).unwrap_or_default();
            }
            Verb::Clone => {
                let (from, original) = (act.others[0], &self.hosts[&act.others[0]].volume);
                self.running(from).filter(|it| from != at && it.publications.is_none()).ok_or("it does not serve")?;
                let mut volume = original.copy();
                volume.truth.original = Some(from);
                *self.idle_volume(at) = volume;
                self.host(at).is_enabled = true;
            }
            Verb::ShrinkDisk => {
                let used_bytes = host.volume.disk.used();
                host.volume.disk.full_after(Some(used_bytes / 2));
                host.volume.capacity_bytes = Some(used_bytes + used_bytes / 2);
            }
            // The newest writes are spared: their loss would look like a torn tail.
            Verb::DamageLog => self.damage(at, wal_dir, KEY_PREFIX.as_bytes(), 3)?.lacks_log = true,
            Verb::DamageStore => self.damage(at, STORE_PATH, b"redb", 0)?.lacks_store = true,
            Verb::DamageValues => self.damage(at, STORE_PATH, &large_value()[500..516], 0)?.lacks_values = true,
            Verb::Flags => {
                host.named = Vec::from_iter(BTreeSet::from_iter(act.others.iter().copied().chain([at])));
                host.joins = false;
                self.kill(at);
            }
            Verb::Force => {
                host.forces = true;
                self.kill(at);
            }
            Verb::Unforce => host.forces = false,
            Verb::Add | Verb::Standby | Verb::Replica => self.add(at, act.verb)?,
            Verb::Promote => {
                self.promote(at).ok_or("it is no learner that has caught up")?;
                self.host(at).is_replica = false;
            }
            Verb::WalDir if host.volume.has_wal_dir => return Err("it has the flag".to_owned()),
            Verb::WalDir => {
                let Volume { disk, has_wal_dir, .. } = self.idle_volume(at);
                let moved = disk.rename(WAL_DIR, SEPARATE_WAL_DIR);
                moved
                    .and_then(|()| disk.sync_dir("member"))
                    .and_then(|()| disk.sync_dir(""))
                    .map_err(|it| it.to_string())?;
                *has_wal_dir = true;
            }
            Verb::Recover => self.recover(at).map_err(|error| error.to_string())?,
            Verb::Salvage => self.salvage(at, act.others[0]).map_err(|error| error.to_string())?,
            Verb::Retain => unreachable!("it concerns all machines"),
        }
        Ok(())
    }

    fn idle_volume(&mut self, at: u64) -> &mut Volume {
        self.kill(at);
        &mut self.host(at).volume
    }

    pub(super) fn save(&mut self, at: u64, view: Arc<View>) -> Result<(), String> {
        let (saved, mut file) = (Saved::of(&view), Vec::new());
        saved.writes.first().ok_or("it has no data")?;
        Export::new(view, For::Restore).and_then(|export| export.write(&mut file)).map_err(|it| it.to_string())?;
        self.backups.insert(at, (file, saved));
        Ok(())
    }

    /// The command gets no `--wal-dir`, so a separate log stays.
    fn restore(&mut self, at: u64, from: u64) -> Result<(), String> {
        let mut restored = self.restored(at, from)?;
        let volume = self.idle_volume(at);
        for path in volume.disk.files().iter().filter(|path| path.starts_with(SEPARATE_WAL_DIR)) {
            volume.disk.contents(path).and_then(|bytes| restored.disk.plant(path, &bytes)).expect("it is listed");
            (restored.has_wal_dir, restored.truth.lacks_log) = (true, true);
        }
        *volume = restored;
        Ok(())
    }

    /// As in the runbook, the command names all initial machines, whatever the flags of the server say.
    pub(super) fn restored(&self, at: u64, from: u64) -> Result<Volume, String> {
        let (file, saved) = self.backups.get(&from).ok_or("there is no such snapshot")?;
        if at > self.knobs.members {
            return Err("it is a spare".to_owned());
        }
        let (local, initial_members) = initial(at, &Vec::from_iter(1..=self.knobs.members));
        let config =
            boot::Config { cluster_id: local.cluster_id, initial_members, ..self.setup.boot_config(local.member_id) };
        let truth = Truth { past: Past::Restored(saved.clone()), writes: saved.writes.clone(), ..Truth::default() };
        Ok(Volume {
            disk: restored::disk_of(config, file, Plan::Skip { after: 0, seen: 0 }),
            truth,
            ..Volume::default()
        })
    }

    /// Flips a bit of each copy of these bytes in the files under `prefix`, except for the last `spared` ones.
    fn damage(&mut self, at: u64, prefix: &str, bytes: &[u8], spared: usize) -> Result<&mut Truth, String> {
        let Volume { disk, truth, .. } = self.idle_volume(at);
        let mut places = Vec::new();
        for path in disk.files().into_iter().filter(|path| path.starts_with(prefix) && !path.ends_with(".spare")) {
            let contents = disk.contents(&path).expect("it is listed");
            let found = contents.windows(bytes.len()).zip(0..).filter(|(it, _)| it[0] == bytes[0] && *it == bytes);
            places.extend(found.map(|(_, offset)| (path.clone(), offset)));
        }
        places.truncate(places.len().saturating_sub(spared));
        places.iter().for_each(|(path, offset)| disk.flip_bit(path, *offset, 0).expect("it was just read"));
        if places.is_empty() { Err("it has no such data, and only restarts".to_owned()) } else { Ok(truth) }
    }
}
