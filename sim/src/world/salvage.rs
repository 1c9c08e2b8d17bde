//! `lockstepctl salvage` on simulated disks, and the audit of its promise: what its report does not doubt is right.
//!
//! At the end of an audited run, copies of one member's disk are damaged: leaves and values of the store, records of
//! the log, or the whole store. Each copy is salvaged, with or without a backup from the middle of the faults, and
//! compared with the member. Authentication must stay on. A failure is reported as `process`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::bit_flip::Corrector;
use lockstep_core::interop::store::{self, Everything, Export, For};
use lockstep_core::member::boot::{STORE_PATH, WAL_DIR};
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::replay::Replay;
use lockstep_core::member::salvage::{self, Accepted, Damaged, Error, HostError, Report, STORE, Scratch, State, Work};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{self, RangeOptions, Read};
use lockstep_core::ports::disk::Disk;
use lockstep_core::sometimes;
use lockstep_proto::mvccpb::KeyValue;

use super::audit::{self, Audit, unreadable};
use super::site::{Failure, Site};
use crate::disk::MemDisk;
use crate::fault::bit_flip::{bits_of_leaf, places_of_values};
use crate::random::{Purpose, Random};

const COPIES: usize = 3;

type Keys = BTreeMap<Bytes, KeyValue>;

/// A member, and its disk as it was.
#[derive(Default)]
pub(super) struct Backup(Option<(u64, MemDisk)>);

/// The machine on which the operator salvages.
struct Workstation;

impl Backup {
    /// This member has just had an event.
    pub(super) fn take(&mut self, site: &Site, id: u64) {
        let is_time = site.knobs.audit_seed > 0 && self.0.is_none() && site.now_us > site.knobs.safety_ms * 500;
        if is_time && site.is_up(id) && audit::is_due(site, id) && site.machines[&id].stored >= site.cluster.since(id) {
            self.0 = Some(site.machines[&id].member.disk()).filter(|it| !it.is_fused()).map(|it| (id, it.fork()));
        }
    }
}

/// No flipped bit is corrected.
pub(super) fn read(files: &Files, report: &mut Report) -> Result<Damaged, Error> {
    let correctors = [(); 2].map(|()| Corrector::with_budget(0));
    Damaged::read(files, false, &correctors, &mut Work { host: &mut Workstation, report })
}

/// The settled state. `backup` is a snapshot.
pub(super) fn rebuild(
    damaged: &Damaged,
    backup: Option<&[u8]>,
    accepted: Accepted,
    report: &mut Report,
) -> Result<State, Error> {
    let mut work = Work { host: &mut Workstation, report };
    let mut copies = Vec::new();
    if let Some(file) = backup {
        let Scratch { disk, folder } = work.host.scratch()?;
        store::load(&disk, STORE, Bytes::copy_from_slice(file), file.len() as u64, &mut Everything)?;
        copies.push(State { replay: Replay::open_written(disk, STORE)?, sources: vec!["backup"], _folder: folder });
    }
    let mut state = salvage::rebuild(damaged, copies, 0, &mut work)?;
    salvage::settle(&mut state, damaged, accepted, report).map(|()| state)
}

/// The members are at rest, and have committed their stores.
pub(super) fn audit(site: &Site, Backup(backup): &Backup) -> Result<(), Failure> {
    let Some((id, older)) = backup.as_ref().filter(|(id, _)| audit::is_due(site, *id)) else { return Ok(()) };
    let member = &site.machines[id].member;
    let is_applied = |view: &Arc<View>| member.status().is_some_and(|it| it.last_index == view.applied_index());
    let Some(view) = member.view().filter(is_applied) else { return Ok(()) };
    let (random, mut judged) = (&mut Random::new(site.knobs.audit_seed, Purpose::Disk), false);
    let has_users = member.auth().is_enabled();
    let accepted = Accepted { allow_auth_off: !has_users, bump_revision: Some(1) };
    let result = audit::without_marks(|| {
        let (truth, mut snapshot) = (keys_of(&view).map_err(unreadable)?, Vec::new());
        let older = audit::start(member, older.fork())?;
        let saved = Export::new(older.view().expect("it has booted"), For::Restore)
            .and_then(|export| export.write(&mut snapshot));
        saved.map_err(|error| ("a store is unreadable", error.to_string()))?;
        for _ in 0..COPIES {
            let disk = Arc::new(member.disk().fork());
            let (damage, backup) = (damage(&disk, random), random.permille(700).then_some(&snapshot[..]));
            let files = Files { disk: disk.clone(), wal_disk: disk, wal_dir: WAL_DIR.to_owned() };
            let mut report = Report::default();
            let verdict = match salvaged_keys(&files, backup, accepted, &mut report) {
                Ok(_) if has_users && !report.is_auth_enabled => {
                    Err(("a salvage opens a cluster", format!("{report:?}")))
                }
                Err(Error::Unusable(_)) if has_users && !report.is_complete() => Ok(()),
                // Nothing shows that the backup belongs to this directory.
                Err(Error::Unusable(_)) if read(&files, &mut report).is_ok_and(|it| it.names_no_member()) => Ok(()),
                Ok(keys) => compare(&truth, &keys, &report).inspect(|()| judged = true),
                Err(Error::NothingLeft) => Ok(()),
                Err(error) => Err(("a salvage fails", error.to_string())),
            };
            let with = if backup.is_some() { "with" } else { "without" };
            verdict.map_err(|(place, story)| (place, format!("{damage}, {with} a backup: {story}")))?;
        }
        Ok(())
    });
    sometimes!(judged, "judged: salvage of a damaged disk");
    audit::judge(*id, "is salvaged", result)
}

