//! Serves gRPC (HTTP/2) and HTTP/1 on the same port until the member shuts down.
//!
//! Each connection is one task. The accept loop continues after every error of `accept`. A client that opens a
//! connection and sends nothing is disconnected after a time limit. A shutdown takes a limited time, whatever the
//! clients do.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{Version, header};
use futures_util::FutureExt;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use lockstep_host::client::channel::REQUEST_LIMIT;
use lockstep_host::net::acceptor::{Accepted, TLS_CLIENT, TLS_HANDSHAKE};
use lockstep_host::net::stream::Stream;
use lockstep_http2::PREFACE;
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};

use super::accept::accept_all;
use super::app::App;
use super::diversion::{Visit, is_go_client};
use super::early::{Early, read_request};
use super::limits::{self, Account};
use super::listen::Listener;
use super::requests::Requests;
use super::text::Text;
use crate::pool::workers::Workers;
use crate::telemetry::traces::calls::LocalAddress;

/// The client of a new connection must show within this time which version of HTTP it uses.
const OPENING_LIMIT: Duration = Duration::from_secs(10);
/// HTTP/1: the time limit for the head of a request, from its first byte.
pub(super) const HEADER_LIMIT: Duration = Duration::from_secs(60);
/// HTTP/1: the maximum number of headers of a request. hyper's default is 100. Go limits only their size.
const MAX_HEADERS: usize = 1_000;
/// This constant and the next two are the defaults of gRPC's Go servers.
const GRPC_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
const GRPC_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
const GRPC_PING_MIN_TIME: Duration = Duration::from_secs(5 * 60);
/// The minimum that gRPC's Go servers enforce.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How connections are served, and how a shutdown ends them.
#[derive(Clone, Copy, Debug)]
pub struct ServeOptions {
    /// The limit for all connections of one call of [`serve`], on all its listeners together.
    pub max_connections: usize,
    pub max_concurrent_streams: u32,
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    /// The minimum time between two pings of a client.
    pub ping_min_time: Duration,
    /// With `--client-cert-auth`, the name in a client's certificate is that of its user.
    pub certificates_name_users: bool,
    /// How long requests in flight may take after a shutdown has begun.
    pub drain: Duration,
}

impl ServeOptions {
    /// The values of etcd's flags for pings: `--grpc-keepalive-interval`, `--grpc-keepalive-timeout` and
    /// `--grpc-keepalive-min-time`.
    pub fn with_pings(
        max_connections: usize,
        interval: Duration,
        timeout: Duration,
        min_time: Duration,
    ) -> ServeOptions {
        // As in etcd, if either value is 0, gRPC's defaults apply to both.
        let (keepalive_interval, keepalive_timeout) = match interval.is_zero() || timeout.is_zero() {
            true => (GRPC_KEEPALIVE_INTERVAL, GRPC_KEEPALIVE_TIMEOUT),
            false => (interval.max(MIN_KEEPALIVE_INTERVAL), timeout),
        };
        ServeOptions {
            max_connections,
            max_concurrent_streams: u32::MAX,
            keepalive_interval,
            keepalive_timeout,
            ping_min_time: if min_time.is_zero() { GRPC_PING_MIN_TIME } else { min_time },
            certificates_name_users: false,
            drain: Duration::from_secs(1),
        }
    }
}

/// Serves `app` on every listener until `shutdown` turns true (or its sender is dropped), then stops accepting,
/// lets requests in flight end within `options.drain`, and returns.
pub async fn serve(
    listeners: Vec<Listener>,
    app: impl Into<App>,
    options: ServeOptions,
    workers: Workers,
    shutdown: watch::Receiver<bool>,
) {
    // Every task holds a clone of `alive`. `recv` returns `None` when the last task has ended and dropped its
    // clone.
    let (alive, mut all_gone) = mpsc::channel::<()>(1);
    let (app, slots) = (app.into(), Arc::new(Semaphore::new(options.max_connections)));
    for listener in listeners {
        let (app, slots, workers) = (app.clone(), slots.clone(), workers.clone());
        tokio::spawn(accept_loop(listener, app, options, slots, workers, shutdown.clone(), alive.clone()));
    }
    drop(alive);
    all_gone.recv().await;
}

