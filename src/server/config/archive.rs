//! The `--archive-…` flags.
//!
//! By etcd's rules, a repeated flag replaces the earlier one, and an empty variable is unset. Here such a slip
//! costs the backup or its encryption, so it gets a warning.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

use lockstep_host::archive::Place;
use lockstep_host::archive::keys::Recipient;
use lockstep_host::golang::parse_duration;

use super::Config;
use super::flags::{FlagSet, Note, env_name};
use crate::jobs::archive::Setup;

pub(super) const URL: &str = "archive-url";
pub(super) const RECIPIENT: &str = "archive-recipient";
const FLAGS: [&str; 7] = [
    "archive-interval",
    "archive-snapshot-interval",
    "archive-verify-interval",
    "archive-retention",
    RECIPIENT,
    "archive-instance-credentials",
    "archive-log-bytes",
];
/// Each recipient makes every object longer.
const MOST_RECIPIENTS: usize = 16;
const NO_ARCHIVE: &str = "so nothing is archived";
const NO_ENCRYPTION: &str = "so the archive is not encrypted";
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// `None` without `--archive-url`.
pub(super) fn setup(flags: &FlagSet, data_dir: &Path, doubts: &mut Vec<String>) -> Result<Option<Setup>, String> {
    if flags.text(URL).is_empty() {
        if flags.is_set(URL) || flags.dropped(URL).next().is_some() {
            doubts.push(format!("{URL} is empty, {NO_ARCHIVE}"));
        }
        return match FLAGS.iter().find(|name| flags.is_set(name)) {
            Some(name) => Err(format!("--{name} needs --archive-url, the place of the archive")),
            None => Ok(None),
        };
    }
    let place = Place::parse(flags.text(URL)).map_err(|why| format!("--archive-url: {why}"))?;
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
    if flags.dropped(URL).any(|url| !url.is_empty() && url != flags.text(URL)) {
        doubts.push(format!("only the last --archive-url is used, {place}: a cluster has one archive"));
    }
    let recipients = recipients(flags, doubts)?;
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

/// The settings as variables, with the URL first.
pub(super) fn variables(flags: &FlagSet, setup: &Setup) -> Vec<(String, String)> {
    let value = |name| match name {
        URL if !flags.text(URL).contains("://") => setup.place.to_string(),
        RECIPIENT => {
            let is_used = |key: &&str| Recipient::parse(key).is_ok_and(|key| setup.recipients.contains(&key));
            let all = flags.dropped(RECIPIENT).chain([flags.text(RECIPIENT)]).flat_map(keys);
            Vec::from_iter(all.filter(is_used)).join(",")
        }
        _ => flags.text(name).to_owned(),
    };
    let set = [URL].into_iter().chain(FLAGS).filter(|name| flags.is_set(name));
    set.map(|name| (env_name(name), value(name))).collect()
}

/// Warnings about settings that have not reached `config`: they are empty, mistyped or invalid.
pub(super) fn ignored(config: &Config, env: &[(String, String)], notes: &[Note]) -> Vec<String> {
    let is_plain = config.archive.as_ref().is_some_and(|setup| setup.recipients.is_empty());
    let mut doubts = Vec::new();
    for name in [URL].into_iter().chain(FLAGS) {
        let variable = env_name(name);
        if !env.iter().any(|(key, value)| *key == variable && value.is_empty()) {
            continue;
        }
        let cause = format!("{variable} is empty");
        doubts.push(match name {
            URL if config.archive.is_none() => format!("{cause}, {NO_ARCHIVE}"),
            RECIPIENT if is_plain => format!("{cause}, {NO_ENCRYPTION}"),
            _ => cause,
        });
    }
    let unknown = notes.iter().filter_map(|note| match note {
        Note::UnrecognizedEnv(pair) => pair.split('=').next().filter(|name| *name != env_name(RECIPIENT)),
        Note::IgnoredKey { key, .. } | Note::IgnoredEnv { name: key, .. } => Some(key.as_str()),
        _ => None,
    });
    let is_alike = |name: &&str| is_plain && name.to_lowercase().replace('_', "-").contains("archive-rec");
    doubts.extend(unknown.filter(is_alike).map(|name| format!("{name} is ignored, {NO_ENCRYPTION}")));
    doubts
}

/// As with `age -r`, a repeated flag adds keys. Only a mistake in the last value stops the start, as for other flags.
fn recipients(flags: &FlagSet, doubts: &mut Vec<String>) -> Result<Vec<Recipient>, String> {
    if !flags.is_set(RECIPIENT) {
        doubts.extend(flags.dropped(RECIPIENT).next().map(|_| format!("{RECIPIENT} is empty, {NO_ENCRYPTION}")));
        return Ok(Vec::new());
    }
    let last = keys(flags.text(RECIPIENT)).map(Recipient::parse).collect::<Result<BTreeSet<_>, _>>();
    let mut recipients = last.map_err(|why| format!("--{RECIPIENT}: {why}"))?;
    // An unset variable in a script must not turn encryption off.
    if !(1..=MOST_RECIPIENTS).contains(&recipients.len()) {
        return Err(format!("--{RECIPIENT} needs 1 to {MOST_RECIPIENTS} keys; omit it to archive unencrypted"));
    }
    for key in flags.dropped(RECIPIENT).flat_map(keys).map(Recipient::parse) {
        match key {
            Ok(key) if recipients.len() < MOST_RECIPIENTS || recipients.contains(&key) => recipients.extend([key]),
            Ok(_) => doubts.push(format!("an earlier --{RECIPIENT} is ignored: the limit is {MOST_RECIPIENTS} keys")),
            Err(why) => doubts.push(format!("an earlier --{RECIPIENT} is ignored: {why}")),
        }
    }
    let mut entries = flags.dropped(RECIPIENT).chain([flags.text(RECIPIENT)]).flat_map(|list| list.split(','));
    if entries.any(|key| key.trim().is_empty()) {
        doubts.push(format!("--{RECIPIENT} has an empty entry, so the archive may be encrypted for too few keys"));
    }
    if recipients.iter().any(Recipient::is_post_quantum) && !recipients.iter().all(Recipient::is_post_quantum) {
        doubts.push(format!("--{RECIPIENT} has a classic key, which voids the protection of the post-quantum ones"));
    }
    Ok(recipients.into_iter().collect())
}

fn keys(list: &str) -> impl Iterator<Item = &str> {
    list.split(|c: char| c == ',' || c.is_whitespace()).filter(|key| !key.is_empty())
}

impl Config {
    /// Warns of doubtful settings of the archive. Call it before anything is archived.
    pub(crate) fn log_archive_doubts(&self) {
        for doubt in self.archive_doubts.iter().cloned().chain(self.directory_doubt()) {
            tracing::warn!(reason = doubt, "a setting of the archive is doubtful");
        }
    }

    /// A share that is not mounted leaves a missing or empty directory on this machine's own disk.
    fn directory_doubt(&self) -> Option<String> {
        let Place::Directory(dir) = self.archive.as_ref()?.place.clone() else { return None };
        let (data_dir, (done, doubt)) = (std::path::absolute(&self.data_dir).ok()?, channel());
        // A share that hangs must not stop the start.
        let look = move || {
            let device = |path: &Path| path.ancestors().find_map(|path| Some(path.metadata().ok()?.dev()));
            let state = match dir.try_exists() {
                Ok(false) => "does not exist, and will be created",
                _ if device(&dir) == device(&data_dir) => "is on the file system of the data directory",
                _ if device(&dir) == device(Path::new("/")) => "is on this machine's root file system",
                _ => return,
            };
            let _ = done.send(format!("{} {state}; if it belongs on a share, mount that first", dir.display()));
        };
        std::thread::Builder::new().name("archive".into()).spawn(look).ok()?;
        doubt.recv_timeout(LOOK_TIMEOUT).ok()
    }
}
