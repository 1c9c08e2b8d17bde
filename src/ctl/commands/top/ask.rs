//! Asks members for their status: all at the same time, and none of them for longer than a limit.

use std::collections::BTreeSet;
use std::time::Duration;

use lockstep_core::base64;
use lockstep_core::member::repair::with_doctor;
use lockstep_host::client::{Retry, maintenance};
use lockstep_proto::etcdserverpb::{StatusRequest, StatusResponse};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::client::{Client, Log, Settings};
use crate::commands::replicas;
use crate::flags::Flags;
use crate::security;

/// The hint for a user who may not open the status page.
pub(crate) const NEEDS_ROOT: &str = "use --user with a user that has the role root";

/// What the member at an endpoint has answered: the fields of `/status.json`, or as many as are known.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub endpoint: String,
    pub status: Result<Value, String>,
}

impl Answer {
    pub(super) fn json(&self) -> Value {
        match &self.status {
            Ok(status) => json!({ "endpoint": self.endpoint, "status": status }),
            Err(error) => json!({ "endpoint": self.endpoint, "error": error }),
        }
    }

    /// The id of the member. `None` if it has not answered.
    pub(super) fn member_id(&self) -> Option<&str> {
        self.status.as_ref().ok()?["member_id"].as_str()
    }
}

/// The members to ask.
pub(crate) struct Members<'a> {
    settings: Settings,
    flags: &'a Flags,
    /// Whether to ask the members that the answers name, too.
    finds_all: bool,
    /// With `finds_all`, URLs of members at none of the given endpoints.
    found: Vec<String>,
}

impl Members<'_> {
    pub(crate) fn new(settings: Settings, flags: &Flags, finds_all: bool) -> Members<'_> {
        Members { settings, flags, finds_all, found: Vec::new() }
    }

    /// Asks all members. With `finds_all`, these are also those that the answers name. A list of members from the
    /// log would need a quorum.
    pub(crate) async fn ask(&mut self, limit: Duration) -> Vec<Answer> {
        let known = [&self.settings.endpoints[..], &self.found].concat();
        let mut answers = self.ask_at(&known, limit).await;
        if self.finds_all {
            let others = others(&answers);
            if !others.is_empty() {
                // Their URLs may need certificates, and the given endpoints may not. An error of the files shows when
                // these members are dialed.
                let _ = self.settings.dialing.secure(self.flags, security::OWN, &[known, others.clone()].concat());
                answers.extend(self.ask_at(&others, limit).await);
                self.found.extend(others);
            }
            self.forget_removed(&mut answers);
        }
        // A member may have several endpoints.
        let mut seen = BTreeSet::new();
        answers.retain(|answer| answer.member_id().is_none_or(|id| seen.insert(id.to_owned())));
        answers
    }

    /// Removes members that have not answered, and that the others do not name any more.
    fn forget_removed(&mut self, answers: &mut Vec<Answer>) {
        let urls = statuses(answers).flat_map(members).flat_map(|member| texts(&member["client_urls"]));
        let named: BTreeSet<String> = urls.map(|url| url.trim_end_matches('/').to_owned()).collect();
        if !named.is_empty() {
            self.found.retain(|url| named.contains(url));
            let is_known = |url: &String| self.settings.endpoints.contains(url) || self.found.contains(url);
            answers.retain(|answer| answer.status.is_ok() || is_known(&answer.endpoint));
        }
    }

    async fn ask_at(&self, endpoints: &[String], limit: Duration) -> Vec<Answer> {
        let mut asked = JoinSet::new();
        for (at, endpoint) in endpoints.iter().cloned().enumerate() {
            let settings = self.settings.clone();
            asked.spawn(async move {
                let status = timeout(limit, status(&settings, &endpoint, Instant::now() + limit)).await;
                let status = status.unwrap_or_else(|_| Err(format!("no answer within {limit:?}")));
                (at, Answer { endpoint, status })
            });
        }
        let mut answers = asked.join_all().await;
        answers.sort_by_key(|(at, _)| *at);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }
}

/// A URL of each member that the answers name, and that was not asked.
fn others(answers: &[Answer]) -> Vec<String> {
    let mut known: BTreeSet<&str> = answers.iter().filter_map(Answer::member_id).collect();
    let asked: BTreeSet<&str> = answers.iter().map(|answer| answer.endpoint.trim_end_matches('/')).collect();
    let mut others = Vec::new();
    for member in statuses(answers).flat_map(members) {
        let mut urls = texts(&member["client_urls"]).map(|url| url.trim_end_matches('/'));
        if let (Some(id), Some(first)) = (member["id"].as_str(), urls.clone().next())
            && known.insert(id)
            && !urls.any(|url| asked.contains(url) || asked.contains(without_scheme(url)))
        {
            others.push(first.to_owned());
        }
    }
    others
}

