//! The `--archive-…` flags.

use std::path::Path;

use lockstep_host::archive::Place;
use lockstep_host::archive::keys::Recipient;
use lockstep_host::golang::parse_duration;

use super::flags::FlagSet;
use crate::jobs::archive::Setup;

const FLAGS: [&str; 7] = [
    "archive-interval",
    "archive-snapshot-interval",
    "archive-verify-interval",
    "archive-retention",
    "archive-recipient",
    "archive-instance-credentials",
    "archive-log-bytes",
];
/// Each recipient makes every object longer.
const MOST_RECIPIENTS: usize = 16;

/// `None` without `--archive-url`.
pub(super) fn setup(flags: &FlagSet, data_dir: &Path) -> Result<Option<Setup>, String> {
    if flags.text("archive-url").is_empty() {
        return match FLAGS.iter().find(|name| flags.is_set(name)) {
            Some(name) => Err(format!("--{name} needs --archive-url, the place of the archive")),
            None => Ok(None),
        };
    }
    let place = Place::parse(flags.text("archive-url")).map_err(|why| format!("--archive-url: {why}"))?;
    if matches!(&place, Place::Directory(dir) if std::path::absolute(data_dir).is_ok_and(|data| dir.starts_with(data)))
    {
        return Err(format!("--archive-url {place} lies within the data directory and would be lost with it"));
    }
    let least = [
        ("archive-interval", "10ms"),
        ("archive-snapshot-interval", "1s"),
        ("archive-verify-interval", "1s"),
        ("archive-retention", "0s"),
    ];
    for (name, least) in least {
        if parse_duration(flags.text(name))? < parse_duration(least)? {
            return Err(format!("--{name} must be at least {least} (set to {})", flags.text(name)));
        }
    }
    let recipients =
        flags.list("archive-recipient").into_iter().filter(|key| !key.is_empty()).map(|key| Recipient::parse(&key));
    let recipients: Vec<_> =
        recipients.collect::<Result<_, _>>().map_err(|why| format!("--archive-recipient: {why}"))?;
    // An unset variable in a script must not turn encryption off.
    if flags.is_set("archive-recipient") && !(1..=MOST_RECIPIENTS).contains(&recipients.len()) {
        return Err(format!("--archive-recipient needs 1 to {MOST_RECIPIENTS} keys; omit it to archive unencrypted"));
    }
    Ok(Some(Setup {
        place,
        recipients,
        instance_credentials: flags.bool("archive-instance-credentials"),
        interval_ms: flags.duration_ms("archive-interval"),
        snapshot_interval_ms: flags.duration_ms("archive-snapshot-interval"),
        verify_interval_ms: flags.duration_ms("archive-verify-interval"),
        retention_ms: flags.duration_ms("archive-retention"),
        log_bytes: flags.u64("archive-log-bytes"),
    }))
}
