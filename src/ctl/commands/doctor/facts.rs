//! What is known about the members of a cluster, whether they run, wait for a repair, or are stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::repair::rejoin::Blocker;
use lockstep_host::net::initial_cluster;
use lockstep_host::net::url::strings;
use lockstep_host::text::time;
use serde::Deserialize;

use super::data::Data;
use crate::commands::top::ask::{NEEDS_ROOT, without_scheme};

pub(super) const ARCHIVE_URL: &str = "ETCD_ARCHIVE_URL";

#[derive(Default)]
pub(super) struct Cluster {
    /// Those that have answered. The members at the given endpoints come first.
    pub members: Vec<Member>,
    /// The endpoints that have not answered, each with its error.
    pub silent: Vec<(String, String)>,
    /// The endpoints that the user has named.
    pub given: Vec<String>,
    pub data: Data,
}

#[derive(Default)]
pub(super) struct Member {
    pub endpoint: String,
    pub status: Status,
    /// The page `/metrics`; empty if it could not be read.
    pub metrics: String,
    /// It has had no leader since its start, so it serves only pages.
    pub refuses_calls: bool,
    /// The facts are those of its directory. Only such a member has the fields below.
    pub is_stopped: bool,
    /// Its data directory has nothing to move aside.
    pub has_no_files: bool,
    /// Its files show a restore that has not served. Such a member asks no peer for a repair.
    pub is_fresh_restore: bool,
    /// The subdirectory to which its only data has been moved.
    pub aside: Option<PathBuf>,
    /// Its newest scheduled backup or its etcd's database, and the revision of that.
    pub backup: Option<(PathBuf, i64)>,
}

/// The fields of `/status.json` and `/lockstep/recovery`. For a member without them, those of the call `Status`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    /// The release of Lockstep. Only the page has it.
    pub version: Option<String>,
    /// Without the page, these are the errors of the call.
    pub problems: Vec<Problem>,
    pub cluster_id: String,
    pub member_id: String,
    pub member_name: String,
    pub leader_id: Option<String>,
    pub raft_term: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    pub members: Vec<Listed>,
    pub db_size_bytes: u64,
    pub db_in_use_bytes: u64,
    pub quota_bytes: Option<u64>,
    pub full_disk: Option<String>,
    pub damaged_rows: u64,
    pub lag_reason: Option<String>,
    pub alarms: Vec<Alarm>,
    pub backups: Option<serde_json::Value>,
    pub archive: Option<serde_json::Value>,
    pub latencies: Vec<Latency>,
    pub last_term: u64,
    pub last_index: u64,
    pub revision: i64,
    pub is_leaving: bool,
    /// `None` unless the member takes this client for `root`.
    pub archive_settings: Option<BTreeMap<String, String>>,
    pub history: Option<String>,
    /// Empty at a release that has none of the fields from `history` on.
    pub history_began: String,
    pub strangers: Vec<Stranger>,
    pub waiting: Option<Waiting>,
    pub disk_free_bytes: Option<u64>,
    pub log_disk_free_bytes: Option<u64>,
    pub heap_bytes: Option<u64>,
    pub memory_limit_bytes: Option<u64>,
    pub log_damage: Option<String>,
    pub log_verified_age_ms: Option<u64>,
    pub files_lost: Option<String>,
    pub are_files_replaced: bool,
    pub store_damage: Option<String>,
    pub store_verified_age_ms: Option<u64>,
    pub force_new_cluster: bool,
    pub repair_age_ms: Option<u64>,
    pub max_learners: Option<usize>,
    pub auto_repair: bool,
    pub auto_rejoin: bool,
    pub replica: bool,
    pub repairs_refused: Option<String>,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub initial_cluster: String,
    pub data_dir: Option<PathBuf>,
    pub wal_dir: Option<PathBuf>,
    pub pid: Option<u64>,
}

/// A peer that is refused because of its history.
#[derive(Deserialize)]
pub(super) struct Stranger {
    pub member_id: String,
}

/// Why a member cannot boot.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Waiting {
    pub kind: Obstacle,
    pub is_log_missing: bool,
    /// By the URL of a peer.
    pub blockers: BTreeMap<String, Blocker>,
    pub reason: String,
}

#[derive(Deserialize)]
pub(super) struct Problem {
    pub severity: String,
    pub text: String,
}

/// A member as another one knows it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Listed {
    pub id: String,
    pub name: String,
    pub role: String,
    pub client_urls: Vec<String>,
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
    /// An etcd and an earlier release do not know: ask the view.
    pub is_replica: bool,
    pub is_reachable: Option<bool>,
    pub reachable_ms: Option<u64>,
    pub relayed_by: Option<String>,
    pub lag_entries: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Alarm {
    pub alarm: String,
    pub member_id: String,
}

#[derive(Deserialize)]
pub(super) struct Latency {
    pub fsync_p99_ms: Option<f64>,
}

impl Waiting {
    /// The URLs of the peers that have given this reason.
    pub(super) fn blocked_at(&self, blocker: Blocker) -> Vec<String> {
        self.blockers.iter().filter(|(_, given)| **given == blocker).map(|(url, _)| url.clone()).collect()
    }
}

