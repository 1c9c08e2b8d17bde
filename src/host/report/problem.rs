//! What a member reports as wrong. Programs decide by these codes, never by a sentence.

use serde::{Deserialize, Serialize};

/// The errors that Lockstep adds to the call `Status`, which has no field for a code.
const STATUS_ERRORS: [(Code, &str); 3] = [
    (Code::FilesLost, "lockstep: files were deleted or replaced, so this member's store is damaged"),
    (Code::DiskFull, "lockstep: this member's disk is full"),
    (Code::DamagedRows, "lockstep: a part of this member's store is damaged"),
];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Problem {
    pub severity: Severity,
    /// `None` at an etcd.
    pub code: Option<Code>,
    /// The ID of the member, or the address of the client, that it is about. Empty for the whole cluster.
    #[serde(default)]
    pub subject: String,
    pub text: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    #[default]
    Ok,
    /// The cluster serves its clients, but needs attention.
    Warning,
    /// Some requests fail, or data may be damaged.
    Critical,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    NoLeader,
    OtherHistory,
    FilesLost,
    DamagedStore,
    DamagedLog,
    DamagedRows,
    SpaceAlarm,
    CorruptAlarm,
    Repaired,
    DiskFull,
    AuditFails,
    Lagging,
    Unreachable,
    Relayed,
    Behind,
    NearQuota,
    BackupFails,
    ArchiveBehind,
    ArchiveFails,
    SlowWatcher,
    /// A tool adds it if its user may not open the page.
    NeedsRoot,
    /// Of a later release.
    #[serde(other)]
    Other,
}

impl Problem {
    pub fn of_status_error(text: &str) -> Problem {
        let code = STATUS_ERRORS.iter().find(|(_, known)| *known == text).map(|(code, _)| *code);
        Problem { severity: Severity::Critical, code, subject: String::new(), text: text.to_owned() }
    }

    /// Whether the member lacks data that it should have.
    pub fn is_loss_of_data(&self) -> bool {
        matches!(self.code, Some(Code::FilesLost | Code::DamagedRows))
    }
}

impl Code {
    /// Empty if the call `Status` does not report this problem.
    pub fn status_error(self) -> &'static str {
        STATUS_ERRORS.iter().find(|(code, _)| *code == self).map_or("", |(_, text)| text)
    }
}
