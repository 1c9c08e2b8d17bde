//! Logs, audits and counts what a member has repaired. The repair has worked, but the disk may be dying.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use lockstep_host::os::replace::Replacement;

use super::{Telemetry, Who, audit};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    Rows,
    Store,
    Member,
    Log,
}

/// Keeps the time of the last repair of each kind across restarts. An operator who removes the file ends the warning.
pub(crate) struct Note {
    path: PathBuf,
    /// What the file has; `None` until it is read.
    saved: Option<BTreeMap<String, i64>>,
}

/// The values of the label `kind`, in the order of [`Repair`].
const KINDS: [&str; 4] = ["rows", "store", "member", "log"];

impl Telemetry {
    pub(crate) fn repaired(&self, repair: Repair, what: &str) {
        let kind = KINDS[repair as usize];
        tracing::warn!(kind, what, "repaired this member; check its disk");
        self.audit.note(Who::default(), "repair", || format!("{kind}: {what}"), audit::OK);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.metrics.repairs.with_label_values(&[kind]).inc();
        self.metrics.last_repair_s.with_label_values(&[kind]).set(now.as_secs() as i64);
        self.has_repaired.notify_one();
    }

    /// The time of the last repair, or 0. The first call creates the series.
    pub(crate) fn last_repair_unix_s(&self) -> u64 {
        let last = KINDS.iter().map(|kind| {
            self.metrics.repairs.with_label_values(&[kind]);
            self.metrics.last_repair_s.with_label_values(&[kind]).get() as u64
        });
        last.max().unwrap_or(0)
    }
}

impl Note {
    pub(crate) fn new(data_dir: &Path) -> Note {
        Note { path: data_dir.join("member/repairs.json"), saved: None }
    }

    /// Makes file and metric agree. Blocks. After an error, the next call tries again.
    pub(crate) fn update(&mut self, telemetry: &Telemetry) {
        let gauges = KINDS.map(|kind| (kind, telemetry.metrics.last_repair_s.with_label_values(&[kind])));
        let read = || serde_json::from_slice(&std::fs::read(&self.path).ok()?).ok();
        let saved = self.saved.get_or_insert_with(|| read().unwrap_or_default());
        let is_removed = !saved.is_empty() && matches!(self.path.try_exists(), Ok(false));
        for (kind, gauge) in &gauges {
            match saved.get(*kind) {
                Some(unix_s) if is_removed && *unix_s == gauge.get() => gauge.set(0),
                Some(unix_s) if gauge.get() == 0 => gauge.set(0.max(*unix_s)),
                _ => {}
            }
        }
        let times = gauges.iter().map(|(kind, gauge)| ((*kind).to_owned(), gauge.get()));
        let times = BTreeMap::from_iter(times.filter(|(_, unix_s)| *unix_s > 0));
        let write = || Replacement::write(&self.path, &serde_json::to_vec(&times)?, 0o600)?.finish();
        if times != *saved && (times.is_empty() || write().is_ok()) {
            *saved = times;
        }
    }
}
