//! Opens connections. The error texts are those of Go's dialer.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{Request, Version};
use http_body_util::Full;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::https_proxy::{HttpsProxy, ProxyTunnel};
use super::stream::Stream;
use super::tls::{self, Protocol};
use super::{http1, sockets};
use crate::os::errno_text;

/// The maximum number of bytes that [`Dialer::request`] reads of the body of a response.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The length of the longest response of an HTTP proxy to `CONNECT`.
const MAX_PROXY_RESPONSE_BYTES: usize = 16 << 10;

static OBSERVER: OnceLock<fn(&Socket, Progress)> = OnceLock::new();

/// The address of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub socket: Socket,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Socket {
    /// `host:port`. Its form is checked when it is dialed.
    Tcp(String),
    /// The path of the socket file.
    Unix(String),
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is that of Go's dialer without its first word.
    #[error("dial {0}")]
    Dial(String),
    /// The TLS handshake has failed.
    #[error("{0}")]
    Handshake(String),
}

/// An [`Error`] with its kind, for callers that decide by it.
struct Failed(io::ErrorKind, Error);

/// The state of one dial, before TLS.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Started,
    Failed(String),
    Connected,
}

/// Reports all later dials of this process to `observer`. Returns false, without effect, if there is one already.
pub fn observe(observer: fn(&Socket, Progress)) -> bool {
    OBSERVER.set(observer).is_ok()
}

/// An endpoint without the user and the password before its host. As in etcd's clients, they have no effect.
pub fn without_user(endpoint: &str) -> String {
    let (scheme, rest) = endpoint.split_at(endpoint.find("://").map_or(0, |at| at + "://".len()));
    let is_unix = endpoint.starts_with("unix:") || endpoint.starts_with("unixs:");
    // A password may have a slash. After a port, a slash begins the path.
    let ends_with_port = |text: &str| text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let authority = rest.split('/').next().filter(|text| ends_with_port(text)).unwrap_or(rest);
    match authority.rfind('@') {
        Some(at) if !is_unix => format!("{scheme}{}", &rest[at + 1..]),
        _ => endpoint.to_owned(),
    }
}

impl Address {
    /// Reads an endpoint as etcd's clients do. `is_tls` decides about an endpoint without a scheme.
    pub fn of(endpoint: &str, is_tls: bool) -> Address {
        for (scheme, is_tls) in [("unix:", false), ("unixs:", true)] {
            if let Some(path) = endpoint.strip_prefix(scheme) {
                let path = path.strip_prefix("//").unwrap_or(path);
                return Address { socket: Socket::Unix(path.to_owned()), is_tls };
            }
        }
        let endpoint = &without_user(endpoint);
        let host = |rest: &str| Socket::Tcp(rest.split('/').next().unwrap_or_default().to_owned());
        match endpoint.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => {
                Address { socket: host(rest), is_tls: false }
            }
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => {
                Address { socket: host(rest), is_tls: true }
            }
            // An endpoint without a scheme is already in the form `host:port`. An endpoint with any other scheme is
            // dialed unchanged, which fails.
            _ => Address { socket: Socket::Tcp(endpoint.to_owned()), is_tls },
        }
    }

    /// The address without a scheme, for the client's log messages.
    pub fn shown(&self) -> &str {
        match &self.socket {
            Socket::Tcp(text) => text.split_once("://").map_or(text, |(_, rest)| rest),
            Socket::Unix(path) => path,
        }
    }

    /// The name that the server's certificate must have. For a Unix socket, this is the name of its file, as in etcd.
    fn server_name(&self) -> &str {
        let text = match &self.socket {
            Socket::Tcp(text) => text.as_str(),
            Socket::Unix(path) => path.rsplit('/').next().unwrap_or_default(),
        };
        text.rsplit_once(':').map_or(text, |(host, _)| host)
    }
}

/// The settings of outgoing connections.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    /// The timeout of each attempt to connect; `None`: only that of the operating system applies.
    pub timeout: Option<Duration>,
    /// The certificates for encrypted connections. `None`: there are none, and such connections fail.
    pub tls: Option<Arc<tls::Client>>,
    /// The IP address from which TCP connections are made. `None`: the operating system chooses one.
    pub local_address: Option<IpAddr>,
    /// `None`: all connections are direct, as those between members are.
    pub https_proxy: Option<Arc<HttpsProxy>>,
}

