//! What a member reports about its cluster and itself. The server draws its status page from this, and sends it as
//! `/status.json` to `top` and `doctor`. The fields are documented in `docs/reference/telemetry.md`.

mod callers;
mod problem;

pub use lockstep_core::member::life_cycle::recovery::{Facts, Listed};
use serde::{Deserialize, Serialize};

pub use self::callers::{CallersReport, Load, LoadReport, MEASURES, SizeReport, SlowWatcher, TenantReport};
pub use self::problem::{Code, Problem, Severity};

/// Ids are in hexadecimal, and times in UTC.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub time: String,
    pub severity: Severity,
    pub problems: Vec<Problem>,
    /// The release of Lockstep. `None` in a report that a tool has made of the call `Status`.
    pub version: Option<String>,
    pub cluster_id: String,
    pub member_id: String,
    pub member_name: String,
    pub leader_id: Option<String>,
    pub leader_age_ms: u64,
    pub raft_term: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    pub members: Vec<Listed>,
    pub db_in_use_bytes: u64,
    pub quota_bytes: Option<u64>,
    pub full_disk: Option<String>,
    pub damaged_rows: u64,
    #[serde(flatten)]
    pub facts: Facts,
    pub lag_reason: Option<String>,
    pub alarms: Vec<AlarmReport>,
    pub backups: Option<BackupReport>,
    pub archive: Option<ArchiveReport>,
    pub latencies: Vec<LatencyReport>,
    pub slow_requests: Vec<SlowReport>,
    pub callers: CallersReport,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct AlarmReport {
    pub alarm: String,
    pub member_id: String,
    pub member_name: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveReport {
    pub timeline: Option<u64>,
    pub revision: Option<i64>,
    pub restorable_time: Option<String>,
    pub is_broken: bool,
    #[serde(skip)]
    pub restorable_age_ms: Option<u64>,
    pub lag_ms: Option<u64>,
    pub last_snapshot_time: Option<String>,
    pub is_failing: bool,
    #[serde(skip)]
    pub interval_ms: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    pub last_time: Option<String>,
    pub last_age_ms: Option<u64>,
    pub last_size_bytes: u64,
    pub files: u64,
    pub is_failing: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LatencyReport {
    pub age_ms: u64,
    pub fsync_p50_ms: Option<f64>,
    pub fsync_p99_ms: Option<f64>,
    pub apply_p50_ms: Option<f64>,
    pub apply_p99_ms: Option<f64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowReport {
    pub time: String,
    pub took_ms: f64,
    pub stage: String,
    pub user: String,
    pub address: String,
    pub method: String,
    pub request: String,
    pub error: Option<String>,
}

impl Report {
    pub fn member(&self, id: &str) -> Option<&Listed> {
        self.members.iter().find(|member| member.id == id)
    }

    pub fn leader(&self) -> Option<&Listed> {
        self.member(self.leader_id.as_ref()?)
    }

    pub fn leads(&self) -> bool {
        self.leader_id.as_ref() == Some(&self.member_id)
    }
}
