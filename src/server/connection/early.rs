//! Answers clients that connect before the member serves them, that is, before it has reached a quorum for the first
//! time.
//!
//! A gRPC client uses a connection only after the server's first HTTP/2 frame, and sends its requests to other
//! members until then. So such a client gets no frame until the member serves clients. In etcd, nobody gets an
//! answer before that. Here, health checks and metrics work on the client port from the start.
//!
//! The ports open before the boot, so that a member that waits for a repair can say so. Its connections stay open when
//! it boots.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, StreamExt};
use lockstep_http2::PREFACE;
use lockstep_http2::frame::{HEAD_BYTES, HEADERS};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Semaphore, SetOnce, watch};
use tokio::time::timeout;

use super::app::App;
use super::kind::Kind;

/// How long a health check waits for the member to serve clients.
const HEALTH_LIMIT: Duration = Duration::from_secs(3);
/// A client that has sent more than this waits for nothing.
const MOST_BYTES: usize = 16 << 10;
/// For the bodies of all requests that wait at one port.
const QUEUE_BYTES: usize = 64 << 20;

/// Makes a [`Listener`](super::listen::Listener) accept connections before the member serves clients.
#[derive(Clone, Debug)]
pub(crate) struct Early {
    /// Turns true when the member serves clients.
    serving: watch::Receiver<bool>,
    /// What the clients can call before that.
    pub(super) app: App,
    booted: Arc<SetOnce<Waiting>>,
}

impl Early {
    /// `app` has the routes of all later connections. `leader` is the leader's id, or 0 while there is none.
    pub(crate) fn new(app: impl Into<App>, leader: watch::Receiver<u64>, serving: watch::Receiver<bool>) -> Early {
        let waiting = Waiting { app: app.into(), leader, serving: serving.clone() };
        let queue = Queue::new(&serving);
        let routes = Router::new().fallback(async move |request: Request| match queue.clone().hold(request).await {
            Some(request) => waiting.clone().answer(request).await,
            None => refusal(),
        });
        Early { serving, app: routes.into(), booted: Arc::default() }
    }

    /// Requests wait for [`Early::boot`]. Once `waits` is true, `pages` answers all that are not for data.
    pub(crate) fn before_boot(pages: App, waits: watch::Receiver<bool>, serving: watch::Receiver<bool>) -> Early {
        let booted: Arc<SetOnce<Waiting>> = Arc::default();
        let (member, queue) = (booted.clone(), Queue::new(&serving));
        let routes = Router::new().fallback(move |request: Request| {
            let (member, pages, mut waits, queue) = (member.clone(), pages.clone(), waits.clone(), queue.clone());
            async move {
                let Some(request) = queue.hold(request).await else { return refusal() };
                let is_page = !is_for_data(&request);
                tokio::select! {
                    biased;
                    member = member.wait() => member.clone().answer(request).await,
                    true = async { is_page && waits.wait_for(|waits| *waits).await.is_ok() } => {
                        pages.answer(request).await
                    }
                }
            }
        });
        Early { serving, app: routes.into(), booted }
    }

    /// The arguments are those of [`Early::new`].
    pub(crate) fn boot(&self, app: App, leader: watch::Receiver<u64>) {
        self.booted.set(Waiting { app, leader, serving: self.serving.clone() }).expect("a member boots once");
    }

    /// The routes that have replaced those with which the port was opened.
    pub(super) fn booted(&self) -> Option<&App> {
        self.booted.get().map(|member| &member.app)
    }

    pub(super) fn is_over(&self) -> bool {
        *self.serving.borrow()
    }

    /// Waits until the member serves clients, or stops.
    pub(super) async fn over(&self) {
        let _ = self.serving.clone().wait_for(|serving| *serving).await;
    }
}