async fn accept_loop(
    listener: Listener,
    app: App,
    options: ServeOptions,
    slots: Arc<Semaphore>,
    workers: Workers,
    shutdown: watch::Receiver<bool>,
    alive: mpsc::Sender<()>,
) {
    let connection = |slot| Connection {
        // In this order: a member boots before it serves.
        early: listener.early.clone().filter(|early| !early.is_over()),
        app: listener.early.as_ref().and_then(Early::booted).unwrap_or(&app).clone(),
        options,
        visit: Visit::new(listener.diverted.clone()),
        asker: listener.askers.upgrade(),
        shutdown: shutdown.clone(),
        presence: Presence { _slot: slot, _alive: alive.clone() },
    };
    // The socket of a connection is registered with the current runtime, so this happens on the worker's thread.
    let begin = |accepted, slot| workers.spawn(connection(slot).open(accepted));
    accept_all(&listener.socket, listener.address(), &slots, options.max_connections, shutdown.clone(), begin).await;
}

fn text_builder(io: &Text) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(io.head_timer())
        .auto_date_header(false)
        .header_read_timeout(HEADER_LIMIT)
        .max_headers(MAX_HEADERS)
        // As in etcd: scripts search the output of curl for `X-Etcd-Index`.
        .title_case_headers(true);
    builder
}

/// The maximum number of open streams of a connection. `u32::MAX` is the default of `--max-concurrent-streams`. It
/// means no limit in etcd, and `CONNECTION_STREAMS` here.
fn max_streams(options: ServeOptions) -> u32 {
    match options.max_concurrent_streams {
        u32::MAX => limits::CONNECTION_STREAMS,
        streams => streams,
    }
}

/// One accepted connection.
struct Connection {
    app: App,
    early: Option<Early>,
    visit: Arc<Visit>,
    /// See [`Listener::counting`].
    asker: Option<Arc<()>>,
    options: ServeOptions,
    shutdown: watch::Receiver<bool>,
    presence: Presence,
}

/// Counts a connection as open, and makes a shutdown wait for it. It belongs to the socket, because a connection that
/// becomes a websocket outlives its HTTP server.
pub(super) struct Presence {
    _slot: OwnedSemaphorePermit,
    _alive: mpsc::Sender<()>,
}

/// An extension of requests that ask for another protocol: what the connection needs after it has left HTTP.
#[derive(Clone)]
pub(crate) struct Upgrading {
    pub options: ServeOptions,
    visit: Arc<Visit>,
    shutdown: watch::Receiver<bool>,
}

impl Upgrading {
    /// Waits until the server shuts down or diverts its clients. The connection must then end within `options.drain`.
    pub(crate) async fn shutdown(&mut self) {
        dismissed(&mut self.shutdown, self.visit.until(true)).await;
    }
}

