//! Lists the scheduled backups in a folder.

use std::path::Path;
use std::{fs, io};

use lockstep_core::interop::backup::Backup;

/// Lists the backups in a folder, oldest first, each with its length in bytes. Several clusters may share the
/// folder, and the backups of all of them are listed.
pub fn list(dir: &Path) -> io::Result<Vec<(Backup, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let Some(backup) = entry.file_name().to_str().and_then(Backup::parse) else { continue };
        match entry.metadata() {
            Ok(metadata) if metadata.is_file() => found.push((backup, metadata.len())),
            Ok(_) => {}
            // Another member that uses this folder has just removed the backup, because it had expired.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// The newest backup whose date is not after `now_s`. The backups must be sorted, oldest first. If a member's clock
/// was wrong, a backup may have a date in the future. That backup must not delay the next one, nor hide from
/// monitoring that backups have stopped.
pub fn newest_of(list: &[(Backup, u64)], now_s: u64) -> Option<(Backup, u64)> {
    list.iter().rfind(|(backup, _)| backup.taken_s <= now_s).copied()
}
