//! Completes the command in the last error of a member. Once it has exited, no peer can tell `doctor` its paths.

use std::path::Path;

use lockstep_host::net::url::strings;
use lockstep_host::os::names::absolute;

use crate::config::Config;

const COMMAND: &str = "lockstepctl doctor";

/// The flags of `doctor` for this member.
#[derive(Clone)]
pub(super) struct Advice(String);

impl Advice {
    pub(super) fn new(config: &Config) -> Advice {
        let path = |path: &Path| absolute(path).display().to_string();
        let archive =
            config.archive_settings.iter().find(|(name, url)| name.ends_with("ARCHIVE_URL") && !url.contains('@'));
        let flags = [
            ("data-dir", Some(path(&config.data_dir))),
            ("wal-dir", config.wal_dir.as_deref().map(path)),
            ("name", Some(config.name.clone())),
            ("initial-advertise-peer-urls", Some(strings(&config.initial_advertise_peer_urls).join(","))),
            ("backup-dir", config.backups.as_ref().map(|schedule| path(&schedule.dir))),
            ("archive-url", archive.map(|(_, url)| url.clone())),
        ];
        Advice(flags.into_iter().filter_map(|(flag, value)| Some(format!(" --{flag} {}", quoted(&value?)))).collect())
    }

    /// A text that does not name `doctor` stays as it is.
    pub(super) fn complete(&self, text: &str) -> String {
        text.replace(&format!("`{COMMAND}`"), &format!("`{COMMAND}{}`", self.0))
    }
}

fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:,=@".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
