//! What the archive loses needs a cause, and what is due happens. [`super::archive`] checks what it restores.
//!
//! * **A gap or a new timeline** needs a log that no longer has the archive's end. A member releases these entries only
//!   beyond `--archive-log-bytes`, or for a snapshot that it has received.
//! * **An object is removed** only if no moment of the retention needs it, and no snapshot that is still there.
//! * **A healthy leader with a working bucket** archives its entries, takes snapshots and removes expired ones in time.
//!   It keeps looking at the archive, also while nobody writes.
//! * **A snapshot before its time** needs a long log, or trouble since the last one.
//! * No member reports more as restorable than the bucket has had.
//!
//! A lost object restarts the deadlines. If it is the end of a log, it is a cause for a gap or a timeline until that
//! log goes on. The age of a snapshot that has met a wrong wall clock is left to [`super::archive_health`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockstep_core::member::archive::format::{self, End, Header, Kind, Snapshot};
use lockstep_core::sometimes;

use super::{Checker, Objection, PerMember, Seen, object};
use crate::bucket::{SURVEY_MS, unix_ms};
use crate::facts::{ArchiverFact, ArchiverPoll, Fact};
use crate::health::{Condition, Health};
use crate::knobs::Knobs;

/// After a fault or an election, a leader may pause for so long.
const RECOVERY_US: u64 = 3_500_000;
/// The time for a survey and an upload of the log, and for a snapshot, in units of `delay_us`.
const LOG_DELAYS: u64 = 200;
const SNAPSHOT_DELAYS: u64 = 1_000;
/// The time for reading one part back before a removal. That takes turns with snapshots and with the other reading,
/// and each part waits for the archiver's next poll.
const PART_DELAYS: u64 = 100;
/// A log of fewer objects and bytes causes no snapshot, whatever the sizes of the run.
const LONG_LOG: (usize, usize) = (19, 128 << 10);

#[derive(Default)]
pub(super) struct ArchiveUpkeep {
    archive_ms: u64,
    archive_snapshot_ms: u64,
    archive_retention_ms: u64,
    delay_us: u64,
    published: u64,
    /// The last reading of a wrong wall clock: its time, and the newest index then.
    misdated: Option<(u64, u64)>,
    lost: BTreeSet<String>,
    health: Health,
    /// With their sizes.
    objects: BTreeMap<String, usize>,
    timelines: BTreeMap<u64, Timeline>,
    /// The highest index that was restorable at some time.
    restorable: u64,
    members: PerMember<Member>,
}

#[derive(Default)]
struct Timeline {
    end: End,
    /// The object with that end, unless it is lost.
    end_name: Option<String>,
    /// A log object was lost, so the log may be written again with other bounds.
    has_hole: bool,
    /// The snapshots and their parts, by name, without those that were completed after a newer one.
    snapshots: BTreeMap<String, (Snapshot, Vec<String>)>,
    /// Those others, with their times. A deposed leader completes them, and they can take the place of older ones.
    late: BTreeMap<String, u64>,
}

#[derive(Default)]
struct Member {
    /// The log may begin here, whatever the archive has.
    log_first: u64,
    /// The end of the newest timeline when the last survey began.
    surveyed: Option<End>,
    surveyed_us: u64,
    leads: Option<u64>,
    troubled_until_us: u64,
    has_faulty_disk: bool,
    /// Times since the last trouble, each with the index that was new then. The oldest comes first.
    applied: VecDeque<(u64, u64)>,
    /// Since when a snapshot has been due.
    due_since_us: Option<u64>,
    last_snapshot: Option<Snapshot>,
}

impl ArchiveUpkeep {
    pub(super) fn new(knobs: &Knobs) -> ArchiveUpkeep {
        let Knobs { archive_ms, archive_snapshot_ms, archive_retention_ms, delay_us, .. } = *knobs;
        ArchiveUpkeep { archive_ms, archive_snapshot_ms, archive_retention_ms, delay_us, ..ArchiveUpkeep::default() }
    }

    fn newest_end(&self) -> Option<End> {
        self.timelines.values().next_back().map(|timeline| timeline.end)
    }

    /// A timeline is found by its first object or by a snapshot. A snapshot without a log after it holds the end.
    fn has_lost_end(&self, number: u64) -> bool {
        let Timeline { end, end_name, snapshots, .. } = &self.timelines[&number];
        let is_lost = |name: &String| self.lost.contains(name);
        end_name.is_none()
            || is_lost(&format::timeline_name(number)) && snapshots.keys().all(is_lost)
            || snapshots.iter().any(|(name, (snapshot, _))| is_lost(name) && snapshot.log_from > end.index)
    }