impl Dialer {
    /// The dialer of a client of the v3 API. `HTTPS_PROXY` and `NO_PROXY` choose the route of all its requests.
    pub fn for_client(timeout: Option<Duration>) -> Dialer {
        Dialer { timeout, https_proxy: HttpsProxy::from_environment().map(Arc::new), ..Dialer::default() }
    }

    /// Whether connections to this address go through a proxy. If so, a failed dial tells nothing about the server.
    pub fn uses_proxy(&self, address: &Address) -> bool {
        self.tunnel_to(address).is_some()
    }

    fn tunnel_to(&self, address: &Address) -> Option<ProxyTunnel> {
        self.https_proxy.as_ref()?.tunnel_to(address)
    }

    /// Opens one connection. A host name may have several addresses, which are raced. `protocol` is what the
    /// caller will speak. An encrypted connection announces it in the handshake.
    pub async fn dial(&self, address: &Address, protocol: Protocol) -> Result<Stream, Error> {
        self.open(address, protocol, Duration::MAX).await.map_err(|Failed(_, error)| error)
    }

    /// `limit` applies to the lookup and to the handshake, beside those of the resolver and of the TLS settings.
    async fn open(&self, address: &Address, protocol: Protocol, limit: Duration) -> Result<Stream, Failed> {
        match self.tunnel_to(address) {
            Some(tunnel) => self.open_through(&tunnel, address, protocol).await,
            None => self.open_directly(address, protocol, limit).await,
        }
    }

    async fn open_directly(&self, address: &Address, protocol: Protocol, limit: Duration) -> Result<Stream, Failed> {
        let observer = OBSERVER.get().copied().unwrap_or(|_, _| {});
        observer(&address.socket, Progress::Started);
        let dialed = match &address.socket {
            Socket::Tcp(text) => match sockets::resolve(text, limit, self.local_address).await {
                Ok(addresses) => sockets::race(addresses, self.timeout, self.local_address).await,
                Err(why) => Err(io::Error::other(why)),
            },
            Socket::Unix(path) => sockets::dial_unix(path, self.timeout).await,
        };
        observer(
            &address.socket,
            dialed.as_ref().err().map(io::Error::to_string).map_or(Progress::Connected, Progress::Failed),
        );
        let stream = dialed.map_err(|error| Failed(error.kind(), Error::Dial(error.to_string())))?;
        let late = |_| {
            Failed(
                io::ErrorKind::TimedOut,
                Error::Handshake(format!("tls: no handshake with {} within {limit:?}", address.shown())),
            )
        };
        timeout(limit, self.encrypt(stream, address, protocol)).await.map_err(late)?
    }

    /// Opens a connection through this HTTP proxy.
    pub(crate) async fn dial_through(
        &self,
        tunnel: &ProxyTunnel,
        address: &Address,
        protocol: Protocol,
    ) -> Result<Stream, Error> {
        self.open_through(tunnel, address, protocol).await.map_err(|Failed(_, error)| error)
    }

