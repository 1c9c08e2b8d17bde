//! After a stated time, either the archive restores what the metric says, or the alert is on. This also holds when the
//! bucket loses objects and wall clocks jump.
//!
//! * **The time** is `--archive-verify-interval`, two surveys, and what it takes to read the chain twice. It counts
//!   while one healthy member leads, and gets its answers from the bucket. Without any uploads the metric stands
//!   still, which raises the alert.
//! * **A broken chain is replaced** and reported within twice that time, plus the pause between replacements.
//! * **Retention** removes a snapshot only if a later one is old enough by a correct clock, and was then intact.
//!
//! What restores is decided by a plain model of the intact objects.
//!
//! A wrong lag, or a metric that advances after the chain could not be read, fails an assertion.

use std::collections::BTreeMap;

use lockstep_core::member::archive::format::{self, Header, Kind, Snapshot};
use lockstep_core::sometimes;

use super::{Checker, Objection, Seen, object};
use crate::bucket::{SURVEY_MS, VERIFY_MS, unix_ms};
use crate::facts::{ArchiverFact, ArchiverPoll, Fact};
use crate::health::{Condition, Health};
use crate::knobs::Knobs;

/// `ArchiveUnrestorable` allows five of the server's minutes.
const ALERT_MS: u64 = 5 * SURVEY_MS;
/// The time for reading a chain twice: a fixed part, and one in units of `delay_us`.
const READING_US: u64 = 2_000_000;
const READING_DELAYS: u64 = 2_000;
const JUDGE_EVERY_US: u64 = 500_000;

#[derive(Default)]
pub(super) struct ArchiveHealth {
    archive_ms: u64,
    archive_snapshot_ms: u64,
    archive_retention_ms: u64,
    delay_us: u64,
    health: Health,
    has_misdated: bool,
    intact: BTreeMap<String, Header>,
    /// All that were ever completed, by name.
    snapshots: BTreeMap<String, Stored>,
    /// By index: when a member first reached it.
    applied_us: BTreeMap<u64, u64>,
    /// When each object was lost.
    lost_us: BTreeMap<String, u64>,
    /// The metric of each running member.
    vouched: BTreeMap<u64, Option<(u64, u64)>>,
    /// The newest term, and its leader.
    leader: (u64, u64),
    judged_us: u64,
    /// The last time at which the metric was right, or had an excuse.
    right_us: u64,
    /// An entry that is to become restorable, and since when.
    awaited: (u64, u64),
}

struct Stored {
    timeline: u64,
    snapshot: Snapshot,
    /// With the one that completes the snapshot.
    objects: Vec<String>,
}

impl ArchiveHealth {
    pub(super) fn new(knobs: &Knobs) -> ArchiveHealth {
        let Knobs { archive_ms, archive_snapshot_ms, archive_retention_ms, delay_us, .. } = *knobs;
        ArchiveHealth { archive_ms, archive_snapshot_ms, archive_retention_ms, delay_us, ..ArchiveHealth::default() }
    }

    fn created(&mut self, name: &str, header: Header) {
        self.intact.insert(name.to_owned(), header);
        self.lost_us.remove(name);
        let timeline = header.end.timeline.number;
        if let (Kind::Snapshot { attempt, parts, .. }, Some(snapshot)) = (header.kind, Snapshot::parse(timeline, name))
        {
            let parts = (0..parts).map(|part| format::part_name(timeline, snapshot.log_from, attempt, part));
            let objects = parts.chain([name.to_owned()]).collect();
            self.snapshots.insert(name.to_owned(), Stored { timeline, snapshot, objects });
        }
    }

    fn removed(&mut self, now_us: u64, name: &String) -> Result<(), Objection> {
        let Some(gone) = self.intact.remove(name).and(self.snapshots.get(name)) else { return Ok(()) };
        // Beside a wrong wall clock, ages come from a monotonic clock, which drifts.
        let retention_us = self.archive_retention_ms * if self.has_misdated { 500 } else { 1_000 };
        let takes_over = |later: &Stored| {
            let applied = self.applied_us.range(later.snapshot.moment.index..).next();
            let old_us = applied.map_or(0, |(_, at_us)| at_us / 1_000 * 1_000) + retention_us;
            let was_lost = |object| self.lost_us.get(object).is_some_and(|lost_us| *lost_us < old_us);
            later.timeline == gone.timeline && old_us <= now_us && !later.objects.iter().any(was_lost)
        };
        if self.snapshots.range(name.clone()..).skip(1).any(|(_, later)| takes_over(later)) {
            return Ok(());
        }
        object("needed snapshot is pruned", format!("no intact snapshot after {name} is older than the retention"))
    }