    fn creates(&mut self, member: u64, Header { kind, end }: Header, log_first: u64) -> Result<(), Objection> {
        let (place, before) = match kind {
            Kind::Gap { first } => {
                let before = self.timelines.get(&end.timeline.number).map(|timeline| timeline.end);
                ("gap without a cause", before.filter(|before| before.index + 1 == first))
            }
            // A leader tests the store with the first object of its timeline.
            Kind::Timeline if self.timelines.values().all(|known| known.end.timeline != end.timeline) => {
                let before = self.newest_end().filter(|before| self.members.of(member).surveyed == Some(*before));
                // A deposed leader cannot tell its successor from a copy of the cluster.
                ("timeline without a cause", before.filter(|before| before.term <= end.term))
            }
            _ => return Ok(()),
        };
        if end.since != end.index + 1 {
            return object("gap is hidden", format!("no log leads to {end:?}"));
        }
        let before = before.filter(|before| !self.has_lost_end(before.timeline.number));
        let Some(before) = before.filter(|before| before.witness.index >= log_first) else { return Ok(()) };
        object(place, format!("the log begins at {log_first}, and could continue {before:?}"))
    }

    fn created(&mut self, name: &str, bytes: usize, Header { kind, end }: Header) -> Result<(), Objection> {
        self.objects.insert(name.to_owned(), bytes);
        self.lost.remove(name);
        let (number, timeline) = (end.timeline.number, self.timelines.entry(end.timeline.number).or_default());
        match (kind, Snapshot::parse(number, name)) {
            (Kind::Timeline, _) if timeline.end.timeline != end.timeline => {
                *timeline = Timeline { end, end_name: Some(name.to_owned()), ..Timeline::default() };
            }
            (Kind::Log { first, .. } | Kind::Gap { first }, _)
                if first == timeline.end.index + 1 || timeline.has_hole && end.index > timeline.end.index =>
            {
                (timeline.end, timeline.end_name) = (end, Some(name.to_owned()));
            }
            (Kind::Snapshot { attempt, parts, .. }, Some(snapshot))
                if timeline.snapshots.keys().all(|it| **it <= *name) =>
            {
                let part = |part| format::part_name(number, snapshot.log_from, attempt, part);
                if let Some(missing) = (0..parts).map(part).find(|part| !self.objects.contains_key(part)) {
                    return object("snapshot lacks a part", format!("{name} is completed without {missing}"));
                }
                if let Some(leader) = self.members.0.values_mut().find(|member| member.leads == Some(end.term))
                    && let Some(last) = leader.last_snapshot.replace(snapshot).filter(|it| timeline.base() == Some(*it))
                    && last.moment.unix_ms > unix_ms(leader.troubled_until_us + RECOVERY_US)
                    && last.moment.unix_ms + self.archive_snapshot_ms > snapshot.moment.unix_ms
                    && (self.lost.is_empty() && is_dated(self.misdated, last))
                {
                    let log =
                        self.objects.iter().filter(|it| format::parse_log_name(number, it.0) >= Some(last.log_from));
                    if log.clone().count() < LONG_LOG.0 && log.map(|it| it.1).sum::<usize>() < LONG_LOG.1 {
                        return object("snapshot without a cause", format!("{snapshot:?} follows {last:?}"));
                    }
                }
                timeline.snapshots.insert(name.to_owned(), (snapshot, (0..parts).map(part).collect()));
                self.members.0.values_mut().for_each(|member| member.due_since_us = None);
            }
            (Kind::Snapshot { .. }, Some(snapshot)) => {
                timeline.late.insert(name.to_owned(), snapshot.moment.unix_ms);
            }
            _ => {}
        }
        if let Some(base) = timeline.base() {
            self.restorable = self.restorable.max(base.moment.index).max(timeline.end.index).max(end.index);
        }
        Ok(())
    }