impl Connection {
    async fn open(mut self, accepted: Accepted) {
        if self.visit.turns_away(&accepted).await {
            return;
        }
        let remote = accepted.remote();
        let opened = tokio::select! {
            biased;
            _ = self.shutdown.wait_for(|stop| *stop) => return,
            opened = accepted.open() => opened,
        };
        match opened {
            Ok(stream) => self.run(stream, remote).await,
            // The health checks of load balancers open a connection and close it again.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => {
                tracing::warn!("remote-addr" = remote, %error, "rejected connection on client endpoint");
            }
        }
    }

    /// Returns whether the client speaks HTTP/2. While the member does not serve clients, waits for a request.
    async fn hold(&self, stream: &mut Stream, received: &mut Vec<u8>) -> io::Result<bool> {
        let is_http2 = timeout(OPENING_LIMIT, begins_http2(stream, received)).await??;
        if let Some(early) = &self.early {
            tokio::select! {
                biased;
                () = early.over() => {}
                () = self.visit.until(true) => {}
                read = read_request(stream, received) => read?,
            }
        }
        while self.visit.begin() {
            match timeout(REQUEST_LIMIT, read_request(stream, received)).await {
                Err(_) if is_go_client(received) => tokio::select! {
                    () = self.visit.until(false) => continue,
                    read = read_request(stream, received) => read?,
                },
                read => read??,
            }
            break;
        }
        Ok(is_http2)
    }

    async fn run(mut self, mut stream: Stream, remote: String) {
        let (mut received, mut shutdown) = (Vec::new(), self.shutdown.clone());
        // Neither a client that goes without a word is logged, nor one that says nothing.
        let held = tokio::select! {
            biased;
            _ = shutdown.wait_for(|stop| *stop) => return,
            held = self.hold(&mut stream, &mut received) => held,
        };
        let Ok(is_http2) = held else { return };
        if received.first() == Some(&TLS_HANDSHAKE) {
            tracing::warn!("remote-addr" = remote, error = TLS_CLIENT, "rejected connection on client endpoint");
        }
        let name = stream.peer_certificate().map(|certificate| certificate.common_name.as_str());
        let user = name.filter(|_| self.options.certificates_name_users).map(Arc::from);
        let account = Account::new(
            self.app.limits.clone(),
            remote,
            max_streams(self.options),
            stream.is_encrypted(),
            user,
            name.unwrap_or_default(),
        );
        let local_address = self.app.is_traced.then(|| LocalAddress::of_socket(&stream)).flatten();
        let requests = Requests::new(self.app.clone(), self.early.take(), self.visit.clone(), account, local_address);
        if is_http2 {
            stream.limit_unsent();
        }
        match is_http2 {
            true => self.run_http2(stream, &received[PREFACE.len()..], requests).await,
            false => self.run_text(stream, received.into(), requests).await,
        }
    }

    async fn run_http2(mut self, stream: Stream, received: &[u8], requests: Requests) {
        let options = lockstep_http2::Options {
            max_streams: max_streams(self.options),
            ping_after: self.options.keepalive_interval,
            ping_timeout: self.options.keepalive_timeout,
            min_time_between_pings: self.options.ping_min_time,
        };
        let mut connection = lockstep_http2::Connection::new(stream, received, options, requests);
        // Connections that break off or violate the protocol are not logged, as in etcd.
        tokio::select! {
            biased;
            _ = unconstrained(&mut connection) => return,
            () = dismissed(&mut self.shutdown, self.visit.dismissed()) => {}
        }
        connection.shut_down();
        let serving = poll_fn(|cx| {
            let polled = connection.poll_unpin(cx);
            self.asker.take_if(|_| !connection.expects_requests());
            polled
        });
        drain(unconstrained(serving), self.shutdown, &self.visit, self.options.drain).await;
    }

    /// Serves HTTP/1.
    async fn run_text(mut self, stream: Stream, received: Bytes, requests: Requests) {
        // A shutdown closes the connection after its current request.
        self.asker = None;
        let upgrading = Upgrading { options: self.options, visit: self.visit.clone(), shutdown: self.shutdown.clone() };
        let io = Text::new(stream, received, requests.account().clone(), self.presence);
        let service = service_fn(move |mut request: Request<Incoming>| {
            if request.version() == Version::HTTP_11 && request.headers().contains_key(header::UPGRADE) {
                request.extensions_mut().insert(upgrading.clone());
            }
            let answering = requests.respond_to(request);
            async move { Ok::<_, Infallible>(answering.await) }
        });
        let serving = text_builder(&io).serve_connection(TokioIo::new(io), service).with_upgrades();
        tokio::pin!(serving);
        tokio::select! {
            biased;
            _ = serving.as_mut() => return,
            // A probe keeps its connection.
            () = dismissed(&mut self.shutdown, self.visit.used().then(|()| self.visit.dismissed())) => {}
        }
        serving.as_mut().graceful_shutdown();
        drain(serving, self.shutdown, &self.visit, self.options.drain).await;
    }
}

/// Waits until a connection must take no further requests.
async fn dismissed(shutdown: &mut watch::Receiver<bool>, diverted: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        // An error means that the sender was dropped, which is a shutdown, too.
        _ = shutdown.wait_for(|stop| *stop) => {}
        () = diverted => {}
    }
}

/// Lets the requests under way end. `limit` counts from a shutdown.
async fn drain(connection: impl Future, mut shutdown: watch::Receiver<bool>, visit: &Visit, limit: Duration) {
    let stopped = async {
        let _ = shutdown.wait_for(|stop| *stop).await;
        sleep(limit).await;
    };
    tokio::select! {
        biased;
        _ = connection => {}
        () = stopped => {}
        () = visit.overdue() => {}
    }
}

/// Reads until it is clear whether the client speaks HTTP/2. `received` gets what was read.
async fn begins_http2(stream: &mut Stream, received: &mut Vec<u8>) -> io::Result<bool> {
    loop {
        let compared = received.len().min(PREFACE.len());
        if received[..compared] != PREFACE[..compared] {
            return Ok(false);
        }
        if compared == PREFACE.len() {
            return Ok(true);
        }
        if stream.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
