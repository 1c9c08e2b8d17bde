//! `member/replaced.json`: the cluster that `cluster recover` has replaced with its archive.
//!
//! Its members dial only each other. So the new member dials them, in case they return and could form a quorum.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

const NAME: &str = "replaced.json";

#[derive(Default, Serialize, Deserialize)]
pub struct Replaced {
    /// The `History::mark` of that cluster.
    pub mark: u64,
    pub peer_urls: Vec<String>,
}

impl Replaced {
    /// The caller syncs the directory.
    pub fn write(&self, member_dir: &Path) -> io::Result<()> {
        let mut file = File::create(member_dir.join(NAME))?;
        file.write_all(&serde_json::to_vec(self)?).and_then(|()| file.sync_all())
    }

    /// Has no URLs if the file is missing or unreadable.
    pub fn read(member_dir: &Path) -> Replaced {
        fs::read(member_dir.join(NAME)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }
}
