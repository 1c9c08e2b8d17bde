//! Decides what has expired in a timeline, and removes it.
//!
//! Every moment within the retention stays restorable: the newest snapshot from before it is kept, with the log that
//! continues it. So the newest snapshot never expires. Removal can be interrupted at any point, because a snapshot's
//! name goes before anything that it needs. The caller first verifies the snapshot that stays.
//!
//! A snapshot's age is the sum of the intervals between the snapshots since then. An interval of more than twice
//! `--archive-snapshot-interval` plus two minutes indicates a clock jump or an outage, and does not count. Nothing is
//! removed until the wall clock has kept pace with the monotonic clock for ten minutes, or for the retention period if
//! that is shorter. Clock steps below 2 s, or 1 % of the retention period, are ignored.

use super::catalog::NAMES;
use super::format::{self, Snapshot};
use crate::ports::bucket::{Bucket, Error, Listed};
use crate::ports::clock::Instant;

/// The wall clock has jumped if it moves by more than this against the monotonic clock, and by more than a small
/// share of the retention.
const JUMP_MS: u64 = 2_000;
const JUMPS_PER_RETENTION: u64 = 100;
/// After a start or a jump, the wall clock is believed when it has been steady for so long, or for the retention.
const STEADY_MS: u64 = 600_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    pub snapshots: Vec<Snapshot>,
    /// The oldest snapshot that stays.
    pub kept: Snapshot,
    /// No snapshot that stays needs log objects or parts from before this index.
    log_from: u64,
}

/// Measures the ages of snapshots so that a wrong wall clock does not make them old.
///
/// A running cluster takes snapshots regularly. A much longer pause between two of them is a jump of a clock, or a time
/// in which the cluster was down, and does not count.
#[derive(Debug, Default)]
pub(super) struct Ages {
    /// The wall clock minus the monotonic clock, and since when that has been steady.
    offset: Option<(i64, Instant)>,
    /// The newest snapshot, and since when this process has known it.
    newest: Option<(Snapshot, Instant)>,
}

impl Expired {
    /// All before the snapshot at `kept`.
    pub fn before(snapshots: &[Snapshot], kept: usize) -> Option<Expired> {
        let mut log_from = snapshots.get(kept..)?.iter().map(|snapshot| snapshot.log_from).min()?;
        if mutation!(RetentionCutsChain) {
            log_from = snapshots[kept].moment.index + 1;
        }
        (kept > 0).then(|| Expired { snapshots: snapshots[..kept].to_vec(), kept: snapshots[kept], log_from })
    }
}

impl Ages {
    pub(super) fn observe(&mut self, now: Instant, unix_ms: u64, newest: Option<Snapshot>, retention_ms: u64) {
        let jump_ms = JUMP_MS.max(retention_ms / JUMPS_PER_RETENTION);
        let offset_ms = unix_ms.wrapping_sub(now.0) as i64;
        let steady = self.offset.filter(|(before_ms, _)| before_ms.abs_diff(offset_ms) <= jump_ms);
        self.offset = Some((offset_ms, steady.map_or(now, |(_, since)| since)));
        self.newest = self.newest.filter(|(known, _)| Some(*known) == newest).or(newest.map(|newest| (newest, now)));
    }

    /// The position of the oldest snapshot that the retention needs, by the last observation.
    pub(super) fn needed(&self, now: Instant, snapshots: &[Snapshot], retention_ms: u64, most_pause_ms: u64) -> usize {
        let (Some((offset_ms, steady_since)), Some((newest, known_since))) = (self.offset, self.newest) else {
            return 0;
        };
        let pause_ms = now.0.wrapping_add_signed(offset_ms).wrapping_sub(newest.moment.unix_ms) as i64;
        if mutation!(RetentionTrustsClock) {
            return needed(snapshots, pause_ms, retention_ms, u64::MAX);
        }
        if now.saturating_since(steady_since) < retention_ms.min(STEADY_MS) {
            return 0;
        }
        // Snapshots fail in a full bucket, until old ones expire.
        let watched_ms = now.saturating_since(known_since) as i64;
        let age_ms = if pause_ms.unsigned_abs() <= most_pause_ms { pause_ms } else { watched_ms };
        needed(snapshots, age_ms, retention_ms, most_pause_ms)
    }
}

