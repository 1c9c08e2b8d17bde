//! What a member tells about itself and its peers, on both `/status.json` and `/lockstep/recovery`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::member::membership::history::History;
use crate::member::membership::{Member, Membership, replica};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    #[serde(flatten)]
    pub settings: Settings,
    pub history: Option<String>,
    /// Empty if the member withholds these facts, or is an etcd.
    pub history_began: String,
    pub strangers: Vec<Stranger>,
    pub db_size_bytes: u64,
    pub disk_free_bytes: Option<u64>,
    pub log_disk_free_bytes: Option<u64>,
    pub heap_bytes: Option<u64>,
    pub memory_limit_bytes: Option<u64>,
    pub files_lost: Option<String>,
    pub are_files_replaced: bool,
    pub store_damage: Option<String>,
    pub store_verified_age_ms: Option<u64>,
    pub log_damage: Option<String>,
    pub log_verified_age_ms: Option<u64>,
    pub repair_age_ms: Option<u64>,
    pub repairs_refused: Option<String>,
}

/// What does not change while the process runs. Paths are absolute.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub initial_cluster: String,
    pub data_dir: Option<PathBuf>,
    pub wal_dir: Option<PathBuf>,
    pub pid: Option<u32>,
    pub max_learners: Option<u64>,
    pub auto_repair: bool,
    pub auto_rejoin: bool,
    pub replica: bool,
    pub force_new_cluster: bool,
    #[serde(skip)]
    pub demands_certificates: bool,
}

/// A peer with another history.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stranger {
    pub member_id: String,
    pub history: String,
}

/// A member as another one knows it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listed {
    pub id: String,
    pub name: String,
    /// Only the status page has it. A replica is a `learner`: earlier readers take any other role for a vote.
    pub role: String,
    pub is_learner: bool,
    /// An etcd does not know.
    pub is_replica: bool,
    pub client_urls: Vec<String>,
    pub peer_urls: Vec<String>,
    /// Only the status page has the fields from here on.
    pub is_reachable: Option<bool>,
    pub reachable_ms: Option<u64>,
    pub unreachable_ms: Option<u64>,
    /// The member that relays to this one, while the direct link is dead.
    pub relayed_by: Option<String>,
    pub lag_entries: Option<u64>,
}

impl Facts {
    pub fn of_history(history: History) -> Facts {
        let text = (!history.is_unknown()).then(|| history.to_string());
        Facts { history: text, history_began: history.beginning().to_owned(), ..Facts::default() }
    }
}

impl Listed {
    pub fn of(membership: &Membership, member: &Member) -> Listed {
        Listed {
            id: format!("{:x}", member.id),
            name: member.name.clone(),
            is_learner: member.is_learner,
            is_replica: replica::is_replica(membership, member.id),
            client_urls: member.client_urls.clone(),
            peer_urls: member.peer_urls.clone(),
            ..Listed::default()
        }
    }

    pub fn name(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }

    pub fn votes(&self) -> bool {
        self.role != "learner" && !self.is_learner
    }

    pub fn is_at(&self, endpoint: &str) -> bool {
        self.client_urls.iter().any(|url| host(url) == host(endpoint))
    }

    pub fn has_peer_url(&self, urls: &[String]) -> bool {
        self.peer_urls.iter().any(|url| urls.contains(url))
    }
}

/// A URL without its scheme.
pub fn host(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}
