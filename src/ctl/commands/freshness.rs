//! Whether a member's snapshot will have all writes that its cluster has acknowledged.
//!
//! A member sends a snapshot of whatever it has applied. A linearizable read before the request proves that this is
//! everything. If that read fails, the member is cut off, or the quorum is lost. Only the other members can tell which,
//! and a recovery needs a snapshot in the second case. A member that knows no leader is not asked for the read, which
//! would only wait, unless another member seems to be ahead.

use futures_util::future::join_all;
use lockstep_proto::etcdserverpb::StatusResponse;

use super::replicas;
use crate::client::{Client, Log, Settings};
use crate::survey::probe;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    Current,
    /// The member has no quorum, and no member that answers has more.
    Unknown,
}

/// Examines the client's only endpoint. The error says why the member's data is not the newest sound data.
pub(super) async fn examine(client: &Client) -> Result<Freshness, String> {
    let settings = Settings { command_timeout: probe::LIMIT, report: |_| {}, ..client.settings.clone() };
    let (url, quiet) = (&settings.endpoints[0], Client::new(&settings, settings.endpoints.clone(), Log::Command)?);
    let is_leaderless = probe::status(&settings, url).await.is_ok_and(|status| status.leader == 0);
    let is_confirmed = !is_leaderless && quiet.probe(quiet.deadline()).await.is_ok();
    let members = match is_confirmed {
        true => Vec::new(),
        false => replicas::list(&quiet, quiet.deadline()).await.map(|(list, _)| list.members).unwrap_or_default(),
    };
    let urls = Vec::from_iter(members.iter().flat_map(|member| &member.client_ur_ls));
    let others = join_all(urls.iter().map(|url| probe::status(&settings, url))).await;
    // The member is asked last, so that writes which arrive meanwhile do not count as lag.
    let own = probe::status(&settings, url).await.unwrap_or_default();
    let has_alarm = |id: u64| own.errors.iter().any(|error| error.trim() == format!("memberID:{id} alarm:CORRUPT"));
    if has_alarm(own.header.unwrap_or_default().member_id) {
        return Err(format!("the member at {url} has a CORRUPT alarm. Save the snapshot at another member"));
    }
    if has_alarm(0) {
        return Err("the members have different data, and a CORRUPT alarm. Run `lockstepctl doctor`".to_owned());
    }
    let lead = |(other, status): (&&String, &Result<StatusResponse, String>)| {
        let lead = lead_over(status.as_ref().ok()?, &own)?;
        Some(format!("the member at {url} may lack acknowledged writes: {other} {lead}. Save the snapshot there"))
    };
    let freshness = if is_confirmed || own.leader != 0 { Freshness::Current } else { Freshness::Unknown };
    match urls.iter().zip(&others).find_map(lead) {
        None => Ok(freshness),
        // During an election, members differ until the new leader is heard.
        Some(_) if is_leaderless && quiet.probe(quiet.deadline()).await.is_ok() => Ok(Freshness::Current),
        Some(why) => Err(why),
    }
}

/// What another member of the same cluster has, and `own` lacks.
fn lead_over(other: &StatusResponse, own: &StatusResponse) -> Option<String> {
    let (theirs, ours) = (other.header?, own.header?);
    if theirs.cluster_id != ours.cluster_id || theirs.member_id == ours.member_id {
        return None;
    }
    if theirs.revision > ours.revision {
        return Some(format!("has revision {}, and this member only {}", theirs.revision, ours.revision));
    }
    (other.leader != 0 && other.leader != own.leader).then(|| "has a leader that this member lacks".to_owned())
}
