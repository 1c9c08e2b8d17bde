//! Carries out what the operator does to a machine.

use std::collections::BTreeSet;
use std::error::Error;

use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::life_cycle::recovery::Survey;

use super::changes::KILLED;
use super::host::Volume;
use super::ledger::Writes;
use super::ledger::{KEY_PREFIX, Truth};
use super::local_clients::large_value;
use super::volumes::{move_log, restore};
use crate::disk::Loss;
use crate::fault::operator::{Act, Verb};
use crate::machine::Place;
use crate::world::Simulation;
use crate::world::state::naming::home;
use crate::world::state::naming::number_in;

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
                (image.truth.is_rolled_back, image.truth.judged_as) = (true, None);
                self.change_volume(at, |volume| *volume = image);
                let scene = self.scene();
                scene.operator.reverted = scene.all_reverted(at).unwrap_or_default();
            }
            Verb::Clone => {
                let from = act.others[0];
                scene.running(from).filter(|it| from != at && it.is_published).ok_or("it does not serve")?;
                let mut clone = scene.hosts[&from].volume.copy();
                (clone.truth.original, clone.truth.judged_as) = (Some(from), None);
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
                self.damage(at, STORE_PATH, &large_value().as_bytes()[500..516], 0, |it| it.lacks_values = true)?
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
        let host = scene.host(at);
        let past = host.volume.truth.past.clone();
        let result = change(&mut host.volume);
        // What another history has answered does not show that this one serves.
        if host.volume.truth.past != past {
            host.client.served = Default::default();
        }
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

    /// The machine `at` is the endpoint. The operator reaches isolated machines, too.
    fn recover(&mut self, at: u64) -> Result<(), Box<dyn Error>> {
        let scene = self.scene();
        let survey = Survey::take(&scene, &[format!("http://m{at}:2379")], &[], false)?;
        let (chosen, best) = (survey.best(), number_in(&survey.best().url));
        survey.check_waiting(chosen.last())?;
        let seen = survey.survivors.iter().map(|one| one.revision).fold(0, i64::max);
        // Some operators give `--force-new-cluster-bump-amount`, with a number that may be too small.
        let amount = if seen % 4 == 0 { 2 + seen % 100 } else { 0 };
        let (former, mut answered) = (scene.hosts[&best].volume.truth.past.clone(), Writes::new());
        let members = scene.running(at).ok_or("it has not booted")?.membership().members();
        for other in members.filter(|member| !member.client_urls.is_empty()).map(home) {
            let truth = &scene.hosts[&other].volume.truth;
            if scene.answers(other) && truth.past == former {
                answered.extend(&truth.writes);
            }
        }
        self.kill(best, "recovery");
        self.site.machine(best).flags.order = Some(amount);
        let started = self.start(best);
        self.site.note(started);
        self.site.machine(best).flags.order = None;
        let mut scene = self.scene();
        scene.site.running_mut(best).ok_or("the chosen member does not start")?.1.has_replica_flag = false;
        scene.say(best, "is recovered");
        scene.judge(best, |ledger, truth| ledger.recovers(truth, &former, answered));
        let forced = scene.hosts[&best].volume.truth.past.clone();
        for other in survey.survivors.iter().map(|one| number_in(&one.url)).filter(|other| *other != best) {
            self.scene().judge(other, |ledger, truth| truth.is_left_out = ledger.succeeds(&forced, &truth.past));
            self.site.running_mut(other).expect("it has survived").0.is_left_out = true;
            let left = self.leave(other);
            self.site.note(left);
        }
        Ok(())
    }
}
