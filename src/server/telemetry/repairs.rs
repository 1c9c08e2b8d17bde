//! Logs, audits and counts what a member has repaired. The repair has worked, but the disk may be dying.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{Telemetry, Who, audit};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    Rows,
    Store,
    Member,
}

/// The values of the label `kind`, in the order of [`Repair`].
const KINDS: [&str; 3] = ["rows", "store", "member"];

impl Telemetry {
    pub(crate) fn repaired(&self, repair: Repair, what: &str) {
        let kind = KINDS[repair as usize];
        tracing::warn!(kind, what, "repaired this member; check its disk");
        self.audit.note(Who::default(), "repair", || format!("{kind}: {what}"), audit::OK);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.metrics.repairs.with_label_values(&[kind]).inc();
        self.metrics.last_repair_s.with_label_values(&[kind]).set(now.as_secs() as i64);
    }

    /// The time of this process's last repair, or 0. The first call creates the series.
    pub(crate) fn last_repair_unix_s(&self) -> u64 {
        let last = KINDS.iter().map(|kind| {
            self.metrics.repairs.with_label_values(&[kind]);
            self.metrics.last_repair_s.with_label_values(&[kind]).get() as u64
        });
        last.max().unwrap_or(0)
    }
}
