//! Past events, and the link between times and revisions.
//!
//! Each member knows the times since its own start. One that was cut off has applied entries late, so all members are
//! asked, and the earliest time counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_host::client::watch::Watches;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::WatchCreateRequest;
use lockstep_proto::mvccpb::Event;
use serde_json::Value;
use tokio::time::timeout;

use crate::Failure;
use crate::client::{Client, block_on};
use crate::commands::snapshot::failed;

const PAGE_LIMIT: Duration = Duration::from_secs(2);
const REVISIONS_PER_PAGE: usize = 400;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// A server that sends neither events nor progress for this long is given up.
const SILENCE: Duration = Duration::from_secs(60);

/// Passes the events of a watch to `take`, up to revision `until`. If the watch begins before the last compaction,
/// returns the revision of that compaction.
pub(super) fn events(
    client: &Client,
    request: WatchCreateRequest,
    until: i64,
    take: &mut dyn FnMut(Event),
) -> Result<Option<i64>, Failure> {
    if request.start_revision > until {
        return Ok(None);
    }
    block_on(async {
        let watches = Watches::of(client);
        let (mut watch, mut silent) = (watches.watch(request), Duration::ZERO);
        while silent < SILENCE {
            let Ok(watched) = timeout(PROGRESS_INTERVAL, watch.recv()).await else {
                watches.request_progress();
                silent += PROGRESS_INTERVAL;
                continue;
            };
            let watched = watched.ok_or_else(|| failed("the watch has ended"))?;
            if watched.compact_revision > 0 {
                return Ok(Some(watched.compact_revision));
            }
            if watched.canceled || watched.error.is_some() {
                return Err(failed(watched.error.unwrap_or(watched.cancel_reason)));
            }
            let progress = watched.is_progress_notify().then_some(watched.header.revision);
            let reached = watched.events.last().map(revision_of).or(progress);
            watched.events.into_iter().filter(|event| revision_of(event) <= until).for_each(&mut *take);
            if reached >= Some(until) {
                return Ok(None);
            }
            silent = Duration::ZERO;
        }
        Err(failed(format!("the server has sent no events and no progress for {} s", SILENCE.as_secs())))
    })
}

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

pub(super) fn revision_at(client: &Client, unix_ms: u64) -> Result<i64, Failure> {
    let answers = ask(client, &mut members(client), &format!("time={unix_ms}"));
    answers.iter().filter_map(|answer| answer["revision"].as_i64()).max().ok_or_else(|| {
        let why = match answers.is_empty() {
            true => "that needs a member of Lockstep, and with authentication the user root",
            false => "members know times only since their last start",
        };
        let time = time::show(unix_ms);
        failed(format!(
            "no member knows the revision at {time}: {why}. Give a revision, or use `undo --from` with an archive"
        ))
    })
}

/// The Unix milliseconds at which these revisions were written, as far as a member knows them.
pub(super) fn times(client: &Client, revisions: impl Iterator<Item = i64>) -> BTreeMap<i64, u64> {
    let revisions = Vec::from_iter(revisions.collect::<BTreeSet<i64>>());
    let (mut urls, mut times) = (members(client), BTreeMap::new());
    for some in revisions.chunks(REVISIONS_PER_PAGE) {
        let list: Vec<String> = some.iter().map(i64::to_string).collect();
        let answers = ask(client, &mut urls, &format!("revisions={}", list.join(",")));
        for (at, revision) in some.iter().enumerate() {
            times.extend(
                answers.iter().filter_map(|answer| answer["times"][at].as_u64()).min().map(|time| (*revision, time)),
            );
        }
    }
    times
}

/// The endpoints, and a URL of each member if the cluster has several.
fn members(client: &Client) -> Vec<String> {
    let members = client.member_list(false).map(|list| list.members).unwrap_or_default();
    let urls = members.iter().filter(|_| members.len() > 1).filter_map(|member| member.client_ur_ls.first());
    Vec::from_iter(urls.chain(&client.settings.endpoints).cloned().collect::<BTreeSet<String>>())
}

/// Drops the URLs that do not answer.
fn ask(client: &Client, urls: &mut Vec<String>, query: &str) -> Vec<Value> {
    let path = format!("/lockstep/moments?{query}");
    let page = async |url: &String| match timeout(PAGE_LIMIT, client.settings.page(url, "GET", &path)).await {
        Ok(Ok((200, body))) => serde_json::from_str::<Value>(&body).ok().map(|answer| (url.clone(), answer)),
        _ => None,
    };
    let answers;
    (*urls, answers) = block_on(async { join_all(urls.iter().map(&page)).await }).into_iter().flatten().unzip();
    answers
}
