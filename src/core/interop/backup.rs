//! Scheduled backups: file names, expiry and verification.
//!
//! A backup is an ordinary snapshot file, whose name contains the cluster id, the time and the revision. So several
//! clusters can store their backups in one folder, and no file must be opened to list the backups. This module
//! accesses neither the file system nor a clock.

use std::fmt;

use super::ReadAt;
use super::bbolt::{self, Db};
use super::etcd::{self, Etcd};
use super::snapshot;
use super::status::{self, Status};
use crate::calendar;

/// The last second of the year 9999, in Unix time. A backup's file name has only four digits for the year.
const MAX_TAKEN_S: u64 = 253_402_300_799;

/// The fields of a backup's file name. Backups are ordered by time first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backup {
    /// The time at which the backup was taken, in seconds of Unix time.
    pub taken_s: u64,
    pub revision: i64,
    pub cluster_id: u64,
}

/// Why a backup failed verification.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Digest(#[from] snapshot::Error),
    #[error(transparent)]
    Database(#[from] bbolt::Error),
    #[error(transparent)]
    Etcd(#[from] etcd::Error),
    #[error("backup contains revision {found}, but its name says {named}")]
    OtherRevision { named: i64, found: i64 },
}

impl Backup {
    /// Parses a file name. Returns `None` unless formatting the parsed [`Backup`] results in exactly this name.
    pub fn parse(name: &str) -> Option<Backup> {
        let mut words = name.strip_prefix("backup-")?.strip_suffix(".db")?.split('-');
        let (cluster, taken, revision) = (words.next()?, words.next()?, words.next()?);
        let backup = Backup {
            cluster_id: u64::from_str_radix(cluster, 16).ok()?,
            taken_s: parse_time(taken)?,
            revision: revision.parse().ok()?,
        };
        (backup.to_string() == name).then_some(backup)
    }

    /// The time at which the backup was taken, as text for users.
    pub fn taken(&self) -> String {
        format!("{}Z", self.civil())
    }

    fn civil(&self) -> calendar::DateTime {
        calendar::of_unix(self.taken_s.min(MAX_TAKEN_S) as i64)
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, revision) = (self.cluster_id, self.revision);
        write!(f, "backup-{cluster:016x}-{}-{revision}.db", self.civil().strftime(TIME_FORMAT))
    }
}

/// Returns the backups that are older than `retention_s` seconds. They may be deleted once `newest` has been
/// verified. The result never contains `newest` or backups of other clusters. If `retention_s` is 0, all backups are
/// kept, so the result is empty.
pub fn expired(backups: &[Backup], newest: &Backup, now_s: u64, retention_s: u64) -> Vec<Backup> {
    let is_old = |backup: &&Backup| {
        backup.cluster_id == newest.cluster_id
            && *backup != newest
            && retention_s > 0
            && now_s.saturating_sub(backup.taken_s) > retention_s
    };
    backups.iter().filter(is_old).copied().collect()
}

/// Verifies a whole backup: the digest, every page, and every row, with the checks that a restore makes. `named` is
/// the revision in the backup's file name. No row may have a higher revision. But the highest revision of the rows
/// may be lower, because not every revision has rows: an empty store has revision 1.
pub fn verify(source: &impl ReadAt, bytes: u64, named: Option<i64>) -> Result<Status, Error> {
    let database = snapshot::verify(source, bytes)?;
    let etcd = Etcd::new(Db::open(source, database)?)?;
    etcd.key_rows()?.try_for_each(|row| row.map(drop))?;
    etcd.check_entries()?;
    let status = status::status(etcd.db())?;
    match named {
        Some(named) if named < status.revision => Err(Error::OtherRevision { named, found: status.revision }),
        _ => Ok(status),
    }
}

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

fn parse_time(text: &str) -> Option<u64> {
    u64::try_from(calendar::unix_s(calendar::DateTime::strptime(TIME_FORMAT, text).ok()?)).ok()
}