    /// Whether a chain of intact objects leads to this entry, or beyond it.
    fn reaches(&self, index: u64) -> bool {
        let is_intact = |stored: &&Stored| stored.objects.iter().all(|object| self.intact.contains_key(object));
        self.snapshots.values().rev().filter(is_intact).any(|Stored { timeline, snapshot, .. }| {
            let mut next = snapshot.log_from;
            while let Some(Header { kind, end }) = self.intact.get(&format::log_name(*timeline, next))
                && (matches!(kind, Kind::Log { .. }) || end.index <= snapshot.moment.index)
            {
                next = end.index + 1;
            }
            index < next || index <= snapshot.moment.index
        })
    }

    fn excuse(&mut self, until_us: u64) {
        (self.right_us, self.awaited.1) = (self.right_us.max(until_us), self.awaited.1.max(until_us));
    }

    fn polled(&mut self, now_us: u64, member: u64, poll: ArchiverPoll) -> Result<(), Objection> {
        self.vouched.insert(member, poll.vouched);
        let Some(term) = poll.leads.filter(|term| *term >= self.leader.0) else { return Ok(()) };
        if std::mem::replace(&mut self.leader, (term, member)) != self.leader {
            self.excuse(now_us);
        }
        if now_us < self.judged_us + JUDGE_EVERY_US || self.health.of(member) != Condition::Healthy {
            return Ok(());
        }
        self.judged_us = now_us;
        let is_fresh =
            |vouched: &Option<(u64, u64)>| vouched.is_some_and(|(_, ms)| ms.abs_diff(unix_ms(now_us)) <= ALERT_MS);
        let said = self.vouched.values().flatten().map(|(index, _)| *index).max().unwrap_or(0);
        if !self.vouched.values().all(is_fresh) || self.reaches(said) {
            self.right_us = self.right_us.max(now_us);
        }
        if self.awaited.0 == 0 || self.reaches(self.awaited.0) && poll.vouched >= Some((self.awaited.0, 0)) {
            self.awaited = (poll.applied, self.awaited.1.max(now_us));
        }
        let stated_us = (VERIFY_MS + 2 * SURVEY_MS) * 1_000 + READING_US + READING_DELAYS * self.delay_us;
        if self.right_us + stated_us < now_us {
            let story = format!("the metric says entry {said}, and has been wrong since {} ms", self.right_us / 1_000);
            return object("archive is green, but does not restore", story);
        }
        let (index, since_us) = self.awaited;
        // The pause doubles with each replacement.
        let pause_ms = self.archive_snapshot_ms.min(SURVEY_MS << self.snapshots.len().min(20));
        let most_us = 2 * stated_us + (pause_ms + self.archive_ms) * 1_000;
        sometimes!(self.lost_us.values().any(|at_us| at_us + most_us < now_us), "judged: broken chain is replaced");
        if since_us + most_us < now_us {
            return object("broken chain stays", format!("entry {index} of {} ms does not restore", since_us / 1_000));
        }
        Ok(())
    }
}

impl Checker for ArchiveHealth {
    fn name(&self) -> &'static str {
        "archive-health"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Health(health) => {
                if self.health.of(self.leader.1) != Condition::Healthy {
                    self.excuse(now_us);
                }
                self.health.clone_from(health);
            }
            Seen::Published { view, .. } if self.applied_us.keys().next_back() < Some(&view.applied_index()) => {
                self.applied_us.insert(view.applied_index(), now_us);
            }
            Seen::Ended { member } => drop(self.vouched.remove(member)),
            Seen::Archived { name, header, .. } => {
                Header::decode(name, header).into_iter().for_each(|header| self.created(name, header));
            }
            Seen::Within { member, fact: Fact::Archiver(fact) } => match *fact {
                ArchiverFact::Polled(poll) => return self.polled(now_us, *member, poll),
                ArchiverFact::Removed(names) => return names.iter().try_for_each(|name| self.removed(now_us, name)),
                ArchiverFact::Troubled { until_us } if *member == self.leader.1 => self.excuse(until_us),
                ArchiverFact::Misdates => self.has_misdated = true,
                ArchiverFact::Lost(name) => {
                    self.intact.remove(name);
                    self.lost_us.entry(name.to_owned()).or_insert(now_us);
                    self.excuse(now_us);
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}
