//! `POST /lockstep/repair/{rows,store,rejoin}`: a damaged member asks a peer for help. Both ends are here.
//!
//! `GET /lockstep/repair/{presence,ticket,end,bid}` is all that a member answers while it waits before its boot.
//! Other requests get 503 then. No refusal is a 403, from which an etcd would conclude that it was removed.

mod sight;
mod ticket;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, select_all};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use lockstep_core::member::jobs::log_check::{End, Sample};
use lockstep_core::member::life_cycle::callers::Caller;
use lockstep_core::member::life_cycle::force::Bid;
use lockstep_core::member::life_cycle::{LogEnd, Reply};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::{Claim, Known};
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::boot_repair::LISTEN_LIMIT_MS;
use lockstep_core::member::repair::departure::Report;
use lockstep_core::member::repair::helper::{Declined, Help};
use lockstep_core::member::repair::rejoin::{Heard, Presence};
use lockstep_host::net::acceptor::{Accepted, Acceptor};
use lockstep_host::net::dialer::Dialer;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(crate) use self::sight::sight;
pub(crate) use self::ticket::Tickets;
use super::client::{Link, RequestError, exchange, get, read_body, read_body_up_to};
use super::conn::PeerUrl;
use super::http::{Answer, collect, only};
use super::identity::{X_ETCD_CLUSTER_ID, X_PEER_URLS, X_SERVER_FROM, parse_hex, text};
use super::snapshot::{Chunks, STALL_LIMIT};
use super::{DEFAULT_MAX_MESSAGE_BYTES, READ_TIMEOUT, Shared, Transport, border};

pub(super) const PREFIX: &str = "/lockstep/repair/";
const REPORT_PATH: &str = "/lockstep/repair/links";
const LOG_END_PATH: &str = "/lockstep/repair/end";
const BID_PATH: &str = "/lockstep/repair/bid";
const PRESENCE_PATH: &str = "/lockstep/repair/presence";
const WAITS: &str = "it has no sound data, and waits for other members";
const MOST_QUESTION_BYTES: usize = 256 << 10;
const MOST_VISITORS: usize = 64;
const MOST_CALLERS: usize = 16;
const LOOK_LIMIT: Duration = Duration::from_millis(LISTEN_LIMIT_MS);

/// A request for help, as it has arrived.
pub(crate) struct HelpRequest {
    pub help: Help,
    /// The ID that the sender claims in this cluster.
    pub from: Option<u64>,
    pub ticket: Option<HeaderValue>,
    pub remote: String,
    pub body: Bytes,
}

pub(crate) enum Given {
    Whole(Vec<u8>),
    Chunks(Chunks),
}

/// The part of a running member that answers requests.
pub(crate) trait Helper: Send + Sync {
    fn help(&self, request: HelpRequest) -> BoxFuture<'_, Result<Given, Declined>>;

    /// Those of this member's own requests.
    fn tickets(&self) -> &Tickets;

    fn report(&self) -> Report;

    fn log_end(&self, history: History) -> LogEnd;

    /// What this member's log has near the end of a follower's. `None` if this member does not lead.
    fn log_sample(&self, end: End) -> BoxFuture<'_, Option<Sample>>;
}

/// Asks peers for help. An applicant has no IDs.
#[derive(Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub dialer: &'a Dialer,
    pub local: Option<Local>,
    pub claim: Claim,
    /// By these, an empty peer learns that it must not bootstrap. A running member's streams tell it that.
    pub peer_urls: &'a [String],
    /// Those that this member's peer ports confirm.
    pub tickets: &'a Tickets,
}

impl Transport {
    /// The reference is weak, because the helper has this transport.
    pub(crate) fn set_helper(&self, helper: Weak<dyn Helper>) {
        let _ = self.shared.helper.set(helper);
    }
}

