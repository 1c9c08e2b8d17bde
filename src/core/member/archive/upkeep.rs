//! Decides when a leader takes a snapshot, reads a chain back, and prunes. These tasks take turns in one lane.
//!
//! An upload that has succeeded does not show that the object is still there, or still intact. So the leader reads the
//! newest snapshot and its log back, and replaces a broken chain by a new snapshot. It removes old chains only after it
//! has read the snapshot that takes their place.

use rand_core::RngCore;

use super::catalog::Tail;
use super::format::Snapshot;
use super::interface::{Checks, Facts, News, Settings};
use super::jobs::{Task, Work};
use super::read_back::{Amount, Reading, Step};
use super::retention::{Ages, Expired};
use super::turns::Turns;
use super::upload::Upload;
use crate::ports::bucket::Error;
use crate::ports::clock::Instant;
use crate::tunable::Tunable;

/// A snapshot is due early if the log since the last one is this many times as large as the store.
const LOG_PER_STORE: u64 = 4;
/// It is also due after so many log objects, each of which costs a restore one request: an hour's, by default.
const LEAST_OBJECTS: Tunable = Tunable::new(7_200, 20);
/// A large store allows more objects. A restore loads about so much of a snapshot in the time for one of them.
const BYTES_PER_OBJECT: u64 = 32 << 10;
/// The rates at which objects are read back.
const BYTES_PER_S: u64 = 8 << 20;
const OBJECTS_PER_S: u64 = 100;

pub(super) struct Upkeep {
    settings: Settings,
    pub checks: Checks,
    pub ages: Ages,
    /// The log since the newest snapshot, as far as this member has written or read it.
    pub log: Amount,
    /// The snapshot of a broken chain. The damage stands until another chain has been read.
    pub damage: Option<(Snapshot, Error)>,
    /// A new snapshot is needed, but would have the name of the newest one.
    pub needs_entry: bool,
    /// The task that has waited longest comes first.
    order: [Task; 3],
    turns: [Turns; 3],
    /// A store that damages every chain gets fewer and fewer replacements.
    replacements: Turns,
    /// The newest chain, and the snapshot that is to become the oldest.
    newest: Option<Pass>,
    kept: Option<Pass>,
    /// These snapshots cannot take the place of older ones.
    unreadable: Vec<Snapshot>,
}

#[derive(Clone, Copy)]
struct Pass {
    reading: Reading,
    begun: Instant,
    /// When the next step is due.
    due: Instant,
}

impl Upkeep {
    pub(super) fn new(settings: Settings) -> Upkeep {
        Upkeep {
            settings,
            checks: Checks::default(),
            ages: Ages::default(),
            log: Amount::default(),
            damage: None,
            needs_entry: false,
            order: [Task::Snapshot, Task::ReadBack, Task::Prune],
            turns: Default::default(),
            replacements: Turns::default(),
            newest: None,
            kept: None,
            unreadable: Vec::new(),
        }
    }

    pub(super) fn turns(&mut self, task: Task) -> &mut Turns {
        &mut self.turns[task as usize]
    }

    pub(super) fn error(&self) -> Option<String> {
        self.turns.iter().find_map(|turns| turns.error.clone())
    }

    pub(super) fn can_read(&self) -> bool {
        self.turns[Task::ReadBack as usize].error.is_none()
    }

    /// Whether the newest chain has objects that are not encrypted as this member would do it.
    pub(super) fn has_other_keys(&self) -> bool {
        self.newest.is_some_and(|pass| pass.reading.has_other_keys)
    }

    pub(super) fn term_changed(&mut self) {
        self.turns.iter_mut().for_each(Turns::succeeded);
        self.newest.iter_mut().for_each(|pass| pass.due = Instant(0));
        (self.log, self.kept, self.needs_entry) = (Amount::default(), None, false);
    }

    pub(super) fn next(&mut self, facts: &Facts<'_>, tail: &Tail, random: &mut dyn RngCore) -> Option<(Task, Work)> {
        if self.turns.iter().any(|turns| turns.is_busy) {
            return None;
        }
        for (at, task) in self.order.into_iter().enumerate() {
            let work = match task {
                _ if !self.turns(task).is_free(facts.now) => continue,
                Task::Snapshot => self.snapshot(facts, tail, random),
                Task::ReadBack => self.read_back(facts.now, tail),
                Task::Prune => self.prune(facts.now, tail),
            };
            let Some(work) = work else {
                // What has failed is no longer needed.
                self.turns(task).succeeded();
                continue;
            };
            self.turns(task).is_busy = true;
            self.order[at..].rotate_left(1);
            return Some((task, work));
        }
        None
    }

    pub(super) fn was_read(&mut self, now: Instant, task: Task, reading: Reading, amount: Amount) {
        let pause_ms = (1_000 * amount.bytes / BYTES_PER_S).max(1_000 * amount.objects / OBJECTS_PER_S);
        self.turns(task).free_at = Instant(now.0 + pause_ms);
        if task == Task::Prune {
            self.kept = self.kept.map(|pass| Pass { reading, begun: now, ..pass });
            if reading.is_complete {
                // The removal follows while the result is fresh.
                self.turns(task).free_at = now;
                self.order.rotate_right(1);
            }
            return;
        }
        let due = Instant(now.0 + if reading.is_complete { self.settings.survey_ms } else { 0 });
        self.newest = self.newest.map(|pass| Pass { reading, due, ..pass });
        self.log.objects = self.log.objects.max(reading.log.amount.objects);
        self.log.bytes = self.log.bytes.max(reading.log.amount.bytes);
        // Under heavy load, the reading does not reach the end of the log.
        self.damage.take_if(|(broken, _)| reading.is_complete || reading.has_snapshot && *broken != reading.snapshot);
        if reading.is_complete {
            self.replacements = Turns::default();
        }
    }

