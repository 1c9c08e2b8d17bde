//! v2 discovery: the members of a new cluster find each other through a URL, below which they register. The service is
//! an etcd with the v2 API, or has the same pages.
//!
//! ```text
//! URL/_config/size    the size of the new cluster, which its operator has written
//! URL/ID              a member in the format of --initial-cluster
//! ```
//!
//! `registry` says what happens with these keys.

use std::collections::BTreeMap;
use std::time::Duration;

use lockstep_host::client::http::{Body, Connector, Endpoint, Proxy, Request};
use lockstep_host::golang::{base64, unescape_url};
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::tls::ClientSettings;
use lockstep_host::net::url::RawUrl;
use serde::Deserialize;
use tokio::time::timeout;
use tracing::{info, warn};

use super::Error;
use super::registry::{self, Entry, Failure, Registry, SIZE_INVALID, refused};
use crate::config::discovery::UrlService;

/// etcd's time limits.
const DIAL_LIMIT: Duration = Duration::from_secs(30);
const REQUEST_LIMIT: Duration = Duration::from_secs(5);

const KEY_NOT_FOUND: u32 = 100;
const KEY_EXISTS: u32 = 105;

const NOT_ETCD: &str = "discovery: bad discovery endpoint";
const SAME_ID: &str = "discovery: found duplicate id";
const SAME_NAME: &str = "discovery: found duplicate name";

/// The keys below the URL.
struct Keys {
    endpoint: Endpoint,
    connector: Connector,
    /// The value of the header `Authorization`, if the URL has a user.
    authorization: Option<String>,
}

/// What the service says about a key: its node, or an error.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Answer {
    node: Node,
    #[serde(rename = "errorCode")]
    error_code: u32,
    message: String,
    cause: String,
    index: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Node {
    key: String,
    value: String,
    nodes: Vec<Node>,
    #[serde(rename = "createdIndex")]
    created_index: u64,
}

/// Finds the members of a new cluster, see [`registry::find`].
pub(super) async fn find(service: &UrlService, own: Option<&Entry>) -> Result<String, Error> {
    let url = &lockstep_host::os::process::masked_url(&service.url);
    info!("discovery-url" = url, "bootstrapping cluster using v2 discovery");
    let found = registry::find(url, async || Keys::open(service).map_err(refused), own).await;
    match &found {
        Ok(cluster) => info!("discovery-url" = url, cluster, "discovery joined cluster successfully"),
        Err(Error::Other(error)) => {
            if let Some(advice) = advice(error, url) {
                warn!("discovery-url" = url, "{advice}");
            }
        }
        Err(Error::ClusterIsFull) => {}
    }
    found
}

/// What the operator can do about an error whose text does not say it.
fn advice(error: &str, url: &str) -> Option<String> {
    let url = url.trim_end_matches('/');
    Some(match error {
        SIZE_INVALID => format!("write the number of members first: curl {url}/_config/size -XPUT -d value=3"),
        NOT_ETCD => "the discovery service must serve the v2 API, and the URL must be that of a key, such as \
                     http://HOST:2379/v2/keys/discovery/TOKEN"
            .to_owned(),
        SAME_ID => "another member with the same --initial-advertise-peer-urls has registered".to_owned(),
        SAME_NAME => format!("start each member with its own --name; {url} lists them"),
        _ if error.starts_with(&format!("{KEY_NOT_FOUND}: ")) => {
            format!("write the number of members first: curl {url}/_config/size -XPUT -d value=3")
        }
        _ => return None,
    })
}

impl Keys {
    fn open(service: &UrlService) -> Result<Keys, String> {
        let endpoint = Endpoint::parse(&service.url)?;
        let proxy = match service.http_proxy.as_str() {
            "" => None,
            // As in etcd, a proxy without a scheme is one of `http`.
            text if text.starts_with("http") => Some(proxy(text)?),
            text => Some(proxy(&format!("http://{text}"))?),
        };
        let mut connector = Connector {
            dialer: Dialer { timeout: Some(DIAL_LIMIT), ..Dialer::default() },
            tls: ClientSettings::default(),
            header_timeout: None,
            total_timeout: REQUEST_LIMIT,
            report: None,
            proxy,
        };
        connector.prepare(std::slice::from_ref(&endpoint))?;
        Ok(Keys { endpoint, connector, authorization: authorization(&service.url)? })
    }

    async fn ask(&self, request: &Request) -> Result<Answer, Failure> {
        let passing = |error: String| {
            let what = "failed to get from discovery server";
            Failure::Passing { what, error, cause: String::new() }
        };
        let sent = self.connector.send(&self.endpoint, request, self.authorization.as_deref());
        let response = match timeout(REQUEST_LIMIT, sent).await {
            Ok(Ok(response)) => response,
            Ok(Err(failure)) => return Err(passing(failure.text)),
            Err(_) => return Err(passing("context deadline exceeded".to_owned())),
        };
        if response.status / 100 == 5 {
            return Err(passing(format!("the discovery service answers with status {}", response.status)));
        }
        serde_json::from_slice(&response.body).map_err(|_| refused(NOT_ETCD))
    }

    async fn get(&self, path: &str) -> Result<Node, Failure> {
        self.ask(&Request::new("GET", path)).await?.node()
    }
}

impl Answer {
    fn node(self) -> Result<Node, Failure> {
        let Answer { node, error_code, message, cause, index } = self;
        if error_code == 0 { Ok(node) } else { Err(refused(format!("{error_code}: {message} ({cause}) [{index}]"))) }
    }
}

impl Node {
    fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }
}

impl Registry for Keys {
    const INVALID_URL: &str = "discovery: invalid URL";

    async fn size(&self) -> Result<String, Failure> {
        Ok(self.get("/_config/size").await?.value)
    }

    async fn members(&self) -> Result<Vec<Entry>, Failure> {
        let mut nodes = self.get("").await?.nodes;
        nodes.retain(|node| node.name() != "_config");
        nodes.sort_by_key(|node| node.created_index);
        Ok(nodes.into_iter().map(|node| Entry { id: node.name().to_owned(), member: node.value }).collect())
    }

    /// As in etcd, the key must not exist. But a member that was restarted while it was waiting finds its own one.
    async fn register(&self, own: &Entry) -> Result<(), Failure> {
        let path = format!("/{}", own.id);
        let value = own.member.clone().into_bytes();
        let request = Request {
            query: BTreeMap::from([("prevExist", b"false".to_vec())]),
            body: Some(Body::Form(BTreeMap::from([("value", value)]))),
            ..Request::new("PUT", path.as_str())
        };
        let answer = self.ask(&request).await?;
        if answer.error_code != KEY_EXISTS {
            return answer.node().map(drop);
        }
        if self.get(&path).await?.value == own.member { Ok(()) } else { Err(refused(SAME_ID)) }
    }

    fn same_name(_: &str) -> String {
        SAME_NAME.to_owned()
    }
}

fn proxy(url: &str) -> Result<Proxy, String> {
    let invalid = |why: String| format!("invalid proxy address {url:?}: {why}");
    let endpoint = Endpoint::parse(url).map_err(invalid)?;
    Ok(Proxy { endpoint, authorization: authorization(url).map_err(invalid)? })
}

/// The user and the password in a URL, as the value of a header.
fn authorization(url: &str) -> Result<Option<String>, String> {
    let Some(user) = RawUrl::parse(url).ok().and_then(|url| url.user) else { return Ok(None) };
    let user = if user.contains(':') { user } else { format!("{user}:") };
    Ok(Some(format!("Basic {}", base64(&unescape_url(user.as_bytes(), false)?))))
}
