//! The headers by which members identify each other, and the rule for accepting a peer. This module uses neither
//! sockets nor clocks.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use lockstep_core::member::membership::version::Version;
use parking_lot::RwLock;

use super::Config;

pub(super) const X_SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub(super) const X_SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(super) const X_MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub(super) const X_ETCD_CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(super) const X_RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");
pub(super) const X_PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");

/// The version that is assumed for a peer that sends none, because etcd 2.0 did not send its version.
const VERSION_UNSAID: &str = "2.0.0";

/// This member's identity in the headers of its requests.
#[derive(Debug)]
pub(super) struct Identity {
    pub member_id: u64,
    pub cluster_id: u64,
    pub server_version: HeaderValue,
    peer_urls: Option<HeaderValue>,
    version: Version,
    oldest: RwLock<Oldest>,
}

/// The oldest release of a peer that this member accepts.
#[derive(Clone, Debug)]
struct Oldest {
    version: Version,
    header: HeaderValue,
}

impl Oldest {
    fn new(version: Version) -> Oldest {
        Oldest { version, header: value(&version.to_string()) }
    }
}

/// Why a request is answered with status 412. The texts are etcd's, because peers compare them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Incompatible {
    #[error("incompatible version")]
    Version,
    #[error("cluster ID mismatch")]
    ClusterId,
}

impl Identity {
    pub(super) fn new(config: &Config) -> Identity {
        Identity {
            member_id: config.member_id,
            cluster_id: config.cluster_id,
            server_version: value(&config.server_version),
            peer_urls: HeaderValue::from_str(&config.peer_urls.join(",")).ok().filter(|urls| !urls.is_empty()),
            version: parse(&config.server_version),
            oldest: RwLock::new(Oldest::new(parse(&config.min_cluster_version))),
        }
    }

    /// Replaces the oldest release of a peer that this member accepts. Returns whether it has changed.
    pub(super) fn set_oldest(&self, version: Version) -> bool {
        let mut oldest = self.oldest.write();
        let changed = oldest.version != version;
        if changed {
            *oldest = Oldest::new(version);
        }
        changed
    }

    /// The member's id as it appears in the log and on the wire.
    pub(super) fn member(&self) -> String {
        hex(self.member_id)
    }

    pub(super) fn cluster(&self) -> HeaderValue {
        hex_value(self.cluster_id)
    }

    /// The headers of requests that carry a raft message or open a stream.
    pub(super) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(8);
        headers.insert(X_SERVER_FROM, hex_value(self.member_id));
        headers.insert(X_SERVER_VERSION, self.server_version.clone());
        headers.insert(X_MIN_CLUSTER_VERSION, self.oldest.read().header.clone());
        headers.insert(X_ETCD_CLUSTER_ID, self.cluster());
        if let Some(urls) = &self.peer_urls {
            headers.insert(X_PEER_URLS, urls.clone());
        }
        headers
    }

    pub(super) fn accepts(&self, release: Version) -> bool {
        release >= self.oldest.read().version
    }

    /// Decides whether to accept a peer, by etcd's rule. The peer must run at least the oldest version that this
    /// member accepts, this member must run at least the oldest version that the peer accepts, and both must belong
    /// to the same cluster.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Incompatible> {
        let remote_min = release(headers, &X_MIN_CLUSTER_VERSION);
        match (release(headers, &X_SERVER_VERSION), remote_min) {
            (Some(remote), Some(remote_min)) if self.accepts(remote) && remote_min <= self.version => {}
            _ => return Err(Incompatible::Version),
        }
        if text(headers, &X_ETCD_CLUSTER_ID) != Some(&hex(self.cluster_id)) {
            return Err(Incompatible::ClusterId);
        }
        Ok(())
    }
}

/// The release in a header of a peer.
pub(super) fn release(headers: &HeaderMap, name: &HeaderName) -> Option<Version> {
    Version::parse(text(headers, name).unwrap_or(VERSION_UNSAID))
}

/// The versions in [`Config`] are constants of this program. An invalid one would be a bug, and is treated as 0.0.
fn parse(version: &str) -> Version {
    Version::parse(version).unwrap_or(Version { major: 0, minor: 0 })
}

fn value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or_else(|_| HeaderValue::from_static("0.0.0"))
}

/// An id as etcd writes it: hexadecimal, without leading zeros.
pub(super) fn hex(id: u64) -> String {
    format!("{id:x}")
}

pub(super) fn hex_value(id: u64) -> HeaderValue {
    HeaderValue::from_str(&hex(id)).unwrap_or_else(|_| unreachable!("hexadecimal digits are a header value"))
}

/// Parses an id that is written in hexadecimal, as in etcd.
pub(super) fn parse_hex(text: &str) -> Option<u64> {
    if text.starts_with('+') { None } else { u64::from_str_radix(text, 16).ok() }
}

/// The text of a header. An empty header counts as missing.
pub(super) fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok().filter(|text| !text.is_empty())
}
