//! Carries out what the operator does to a machine.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use lockstep_core::interop::store::{Export, For};
use lockstep_core::member::boot::{self, STORE_PATH, WAL_DIR};
use lockstep_core::member::repair::Part;
use lockstep_core::member::skip::Plan;
use lockstep_core::mvcc::View;
use lockstep_core::ports::disk::Disk;

use super::Scene;
use super::answers::large_value;
use super::host::{SEPARATE_WAL_DIR, Volume};
use super::ledger::{KEY_PREFIX, Past, Saved, Truth};
use crate::disk::Loss;
use crate::fault::operator::{Act, Verb};
use crate::machine::Place;
use crate::network::Network;
use crate::restored;
use crate::world::Simulation;

const KILLED: &str = "operator";

impl Simulation {
    /// The error says why the act has no effect on any of its machines.
    pub(in crate::world) fn operate(&mut self, act: &Act) -> Result<(), String> {
        self.fleet.as_ref().ok_or("an operator's line needs a time, and machines by number")?;
        let mut scene = self.scene();
        // The operator does one thing at a time.
        (scene.operator.retention, scene.operator.last_act) = (None, scene.now);
        if !matches!(act.verb, Verb::Start | Verb::Connect) {
            scene.operator.reverted.clear();
        }
        if act.verb == Verb::Retain {
            return scene.retain(&act.machines);
        }
        act.machines.iter().map(|at| self.operate_on(*at, act)).reduce(Result::or).unwrap_or(Ok(()))
    }

    /// The process ends, and its supervisor starts no other one.
    pub(super) fn disable(&mut self, at: u64) {
        self.site.machine(at).place = Place::Spare;
        self.kill(at, KILLED);
    }

    fn operate_on(&mut self, at: u64, act: &Act) -> Result<(), String> {
        let mut scene = self.scene();
        let (now, host) = (scene.now, &scene.hosts[&at]);
        let wal_dir = host.volume.wal_dir();
        match act.verb {
            Verb::Stop => self.disable(at),
            Verb::Start if scene.site.is_wanted(at) => return Err("it is not stopped".to_owned()),
            Verb::Start => scene.enable(at, 0),
            Verb::Crash => self.change_volume(at, |volume| volume.disk.crash(Loss::Everything, &mut |_| 0)),
            Verb::Isolate => scene.isolate(at, true),
            Verb::Connect => scene.isolate(at, false),
            Verb::Save => scene.save(at, scene.running(at).ok_or("it is down")?.view())?,
            Verb::Restore => {
                let restored = scene.restored(at, act.others[0])?;
                self.change_volume(at, |volume| restore(volume, restored));
            }
            Verb::Wipe => self.change_volume(at, |volume| *volume = Volume::default()),
            Verb::Unmount if host.unmounted.is_some() => return Err("it is not mounted".to_owned()),
            Verb::Unmount => self.scene().host(at).unmounted = Some(self.change_volume(at, std::mem::take)),
            Verb::Mount => {
                let mut mounted = scene.host(at).unmounted.take().ok_or("it is mounted")?;
                mounted.truth.is_rolled_back |= scene.ledger.continues(&scene.hosts[&at].volume.truth, &mounted.truth);
                self.change_volume(at, |volume| *volume = mounted);
            }
            Verb::Image => scene.host(at).image = Some(Volume { imaged_ms: now.0, ..host.volume.copy() }),
            Verb::RollBack => {
                let mut image = host.image.as_ref().ok_or("there is no image")?.copy();
                image.disk.crash(Loss::Everything, &mut |_| 0);
                image.truth.is_rolled_back = true;
                self.change_volume(at, |volume| *volume = image);
                let scene = self.scene();
                scene.operator.reverted = scene.all_reverted(at).unwrap_or_default();
            }
            Verb::Clone => {
                let from = act.others[0];
                scene.running(from).filter(|it| from != at && it.is_published).ok_or("it does not serve")?;
                let mut clone = scene.hosts[&from].volume.copy();
                clone.truth.original = Some(from);
                self.change_volume(at, |volume| *volume = clone);
                self.site.machine(at).place = Place::Member;
            }
            Verb::ShrinkDisk => {
                let used_bytes = host.volume.disk.used();
                host.volume.disk.full_after(Some(used_bytes / 2));
                let capacity_bytes = Some(used_bytes + used_bytes / 2);
                scene.host(at).volume.capacity_bytes = capacity_bytes;
                scene.site.machine(at).flags.capacity_bytes = capacity_bytes;
            }
            // The newest writes are spared: their loss would look like a torn tail.
            Verb::DamageLog => self.damage(at, wal_dir, KEY_PREFIX.as_bytes(), 3, |it| it.lacks_log = true)?,
            Verb::DamageStore => self.damage(at, STORE_PATH, b"redb", 0, |it| it.lacks_store = true)?,
            Verb::DamageValues => {
                self.damage(at, STORE_PATH, &large_value()[500..516], 0, |it| it.lacks_values = true)?
            }
            Verb::Flags => {
                let flags = &mut self.site.machine(at).flags;
                flags.named = Vec::from_iter(BTreeSet::from_iter(act.others.iter().copied().chain([at])));
                flags.joins = false;
                self.kill(at, KILLED);
            }
            Verb::Force => {
                self.site.machine(at).flags.forces = true;
                self.kill(at, KILLED);
            }
            Verb::Unforce => self.site.machine(at).flags.forces = false,
            Verb::Add | Verb::Standby | Verb::Replica => scene.add(at, act.verb)?,
            Verb::Promote => scene.promote(at)?,
            Verb::WalDir if host.volume.has_wal_dir => return Err("it has the flag".to_owned()),
            Verb::WalDir => self.change_volume(at, move_log).map_err(|error| error.to_string())?,
            Verb::Recover => self.recover(at).map_err(|error| error.to_string())?,
            Verb::Salvage => {
                self.kill(at, KILLED);
                self.scene().salvage(at, act.others[0]).map_err(|error| error.to_string())?;
            }
            Verb::Retain => unreachable!("it concerns all machines"),
        }
        Ok(())
    }