    fn removed(&mut self, now_us: u64, name: &String) -> Result<(), Objection> {
        if self.objects.remove(name).is_none() {
            return Ok(());
        }
        let retention_ms = self.archive_retention_ms;
        for (number, timeline) in &mut self.timelines {
            let is_old = |at_ms: &u64| at_ms + retention_ms <= unix_ms(now_us);
            timeline.late.remove(name);
            let has_expired = timeline.oldest_needed(now_us, retention_ms).is_some_and(|needed| name < needed)
                || retention_ms > 0 && timeline.late.iter().any(|(late, at_ms)| name < late && is_old(at_ms));
            if timeline.snapshots.remove(name).is_some_and(|(it, _)| is_dated(self.misdated, it)) && !has_expired {
                return object("removed within the retention", format!("{name} is removed at {} ms", now_us / 1_000));
            }
            let first = format::parse_log_name(*number, name);
            let mut all = timeline.snapshots.iter().filter(|(user, _)| !self.lost.contains(*user));
            if let Some((user, _)) = all.find(|(_, (it, parts))| first >= Some(it.log_from) || parts.contains(name)) {
                return object("needed object is removed", format!("{name} is removed, but {user} needs it"));
            }
        }
        Ok(())
    }

    fn polled(&mut self, now_us: u64, id: u64, poll: ArchiverPoll) -> Result<(), Objection> {
        if poll.reported > self.restorable {
            let story = format!("entry {} is reported, but only {} can be restored", poll.reported, self.restorable);
            return object("archive is reported too far", story);
        }
        let member = self.members.of(id);
        let witness = self.timelines.values().map(|timeline| timeline.end.witness.index).max().unwrap_or(0);
        member.log_first = member.log_first.max(witness).max(if poll.has_room { 0 } else { poll.log_first });
        if poll.log_first > member.log_first {
            let story = format!("the log begins at {}, and should have entry {}", poll.log_first, member.log_first);
            return object("log is not kept for the archive", story);
        }
        let is_deposed = self.timelines.values().any(|timeline| Some(timeline.end.term) > poll.leads);
        let is_sound = self.health.of(id) == Condition::Healthy && !member.has_faulty_disk;
        let is_new = std::mem::replace(&mut member.leads, poll.leads) != poll.leads;
        if is_new || poll.leads.is_none() || is_deposed || !is_sound {
            member.troubled(now_us);
        }
        if now_us < member.troubled_until_us + RECOVERY_US { Ok(()) } else { self.keeps_up(now_us, id, poll.applied) }
    }

    fn keeps_up(&mut self, now_us: u64, id: u64, applied: u64) -> Result<(), Objection> {
        sometimes!(!self.lost.is_empty(), "judged: upkeep of the archive after a lost object");
        sometimes!(self.misdated.is_some(), "judged: upkeep of the archive after a wrong clock");
        let member = self.members.of(id);
        let newest = self.timelines.values().max_by_key(|timeline| timeline.end.index);
        let archived = newest.map_or(0, |timeline| timeline.end.index);
        member.applied.push_back((now_us, applied));
        member.applied.retain(|(_, index)| *index > archived);
        let pause_us = 3_000 * self.archive_ms;
        let upload_us = pause_us + LOG_DELAYS * self.delay_us;
        if let Some((since_us, index)) = member.applied.front()
            && since_us + upload_us < now_us
        {
            let story =
                format!("entry {index} was applied by {} ms, but the archive ends at {archived}", since_us / 1_000);
            return object("archive lags", story);
        }
        if member.surveyed_us.max(member.troubled_until_us) + RECOVERY_US + upload_us < now_us {
            let story = format!("the last survey began at {} ms", member.surveyed_us / 1_000);
            return object("archive is not looked at", story);
        }
        let Some(timeline) = newest else { return Ok(()) };
        let is_old =
            |base: Snapshot| base.moment.unix_ms.abs_diff(timeline.end.moment.unix_ms) > self.archive_snapshot_ms;
        let patience_us = RECOVERY_US + pause_us + SNAPSHOT_DELAYS * self.delay_us;
        member.due_since_us = timeline.base().is_none_or(is_old).then(|| member.due_since_us.unwrap_or(now_us));
        if member.due_since_us.is_some_and(|since_us| since_us + patience_us < now_us) {
            return object("snapshot is not taken", format!("{:?} has {:?}", timeline.end, timeline.base()));
        }
        let parts = timeline.snapshots.values().map(|(_, parts)| parts.len() as u64).max().unwrap_or(0);
        let patience_us = patience_us + parts * (PART_DELAYS * self.delay_us + 1_000 * self.archive_ms);
        // A long pause between two snapshots does not count for their ages.
        let needed = timeline.oldest_needed(now_us.saturating_sub(patience_us), self.archive_retention_ms);
        let is_recent =
            |it: Snapshot| is_dated(self.misdated, it) && it.moment.unix_ms > unix_ms(member.troubled_until_us);
        let oldest = timeline.snapshots.keys().find(|name| !self.lost.contains(*name));
        // A step back that is too short for a jump counts, and so makes the earlier snapshots younger.
        let most_ms = 2 * (self.archive_snapshot_ms + SURVEY_MS);
        let ascend =
            timeline.snapshots.values().map(|it| it.0.moment.unix_ms).is_sorted_by(|a, b| a <= b || a - b > most_ms);
        if ascend && needed.filter(|name| is_recent(timeline.snapshots[*name].0)) > oldest {
            return object("expired snapshot stays", format!("{oldest:?} is still there"));
        }
        Ok(())
    }
}