impl Asker<'_> {
    pub(crate) async fn whole(self, url: &str, help: Help, question: Vec<u8>) -> Result<Bytes, Declined> {
        let answer = self.ask(url, help, |link| async move {
            let (_link, response) = self.send(link, url, help, question).await?;
            read_body_up_to(response, 2 * DEFAULT_MAX_MESSAGE_BYTES).await
        });
        answer.await
    }

    /// The chunks end with an error if the peer stalls.
    pub(crate) async fn chunks(self, url: &str, help: Help, question: Vec<u8>) -> Result<Chunks, Declined> {
        let (link, response) = self.ask(url, help, |link| self.send(link, url, help, question)).await?;
        let (sender, chunks) = mpsc::channel(8);
        tokio::spawn(async move {
            let (_link, mut body) = (link, response.into_body());
            loop {
                let chunk = match timeout(STALL_LIMIT, body.frame()).await {
                    Ok(None) => return,
                    Ok(Some(frame)) => {
                        frame.map(|frame| frame.into_data().unwrap_or_default()).map_err(io::Error::other)
                    }
                    Err(elapsed) => Err(elapsed.into()),
                };
                let has_failed = chunk.is_err();
                if sender.send(chunk).await.is_err() || has_failed {
                    return;
                }
            }
        });
        Ok(chunks)
    }

    async fn ask<T, F>(self, url: &str, help: Help, talk: impl FnOnce(Link) -> F) -> Result<T, Declined>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let url = url.parse::<PeerUrl>().map_err(|_| declined(RequestError::NoUrl))?;
        // The helper dials this member before it answers, to check the ticket.
        let limit = Duration::from_millis(help.limit_ms()) + self.dialer.timeout.unwrap_or_default();
        exchange(self.dialer, &url, limit, talk).await.map_err(declined)
    }

    async fn send(
        self,
        mut link: Link,
        url: &str,
        help: Help,
        question: Vec<u8>,
    ) -> Result<(Link, Response<Incoming>), RequestError> {
        let mut headers = self.local.map(|local| border::introduction(local, self.claim)).unwrap_or_default();
        headers.extend(HeaderValue::try_from(self.peer_urls.join(",")).map(|urls| (X_PEER_URLS, urls)));
        let ticket = self.tickets.issue(url, help);
        headers.insert(ticket::HEADER, ticket.value.clone());
        let response = link.send(Method::POST, help.path(), headers, question.into()).await?;
        match response.status() {
            StatusCode::OK => Ok((link, response)),
            status => Err(RequestError::refused(status, &read_body(response).await?)),
        }
    }
}

/// What runs at the first of a member's URLs that answers.
pub(crate) async fn listen_to(dialer: &Dialer, urls: &[String]) -> Heard {
    for url in urls.iter().filter_map(|url| url.parse::<PeerUrl>().ok()) {
        let heard = match get(dialer, &url, "/members", LOOK_LIMIT).await {
            Ok((headers, body)) => {
                let members = serde_json::from_slice::<Vec<Member>>(&body).ok();
                let cluster_id = text(&headers, &X_ETCD_CLUSTER_ID).and_then(parse_hex);
                cluster_id.zip(members).map(|(cluster_id, members)| match members.is_empty() {
                    true => Heard::Newcomer,
                    false => Heard::Cluster { cluster_id, members, history: border::history_in(&headers) },
                })
            }
            Err(RequestError::Refused { .. }) => {
                let answer = get(dialer, &url, PRESENCE_PATH, LOOK_LIMIT).await.ok();
                answer.and_then(|(_, body)| serde_json::from_slice(&body).ok()).map(Heard::Applicant)
            }
            Err(_) => None,
        };
        if let Some(heard) = heard {
            return heard;
        }
    }
    Heard::Silent
}

/// The members that `member` knows, if it runs at its URLs with this history. An etcd does not tell which member it is.
pub(crate) async fn known_to(dialer: &Dialer, member: &Member, history: History) -> Option<Vec<Member>> {
    for url in member.peer_urls.iter().filter_map(|url| url.parse::<PeerUrl>().ok()) {
        if let Ok((headers, body)) = get(dialer, &url, "/members", LOOK_LIMIT).await
            && text(&headers, &X_SERVER_FROM).and_then(parse_hex) == Some(member.id)
            && !border::history_in(&headers).differs(history)
        {
            return serde_json::from_slice(&body).ok();
        }
    }
    None
}