/// Returns what is damaged.
fn damage(disk: &MemDisk, random: &mut Random) -> &'static str {
    let contents = |path: &str| disk.contents(path).expect("it is listed");
    let flip = |path: &str, offset: u64| disk.flip_bit(path, offset, 0).expect("it was just read");
    let damage = *random.pick(&["leaves", "leaves and log", "values", "values and log", "store", "store and log"]);
    let store = contents(STORE_PATH);
    if damage.starts_with("leaves") {
        bits_of_leaf(random, &store).into_iter().flatten().for_each(|(offset, _)| flip(STORE_PATH, offset));
    } else if damage.starts_with("values") {
        let places = places_of_values(&store);
        (0..8).filter_map(|_| random.try_pick(&places)).for_each(|offset| flip(STORE_PATH, *offset));
    } else {
        disk.remove(STORE_PATH).expect("it was just read");
    }
    let segments =
        Vec::from_iter(disk.files().into_iter().filter(|it| it.starts_with(WAL_DIR) && it.ends_with(".seg")));
    if let Some(path) = random.try_pick(&segments).filter(|_| damage.ends_with("log")) {
        // The loss of the last record would look like a torn tail.
        let written = contents(path).iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        flip(path, random.below((written * 3 / 4).max(1)));
    }
    damage
}

fn salvaged_keys(files: &Files, backup: Option<&[u8]>, accepted: Accepted, report: &mut Report) -> Result<Keys, Error> {
    let damaged = read(files, report)?;
    let state = rebuild(&damaged, backup, accepted, report)?;
    let ((), (mut store, _backend)) = state.replay.change(|store| salvage::amend(store, &damaged, accepted, report))?;
    Ok(keys_of(&store.publish(store.consistent_index()))?)
}

fn compare(truth: &Keys, salvaged: &Keys, report: &Report) -> Audit {
    let is_listed = |key: &Bytes| {
        let covers = |(first, end): &(Bytes, Bytes)| first == key || first < key && (*end == b"\0"[..] || key < end);
        report.doubtful_keys.iter().any(covers)
    };
    for key in truth.keys().chain(salvaged.keys()) {
        let is_reported = match (truth.get(key), salvaged.get(key)) {
            (_, own) if report.lost_keys.iter().any(|(lost, _)| lost == key) => own.is_none(),
            (Some(right), Some(own)) if right.value == own.value => true,
            _ if report.is_searched || is_listed(key) => true,
            (_, Some(own)) => Some(own.mod_revision) <= report.doubtful_up_to,
            (right, None) => {
                let revision = right.map_or(0, |kv| kv.mod_revision);
                let is_in =
                    |(first, last): &(i64, Option<i64>)| (*first..=last.unwrap_or(i64::MAX)).contains(&revision);
                report.lost_revisions.iter().any(is_in) || !report.lost_entries.is_empty()
            }
        };
        if !is_reported {
            let [right, own] = [truth, salvaged].map(|keys| keys.get(key).map(|kv| (kv.mod_revision, kv.value.len())));
            let story = format!("{key:?} has the revision and length {own:?} instead of {right:?}; {report:?}");
            return Err(("a salvage reports no loss", story));
        }
    }
    Ok(())
}

fn keys_of(view: &View) -> Result<Keys, read::Error> {
    Ok(view.range(&[0], &[0], RangeOptions::default())?.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect())
}

impl salvage::Host for Workstation {
    fn scratch(&mut self) -> Result<Scratch, HostError> {
        let disk = Arc::new(MemDisk::new());
        disk.create_dir_all("snap")?;
        Ok(Scratch { disk, folder: Box::new(()) })
    }

    fn show(&mut self, _doing: &str, _done: u64, _of: u64) {}

    fn check(&self) -> Result<(), HostError> {
        Ok(())
    }
}
