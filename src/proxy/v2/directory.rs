//! The data directory: whether it belongs to a member or to a proxy, and the file in which a proxy remembers its
//! cluster. Names and format are those of etcd 3.4.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use lockstep_host::os::errno_text;
use lockstep_host::os::replace::Replacement;
use lockstep_server::config::Config;
use serde::{Deserialize, Serialize};
use tracing::warn;

const PROXY_DIR: &str = "proxy";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Member,
    Proxy,
}

/// Returns the kind of server that has used the data directory. `None`: no server has.
pub(super) fn kind(config: &Config) -> Result<Option<Kind>, String> {
    let has_proxy = config.data_dir.join(PROXY_DIR).exists();
    let has_log = config.wal_path().exists();
    if has_proxy && has_log {
        let dir = config.data_dir.display().to_string();
        warn!("data-dir" = dir, "keep the member and remove the directory proxy, or start with another --data-dir");
        return Err("invalid datadir; both member and proxy directories exist".to_owned());
    }
    // When an etcd has become a proxy because its cluster was full, there is also a member's store, but no log.
    let has_member = has_log || config.db_path().exists();
    Ok(if has_proxy { Some(Kind::Proxy) } else { has_member.then_some(Kind::Member) })
}

/// Removes what the start of a member has created before it learned that its cluster is full. This never removes data:
/// it leaves a directory with other files as it is.
pub(super) fn forget_member(config: &Config) {
    let dir = config.member_dir();
    let _ = fs::remove_file(dir.join("lock")).and_then(|()| fs::remove_dir(dir));
}

/// The file with the peer URLs of the members, by which a restarted proxy finds its cluster.
pub(super) struct ClusterFile(PathBuf);

#[derive(Deserialize, Serialize)]
struct Content {
    #[serde(rename = "PeerURLs")]
    peer_urls: Option<Vec<String>>,
}

impl ClusterFile {
    /// Creates the directory of the file.
    pub(super) fn open(config: &Config) -> Result<ClusterFile, String> {
        let dir = config.data_dir.join(PROXY_DIR);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.map_err(|error| format!("cannot create {}: {}", dir.display(), errno_text(&error)))?;
        Ok(ClusterFile(dir.join("cluster")))
    }

    /// `None`: there is no file yet.
    pub(super) fn read(&self) -> Result<Option<Vec<String>>, String> {
        let path = self.name();
        let text = match fs::read(&self.0) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("open {path}: {}", errno_text(&error))),
        };
        let content: Content = serde_json::from_slice(&text)
            .map_err(|error| format!("{path}: {error}; remove this file to find the members again"))?;
        Ok(Some(content.peer_urls.unwrap_or_default()))
    }

    pub(super) fn write(&self, peer_urls: &[String]) -> Result<(), String> {
        let text = serde_json::to_vec(&Content { peer_urls: Some(peer_urls.to_vec()) });
        let text = text.map_err(|error| error.to_string())?;
        let written = Replacement::write(&self.0, &text, 0o600).and_then(Replacement::finish);
        written.map_err(|error| format!("write {}: {}", self.name(), errno_text(&error)))
    }

    pub(super) fn name(&self) -> String {
        self.0.display().to_string()
    }
}