/// The report at the first of a member's URLs that answers. An etcd counts as `assumed`.
pub(crate) async fn ask_for_report(dialer: &Dialer, urls: &[String], assumed: Report) -> Option<Report> {
    for url in urls.iter().filter_map(|url| url.parse::<PeerUrl>().ok()) {
        match get(dialer, &url, REPORT_PATH, 2 * LOOK_LIMIT).await {
            Ok((_, body)) => return serde_json::from_slice(&body).ok(),
            Err(RequestError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Some(assumed),
            Err(_) => {}
        }
    }
    None
}

pub(crate) async fn ask_for_log_end(dialer: &Dialer, url: &str) -> Reply {
    let Ok(url) = url.parse::<PeerUrl>() else { return Reply::CannotTell };
    match get(dialer, &url, LOG_END_PATH, LOOK_LIMIT).await {
        Ok((_, body)) => serde_json::from_slice(&body).map_or(Reply::CannotTell, Reply::End),
        Err(RequestError::Refused { .. } | RequestError::Removed) => Reply::CannotTell,
        Err(_) => Reply::Silent,
    }
}

fn declined(error: RequestError) -> Declined {
    match error {
        RequestError::Refused { status: StatusCode::NOT_FOUND, .. } => Declined::Never("it is an etcd".to_owned()),
        RequestError::Refused { status: StatusCode::NOT_IMPLEMENTED, body } => Declined::Never(body),
        RequestError::Refused { status: StatusCode::SERVICE_UNAVAILABLE, body } => Declined::Later(body),
        RequestError::Removed => Declined::Never(error.to_string()),
        other => Declined::Later(other.to_string()),
    }
}

pub(super) async fn serve(shared: &Arc<Shared>, request: Request<Incoming>, remote: &str) -> Response<Answer> {
    let helper = shared.helper.get().and_then(Weak::upgrade);
    if let (ticket::PATH, Some(helper)) = (request.uri().path(), &helper) {
        return helper.tickets().confirm(request.headers());
    }
    if let (REPORT_PATH, Some(helper)) = (request.uri().path(), &helper) {
        return Answer::ok("application/json", serde_json::to_vec(&helper.report()).expect("numbers"));
    }
    if let (LOG_END_PATH, Some(helper)) = (request.uri().path(), &helper) {
        let log_end = helper.log_end(shared.handler.claim(0).unwrap_or_default().history);
        return Answer::ok("application/json", serde_json::to_vec(&log_end).expect("numbers"));
    }
    let help = [Help::Rows, Help::Store, Help::Rejoin].into_iter().find(|help| help.path() == request.uri().path());
    let Some((help, helper)) = help.zip(helper) else {
        return Answer::refuse(StatusCode::NOT_FOUND, "404 page not found");
    };
    if let Err(answer) = only(Method::POST, request.method()) {
        return *answer;
    }
    let id_in = |name: HeaderName| text(request.headers(), &name).and_then(parse_hex);
    let from = id_in(X_SERVER_FROM).filter(|_| id_in(X_ETCD_CLUSTER_ID) == Some(shared.identity.cluster_id));
    let ticket = request.headers().get(ticket::HEADER).cloned();
    let Ok(body) = collect(shared, request.into_body(), MOST_QUESTION_BYTES).await else {
        return Answer::refuse(StatusCode::BAD_REQUEST, "error reading body");
    };
    let asked = HelpRequest { help, from, ticket, remote: remote.to_owned(), body };
    let helping = async move { helper.help(asked).await };
    let given = match help {
        // An applicant that hangs up must not end its replacement between the removal and the addition.
        Help::Rejoin => tokio::spawn(helping).await.unwrap_or_else(|error| Err(Declined::Later(error.to_string()))),
        Help::Rows | Help::Store => helping.await,
    };
    match given {
        Ok(Given::Whole(bytes)) => Answer::ok("application/octet-stream", bytes),
        Ok(Given::Chunks(chunks)) => Response::new(Answer::Chunks(chunks)),
        Err(Declined::Never(why)) => Answer::refuse(StatusCode::NOT_IMPLEMENTED, &why),
        Err(Declined::Later(why)) => Answer::refuse(StatusCode::SERVICE_UNAVAILABLE, &why),
    }
}

/// What a member that has not booted tells at its peer ports, and learns there.
pub(crate) struct PreBootListener {
    pub presence: Presence,
    /// That of an old copy which compares itself with its peers.
    pub log_end: Option<LogEnd>,
    /// That of a member which is being forced.
    pub bid: Option<Bid>,
    pub callers: BTreeSet<Caller>,
    /// Each open connection holds a clone.
    visit: Arc<()>,
    tickets: Arc<Tickets>,
}

impl PreBootListener {
    pub(crate) fn shared(presence: Presence, tickets: Arc<Tickets>) -> Arc<Mutex<PreBootListener>> {
        let (callers, visit) = Default::default();
        Arc::new(Mutex::new(PreBootListener { presence, log_end: None, bid: None, callers, visit, tickets }))
    }

    pub(crate) fn has_visitors(&self) -> bool {
        Arc::strong_count(&self.visit) > 1
    }

    fn note_caller(&mut self, headers: &HeaderMap) {
        let cluster_id = text(headers, &X_ETCD_CLUSTER_ID).and_then(parse_hex).unwrap_or(0);
        let urls = text(headers, &X_PEER_URLS).into_iter().flat_map(|urls| urls.split(','));
        let peer_urls = urls.filter(|url| url.parse::<PeerUrl>().is_ok()).take(MOST_CALLERS).map(str::to_owned);
        let knows_start = border::claim_in(headers).is_some_and(|claim| claim.peer == Known::Started);
        let caller = Caller { cluster_id, peer_urls: peer_urls.collect(), knows_start };
        if !caller.peer_urls.is_empty() && self.callers.len() < MOST_CALLERS {
            self.callers.insert(caller);
        }
    }
}

/// Answers at the peer ports of a member that has not booted, until this future is dropped.
pub(crate) async fn show_presence(ports: &[&Acceptor], listener: &Arc<Mutex<PreBootListener>>) -> Infallible {
    let mut visitors = JoinSet::new();
    loop {
        if ports.is_empty() {
            return std::future::pending().await;
        }
        let (accepted, ..) = select_all(ports.iter().map(|port| Box::pin(port.accept()))).await;
        while visitors.try_join_next().is_some() {}
        match accepted {
            Ok(accepted) if visitors.len() < MOST_VISITORS => {
                visitors.spawn(timeout(READ_TIMEOUT, tell_visitor(accepted, listener.clone())));
            }
            _ => sleep(Duration::from_millis(50)).await,
        }
    }
}

async fn tell_visitor(accepted: Accepted, listener: Arc<Mutex<PreBootListener>>) {
    let _visit = listener.lock().visit.clone();
    let Ok(stream) = accepted.open().await else { return };
    let service = service_fn(move |request: Request<Incoming>| {
        let mut listener = listener.lock();
        listener.note_caller(request.headers());
        std::future::ready(Ok::<_, Infallible>(match request.uri().path() {
            ticket::PATH => listener.tickets.confirm(request.headers()),
            PRESENCE_PATH => Answer::ok("application/json", serde_json::to_vec(&listener.presence).expect("numbers")),
            LOG_END_PATH if let Some(log_end) = &listener.log_end => {
                Answer::ok("application/json", serde_json::to_vec(log_end).expect("numbers"))
            }
            BID_PATH if let Some(bid) = &listener.bid => {
                Answer::ok("application/json", serde_json::to_vec(bid).expect("numbers"))
            }
            _ => Answer::refuse(StatusCode::SERVICE_UNAVAILABLE, WAITS),
        }))
    });
    let _ = http1::Builder::new()
        .auto_date_header(false)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service)
        .await;
}
