//! Collects the facts of a running cluster: each member's status, as `top` asks for it, and its metrics. Neither needs
//! a quorum. There are at most three rounds of requests, and each ends after `--command-timeout`.

use futures_util::future::join_all;
use serde::Deserialize;
use tokio::time::timeout;

use crate::client::{Settings, block_on};
use crate::commands::top::ask::{Answer, Members};
use crate::flags::Flags;

#[derive(Default)]
pub(super) struct Cluster {
    /// Those that have answered. The members at the given endpoints come first.
    pub members: Vec<Member>,
    /// The endpoints that have not answered, each with its error.
    pub silent: Vec<(String, String)>,
}

pub(super) struct Member {
    pub endpoint: String,
    pub status: Status,
    /// The page `/metrics`; empty if it could not be read.
    pub metrics: String,
}

/// The fields of `/status.json`. For a member without that page, those that the call `Status` has.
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
    pub is_reachable: Option<bool>,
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

/// Fails if no member answers.
pub(super) fn take(settings: Settings, flags: &Flags) -> Result<Cluster, String> {
    let limit = settings.command_timeout;
    let (mut members, mut cluster) = (Members::new(settings, flags, true), Cluster::default());
    for Answer { endpoint, status } in block_on(members.ask(limit)) {
        match status.map(serde_json::from_value::<Status>) {
            Ok(Ok(status)) if !status.member_id.is_empty() => {
                cluster.members.push(Member { endpoint, status, metrics: String::new() });
            }
            Ok(_) => cluster.silent.push((endpoint, "the answer is not the status of a member".to_owned())),
            Err(why) => cluster.silent.push((endpoint, why)),
        }
    }
    if cluster.members.is_empty() {
        let errors: Vec<String> = cluster.silent.iter().map(|(endpoint, why)| format!("{endpoint}: {why}")).collect();
        return Err(format!("no member answers ({}); examine a stopped member with --data-dir", errors.join("; ")));
    }
    let settings = members.settings();
    block_on(join_all(cluster.members.iter_mut().map(|member| async move {
        let page = timeout(limit, settings.page(&member.endpoint, "GET", "/metrics")).await;
        if let Ok(Ok((200, page))) = page {
            member.metrics = page;
        }
    })));
    Ok(cluster)
}

impl Member {
    pub(super) fn name(&self) -> &str {
        if self.status.member_name.is_empty() { &self.status.member_id } else { &self.status.member_name }
    }

    pub(super) fn leads(&self) -> bool {
        self.status.leader_id.as_ref() == Some(&self.status.member_id)
    }

    pub(super) fn has_page(&self) -> bool {
        self.status.version.is_some()
    }

    /// The program and its version, such as `Lockstep 0.4.0`.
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
        self.role != "learner"
    }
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