    async fn open_through(
        &self,
        tunnel: &ProxyTunnel,
        address: &Address,
        protocol: Protocol,
    ) -> Result<Stream, Failed> {
        let Socket::Tcp(host) = &address.socket else {
            return self.open_directly(address, protocol, Duration::MAX).await;
        };
        let failed = |why: String| {
            let text = format!("tcp {host} through the proxy {}: {why}", tunnel.proxy.shown());
            Failed(io::ErrorKind::Other, Error::Dial(text))
        };
        let opened = self.open_directly(&tunnel.proxy, Protocol::Http1, Duration::MAX).await;
        let mut stream = opened.map_err(|Failed(_, error)| failed(error.to_string()))?;
        let header = |value| format!("Proxy-Authorization: {value}\r\n");
        let authorization = tunnel.authorization.as_ref().map(header).unwrap_or_default();
        let request = format!("CONNECT {host} HTTP/1.1\r\nHost: {host}\r\n{authorization}\r\n");
        let mut response = Vec::new();
        let exchange = async {
            stream.write_all(request.as_bytes()).await?;
            // The bytes after the response belong to the new connection, so they are not read here.
            while !response.ends_with(b"\r\n\r\n") && response.len() < MAX_PROXY_RESPONSE_BYTES {
                response.push(stream.read_u8().await?);
            }
            Ok::<_, io::Error>(())
        };
        let answered = timeout(self.timeout.unwrap_or(Duration::MAX), exchange).await;
        answered.map_err(|_| failed("i/o timeout".to_owned()))?.map_err(|why| failed(errno_text(&why)))?;
        let status = String::from_utf8_lossy(&response).lines().next().unwrap_or_default().to_owned();
        match status.split(' ').nth(1) {
            Some("200") => self.encrypt(stream, address, protocol).await,
            _ => Err(failed(status)),
        }
    }

    async fn encrypt(&self, stream: Stream, address: &Address, protocol: Protocol) -> Result<Stream, Failed> {
        if !address.is_tls {
            return Ok(stream);
        }
        let failed = |error: io::Error| Failed(error.kind(), Error::Handshake(error.to_string()));
        let tls = self.tls.as_ref().ok_or_else(|| failed(io::Error::other("tls: no trusted CA is configured")))?;
        let encrypted = tls.connect(stream, address.server_name(), protocol).await;
        Ok(Stream::Tls(Box::new(encrypted.map_err(failed)?)))
    }

    /// Sends one HTTP/1.0 request without a body, and returns the status and the body of the response. The status is
    /// 0 if the server closes the connection without a response, or does not speak HTTP/1.
    pub async fn request(&self, address: &Address, method: &str, path: &str) -> Result<(u16, String), String> {
        self.request_with(address, method, path, "").await
    }

    /// Like [`Dialer::request`], with further headers. Each of them ends with a line end.
    pub async fn request_with(
        &self,
        address: &Address,
        method: &str,
        path: &str,
        headers: &str,
    ) -> Result<(u16, String), String> {
        let stream = self.dial(address, Protocol::Http1).await.map_err(|error| error.to_string())?;
        let host = match &address.socket {
            Socket::Tcp(text) => text,
            Socket::Unix(_) => "localhost",
        };
        let mut request = Request::builder().method(method).uri(path).version(Version::HTTP_10).header("Host", host);
        for (name, value) in headers.lines().filter_map(|line| line.split_once(':')) {
            request = request.header(name, value.trim());
        }
        let request = request.header("Content-Length", "0").header("Connection", "close").body(Full::default());
        let request = request.map_err(|why| format!("net/http: {why}"))?;
        let (status, body) = http1::fetch(stream, request, MAX_RESPONSE_BYTES).await?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }
}

/// Like [`Dialer::dial`], for a caller that decides by the kind of the error.
pub async fn try_dial(
    dialer: &Dialer,
    address: &Address,
    protocol: Protocol,
) -> Result<Stream, (io::ErrorKind, Error)> {
    dialer.open(address, protocol, Duration::MAX).await.map_err(|Failed(kind, error)| (kind, error))
}

/// Like [`Dialer::dial`], but the lookup and the handshake each have the timeout of an attempt, too.
/// The error has the same text, and the kind that the operating system has reported.
pub async fn dial_io(dialer: &Dialer, address: &Address, protocol: Protocol) -> io::Result<Stream> {
    let limit = dialer.timeout.unwrap_or(Duration::MAX);
    dialer.open(address, protocol, limit).await.map_err(|Failed(kind, error)| io::Error::new(kind, error))
}

/// Whether a dial of this address could still lead to `remote`. The name is looked up again.
pub async fn still_leads_to(dialer: &Dialer, address: &Address, remote: SocketAddr) -> bool {
    let Socket::Tcp(text) = &address.socket else { return false };
    let found = sockets::resolve(text, dialer.timeout.unwrap_or(Duration::MAX), dialer.local_address).await;
    found.is_ok_and(|addresses| addresses.contains(&remote))
}