/// What the members have answered.
pub(super) fn statuses(answers: &[Answer]) -> impl Iterator<Item = &Value> {
    answers.iter().filter_map(|answer| answer.status.as_ref().ok())
}

/// The members in a status.
pub(super) fn members(status: &Value) -> impl Iterator<Item = &Value> {
    status["members"].as_array().into_iter().flatten()
}

pub(super) fn texts(list: &Value) -> impl Iterator<Item = &str> + Clone {
    list.as_array().map_or(&[][..], Vec::as_slice).iter().filter_map(Value::as_str)
}

pub(crate) fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

pub(crate) async fn status(settings: &Settings, endpoint: &str, deadline: Instant) -> Result<Value, String> {
    let address = settings.dialing.address(endpoint);
    // A name and a password go with the request itself, because a login would need a quorum.
    let authorization = match settings.identity.credentials() {
        Some((name, password)) => {
            format!("Authorization: Basic {}\r\n", base64::encode(format!("{name}:{password}").as_bytes()))
        }
        None => settings.identity.http_header(),
    };
    let page = settings.dialing.dialer.request_with(&address, "GET", "/status.json", &authorization).await;
    let is_denied = matches!(page, Ok((401 | 403, _)));
    let hint = match page {
        Ok((200, body)) if body.starts_with('{') => return serde_json::from_str(&body).map_err(|why| why.to_string()),
        Err(why) if why.starts_with("dial ") => return Err(why),
        Ok((503, body)) if body.contains("\"waiting\"") => return Err(with_doctor("it waits for a repair")),
        Ok((401 | 403, _)) => NEEDS_ROOT,
        Ok(_) => "is this the member's client URL?",
        Err(_) => return status_call(settings, endpoint, deadline).await,
    };
    // The call must fail before the caller stops waiting, or the hint would be lost.
    let deadline = deadline - (deadline - Instant::now()) / 10;
    let mut status = status_call(settings, endpoint, deadline).await.map_err(|why| format!("{why}: {hint}"))?;
    if let Some(problems) = status["problems"].as_array_mut().filter(|_| is_denied) {
        let text = format!("Lag, latencies, backups and slow requests are not shown: {hint}.");
        problems.push(json!({ "severity": "warning", "text": text }));
    }
    Ok(status)
}

/// The status of a member without the page, or whose page the user may not open.
async fn status_call(settings: &Settings, endpoint: &str, deadline: Instant) -> Result<Value, String> {
    let client = Client::new(settings, vec![endpoint.to_owned()], Log::Command)?;
    client.log_in().await?;
    let ask = async |channel, request| maintenance(channel).status(request).await;
    let status = client.call(deadline, Retry::No, StatusRequest {}, ask).await?;
    let StatusResponse { header, leader, errors, db_size_quota, .. } = &status;
    let id = header.as_ref().map_or(0, |header| header.member_id);
    // A learner does not tell about the others.
    let (list, replicas) = replicas::list(&client, deadline).await.unwrap_or_default();
    let members = list.members;
    let name = members.iter().find(|member| member.id == id).map(|member| member.name.clone());
    let members: Vec<Value> = members
        .iter()
        .map(|member| {
            let role = match member {
                member if member.id == *leader => "leader",
                member if member.is_learner => "learner",
                _ => "follower",
            };
            let id = format!("{:x}", member.id);
            let (clients, peers) = (&member.client_ur_ls, &member.peer_ur_ls);
            json!({
                "id": id, "name": member.name, "role": role, "is_replica": replicas.ids.contains(&member.id),
                "client_urls": clients, "peer_urls": peers,
            })
        })
        .collect();
    let problems: Vec<Value> = errors.iter().map(|text| json!({ "severity": "critical", "text": text })).collect();
    Ok(json!({
        "problems": problems,
        "cluster_id": format!("{:x}", header.as_ref().map_or(0, |header| header.cluster_id)),
        "member_id": format!("{id:x}"),
        "member_name": name.unwrap_or_default(),
        "leader_id": (*leader != 0).then(|| format!("{leader:x}")),
        "raft_term": status.raft_term,
        "commit_index": status.raft_index,
        "applied_index": status.raft_applied_index,
        "members": members,
        "db_size_bytes": status.db_size,
        "db_in_use_bytes": status.db_size_in_use,
        "quota_bytes": (*db_size_quota > 0 && !replicas.ids.contains(&id)).then_some(*db_size_quota),
    }))
}