impl Timeline {
    /// The newest snapshot, if it leads to the end.
    fn base(&self) -> Option<Snapshot> {
        self.snapshots.values().next_back().map(|it| it.0).filter(|newest| newest.moment.index + 1 >= self.end.since)
    }

    /// The name of the newest snapshot from before the retention.
    fn oldest_needed(&self, now_us: u64, retention_ms: u64) -> Option<&String> {
        let from_ms = unix_ms(now_us).checked_sub(retention_ms).filter(|_| retention_ms > 0)?;
        self.snapshots.iter().rfind(|(_, (snapshot, _))| snapshot.moment.unix_ms <= from_ms).map(|(name, _)| name)
    }
}

impl Member {
    fn troubled(&mut self, until_us: u64) {
        (self.troubled_until_us, self.due_since_us) = (self.troubled_until_us.max(until_us), None);
        self.applied.clear();
    }
}

impl Checker for ArchiveUpkeep {
    fn name(&self) -> &'static str {
        "archive-upkeep"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Published { view, .. } => {
                self.published = self.published.max(view.applied_index());
                self.misdated.iter_mut().filter(|it| it.0 == now_us).for_each(|it| it.1 = self.published);
            }
            Seen::Health(health) => {
                self.health.members.keys().for_each(|member| self.members.of(*member).troubled(now_us));
                self.health.clone_from(health);
            }
            Seen::Booted { member, first, .. } => {
                *self.members.of(*member) = Member { log_first: *first, ..Member::default() };
            }
            Seen::Persist { member, persist } => {
                let first = &mut self.members.of(*member).log_first;
                *first = persist.snapshot.as_ref().map_or(0, |snapshot| snapshot.index + 1).max(*first);
            }
            Seen::Archived { name, header, body } => {
                return Header::decode(name, header).map_or(Ok(()), |header| self.created(name, body.len(), header));
            }
            Seen::Within { member, fact: Fact::FaultyDisk } => self.members.of(*member).has_faulty_disk = true,
            Seen::Within { member, fact: Fact::Archiver(fact) } => {
                let (id, at) = (*member, |objection: Objection| objection.at(*member));
                match *fact {
                    ArchiverFact::Polled(poll) => self.polled(now_us, id, poll).map_err(at)?,
                    ArchiverFact::Surveys => {
                        let (end, member) = (self.newest_end(), self.members.of(id));
                        (member.surveyed, member.surveyed_us) = (end, now_us);
                    }
                    ArchiverFact::Creates { header, log_first } => self.creates(id, header, log_first).map_err(at)?,
                    ArchiverFact::Troubled { until_us } => self.members.of(id).troubled(until_us),
                    ArchiverFact::Misdates => self.misdated = Some((now_us, self.published)),
                    ArchiverFact::Lost(name) => {
                        self.lost.insert(name.to_owned());
                        self.members.0.values_mut().for_each(|member| member.troubled(now_us));
                        for (number, timeline) in &mut self.timelines {
                            timeline.has_hole |= format::parse_log_name(*number, name).is_some();
                            timeline.end_name.take_if(|end_name| end_name == name);
                        }
                    }
                    ArchiverFact::Removed(names) => {
                        names.iter().try_for_each(|name| self.removed(now_us, name)).map_err(at)?
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether the snapshot is newer than the last reading of a wrong wall clock.
fn is_dated(misdated: Option<(u64, u64)>, snapshot: Snapshot) -> bool {
    misdated.is_none_or(|(_, index)| snapshot.moment.index > index)
}