/// Reads until `received` has a request.
pub(super) async fn read_request(stream: &mut (impl AsyncRead + Unpin), received: &mut Vec<u8>) -> io::Result<()> {
    while !has_request(received) {
        if stream.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

/// Whether a connection that begins with these bytes has a request: any bytes of HTTP/1, or an HTTP/2 frame with
/// headers.
pub fn has_request(received: &[u8]) -> bool {
    let (preface, mut frames) = received.split_at(received.len().min(PREFACE.len()));
    if !PREFACE.starts_with(preface) || received.len() > MOST_BYTES {
        return true;
    }
    while let [a, b, c, kind, ..] = *frames {
        if kind == HEADERS {
            return true;
        }
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        frames = frames.get(HEAD_BYTES + length..).unwrap_or_default();
    }
    false
}

fn is_for_data(request: &Request) -> bool {
    ["/v2/", "/v3"].iter().any(|api| request.uri().path().starts_with(api)) || Kind::of(request) == Kind::Call
}

fn refusal() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "this member does not serve yet, and too many requests wait\n").into_response()
}

/// Where requests of the gateway and the v2 API wait. Their bodies are read meanwhile. Otherwise nobody would notice
/// that a client has given up, and its write could replace a newer one at any later time.
#[derive(Clone)]
struct Queue {
    serving: watch::Receiver<bool>,
    bytes: Arc<Semaphore>,
}

impl Queue {
    fn new(serving: &watch::Receiver<bool>) -> Queue {
        Queue { serving: serving.clone(), bytes: Arc::new(Semaphore::new(QUEUE_BYTES)) }
    }

    /// `None` if the body breaks off, or does not fit.
    async fn hold(mut self, request: Request) -> Option<Request> {
        if *self.serving.borrow() || !is_for_data(&request) || Kind::of(&request) == Kind::Call {
            return Some(request);
        }
        let (head, body) = request.into_parts();
        let (mut rest, mut read, mut has_ended) = (body.into_data_stream().fuse(), Vec::new(), false);
        let mut taken = self.bytes.try_acquire_many(0).ok()?;
        loop {
            tokio::select! {
                biased;
                chunk = rest.next(), if !has_ended => match chunk.transpose().ok()? {
                    Some(chunk) => {
                        taken.merge(self.bytes.try_acquire_many(chunk.len().try_into().ok()?).ok()?);
                        read.extend_from_slice(&chunk);
                    }
                    None => has_ended = true,
                },
                // An error means that the member is stopping.
                _ = self.serving.wait_for(|serving| *serving) => break,
            }
        }
        let body = match has_ended {
            true => Body::from(read),
            false => Body::from_stream(stream::iter([Ok(read.into())]).chain(rest)),
        };
        Some(Request::from_parts(head, body))
    }
}

/// The requests of early connections.
#[derive(Clone, Debug)]
struct Waiting {
    app: App,
    leader: watch::Receiver<u64>,
    serving: watch::Receiver<bool>,
}

impl Waiting {
    /// Requests for data wait until the member serves clients. Health checks wait only while there is a leader,
    /// because they fail without one, and the wait is then short. It is long only if the member cannot write, which
    /// the health check reports. All other pages are answered at once.
    async fn answer(mut self, request: Request) -> Response {
        let path = request.uri().path();
        let is_health = path == "/health" || path.starts_with("/readyz");
        if is_health || is_for_data(&request) {
            let leaderless = async {
                match is_health {
                    true => drop(timeout(HEALTH_LIMIT, self.leader.wait_for(|id| *id == 0)).await),
                    false => pending().await,
                }
            };
            // An error means that the member is stopping.
            tokio::select! {
                _ = self.serving.wait_for(|serving| *serving) => {}
                _ = leaderless => {}
            }
            // The store may lack the users yet, so that any caller would pass for `root`.
            if !is_health && !*self.serving.borrow() {
                return (StatusCode::SERVICE_UNAVAILABLE, "etcdserver: server stopped\n").into_response();
            }
        }
        self.app.answer(request).await
    }
}