    pub(super) fn found_broken(&mut self, now: Instant, task: Task, reading: Reading, error: Error) -> Option<News> {
        if task == Task::Prune {
            sometimes!("retention kept a chain because the next snapshot is broken");
            self.kept = None;
            self.unreadable.push(reading.snapshot);
            return Some(News::Failed { error: format!("{error}; the snapshot before it is kept"), is_new: true });
        }
        sometimes!("leader found the newest chain broken");
        self.newest = self.newest.map(|pass| Pass { reading, due: Instant(now.0 + self.settings.survey_ms), ..pass });
        let is_new = self.damage.replace((reading.snapshot, error)).is_none_or(|(known, _)| known != reading.snapshot);
        is_new.then_some(News::Gap { after_revision: reading.revision() })
    }

    pub(super) fn snapshot_taken(&mut self, now: Instant) {
        (self.log, self.newest) = (Amount::default(), None);
        if self.damage.is_some() {
            self.replacements.retry_later(now, (self.settings.survey_ms, self.settings.snapshot_interval_ms));
        }
    }

    fn snapshot(&mut self, facts: &Facts<'_>, tail: &Tail, random: &mut dyn RngCore) -> Option<Work> {
        let Settings { snapshot_interval_ms, least_log_bytes, object_bytes, .. } = self.settings;
        let (moment, store_bytes) = (facts.moment(), facts.view.size_bytes());
        if let Some(newest) = tail.snapshots.last().filter(|_| tail.is_restorable()) {
            let is_due = match &self.damage {
                Some((broken, _)) if broken == newest => self.replacements.is_free(facts.now),
                // The replacement is being read.
                Some(_) if self.can_read() => false,
                _ => {
                    // A leader that lacks the key by mistake must not hurry to upload the whole store in clear text.
                    let is_read = self.newest.is_some_and(|pass| pass.reading.snapshot == *newest);
                    (is_read && self.has_other_keys() && self.checks.keys_id != 0)
                        || moment.unix_ms.abs_diff(newest.moment.unix_ms) >= snapshot_interval_ms
                        || self.log.bytes >= least_log_bytes.max(LOG_PER_STORE * store_bytes)
                        || self.log.objects >= LEAST_OBJECTS.get_u64().max(store_bytes / BYTES_PER_OBJECT)
                }
            };
            self.needs_entry = is_due && moment.index <= newest.moment.index;
            if !is_due || self.needs_entry {
                return None;
            }
        } else if self.damage.is_some() && !self.replacements.is_free(facts.now) {
            return None;
        }
        sometimes!("snapshot for the archive begun");
        let (end, view, part_bytes) = (tail.end, facts.view.clone(), object_bytes as usize);
        Some(Work::Snapshot(Upload { end, view, moment, attempt: random.next_u64(), part_bytes }))
    }

    fn read_back(&mut self, now: Instant, tail: &Tail) -> Option<Work> {
        let snapshot = *tail.snapshots.last().filter(|_| tail.is_restorable() && !mutation!(ChainNeverRead))?;
        self.newest = self.current(now, self.newest, tail).filter(|pass| pass.reading.snapshot == snapshot);
        let pass = *self.newest.get_or_insert(Pass::new(now, tail, snapshot));
        (now >= pass.due).then(|| self.step(pass, tail.end.index))
    }

    fn prune(&mut self, now: Instant, tail: &Tail) -> Option<Work> {
        let Settings { snapshot_interval_ms, survey_ms, retention_ms, .. } = self.settings;
        let most_pause_ms = snapshot_interval_ms.saturating_add(survey_ms).saturating_mul(2);
        let needed = self.ages.needed(now, &tail.snapshots, retention_ms, most_pause_ms);
        self.unreadable.retain(|snapshot| tail.snapshots.contains(snapshot));
        // A snapshot is read to its end, even if later ones have become old meanwhile.
        let begun = self.current(now, self.kept, tail);
        let is_begun = |at: &usize| begun.is_some_and(|pass| pass.reading.snapshot == tail.snapshots[*at]);
        let may_be_intact = |at: &usize| !self.unreadable.contains(&tail.snapshots[*at]);
        let kept = (1..=needed).find(is_begun).or_else(|| (1..=needed).rfind(may_be_intact))?;
        let pass = begun.filter(|_| is_begun(&kept)).unwrap_or(Pass::new(now, tail, tail.snapshots[kept]));
        self.kept = Some(pass);
        if !pass.reading.is_complete && !mutation!(PrunedUnverified) {
            return Some(self.step(pass, 0));
        }
        Some(Work::Prune { timeline: tail.end.timeline, expired: Expired::before(&tail.snapshots, kept)? })
    }

    /// The pass, unless its result is too old, or is about another timeline.
    fn current(&self, now: Instant, pass: Option<Pass>, tail: &Tail) -> Option<Pass> {
        let is_old =
            |pass: &Pass| pass.reading.is_complete && now.saturating_since(pass.begun) >= self.checks.interval_ms;
        pass.filter(|pass| pass.reading.timeline == tail.end.timeline && !is_old(pass))
    }

    fn step(&self, Pass { reading, .. }: Pass, last_index: u64) -> Work {
        Work::ReadBack(Step {
            reading,
            last_index,
            most_bytes: self.settings.object_bytes,
            keys_id: self.checks.keys_id,
        })
    }
}

impl Pass {
    fn new(now: Instant, tail: &Tail, snapshot: Snapshot) -> Pass {
        Pass { reading: Reading::new(tail.end.timeline, snapshot), begun: now, due: now }
    }
}
