//! Decides what has expired in a timeline, and removes it.
//!
//! Every moment within the retention stays restorable: the newest snapshot from before it is kept, with the log that
//! continues it. So the newest snapshot never expires. Removal can be interrupted at any point, because a snapshot's
//! name goes before anything that it needs.

use super::catalog::NAMES;
use super::format::{self, Snapshot};
use crate::ports::bucket::{Bucket, Error, Listed};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    pub snapshots: Vec<Snapshot>,
    /// The oldest snapshot that stays.
    pub kept: Snapshot,
    /// No snapshot that stays needs log objects or parts from before this index.
    log_from: u64,
}

/// `snapshots` are those of one timeline, the oldest first. A retention of 0 keeps everything.
pub fn expired(snapshots: &[Snapshot], unix_ms: u64, retention_ms: u64) -> Option<Expired> {
    let is_old = |snapshot: &Snapshot| snapshot.moment.unix_ms.saturating_add(retention_ms) <= unix_ms;
    let kept = snapshots.iter().rposition(is_old).filter(|kept| *kept > 0 && retention_ms > 0)?;
    let kept = if mutation!(RetentionTooShort) { snapshots.len().min(kept + 2) - 1 } else { kept };
    let mut log_from = snapshots[kept..].iter().map(|snapshot| snapshot.log_from).min()?;
    if mutation!(RetentionCutsChain) {
        log_from = snapshots[kept].moment.index + 1;
    }
    Some(Expired { snapshots: snapshots[..kept].to_vec(), kept: snapshots[kept], log_from })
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
    let folders = [
        (format::snapshots_folder(timeline), expired.map(|expired| expired.kept.name(timeline))),
        (format::log_folder(timeline), expired.map(|expired| format::log_name(timeline, expired.log_from))),
        (format::parts_folder(timeline), expired.map(|expired| format::parts_bound(timeline, expired.log_from))),
    ];
    for (folder, bound) in folders {
        let mut after = String::new();
        loop {
            let mut page = bucket.list(&folder, &after, NAMES.get())?;
            page.retain(|object| bound.as_ref().is_none_or(|bound| object.name < *bound));
            let Some(last) = page.last() else { break };
            after.clone_from(&last.name);
            take(&page)?;
            if page.len() < NAMES.get() {
                break;
            }
        }
    }
    if expired.is_none() {
        take(&[Listed { name: format::timeline_name(timeline), bytes: 0 }])?;
    }
    Ok(())
}
