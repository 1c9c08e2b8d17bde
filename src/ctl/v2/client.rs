//! Requests to the cluster: each is sent to one endpoint after the other until one answers.

use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use tokio::time::timeout;

use super::http::{Connector, Endpoint, Failure, Request, Response};
use super::settings::Settings;
use super::{Call, Exit, code};
use crate::client::block_on;
use crate::say_error;

/// The error of a body that is not the answer of an etcd.
const NOT_ETCD: &str = "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint";

/// Why a request has failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Error {
    /// No endpoint has answered. There is one error for each.
    Cluster(Vec<Failure>),
    One(Failure),
}

impl Error {
    pub(super) fn other(text: impl Into<String>) -> Error {
        Error::One(Failure::other(text))
    }

    pub(super) fn not_etcd() -> Error {
        Error::other(NOT_ETCD)
    }

    /// Whether the reason is that there was no connection to any endpoint.
    fn is_connection(&self) -> bool {
        match self {
            Error::Cluster(failures) => failures.iter().all(|failure| failure.is_connection),
            Error::One(failure) => failure.is_connection,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Cluster(failures) => {
                write!(f, "client: etcd cluster is unavailable or misconfigured{}", numbered("; ", failures))
            }
            Error::One(failure) => f.write_str(&failure.text),
        }
    }
}

/// A line for each failure.
pub(super) fn numbered(separator: &str, failures: &[Failure]) -> String {
    let lines = (0..).zip(failures).map(|(at, failure)| format!("{separator}error #{at}: {}\n", failure.text));
    lines.collect()
}

/// Which endpoints may get a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    All,
    /// Only one: if its answer is lost, a second attempt would find the key already created or deleted.
    Once,
}

/// How long a request may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Total,
    None,
}

#[derive(Debug)]
pub(super) struct Client {
    endpoints: Vec<Endpoint>,
    /// The endpoint that has answered last.
    pinned: usize,
    connector: Connector,
    authorization: Option<String>,
}

/// A member, as `/v2/members` describes it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Member {
    pub id: String,
    pub name: String,
    #[serde(rename = "peerURLs", deserialize_with = "or_default")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", deserialize_with = "or_default")]
    pub client_urls: Vec<String>,
}

impl Client {
    /// Returns a client for this command line. Unless `--no-sync` is given, it uses the endpoints that the members
    /// publish.
    pub(super) fn open(call: &Call) -> Result<Client, Exit> {
        let mut client = Client::without_sync(call)?;
        let is_debug = client.connector.report.is_some();
        if !call.global.is("no-sync") {
            if is_debug {
                say_error(&format!("start to sync cluster using endpoints({})", client.shown(",")));
            }
            match client.sync() {
                Ok(true) => {}
                Ok(false) => {
                    say_error("etcd cluster has no published client endpoints.");
                    let endpoints = client.shown(",");
                    say_error(&format!(
                        "Try '--no-sync' if you want to access non-published client endpoints({endpoints})."
                    ));
                    return Err(Exit::error(code::SERVER_ERROR, "client: no endpoints available"));
                }
                Err(error) if error.is_connection() => return Err(Exit::request(code::BAD_CONNECTION, &error)),
                // The endpoint may be a proxy that serves keys only.
                Err(_) => {}
            }
            if is_debug {
                say_error(&format!("got endpoints({}) after sync", client.shown(",")));
            }
        }
        client.show_endpoints();
        Ok(client)
    }

    /// Returns a client that uses the endpoints of the command line.
    pub(super) fn without_sync(call: &Call) -> Result<Client, Exit> {
        let Settings { mut endpoints, connector, authorization } = Settings::read(&call.global)?;
        shuffle(&mut endpoints);
        Ok(Client { endpoints, pinned: 0, connector, authorization })
    }

    /// With `--debug`, prints the endpoints.
    pub(super) fn show_endpoints(&self) {
        if self.connector.report.is_some() {
            say_error(&format!("Cluster-Endpoints: {}", self.shown(", ")));
        }
    }

    fn shown(&self, separator: &str) -> String {
        self.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(separator)
    }