/// `snapshots` are those of one timeline, the oldest first. A retention of 0 keeps everything.
pub fn expired(snapshots: &[Snapshot], unix_ms: u64, retention_ms: u64) -> Option<Expired> {
    let age_ms = (unix_ms.min(i64::MAX as u64) as i64).saturating_sub_unsigned(snapshots.last()?.moment.unix_ms);
    Expired::before(snapshots, needed(snapshots, age_ms, retention_ms, u64::MAX))
}

fn needed(snapshots: &[Snapshot], newest_age_ms: i64, retention_ms: u64, most_pause_ms: u64) -> usize {
    let mut ages_ms = vec![newest_age_ms; snapshots.len()];
    for (at, pair) in snapshots.windows(2).enumerate().rev() {
        let pause_ms = pair[1].moment.unix_ms.wrapping_sub(pair[0].moment.unix_ms) as i64;
        ages_ms[at] =
            ages_ms[at + 1].saturating_add(if pause_ms.unsigned_abs() <= most_pause_ms { pause_ms } else { 0 });
    }
    // A snapshot cannot be older than one before it, whatever its name says.
    let old = ages_ms.iter().take_while(|age_ms| retention_ms > 0 && (**age_ms).max(0) as u64 >= retention_ms).count();
    let kept = (0..old).rev().min_by_key(|at| ages_ms[*at]).unwrap_or(0);
    if mutation!(RetentionTooShort) && kept > 0 { snapshots.len().min(kept + 2) - 1 } else { kept }
}

pub fn remove(bucket: &dyn Bucket, timeline: u64, expired: &Expired) -> Result<(), Error> {
    visit(bucket, timeline, Some(expired), &mut |page| delete(bucket, page))
}

pub fn delete(bucket: &dyn Bucket, page: &[Listed]) -> Result<(), Error> {
    bucket.delete(&page.iter().map(|object| object.name.clone()).collect::<Vec<_>>())
}

/// Passes the expired objects to `take`, in the order in which they can be deleted. `None` stands for the whole
/// timeline.
pub fn visit(
    bucket: &dyn Bucket,
    timeline: u64,
    expired: Option<&Expired>,
    take: &mut dyn FnMut(&[Listed]) -> Result<(), Error>,
) -> Result<(), Error> {
    // Returns the objects that stay, as far as the last page has them.
    let mut take_before = |folder: String, bound: Option<String>| -> Result<Vec<Listed>, Error> {
        let is_expired = |object: &Listed| bound.as_ref().is_none_or(|bound| object.name < *bound);
        let mut after = String::new();
        loop {
            let (page, rest) =
                bucket.list(&folder, &after, NAMES.get())?.into_iter().partition::<Vec<_>, _>(is_expired);
            let Some(last) = page.last() else { return Ok(rest) };
            after.clone_from(&last.name);
            take(&page)?;
            if page.len() < NAMES.get() {
                return Ok(rest);
            }
        }
    };
    let staying = take_before(format::snapshots_folder(timeline), expired.map(|expired| expired.kept.name(timeline)))?;
    // A request that had timed out may have completed a snapshot that the caller does not know.
    let needed = staying.iter().filter_map(|object| Some(Snapshot::parse(timeline, &object.name)?.log_from));
    let needed = needed.filter(|_| !mutation!(RetentionCutsChain));
    let log_from = expired.map(|expired| needed.fold(expired.log_from, u64::min));
    take_before(format::log_folder(timeline), log_from.map(|index| format::log_name(timeline, index)))?;
    take_before(format::parts_folder(timeline), log_from.map(|index| format::parts_bound(timeline, index)))?;
    take_before(format::clock_folder(timeline), log_from.map(|index| format::clock_bound(timeline, index)))?;
    if expired.is_none() {
        take(&[Listed { name: format::timeline_name(timeline), bytes: 0 }])?;
    }
    Ok(())
}
