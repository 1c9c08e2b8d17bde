//! Connections between members: parses the URL of a peer, and dials the peer. The sockets come from
//! [`lockstep_host::net`]. All other files under `peer/` dial through `connect`.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, Request};
use lockstep_host::net::dialer::{Address, Dialer, Socket, dial_io};
use lockstep_host::net::limited::Limited;
use lockstep_host::net::tls::Protocol;
use tokio::time::timeout;

/// The default time after which a connection is closed if its peer accepts no data.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for dialling a peer: one second plus etcd's default election timeout, as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A parsed peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerUrl {
    text: String,
    /// For a unix URL, this is the path of the socket file. As in etcd, `unix://127.0.0.1:2380` means the file
    /// `127.0.0.1:2380` in the working directory.
    address: Address,
}

/// Why a peer URL cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {url:?} as a peer URL: {reason}; give http://host:port, https://host:port or unix://path")]
pub struct UrlError {
    url: String,
    reason: &'static str,
}

impl FromStr for PeerUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<PeerUrl, UrlError> {
        let refuse = |reason| UrlError { url: text.to_owned(), reason };
        let (scheme, rest) = text.split_once(':').ok_or_else(|| refuse("there is no scheme"))?;
        let rest = rest.strip_prefix("//").unwrap_or(rest);
        let socket = match scheme {
            "http" | "https" => {
                let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
                let (name, port) = host.rsplit_once(':').ok_or_else(|| refuse("there is no port"))?;
                port.parse::<u16>().map_err(|_| refuse("the port is not a number up to 65535"))?;
                if name.is_empty() || host.contains('@') || host.contains(|c: char| c.is_whitespace() || c.is_control())
                {
                    return Err(refuse("there is no host"));
                }
                Socket::Tcp(host.to_owned())
            }
            "unix" | "unixs" if rest.is_empty() => return Err(refuse("there is no path")),
            "unix" | "unixs" => Socket::Unix(rest.to_owned()),
            _ => return Err(refuse("the scheme is unknown")),
        };
        let is_tls = matches!(scheme, "https" | "unixs");
        Ok(PeerUrl { text: text.to_owned(), address: Address { socket, is_tls } })
    }
}

impl PeerUrl {
    /// The value of the `Host` header.
    pub(super) fn host(&self) -> HeaderValue {
        let host = match &self.address.socket {
            Socket::Tcp(host) => HeaderValue::from_str(host).ok(),
            Socket::Unix(_) => None,
        };
        host.unwrap_or(HeaderValue::from_static("localhost"))
    }
}

impl fmt::Display for PeerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Dials a peer. The time limit includes the TLS handshake. The connection fails if the peer accepts no data for
/// `write_limit`.
pub(super) async fn connect(dialer: &Dialer, url: &PeerUrl, write_limit: Duration) -> io::Result<Limited> {
    match timeout(DIAL_TIMEOUT, dial_io(dialer, &url.address, Protocol::Http1)).await {
        Ok(dialed) => dialed.map(|socket| Limited::new(socket, None, Some(write_limit))),
        Err(_) => Err(io::Error::other(format!("dial {url}: i/o timeout"))),
    }
}

/// A request to a peer. `path` is one of this program's own.
pub(super) fn request<B>(method: Method, host: HeaderValue, path: &str, headers: HeaderMap, body: B) -> Request<B> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().unwrap_or_else(|_| unreachable!("our own paths are valid"));
    *request.headers_mut() = headers;
    request.headers_mut().insert(http::header::HOST, host);
    request
}