impl Cluster {
    /// An endpoint at which a server runs that does not admit this client, and its error.
    pub(super) fn refusal(&self) -> Option<&(String, String)> {
        self.silent.iter().find(|(_, why)| why.contains(NEEDS_ROOT) || why.contains("tls: "))
    }
}

impl Member {
    /// A member whose machine is gone.
    pub(super) fn lost(Listed { id, name, peer_urls, .. }: &Listed) -> Member {
        let (member_id, name, peer_urls) = (id.clone(), name.clone(), peer_urls.clone());
        let status = Status { member_id, name, peer_urls, ..Status::default() };
        Member { status, is_stopped: true, has_no_files: true, ..Member::default() }
    }

    pub(super) fn name(&self) -> &str {
        let Status { member_name, name, member_id, .. } = &self.status;
        let names = [member_name, name, self.own().map_or(name, |own| &own.name), member_id, &self.endpoint];
        names.into_iter().find(|name| !name.is_empty()).map_or("this member", String::as_str)
    }

    /// Its flags may be outdated, so its entry counts first.
    pub(super) fn peer_urls(&self) -> &[String] {
        self.own().map(|own| &own.peer_urls).filter(|urls| !urls.is_empty()).unwrap_or(&self.status.peer_urls)
    }

    pub(super) fn own(&self) -> Option<&Listed> {
        self.status.members.iter().find(|listed| listed.id == self.status.member_id)
    }

    /// As far as it knows itself.
    pub(super) fn is_replica(&self) -> bool {
        self.own().map_or(self.status.replica, |own| own.is_replica)
    }

    /// The members in its flags, without IDs.
    pub(super) fn initial_members(&self) -> Vec<Listed> {
        let members = initial_cluster::parse(&self.status.initial_cluster).unwrap_or_default().into_iter();
        members.map(|(name, urls)| Listed { name, peer_urls: strings(&urls), ..Listed::default() }).collect()
    }

    /// IDs change with a replacement or a restore, and peer URLs stay.
    pub(super) fn is_in_place_of(&self, listed: &Listed) -> bool {
        listed.has_peer_url(self.peer_urls())
            || !listed.id.is_empty() && listed.id == self.status.member_id
            || self.peer_urls().is_empty()
                && !self.runs()
                && (listed.name == self.name() || listed.is_at(&self.endpoint))
    }

    /// A member may have several endpoints.
    pub(super) fn is_same_process(&self, other: &Member) -> bool {
        let (a, b) = (&self.status, &other.status);
        (&a.cluster_id, &a.member_id, self.name(), a.pid) == (&b.cluster_id, &b.member_id, other.name(), b.pid)
    }

