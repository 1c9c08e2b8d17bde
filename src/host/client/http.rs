//! One HTTP request to one endpoint, with the error texts of Go's client. The commands of the v2 API and v2 discovery
//! use it.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use rustix::net::sockopt;
use tokio::time::timeout;

use crate::golang::{escape_path, escape_query, quote};
use crate::net::dialer::{Address, Dialer, Error as DialError, Socket};
use crate::net::http1::Connection;
use crate::net::https_proxy::ProxyTunnel;
use crate::net::stream::Stream;
use crate::net::tls::{self, ClientSettings, Protocol};
use crate::net::url::RawUrl;
use crate::os::errno_text;

/// The maximum number of redirects that a request follows.
const REDIRECTS_MAX: usize = 10;
/// The interval of TCP keep-alive packets, by which a watch notices that its server has vanished.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The URL of a member: scheme, host and path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    scheme: String,
    host: String,
    path: String,
}

impl Endpoint {
    /// Reads a URL. Without a scheme, it is one of `http`.
    pub fn parse(text: &str) -> Result<Endpoint, String> {
        let parse = |text: &str| RawUrl::parse(text).map_err(|why| format!("parse {}: {why}", quote(text.as_bytes())));
        let mut url = parse(text)?;
        if url.scheme.is_empty() && url.host.is_empty() && !url.path.is_empty() {
            url = parse(&format!("http://{}", url.path.trim_start_matches('/')))?;
        }
        let scheme = if url.scheme.is_empty() { "http".to_owned() } else { url.scheme };
        Ok(Endpoint { scheme, host: url.host, path: url.path })
    }

    fn is_tls(&self) -> bool {
        matches!(self.scheme.as_str(), "https" | "unixs")
    }

    fn address(&self) -> Result<Address, String> {
        let port = match self.scheme.as_str() {
            "http" | "unix" => 80,
            "https" | "unixs" => 443,
            scheme => return Err(format!("unsupported protocol scheme {}", quote(scheme.as_bytes()))),
        };
        if self.host.is_empty() {
            return Err("http: no Host in request URL".to_owned());
        }
        if self.scheme.starts_with("unix") {
            return Ok(Address { socket: Socket::Unix(self.host.clone()), is_tls: self.is_tls() });
        }
        let has_port = self.host.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
        let host = if has_port { self.host.clone() } else { format!("{}:{port}", self.host) };
        Ok(Address { socket: Socket::Tcp(host), is_tls: self.is_tls() })
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:", self.scheme)?;
        if !self.host.is_empty() || !self.path.is_empty() {
            write!(f, "//{}{}", self.host, self.path)?;
        }
        Ok(())
    }
}

/// A request that any member can answer.
#[derive(Clone, Debug)]
pub struct Request {
    pub method: &'static str,
    /// The path, as bytes that are not escaped. It begins with a slash.
    pub path: Vec<u8>,
    pub query: BTreeMap<&'static str, Vec<u8>>,
    pub body: Option<Body>,
    /// Whether the answer comes only after a change, so that there is no time limit.
    pub is_watch: bool,
}

#[derive(Clone, Debug)]
pub enum Body {
    Form(BTreeMap<&'static str, Vec<u8>>),
    Json(String),
}

impl Request {
    pub fn new(method: &'static str, path: impl Into<Vec<u8>>) -> Request {
        Request { method, path: path.into(), query: BTreeMap::new(), body: None, is_watch: false }
    }

    pub fn json(self, text: String) -> Request {
        Request { body: Some(Body::Json(text)), ..self }
    }

    /// The path and the query.
    fn target(&self, endpoint: &Endpoint) -> String {
        let path = escape_path(&self.path);
        let query = if self.query.is_empty() { String::new() } else { format!("?{}", form(&self.query)) };
        format!("{}{path}{query}", endpoint.path.trim_end_matches('/'))
    }

