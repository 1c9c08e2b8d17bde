//! Asks the members of a cluster about themselves, for `top`, `doctor`, `cluster recover` and `member replace`. No
//! request needs a quorum, and each one ends after `--command-timeout`.
//!
//! ```text
//! member   what is known about one member
//! status   asks for its report
//! probe    asks for its recovery page, and tells whether it runs
//! silence  why it has not answered
//! ```

pub(crate) mod member;
pub(crate) mod probe;
mod silence;
pub(crate) mod status;

use std::time::Duration;

use futures_util::future::join_all;
pub(crate) use lockstep_core::member::life_cycle::recovery::host;
use lockstep_core::member::repair::rejoin::Blocker;
use lockstep_host::report::{Facts, Listed, Report};
use serde::Deserialize;
use tokio::time::{Instant, timeout};

use self::member::Member;
pub(crate) use self::silence::Silence;
use crate::client::{Client, Log, Settings, connect};
use crate::flags::Flags;
use crate::security;

/// An outdated member names members that name further ones.
const MOST_ROUNDS: usize = 3;
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
const NO_STATUS: &str = "the answer is not the status of a member";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The reports at the endpoints.
    Endpoints,
    /// Those of all members that they know, too.
    Cluster,
    /// All members also verify their files, and give their recovery pages and metrics.
    Examination,
}

#[derive(Default)]
pub(crate) struct Survey {
    /// Those that have answered, in the order of `asked`.
    pub members: Vec<Member>,
    /// The endpoints that have not answered, each with its error.
    pub silent: Vec<(String, String)>,
    /// The given endpoints, and then those that were found.
    pub asked: Vec<String>,
}

pub(crate) async fn take(settings: &mut Settings, flags: &Flags, scope: Scope) -> Survey {
    let mut cluster = Survey::default();
    let (mut asked, mut unasked) = (Vec::new(), settings.endpoints.clone());
    for _ in 0..MOST_ROUNDS {
        asked.extend(unasked.clone());
        // Found URLs may need certificates. An error of the files shows when they are dialed.
        let _ = settings.dialing.secure(flags, security::OWN, &asked);
        let answers = join_all(unasked.iter().map(async |endpoint| match scope {
            Scope::Examination => examine(settings, endpoint).await,
            _ => report(settings, endpoint).await,
        }))
        .await;
        for (endpoint, answer) in unasked.drain(..).zip(answers) {
            match answer {
                Ok(new) if cluster.members.iter().any(|known| known.is_same_process(&new)) => {}
                Ok(new) => cluster.members.push(new),
                Err(why) => cluster.silent.push((endpoint, why)),
            }
        }
        if scope == Scope::Endpoints {
            break;
        }
        for listed in cluster.members.iter().flat_map(|member| &member.status.members) {
            let has_answered = |listed: &Listed| cluster.members.iter().any(|it| it.status.member_id == listed.id);
            if !has_answered(listed) && !asked.iter().chain(&unasked).any(|url| listed.is_at(url)) {
                unasked.extend(listed.client_urls.first().map(|url| url.trim_end_matches('/').to_owned()));
            }
        }
        // A restored member knows no client URLs, but the peers that it refuses may.
        let refused = cluster.members.iter().flat_map(|member| {
            member.status.members.iter().filter(|listed| listed.client_urls.is_empty() && member.refuses(&listed.id))
        });
        let unfound = refused.filter(|listed| !cluster.members.iter().any(|member| member.is_in_place_of(listed)));
        let mut peer_urls = Vec::from_iter(unfound.flat_map(|listed| listed.peer_urls.clone()));
        // Emptied voters know a replica, which may have the last copy, only as a caller.
        if cluster.members.iter().all(Member::is_empty) {
            peer_urls.extend(cluster.members.iter().flat_map(|it| it.blocked_at(Blocker::Learner)));
        }
        for url in client_urls(settings, &peer_urls).await {
            if !asked.iter().chain(&unasked).any(|known| host(known) == host(&url)) {
                unasked.push(url);
            }
        }
        if unasked.is_empty() {
            break;
        }
    }
    Survey { asked, ..cluster }
}

/// The client URLs of the members that are known at these peer URLs. A peer port that demands a certificate of its own
/// tells none.
pub(crate) async fn client_urls(settings: &Settings, peer_urls: &[String]) -> Vec<String> {
    let ask = async |url: &String| {
        let address = settings.dialing.address(url);
        let request = settings.dialing.dialer.request_with(&address, "GET", "/members", "");
        let (_, body) = timeout(settings.command_timeout, request).await.ok()?.ok()?;
        serde_json::from_str::<Vec<lockstep_core::member::membership::Member>>(&body).ok()
    };
    let members = join_all(peer_urls.iter().map(ask)).await.into_iter().flatten().flatten();
    members.filter_map(|member| member.client_urls.into_iter().next()).collect()
}

async fn report(settings: &Settings, endpoint: &str) -> Result<Member, String> {
    let limit = settings.command_timeout;
    let json = timeout(limit, status::ask(settings, endpoint, Instant::now() + limit)).await;
    let json = json.map_err(|_| format!("no answer within {limit:?}"))??;
    let status = Report::deserialize(&json).ok().filter(|status| !status.member_id.is_empty()).ok_or(NO_STATUS)?;
    Ok(Member { endpoint: endpoint.to_owned(), status, json, ..Member::default() })
}

async fn examine(settings: &Settings, endpoint: &str) -> Result<Member, String> {
    let (limit, reported) = (settings.command_timeout, report(settings, endpoint).await);
    match &reported {
        Err(why) if Silence::of(why).is_of_all_pages() => return reported,
        // A member with a leader shows its recovery page only after a login.
        Ok(member) if member.status.leader_id.is_some() => {
            let _ = timeout(limit, Client::new(settings, vec![endpoint.to_owned()], Log::Command)?.log_in()).await;
        }
        _ => {}
    }
    let asked = Instant::now();
    let mut page = probe::verify(settings, endpoint).await.unwrap_or_else(Option::unwrap_or_default);
    let (verified_ms, has_facts) = (asked.elapsed().as_millis() as u64, page.has_facts());
    let (facts, members) = (std::mem::take(&mut page.facts), std::mem::take(&mut page.members));
    let status = match reported {
        // The recovery page is newer, but tells less about the members, and may withhold the size.
        Ok(Member { status, .. }) if has_facts => {
            Report { facts: Facts { db_size_bytes: status.facts.db_size_bytes, ..facts }, ..status }
        }
        Ok(member) => member.status,
        Err(why) if page.has_leader || page.member_id.is_empty() => return Err(why),
        Err(_) => {
            let (cluster_id, member_id) = (page.cluster_id.clone(), page.member_id.clone());
            Report { cluster_id, member_id, members, facts, ..Report::default() }
        }
    };
    let began = Instant::now();
    let metrics = timeout(limit, settings.page(endpoint, "GET", "/metrics")).await.ok().and_then(Result::ok);
    let metrics = metrics.filter(|(code, _)| *code == 200).map(|(_, page)| page).unwrap_or_default();
    let is_leaderless = status.leader_id.is_none() && page.waiting.is_none();
    // The page has shown how long a dial takes.
    let limit = CONNECT_LIMIT + 2 * began.elapsed();
    let refuses_calls = is_leaderless && !matches!(timeout(limit, connect(settings, endpoint)).await, Ok(Ok(())));
    Ok(Member { endpoint: endpoint.to_owned(), status, page, metrics, verified_ms, refuses_calls, ..Member::default() })
}
