//! What is known about one member, whether it runs, waits for a repair, or is stopped.

use std::path::PathBuf;

use lockstep_core::member::life_cycle::recovery::{Page, Settings};
use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::repair::rejoin::Blocker;
use lockstep_host::net::initial_cluster;
use lockstep_host::net::url::strings;
use lockstep_host::report::{AlarmReport, Facts, Listed, Problem, Report};
use serde_json::Value;

pub(crate) const ARCHIVE_URL: &str = "ETCD_ARCHIVE_URL";

#[derive(Default)]
pub(crate) struct Member {
    pub endpoint: String,
    pub status: Report,
    /// The status as it was received.
    pub json: Value,
    /// Its recovery page, whose facts and members are in `status`.
    pub page: Page,
    /// The page `/metrics`; empty if it could not be read.
    pub metrics: String,
    /// How long its verification was awaited.
    pub verified_ms: u64,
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

impl Member {
    /// A member whose machine is gone.
    pub(crate) fn lost(Listed { id, name, peer_urls, .. }: &Listed) -> Member {
        let settings = Settings { name: name.clone(), peer_urls: peer_urls.clone(), ..Settings::default() };
        let status =
            Report { member_id: id.clone(), facts: Facts { settings, ..Facts::default() }, ..Report::default() };
        Member { status, is_stopped: true, has_no_files: true, ..Member::default() }
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.status.facts.settings
    }

    /// The URLs of the peers that have given this reason why it must wait.
    pub(crate) fn blocked_at(&self, blocker: Blocker) -> Vec<String> {
        let blockers = self.page.waiting.iter().flat_map(|waiting| &waiting.blockers);
        blockers.filter(|(_, given)| **given == blocker).map(|(url, _)| url.clone()).collect()
    }

    pub(crate) fn name(&self) -> &str {
        let (Report { member_name, member_id, .. }, name) = (&self.status, &self.settings().name);
        let names = [member_name, name, self.own().map_or(name, |own| &own.name), member_id, &self.endpoint];
        names.into_iter().find(|name| !name.is_empty()).map_or("this member", String::as_str)
    }

    /// Its flags may be outdated, so its entry counts first.
    pub(crate) fn peer_urls(&self) -> &[String] {
        self.own().map(|own| &own.peer_urls).filter(|urls| !urls.is_empty()).unwrap_or(&self.settings().peer_urls)
    }

    pub(crate) fn own(&self) -> Option<&Listed> {
        self.status.member(&self.status.member_id)
    }

    /// As far as it knows itself.
    pub(crate) fn is_replica(&self) -> bool {
        self.own().map_or(self.settings().replica, |own| own.is_replica)
    }

    /// The members in its flags, without IDs.
    pub(crate) fn initial_members(&self) -> Vec<Listed> {
        let members = initial_cluster::parse(&self.settings().initial_cluster).unwrap_or_default().into_iter();
        members.map(|(name, urls)| Listed { name, peer_urls: strings(&urls), ..Listed::default() }).collect()
    }

    /// IDs change with a replacement or a restore, and peer URLs stay.
    pub(crate) fn is_in_place_of(&self, listed: &Listed) -> bool {
        listed.has_peer_url(self.peer_urls())
            || !listed.id.is_empty() && listed.id == self.status.member_id
            || self.peer_urls().is_empty()
                && !self.runs()
                && (listed.name == self.name() || listed.is_at(&self.endpoint))
    }

    /// A member may have several endpoints.
    pub(crate) fn is_same_process(&self, other: &Member) -> bool {
        let (a, b) = (&self.status, &other.status);
        (&a.cluster_id, &a.member_id, self.name(), a.facts.settings.pid)
            == (&b.cluster_id, &b.member_id, other.name(), b.facts.settings.pid)
    }

