//! Opens a gRPC channel to one endpoint, with the error texts of Go's client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tonic::transport::{Channel, Endpoint, Uri};
use tower::ServiceExt;

use super::first_frame::{FirstFrame, Missing, ObservedStream};
use super::warning::{Connected, Peer};
use crate::golang::quote;
use crate::net::dialer::{Address, Dialer, Error, Socket};
use crate::net::stream::Stream;
use crate::net::tls::{Client, ClientSettings, Protocol, Settings};

/// The minimum interval of keep-alive pings in Go's gRPC.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);
/// A member that sends its clients away waits this long for a connection's first request. A client that does not wait
/// for the server sends it with its first bytes, or right after them.
pub const REQUEST_LIMIT: Duration = Duration::from_millis(250);
const NO_PREFACE: &str = "error reading server preface";

/// How a connection is opened, and its keep-alive pings.
#[derive(Clone, Debug)]
pub struct Dialing {
    pub dialer: Dialer,
    /// Whether endpoints without a scheme are encrypted.
    pub is_tls: bool,
    /// The interval of keep-alive pings. Zero means no pings.
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// Whether pings are also sent while there are no calls.
    pub keeps_idle_alive: bool,
    /// How much the server may send before the client has read it. `None`: some megabytes, for fast streams.
    pub window_bytes: Option<u32>,
}

/// A user's settings for TLS, which are the same for all clients of etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    pub cert_file: String,
    pub key_file: String,
    pub trusted_ca_file: String,
    /// Whether endpoints without a scheme are reached without TLS. If there is a file, this has no effect.
    pub insecure_transport: bool,
    pub insecure_skip_tls_verify: bool,
}

impl Dialing {
    /// Prepares connections to these endpoints. The files are read only if one of the endpoints needs TLS.
    pub fn use_security(&mut self, security: Security, endpoints: &[String]) -> Result<(), String> {
        let Security { cert_file, key_file, trusted_ca_file, insecure_transport, insecure_skip_tls_verify } = security;
        let has_files = [&cert_file, &key_file, &trusted_ca_file].iter().any(|file| !file.is_empty());
        self.is_tls = has_files || !insecure_transport;
        self.dialer.tls = None;
        if self.is_tls || endpoints.iter().any(|endpoint| self.address(endpoint).is_tls) {
            let common = Settings { cert_file, key_file, trusted_ca_file, ..Settings::default() };
            let settings = ClientSettings { common, insecure_skip_tls_verify, ..ClientSettings::default() };
            self.dialer.tls = Some(Arc::new(Client::new(settings)?));
        }
        Ok(())
    }

    pub fn address(&self, endpoint: &str) -> Address {
        Address::of(endpoint, self.is_tls)
    }
}

/// Why there is no connection yet.
#[derive(Debug, Default)]
pub struct Trouble {
    /// The last error, with the text of Go's client. Empty: no attempt has failed yet.
    pub last_error: String,
    /// The endpoints whose last attempt failed because of TLS, with the reasons.
    tls: BTreeMap<String, String>,
}

impl Trouble {
    /// Explains a problem with TLS, if there is one. Only the user can solve it: a further attempt fails, too.
    pub fn tls(&self) -> Option<String> {
        let (endpoint, why) = self.tls.first_key_value()?;
        Some(format!("cannot connect to {endpoint}: {why}"))
    }

    /// Takes the error of an attempt, and the reason if it has failed because of TLS.
    fn add(&mut self, endpoint: &str, error: &str, tls: Option<String>) {
        self.last_error = format!("connection error: desc = {}", quote(error.as_bytes()));
        match tls {
            Some(why) => self.tls.insert(endpoint.to_owned(), why),
            None => self.tls.remove(endpoint),
        };
    }
}

/// Describes a connection for the client's warnings.
fn peer_of(stream: &Stream) -> Peer {
    let (remote, local) = match stream.socket() {
        Stream::Tcp(stream) => (stream.peer_addr().ok()?.to_string(), stream.local_addr().ok()?.to_string()),
        Stream::Unix(stream) => (stream.peer_addr().ok()?.as_pathname()?.display().to_string(), "@".to_owned()),
        Stream::Tls(_) => return None,
    };
    Some(Connected { remote, local, is_encrypted: stream.is_encrypted() })
}

/// Why an attempt to connect has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The error with the text of Go's client.
    pub error: String,
    /// The reason, if TLS is the cause.
    pub tls: Option<String>,
}

/// The error of calls on a [`Channel`] whose connection was closed before they were sent.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("connection closed")]
pub struct Closed;

/// Dials an endpoint until a server answers, with growing pauses between the attempts. Notes each failure in `trouble`.
pub async fn connect(dialing: &Dialing, endpoint: &str, trouble: &Mutex<Trouble>) -> (Channel, Peer) {
    connect_with(dialing, endpoint, trouble, false).await
}

/// Like [`connect`]. If this `is_only` endpoint, each attempt is one of [`connect_to_member`].
pub(super) async fn connect_with(
    dialing: &Dialing,
    endpoint: &str,
    trouble: &Mutex<Trouble>,
    is_only: bool,
) -> (Channel, Peer) {
    let mut pause = Duration::from_secs(1);
    loop {
        match if is_only { connect_to_member(dialing, endpoint).await } else { connect_once(dialing, endpoint).await } {
            Ok(connected) => return connected,
            Err(Failed { error, tls }) => trouble.lock().add(endpoint, &error, tls),
        }
        sleep(pause).await;
        pause = pause.mul_f64(1.6).min(Duration::from_secs(120));
    }
}