    /// Kills the machine's process first.
    fn change_volume<T>(&mut self, at: u64, change: impl FnOnce(&mut Volume) -> T) -> T {
        self.kill(at, KILLED);
        let mut scene = self.scene();
        let result = change(&mut scene.host(at).volume);
        scene.mount(at);
        result
    }

    /// Flips a bit of each copy of these bytes in the files under `prefix`, except for the last `spared` ones.
    fn damage(
        &mut self,
        at: u64,
        prefix: &str,
        bytes: &[u8],
        spared: usize,
        note: fn(&mut Truth),
    ) -> Result<(), String> {
        self.change_volume(at, |Volume { disk, truth, .. }| {
            let mut places = Vec::new();
            for path in disk.files().into_iter().filter(|path| path.starts_with(prefix) && !path.ends_with(".spare")) {
                let contents = disk.contents(&path).expect("it is listed");
                let found = contents.windows(bytes.len()).zip(0..).filter(|(it, _)| it[0] == bytes[0] && *it == bytes);
                places.extend(found.map(|(_, offset)| (path.clone(), offset)));
            }
            places.truncate(places.len().saturating_sub(spared));
            places.iter().for_each(|(path, offset)| disk.flip_bit(path, *offset, 0).expect("it was just read"));
            places.first().map(|_| note(truth)).ok_or("it has no such data, and only restarts".to_owned())
        })
    }
}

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
    }

    fn isolate(&mut self, at: u64, is_isolated: bool) {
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
        let (saved, mut file) = (Saved::of(&view), Vec::new());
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
fn restore(volume: &mut Volume, mut restored: Volume) {
    for path in volume.disk.files().iter().filter(|path| path.starts_with(SEPARATE_WAL_DIR)) {
        volume.disk.contents(path).and_then(|bytes| restored.disk.plant(path, &bytes)).expect("it is listed");
        (restored.has_wal_dir, restored.truth.lacks_log) = (true, true);
    }
    *volume = restored;
}

fn move_log(Volume { disk, has_wal_dir, .. }: &mut Volume) -> io::Result<()> {
    disk.rename(WAL_DIR, SEPARATE_WAL_DIR)?;
    disk.sync_dir("member")?;
    disk.sync_dir("")?;
    *has_wal_dir = true;
    Ok(())
}