    pub(super) fn history(&self) -> History {
        self.status.history.as_ref().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    pub(super) fn may_share_history_with(&self, other: &Member) -> bool {
        // Without identities, a second cluster shows by its members: a deposed leader still lists the others.
        let lists = |a: &Member, b: &Member| a.status.members.iter().any(|listed| listed.id == b.status.member_id);
        let is_split = self.leads() && other.leads() && lists(self, other) != lists(other, self);
        let refuses = |a: &Member, b: &Member| b.history().is_unknown() && a.refuses(&b.status.member_id);
        let differs = self.history().differs(other.history()) || refuses(self, other) || refuses(other, self);
        let has_diverged = self.waits_as(Obstacle::Diverged) || other.waits_as(Obstacle::Diverged);
        self.status.cluster_id == other.status.cluster_id && !has_diverged && !is_split && !differs
    }

    pub(super) fn refuses(&self, id: &str) -> bool {
        self.status.strangers.iter().any(|stranger| stranger.member_id == id)
    }

    /// Whether it has booted.
    pub(super) fn runs(&self) -> bool {
        !self.is_stopped && self.status.waiting.is_none()
    }

    pub(super) fn is_intact(&self) -> bool {
        let Status { waiting, log_damage, store_damage, files_lost, .. } = &self.status;
        waiting.is_none()
            && log_damage.is_none()
            && store_damage.is_none()
            && files_lost.is_none()
            && !self.is_damaged()
    }

    /// `salvage` cannot read the damaged files of an etcd, so they count as none.
    pub(super) fn is_empty(&self) -> bool {
        self.aside.is_none() && self.waits_as(Obstacle::Empty) || self.waits_as(Obstacle::Etcd)
    }

    pub(super) fn waits_as(&self, kind: Obstacle) -> bool {
        self.status.waiting.as_ref().is_some_and(|waiting| waiting.kind == kind)
    }

    /// Whether its files show no cluster.
    pub(super) fn is_blank(&self) -> bool {
        self.is_empty() || ["", "0"].contains(&self.status.cluster_id.as_str())
    }

    /// The term and the index of its last entry. An etcd tells only what is committed.
    pub(super) fn last(&self) -> (u64, u64) {
        match self.status.last_index {
            0 => (self.status.raft_term, self.status.commit_index),
            index => (self.status.last_term, index),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.status.revision.max(self.metric("etcd_debugging_mvcc_current_revision") as i64)
    }

    /// The entries that it applies once it has a leader. Each may be an acknowledged write.
    pub(super) fn unapplied(&self) -> u64 {
        let Status { leader_id, last_index, applied_index, .. } = &self.status;
        if leader_id.is_none() && *applied_index > 0 { last_index.saturating_sub(*applied_index) } else { 0 }
    }

    /// The highest revision to which its log may lead.
    pub(super) fn reach(&self) -> i64 {
        self.revision().saturating_add_unsigned(self.unapplied())
    }

    pub(super) fn position(&self) -> String {
        match (self.last().1, self.revision()) {
            (0, 0) => "no position is known".to_owned(),
            (index, 0) => format!("entry {index}"),
            // The revision is the store's, so only the log tells which of two directories is newer.
            (index, revision) if self.is_stopped || self.status.waiting.is_some() || self.unapplied() > 0 => {
                format!("entry {index} of term {}, revision {revision} or later", self.last().0)
            }
            (index, revision) => format!("entry {index}, revision {revision}"),
        }
    }

    pub(super) fn store_bytes(&self) -> u64 {
        Some(self.metric("lockstep_store_packed_bytes")).filter(|bytes| *bytes > 0).unwrap_or(self.status.db_size_bytes)
    }

    pub(super) fn archive_url(&self) -> Option<&str> {
        self.status.archive_settings.as_ref()?.get(ARCHIVE_URL).map(String::as_str)
    }

    pub(super) fn leads(&self) -> bool {
        self.status.leader_id.as_ref() == Some(&self.status.member_id)
    }

    pub(super) fn has_page(&self) -> bool {
        self.status.version.is_some()
    }

    /// The program and its version, such as `Lockstep 0.7.0`.
    pub(super) fn program(&self) -> Option<String> {
        let first = |metric: &str, name: &str| self.series(metric).first().map(|(labels, _)| label(labels, name));
        match self.status.version.clone().or_else(|| first("lockstep_version", "version")) {
            Some(version) => Some(format!("Lockstep {version}")),
            None => first("etcd_server_version", "server_version").map(|version| format!("etcd {version}")),
        }
    }

    pub(super) fn is_etcd(&self) -> bool {
        self.program().is_some_and(|program| program.starts_with("etcd"))
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.status.damaged_rows > 0
            || self.metric("lockstep_store_damaged_rows") > 0
            || self.status.problems.iter().any(|problem| problem.text.ends_with("store is damaged"))
    }

    /// The call `Status` has alarms as errors, such as `memberID:10 alarm:NOSPACE`. `alarm list` would need a quorum.
    pub(super) fn alarms(&self) -> Vec<Alarm> {
        let parse = |problem: &Problem| {
            let field = |name: &str| problem.text.split(' ').find_map(|part| part.strip_prefix(name));
            // An ID of 0 is left out.
            let id: u64 = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
            Some(Alarm { alarm: field("alarm:")?.to_owned(), member_id: format!("{id:x}") })
        };
        match self.has_page() {
            true => self.status.alarms.clone(),
            false => self.status.problems.iter().filter_map(parse).collect(),
        }
    }

    /// The value of a metric without labels; 0 if it is missing.
    pub(super) fn metric(&self, name: &str) -> u64 {
        self.series(name).first().map_or(0, |(_, value)| *value)
    }

    /// The labels and the value of each series of a metric.
    pub(super) fn series(&self, name: &str) -> Vec<(&str, u64)> {
        let lines = self.metrics.lines().filter_map(|line| line.strip_prefix(name)?.rsplit_once(' '));
        let own = lines.filter(|(labels, _)| labels.is_empty() || labels.starts_with('{'));
        own.filter_map(|(labels, value)| Some((labels, value.parse::<f64>().ok()? as u64))).collect()
    }
}

impl Listed {
    pub(super) fn name(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }

    pub(super) fn votes(&self) -> bool {
        self.role != "learner" && !self.is_learner
    }

    pub(super) fn is_at(&self, endpoint: &str) -> bool {
        self.client_urls.iter().any(|url| host(url) == host(endpoint))
    }

    pub(super) fn has_peer_url(&self, urls: &[String]) -> bool {
        self.peer_urls.iter().any(|url| urls.contains(url))
    }
}

pub(super) fn host(url: &str) -> &str {
    without_scheme(url).trim_end_matches('/')
}

pub(super) fn distinct<'a>(urls: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = BTreeSet::from([""]);
    urls.filter(|url| seen.insert(host(url))).cloned().collect()
}

pub(super) fn utc(unix_s: u64) -> String {
    time::show(unix_s.saturating_mul(1_000)).replace(".000Z", "Z")
}

/// The value of a label in a text such as `{a="b",c="d"}`; empty if it is missing.
pub(super) fn label(labels: &str, name: &str) -> String {
    let start = ["{", ","].iter().find_map(|before| labels.split_once(&format!("{before}{name}=\"")));
    let (mut value, mut rest) = (String::new(), start.map_or("", |(_, rest)| rest).chars());
    while let Some(c) = rest.next().filter(|c| *c != '"') {
        match c {
            '\\' => value.extend(rest.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })),
            c => value.push(c),
        }
    }
    value
}