    fn content(&self) -> (&'static str, String) {
        match &self.body {
            Some(Body::Form(fields)) => ("application/x-www-form-urlencoded", form(fields)),
            Some(Body::Json(text)) => ("application/json", text.clone()),
            None => ("", String::new()),
        }
    }
}

fn form(fields: &BTreeMap<&'static str, Vec<u8>>) -> String {
    let pairs = fields.iter().map(|(name, value)| format!("{name}={}", escape_query(value)));
    pairs.collect::<Vec<_>>().join("&")
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The header `X-Etcd-Index`, or 0.
    pub index: u64,
    pub body: Bytes,
    location: Option<String>,
}

/// Why an endpoint has not answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub text: String,
    /// Whether there was no connection to the endpoint.
    pub is_connection: bool,
}

impl Failure {
    pub fn other(text: impl Into<String>) -> Failure {
        Failure { text: text.into(), is_connection: false }
    }
}

/// An HTTP proxy between this client and the endpoints.
#[derive(Clone, Debug)]
pub struct Proxy {
    pub endpoint: Endpoint,
    /// The value of the header `Proxy-Authorization`.
    pub authorization: Option<String>,
}

/// Opens connections, and sends requests.
#[derive(Clone, Debug)]
pub struct Connector {
    pub dialer: Dialer,
    pub tls: ClientSettings,
    /// The time until the headers of a response must have come.
    pub header_timeout: Option<Duration>,
    /// The time for a whole command.
    pub total_timeout: Duration,
    /// Receives each request as a command line for curl.
    pub report: Option<fn(&str)>,
    /// All requests go through this HTTP proxy.
    pub proxy: Option<Proxy>,
}

impl Connector {
    /// Reads the certificates, if there are files or if one of the endpoints needs TLS.
    pub fn prepare(&mut self, endpoints: &[Endpoint]) -> Result<(), String> {
        let common = &self.tls.common;
        let files = [&common.cert_file, &common.key_file, &common.trusted_ca_file];
        let proxy = self.proxy.as_ref().map(|proxy| &proxy.endpoint);
        let mut endpoints = endpoints.iter().chain(proxy);
        let is_needed = files.iter().any(|file| !file.is_empty()) || endpoints.any(Endpoint::is_tls);
        if is_needed && self.dialer.tls.is_none() {
            self.dialer.tls = Some(Arc::new(tls::Client::new(self.tls.clone())?));
        }
        Ok(())
    }

    /// Sends a request and follows redirects.
    pub async fn send(
        &self,
        endpoint: &Endpoint,
        request: &Request,
        authorization: Option<&str>,
    ) -> Result<Response, Failure> {
        let (mut at, mut target) = (endpoint.clone(), request.target(endpoint));
        for _ in 0..=REDIRECTS_MAX {
            let response = self.exchange(&at, &target, request, authorization).await?;
            if response.status / 100 != 3 {
                return Ok(response);
            }
            let location = response.location.ok_or(Failure::other("location header not set"))?;
            let url = RawUrl::parse(&location)
                .map_err(|_| Failure::other(format!("location header not valid URL: {location}")))?;
            target = format!("{}{}", url.path, url.rest);
            at = Endpoint { scheme: url.scheme, host: url.host, path: String::new() };
        }
        Err(Failure::other("client: too many redirects"))
    }

    async fn dial(&self, address: &Address) -> Result<Stream, Failure> {
        let dialed = match &self.proxy {
            None => self.dialer.dial(address, Protocol::Http1).await,
            Some(proxy) => {
                let to_proxy = proxy.endpoint.address().map_err(Failure::other)?;
                if address.is_tls {
                    let tunnel = ProxyTunnel { proxy: to_proxy, authorization: proxy.authorization.clone() };
                    self.dialer.dial_through(&tunnel, address, Protocol::Http1).await
                } else {
                    self.dialer.dial(&to_proxy, Protocol::Http1).await
                }
            }
        };
        dialed.map_err(|error| Failure { text: error.to_string(), is_connection: matches!(error, DialError::Dial(_)) })
    }