/// Makes one attempt to connect.
///
/// As in Go's client, a connection is ready only when the server has started to speak HTTP/2. A request that is
/// sent earlier could be lost, and the client could not know whether the server has read it.
pub async fn connect_once(dialing: &Dialing, endpoint: &str) -> Result<(Channel, Peer), Failed> {
    attempt(dialing, endpoint, false).await
}

/// Like [`connect_once`], but also reaches a member that sends its clients away, for its status or a snapshot. Such a
/// member closes each connection that waits for the server's first frame.
pub async fn connect_to_member(dialing: &Dialing, endpoint: &str) -> Result<(Channel, Peer), Failed> {
    let began = Instant::now();
    match attempt(dialing, endpoint, false).await {
        Err(failed) if failed.error.starts_with(NO_PREFACE) && began.elapsed() >= REQUEST_LIMIT => {
            attempt(dialing, endpoint, true).await.or(Err(failed))
        }
        connected => connected,
    }
}

async fn attempt(dialing: &Dialing, endpoint: &str, speaks_first: bool) -> Result<(Channel, Peer), Failed> {
    let address = dialing.address(endpoint);
    let (error, tls) = match dialing.dialer.dial(&address, Protocol::Http2).await {
        Ok(stream) => {
            let peer = peer_of(&stream);
            match open(dialing, &address, stream, speaks_first).await {
                Ok(channel) => return Ok((channel, peer)),
                Err(Missing { why, wants_tls }) => {
                    let error = format!("{NO_PREFACE}: {why}");
                    // Without TLS, most failures have other reasons, such as a proxy whose server restarts.
                    let tls = if address.is_tls { Some(why) } else { wants_tls.then(|| wrong_scheme(&address, &why)) };
                    (error, tls)
                }
            }
        }
        Err(error @ Error::Dial(_)) => (format!("transport: Error while dialing: {error}"), None),
        Err(Error::Handshake(why)) => {
            let explained = if why == "EOF" { wrong_scheme(&address, &why) } else { why.clone() };
            (format!("transport: authentication handshake failed: {why}"), Some(explained))
        }
    };
    Err(Failed { error, tls })
}

/// The reason for a connection that has failed because, as it seems, only one side uses TLS.
fn wrong_scheme(address: &Address, why: &str) -> String {
    let (server, scheme) = match (address.is_tls, &address.socket) {
        (false, Socket::Tcp(_)) => ("uses TLS", "https://"),
        (false, Socket::Unix(_)) => ("uses TLS", "unixs://"),
        (true, Socket::Tcp(_)) => ("does not use TLS", "http://"),
        (true, Socket::Unix(_)) => ("does not use TLS", "unix://"),
    };
    format!("{why}: if the server {server}, the endpoint must begin with {scheme}")
}

/// Starts gRPC on an open connection. The error says why the other end does not speak HTTP/2.
async fn open(dialing: &Dialing, address: &Address, stream: Stream, speaks_first: bool) -> Result<Channel, Missing> {
    // The URI only sets the `:authority` of the requests.
    let scheme = if address.is_tls { "https" } else { "http" };
    let uri = match &address.socket {
        Socket::Tcp(text) => Uri::try_from(format!("{scheme}://{text}")).ok(),
        Socket::Unix(_) => None,
    };
    let mut endpoint = Endpoint::from(uri.unwrap_or(Uri::from_static("http://localhost")));
    if let Some(bytes) = dialing.window_bytes {
        endpoint = endpoint.initial_stream_window_size(bytes).initial_connection_window_size(bytes);
    }
    if !dialing.keepalive_time.is_zero() {
        endpoint = endpoint.http2_keep_alive_interval(dialing.keepalive_time.max(KEEPALIVE_MIN));
        endpoint = endpoint.keep_alive_timeout(dialing.keepalive_timeout);
        endpoint = endpoint.keep_alive_while_idle(dialing.keeps_idle_alive);
    }
    let (stream, mut first_frame) = ObservedStream::new(stream);
    // The channel gets this one connection, and cannot open another. After a failure, the client dials again and
    // makes a new channel.
    let mut only = Some(stream);
    let connector = tower::service_fn(move |_: Uri| {
        let stream = only.take().map(TokioIo::new).ok_or(Closed);
        std::future::ready(stream)
    });
    let channel = endpoint.connect_with_connector(connector).await;
    if speaks_first && let Ok(channel) = &channel {
        let request = http::Request::get("/version").body(Default::default()).expect("a valid path");
        let _ = channel.clone().oneshot(request).await;
    }
    let first_frame = first_frame.wait_for(|first_frame| *first_frame != FirstFrame::Unknown).await;
    match first_frame.as_deref() {
        Ok(FirstFrame::Missing(missing)) => Err(missing.clone()),
        Ok(_) => channel.map_err(|error| Missing { why: error.to_string(), wants_tls: false }),
        // The connection was dropped before anything was read.
        Err(_) => Err(Missing { why: "EOF".to_owned(), wants_tls: false }),
    }
}