    /// Replaces the endpoints by those that the members publish. Returns `false` if there are none.
    fn sync(&mut self) -> Result<bool, Error> {
        let urls = self.members(Limit::Total)?.into_iter().flat_map(|member| member.client_urls);
        let found: Result<Vec<_>, _> = urls.map(|url| Endpoint::parse(&url)).collect();
        let mut found = found.map_err(Error::other)?;
        if found.is_empty() {
            return Ok(false);
        }
        let sorted = |endpoints: &[Endpoint]| {
            let mut endpoints = endpoints.to_vec();
            endpoints.sort();
            endpoints
        };
        if sorted(&found) != sorted(&self.endpoints) {
            self.connector.prepare(&found).map_err(Error::other)?;
            shuffle(&mut found);
            self.endpoints = found;
            self.pinned = 0;
        }
        Ok(true)
    }

    pub(super) fn members(&mut self, limit: Limit) -> Result<Vec<Member>, Error> {
        #[derive(Deserialize)]
        struct Members {
            #[serde(default, deserialize_with = "or_default")]
            members: Vec<Member>,
        }
        let response = self.send(&Request::new("GET", "/v2/members"), Retry::All, limit)?;
        expect(&response, &[200])?;
        Ok(parse::<Members>(&response.body)?.members)
    }

    /// Sends a request to the endpoints, beginning with the one that has answered last.
    pub(super) fn send(&mut self, request: &Request, retry: Retry, limit: Limit) -> Result<Response, Error> {
        block_on(async {
            if limit == Limit::None {
                return self.try_endpoints(request, retry).await;
            }
            let total = self.connector.total_timeout;
            let expired = Failure { text: "context deadline exceeded".to_owned(), is_connection: true };
            if total.is_zero() {
                return Err(Error::One(expired));
            }
            timeout(total, self.try_endpoints(request, retry)).await.unwrap_or(Err(Error::One(expired)))
        })
    }

    /// Requests a page of one member, without logging in. Such requests are not printed with `--debug`.
    pub(super) fn page(&self, url: &str) -> Result<Response, String> {
        let endpoint = Endpoint::parse(url)?;
        let mut connector = Connector { report: None, ..self.connector.clone() };
        connector.prepare(std::slice::from_ref(&endpoint))?;
        let request = Request::new("GET", "");
        let exchange = async { timeout(connector.total_timeout, connector.send(&endpoint, &request, None)).await };
        let answer = block_on(exchange);
        let answer = answer.unwrap_or_else(|_| Err(Failure::other("context deadline exceeded")));
        answer.map_err(|failure| format!("Get \"{url}\": {}", failure.text))
    }

    async fn try_endpoints(&mut self, request: &Request, retry: Retry) -> Result<Response, Error> {
        let mut failures = Vec::new();
        let count = self.endpoints.len();
        for at in self.pinned..self.pinned + count {
            let at = at % count;
            let endpoint = &self.endpoints[at];
            let failure = match self.connector.send(endpoint, request, self.authorization.as_deref()).await {
                Ok(Response { status: 500 | 503, .. }) => {
                    Failure::other(format!("client: etcd member {endpoint} has no leader"))
                }
                Ok(Response { status, .. }) if status / 100 == 5 => {
                    let status = hyper::StatusCode::from_u16(status).ok();
                    let reason = status.and_then(|status| status.canonical_reason()).unwrap_or_default();
                    Failure::other(format!("client: etcd member {endpoint} returns server error [{reason}]"))
                }
                Ok(response) => {
                    self.pinned = at;
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            if retry == Retry::Once {
                return Err(Error::One(failure));
            }
            failures.push(failure);
        }
        Err(Error::Cluster(failures))
    }
}

/// Checks the status of a response.
pub(super) fn expect(response: &Response, statuses: &[u16]) -> Result<(), Error> {
    match response.status {
        status if statuses.contains(&status) => Ok(()),
        status => Err(Error::other(format!("unexpected status code {status}"))),
    }
}

/// Parses a body. The errors for text that is not JSON at all are those of Go.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|why| {
        Error::other(match String::from_utf8_lossy(body).trim_start().chars().next() {
            None => "unexpected end of JSON input".to_owned(),
            Some('{' | '[' | '"') => format!("invalid response: {why}"),
            Some(first) => format!("invalid character {first:?} looking for beginning of value"),
        })
    })
}

/// Reads `null` as the default value, because a Go program writes it for an empty list.
pub(super) fn or_default<'a, D: Deserializer<'a>, T: Deserialize<'a> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Puts the endpoints into a random order, so that the commands of many users reach all members.
fn shuffle(endpoints: &mut [Endpoint]) {
    for last in (1..endpoints.len()).rev() {
        // Each `RandomState` has another random key, which decides about the hash of nothing.
        let random = RandomState::new().build_hasher().finish();
        endpoints.swap(last, random as usize % (last + 1));
    }
}