    async fn exchange(
        &self,
        endpoint: &Endpoint,
        target: &str,
        request: &Request,
        authorization: Option<&str>,
    ) -> Result<Response, Failure> {
        let (content_type, content) = request.content();
        if let Some(report) = self.report {
            let site = Endpoint { path: String::new(), ..endpoint.clone() };
            // The body of a request about a user can have a password.
            let is_shown = |_: &_| !(target.contains("/v2/auth/users/") && content.contains("\"password\""));
            let body = request.body.as_ref().filter(is_shown).map(|_| format!(" -d {}", quote(content.as_bytes())));
            let body = body.unwrap_or_default();
            report(&format!("cURL Command: curl -X {} {site}{target}{body}", request.method));
        }
        let address = endpoint.address().map_err(Failure::other)?;
        let mut target = if target.starts_with('/') { target.to_owned() } else { format!("/{target}") };
        // A proxy gets requests without TLS as they are, and passes on connections with TLS.
        let proxy = self.proxy.as_ref().filter(|_| !address.is_tls);
        if proxy.is_some() {
            target = format!("{}://{}{target}", endpoint.scheme, endpoint.host);
        }
        let mut message = hyper::Request::builder().method(request.method).uri(target).header("Host", &endpoint.host);
        if let Some(value) = proxy.and_then(|proxy| proxy.authorization.as_ref()) {
            message = message.header("Proxy-Authorization", value);
        }
        if !content_type.is_empty() {
            message = message.header("Content-Type", content_type);
        }
        if let Some(value) = authorization {
            message = message.header("Authorization", value);
        }
        let message = message.body(Full::new(Bytes::from(content)));
        let message = message.map_err(|why| Failure::other(format!("net/http: {why}")))?;

        let head = async {
            let stream = self.dial(&address).await?;
            keep_alive(&stream);
            let mut connection = Connection::new(stream).await.map_err(|why| failure(&why))?;
            let response = connection.send(message).await.map_err(|why| failure(&why))?;
            Ok::<_, Failure>((connection, response))
        };
        let limit = self.header_timeout.filter(|_| !request.is_watch).unwrap_or(Duration::MAX);
        let late = |_| Failure::other(format!("client: endpoint {endpoint} exceeded header timeout"));
        let (_connection, response) = timeout(limit, head).await.map_err(late)??;
        let (head, body) = response.into_parts();
        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let body = body.collect().await.map_err(|why| match failure(&why) {
            Failure { text, .. } if text == "EOF" => Failure::other("unexpected EOF"),
            other => other,
        })?;
        Ok(Response {
            status: head.status.as_u16(),
            index: header("X-Etcd-Index").and_then(|index| index.parse().ok()).unwrap_or_default(),
            location: header("Location").map(str::to_owned),
            body: body.to_bytes(),
        })
    }
}

/// Describes an error of a connection as Go's client does.
pub fn reason(error: &hyper::Error) -> String {
    failure(error).text
}

fn failure(error: &hyper::Error) -> Failure {
    if error.is_incomplete_message() {
        return Failure::other("EOF");
    }
    if error.is_parse() {
        return Failure::other(format!("net/http: HTTP/1.x transport connection broken: {error}"));
    }
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(source) if source.kind() == io::ErrorKind::UnexpectedEof => Failure::other("EOF"),
        Some(source) if source.raw_os_error().is_some() => {
            Failure { text: format!("read: {}", errno_text(source)), is_connection: true }
        }
        // This is a refusal by the other side of an encrypted connection.
        Some(source) => Failure::other(source.to_string()),
        None => Failure::other(error.to_string()),
    }
}

/// Makes the operating system probe an idle connection.
pub fn keep_alive(stream: &Stream) {
    let Stream::Tcp(stream) = stream.socket() else { return };
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE);
    let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE);
}
