//! Finds out what is at a member's client URL, and tells silence from an answer that was not understood.
//!
//! A member that this machine cannot reach may still run, so [`link`] asks its peers, too.

use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, PermissionDenied, UnexpectedEof};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
pub(crate) use lockstep_core::member::life_cycle::recovery::{Answer, PAGE, Page, excerpt};
use lockstep_host::client::{Retry, maintenance};
use lockstep_host::net::dialer;
use lockstep_host::net::tls::Protocol;
use lockstep_proto::etcdserverpb::{StatusRequest, StatusResponse};
use tokio::time::{sleep, timeout};

use super::Silence;
use crate::client::{Client, Log, Settings, block_on, connect};
use crate::commands::replicas::{self, Replicas};
use crate::progress::{Stages, waiting};
use crate::say_error;

pub(crate) const PAUSE: Duration = Duration::from_millis(250);
pub(crate) const LIMIT: Duration = Duration::from_secs(3);
/// A member gives up its connection to a frozen or unplugged peer after 5 s.
const LINK_PATIENCE: Duration = Duration::from_secs(8);
/// A verification reads all files, so it may take so many times `--command-timeout`.
const VERIFY_PATIENCE: u32 = 12;
/// The header by which a Lockstep server tells its version in the response to `Status`.
const VERSION_HEADER: &str = "lockstep-version";

/// Whether other members are connected to a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Link {
    Unknown,
    Down,
    /// A member was connected, and has not answered since.
    WasUp,
    Up,
}

pub(crate) async fn ask(settings: &Settings, url: &str) -> Answer {
    ask_within(settings, url, LIMIT).await
}

/// `limit` applies to the connection, and again to the page.
pub(crate) async fn ask_within(settings: &Settings, url: &str, limit: Duration) -> Answer {
    let address = settings.dialing.address(url);
    let of_tls = |why: &str| match Silence::of(why) {
        Silence::CertificateExpired => Answer::Unclear(format!("{why}; renew the member's certificate")),
        _ => Answer::Unclear(format!("{why}; check the URL's scheme, --cacert, --cert and --key")),
    };
    let uses_proxy = settings.dialing.dialer.uses_proxy(&address);
    let of_proxy =
        |why| Answer::Unclear(format!("{why}; if it can be reached without HTTPS_PROXY, list it in NO_PROXY"));
    let (mut is_tls, dialing) = (address.is_tls, dialer::try_dial(&settings.dialing.dialer, &address, Protocol::Http1));
    match timeout(limit, dialing).await {
        Ok(Ok(_)) => {}
        // A proxy that does not lead to inner hosts must not make running members pass for dead.
        Ok(Err((_, dialer::Error::Dial(why)))) if uses_proxy => return of_proxy(why),
        Err(_) if uses_proxy => return of_proxy(late(limit)),
        Ok(Err((PermissionDenied, dialer::Error::Dial(why)))) => return Answer::Unclear(why),
        Ok(Err((ConnectionRefused, dialer::Error::Dial(why)))) => return Answer::Closed(why),
        Ok(Err((_, dialer::Error::Dial(why)))) => return Answer::Silent(why),
        // A TCP proxy accepts the connection before it dials its server.
        Ok(Err((UnexpectedEof | ConnectionReset | BrokenPipe, _))) => is_tls = false,
        Ok(Err((_, dialer::Error::Handshake(why)))) => return of_tls(&why),
        Err(_) => return Answer::Silent(late(limit)),
    }
    let closed = "the connection ends without an answer";
    let Ok(page) = timeout(limit, settings.page(url, "GET", PAGE)).await else { return Answer::Silent(late(limit)) };
    let answer = match page {
        // With TLS 1.3, a server refuses the client's certificate after the handshake.
        Err(why) if is_tls => of_tls(&why),
        Ok((0, _)) if is_tls => of_tls(closed),
        Err(_) | Ok((0, _)) => Answer::Silent(format!("{closed}, as at a proxy, or if only one side uses TLS")),
        Ok((status, body)) => match serde_json::from_str::<Page>(&body) {
            Ok(page) if status == 200 => return Answer::Page(Page { url: url.to_owned(), ..page }),
            Ok(page) if page.waiting.is_some() => return Answer::Waiting(Page { url: url.to_owned(), ..page }),
            _ if (502..=504).contains(&status) => {
                Answer::Silent(format!("HTTP status {status}, as of a proxy without a server"))
            }
            _ => Answer::Unclear(format!("HTTP status {status} with {}, which is no page of a member", excerpt(&body))),
        },
    };
    match status(settings, url).await.map(|status| status.header.unwrap_or_default()) {
        Ok(of) => Answer::Status { cluster_id: hex(of.cluster_id), member_id: hex(of.member_id) },
        Err(why) if Silence::of(&why) == Silence::Refused => {
            Answer::Unclear(format!("a server without {PAGE} says: {why}"))
        }
        Err(_) => answer,
    }
}

