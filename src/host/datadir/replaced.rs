//! `member/replaced.json`: the peer URLs of the cluster that `cluster recover` has replaced with its archive.
//!
//! Its members dial only each other. So the new member dials them, in case they return and could form a quorum.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

const NAME: &str = "replaced.json";

/// The caller syncs the directory.
pub fn write(member_dir: &Path, peer_urls: &[String]) -> io::Result<()> {
    let mut file = File::create(member_dir.join(NAME))?;
    file.write_all(&serde_json::to_vec(peer_urls)?).and_then(|()| file.sync_all())
}

/// Empty if the file is missing or unreadable.
pub fn read(member_dir: &Path) -> Vec<String> {
    fs::read(member_dir.join(NAME)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}
