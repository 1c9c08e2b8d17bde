//! Asks one member for its report, or makes one of the call `Status`.

use lockstep_core::base64;
use lockstep_core::member::repair::with_doctor;
use lockstep_host::client::{Retry, maintenance};
use lockstep_host::report::{Code, Problem, Severity};
use lockstep_proto::etcdserverpb::{StatusRequest, StatusResponse};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Silence;
use crate::client::{Client, Log, Settings};
use crate::commands::replicas;

/// The hint for a user who may not open the status page.
pub(crate) const NEEDS_ROOT: &str = "use --user with a user that has the role root";

/// The fields of `/status.json`, or as many as are known.
pub(super) async fn ask(settings: &Settings, endpoint: &str, deadline: Instant) -> Result<Value, String> {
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
        Err(why) if Silence::of(&why).is_of_all_pages() => return Err(why),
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
        problems.push(json!(Problem {
            severity: Severity::Warning,
            code: Some(Code::NeedsRoot),
            subject: String::new(),
            text
        }));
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
    let problems = Vec::from_iter(
        errors.iter().map(|text| Problem { subject: format!("{id:x}"), ..Problem::of_status_error(text) }),
    );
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