/// Has a member verify its log and its store. Returns its page, as an error if the passes have not ended in time.
pub(crate) async fn verify(settings: &Settings, url: &str) -> Result<Page, Option<Page>> {
    let (began, limit, path) = (Instant::now(), settings.command_timeout, format!("{PAGE}?verify"));
    let mut unfinished = None;
    while let Ok(Ok((_, body))) = timeout(limit, settings.page(url, "GET", &path)).await {
        let page: Page = serde_json::from_str(&body).unwrap_or_default();
        let ages_ms = [page.facts.log_verified_age_ms, page.facts.store_verified_age_ms];
        let is_fresh = |age_ms: &Option<u64>| age_ms.is_some_and(|ms| Duration::from_millis(ms) <= began.elapsed());
        // Etcds and waiting members tell no age.
        if ages_ms[0].is_none() || page.is_corrupt || page.verifies_no_more || ages_ms.iter().all(is_fresh) {
            return Ok(page);
        }
        unfinished = Some(page);
        if began.elapsed() >= limit.saturating_mul(VERIFY_PATIENCE) {
            break;
        }
        sleep(PAUSE).await;
    }
    Err(unfinished)
}

/// Tells for each member whether its files are damaged. Reads from its cache do not show that.
pub(crate) fn find_damage(settings: &Settings, urls: &[String]) -> Vec<bool> {
    let verifying = join_all(urls.iter().map(|url| verify(settings, url)));
    let pages = block_on(waiting("verifying the files of the members", verifying));
    for (url, _) in urls.iter().zip(&pages).filter(|(_, page)| page.as_ref().is_err_and(Option::is_some)) {
        say_error(&format!("Warning: {url} has not verified all its files; a longer --command-timeout waits for that"));
    }
    pages.into_iter().map(|page| page.is_ok_and(|page| page.is_corrupt)).collect()
}

/// Dials only once, so that the error is quick and names its cause.
async fn dial(settings: &Settings, url: &str) -> Result<Client, String> {
    let quiet = Settings { command_timeout: LIMIT, report: |_| {}, ..settings.clone() };
    connect(&quiet, url).await?;
    Client::new(&quiet, vec![url.to_owned()], Log::Command)
}

/// `None` unless a member of this cluster answers.
pub(crate) async fn replicas(settings: &Settings, url: &str, cluster_id: u64) -> Option<Replicas> {
    let client = dial(settings, url).await.ok()?;
    let (list, replicas) = replicas::list(&client, client.deadline()).await.ok()?;
    (list.header?.cluster_id == cluster_id).then_some(replicas)
}

pub(crate) async fn status(settings: &Settings, url: &str) -> Result<StatusResponse, String> {
    Ok(status_and_version(&dial(settings, url).await?).await?.0)
}

/// Also returns the version of Lockstep, which an etcd lacks.
pub(crate) async fn status_and_version(client: &Client) -> Result<(StatusResponse, Option<String>), String> {
    let send = async |channel, request| {
        let response = maintenance(channel).status(request).await?;
        let version = response.metadata().get(VERSION_HEADER).and_then(|version| version.to_str().ok());
        let version = version.map(str::to_owned);
        Ok(response.map(|status| (status, version)))
    };
    client.call(client.deadline(), Retry::Yes, StatusRequest {}, send).await
}

pub(crate) async fn request(settings: &Settings, url: &str, method: &str, path: &str) -> Result<(u16, String), String> {
    timeout(LIMIT, settings.page(url, method, path)).await.map_err(|_| late(LIMIT))?
}

fn late(limit: Duration) -> String {
    format!("no answer within {} s", limit.as_secs_f32())
}

/// Whether any of the members at `urls` is connected to the member `id` now.
pub(crate) fn link(settings: &Settings, urls: &[String], id: &str) -> Link {
    each_link(settings, urls, id).into_iter().max().unwrap_or(Link::Unknown)
}

fn each_link(settings: &Settings, urls: &[String], id: &str) -> Vec<Link> {
    let end = format!("Remote=\"{id}\"}} 1");
    let is_up = |line: &str| line.starts_with("etcd_network_active_peers{") && line.ends_with(&end);
    let of = |page: &String| if page.lines().any(is_up) { Link::Up } else { Link::Down };
    metrics(settings, urls).iter().map(|page| page.as_ref().map_or(Link::Unknown, of)).collect()
}

/// Like [`link`], but a connection counts only if it lasts longer than one to a dead member can.
pub(crate) fn lasting_link(settings: &Settings, urls: &[String], id: &str) -> Link {
    let (started, mut stages) = (Instant::now(), Stages::default());
    let mut links = vec![Link::Unknown; urls.len()];
    loop {
        let waited = started.elapsed();
        for (known, now) in links.iter_mut().zip(each_link(settings, urls, id)) {
            *known = if now == Link::Unknown { Link::WasUp.min(*known) } else { now };
        }
        let link = links.iter().copied().max().unwrap_or(Link::Unknown);
        if link < Link::WasUp || waited >= LINK_PATIENCE {
            return link;
        }
        stages.share(&format!("watching the connections to {id}"), waited.as_secs(), LINK_PATIENCE.as_secs());
        std::thread::sleep(PAUSE);
    }
}

/// The metrics at each URL, if a member of any release of Lockstep gives them. They need neither quorum nor login.
pub(crate) fn metrics(settings: &Settings, urls: &[String]) -> Vec<Option<String>> {
    let pages = block_on(join_all(urls.iter().map(|url| request(settings, url, "GET", "/metrics"))));
    let is_of_member = |page: &String| page.contains("\nlockstep_") && page.contains("\netcd_server_id{");
    pages.into_iter().map(|answer| answer.ok().map(|(_, page)| page).filter(is_of_member)).collect()
}

pub(crate) fn hex(id: u64) -> String {
    format!("{id:x}")
}