    pub(crate) fn history(&self) -> History {
        self.status.facts.history.as_ref().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    pub(crate) fn may_share_history_with(&self, other: &Member) -> bool {
        // Without identities, a second cluster shows by its members: a deposed leader still lists the others.
        let lists = |a: &Member, b: &Member| a.status.members.iter().any(|listed| listed.id == b.status.member_id);
        let is_split = self.leads() && other.leads() && lists(self, other) != lists(other, self);
        let refuses = |a: &Member, b: &Member| b.history().is_unknown() && a.refuses(&b.status.member_id);
        let differs = self.history().differs(other.history()) || refuses(self, other) || refuses(other, self);
        let has_diverged = self.waits_as(Obstacle::Diverged) || other.waits_as(Obstacle::Diverged);
        self.status.cluster_id == other.status.cluster_id && !has_diverged && !is_split && !differs
    }

    pub(crate) fn refuses(&self, id: &str) -> bool {
        self.status.facts.strangers.iter().any(|stranger| stranger.member_id == id)
    }

    /// Whether it has booted.
    pub(crate) fn runs(&self) -> bool {
        !self.is_stopped && self.page.waiting.is_none()
    }

    pub(crate) fn is_intact(&self) -> bool {
        let Facts { log_damage, store_damage, files_lost, .. } = &self.status.facts;
        self.page.waiting.is_none()
            && log_damage.is_none()
            && store_damage.is_none()
            && files_lost.is_none()
            && !self.is_damaged()
    }

    /// `salvage` cannot read the damaged files of an etcd, so they count as none.
    pub(crate) fn is_empty(&self) -> bool {
        self.aside.is_none() && self.waits_as(Obstacle::Empty) || self.waits_as(Obstacle::Etcd)
    }

    pub(crate) fn waits_as(&self, kind: Obstacle) -> bool {
        self.page.waiting.as_ref().is_some_and(|waiting| waiting.kind == kind)
    }

    /// Whether its files show no cluster.
    pub(crate) fn is_blank(&self) -> bool {
        self.is_empty() || ["", "0"].contains(&self.status.cluster_id.as_str())
    }

    /// The term and the index of its last entry. An etcd tells only what is committed.
    pub(crate) fn last(&self) -> (u64, u64) {
        match self.page.last_index {
            0 => (self.status.raft_term, self.status.commit_index),
            index => (self.page.last_term, index),
        }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.page.revision.max(self.metric("etcd_debugging_mvcc_current_revision") as i64)
    }

    /// The entries that it applies once it has a leader. Each may be an acknowledged write.
    pub(crate) fn unapplied(&self) -> u64 {
        let (Report { leader_id, applied_index, .. }, last_index) = (&self.status, self.page.last_index);
        if leader_id.is_none() && *applied_index > 0 { last_index.saturating_sub(*applied_index) } else { 0 }
    }

    /// The highest revision to which its log may lead.
    pub(crate) fn reach(&self) -> i64 {
        self.revision().saturating_add_unsigned(self.unapplied())
    }

    pub(crate) fn position(&self) -> String {
        match (self.last().1, self.revision()) {
            (0, 0) => "no position is known".to_owned(),
            (index, 0) => format!("entry {index}"),
            // The revision is the store's, so only the log tells which of two directories is newer.
            (index, revision) if self.is_stopped || self.page.waiting.is_some() || self.unapplied() > 0 => {
                format!("entry {index} of term {}, revision {revision} or later", self.last().0)
            }
            (index, revision) => format!("entry {index}, revision {revision}"),
        }
    }

    pub(crate) fn store_bytes(&self) -> u64 {
        Some(self.metric("lockstep_store_packed_bytes"))
            .filter(|bytes| *bytes > 0)
            .unwrap_or(self.status.facts.db_size_bytes)
    }

    pub(crate) fn archive_url(&self) -> Option<&str> {
        self.page.archive.as_ref()?.get(ARCHIVE_URL).map(String::as_str)
    }

    pub(crate) fn leads(&self) -> bool {
        self.status.leads()
    }

    pub(crate) fn has_page(&self) -> bool {
        self.status.version.is_some()
    }

    /// The program and its version, such as `Lockstep 0.7.0`.
    pub(crate) fn program(&self) -> Option<String> {
        let first = |metric: &str, name: &str| self.series(metric).first().map(|(labels, _)| label(labels, name));
        match self.status.version.clone().or_else(|| first("lockstep_version", "version")) {
            Some(version) => Some(format!("Lockstep {version}")),
            None => first("etcd_server_version", "server_version").map(|version| format!("etcd {version}")),
        }
    }

    pub(crate) fn is_etcd(&self) -> bool {
        self.program().is_some_and(|program| program.starts_with("etcd"))
    }

    /// The page has fields for what the call `Status` reports as errors.
    pub(crate) fn is_damaged(&self) -> bool {
        self.status.damaged_rows > 0
            || self.metric("lockstep_store_damaged_rows") > 0
            || !self.has_page() && self.status.problems.iter().any(Problem::is_loss_of_data)
    }

    /// Without names. The call `Status` has alarms as errors, in etcd's words: `memberID:10 alarm:NOSPACE`.
    /// `alarm list` would need a quorum.
    pub(crate) fn alarms(&self) -> Vec<AlarmReport> {
        let parse = |problem: &Problem| {
            let field = |name: &str| problem.text.split(' ').find_map(|part| part.strip_prefix(name));
            // An ID of 0 is left out.
            let id: u64 = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
            Some(AlarmReport {
                alarm: field("alarm:")?.to_owned(),
                member_id: format!("{id:x}"),
                member_name: String::new(),
            })
        };
        match self.has_page() {
            true => {
                self.status.alarms.iter().map(|it| AlarmReport { member_name: String::new(), ..it.clone() }).collect()
            }
            false => self.status.problems.iter().filter_map(parse).collect(),
        }
    }

    /// The value of a metric without labels; 0 if it is missing.
    pub(crate) fn metric(&self, name: &str) -> u64 {
        self.series(name).first().map_or(0, |(_, value)| *value)
    }

    /// The labels and the value of each series of a metric.
    pub(crate) fn series(&self, name: &str) -> Vec<(&str, u64)> {
        let lines = self.metrics.lines().filter_map(|line| line.strip_prefix(name)?.rsplit_once(' '));
        let own = lines.filter(|(labels, _)| labels.is_empty() || labels.starts_with('{'));
        own.filter_map(|(labels, value)| Some((labels, value.parse::<f64>().ok()? as u64))).collect()
    }
}

/// The value of a label in a text such as `{a="b",c="d"}`; empty if it is missing.
pub(crate) fn label(labels: &str, name: &str) -> String {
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
