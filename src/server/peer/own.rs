//! Keeps questions to peers within this cluster.
//!
//! A member of another cluster may answer at a peer's URL, for example while a cluster is rebuilt in place. Raft's
//! requests name their cluster, and are refused there. But etcd answers most other questions to anybody, and without
//! telling its cluster. So the process at a URL is first asked for `/members`, whose response has the cluster's ID.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use http::HeaderMap;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::DOCTOR;
use lockstep_host::net::dialer::Dialer;
use tracing::warn;

use super::client::{ClusterError, RequestError, Versions, ask_version, get_over};
use super::conn::PeerUrl;
use super::identity::{X_ETCD_CLUSTER_ID, parse_hex, text};
use super::kept::Kept;
use super::{border, older};
use crate::environment;

/// How a member reaches the other members of its cluster.
#[derive(Clone, Copy)]
pub(crate) struct Peers<'a> {
    pub dialer: &'a Dialer,
    pub cluster_id: u64,
    pub history: History,
    /// For periodic questions. Without it, each question has a new connection.
    pub kept: Option<&'a Kept>,
}

impl<'a> Peers<'a> {
    /// For a member that does not know its history, or asks only its leader.
    pub(crate) fn of(dialer: &'a Dialer, cluster_id: u64) -> Peers<'a> {
        Peers { dialer, cluster_id, history: History::default(), kept: None }
    }

    /// Those of a member's URLs at which something answers that does not belong to another cluster. The log
    /// says for the others that this member has failed to get `what`.
    pub(crate) async fn urls(self, urls: &[String], what: &str, limit: Duration) -> Vec<String> {
        self.own_urls(urls, what, limit).await.0
    }

    /// Also returns the last error.
    async fn own_urls(self, urls: &[String], what: &str, limit: Duration) -> (Vec<String>, String) {
        let mut last = "it has no peer URL".to_owned();
        let checks = join_all(urls.iter().map(|url| self.check(url, limit))).await;
        let kept = urls.iter().zip(checks).filter_map(|(url, check)| match check {
            Ok(()) => Some(url.clone()),
            Err(error) => {
                warn!(address = url, %error, "failed to get {what}");
                last = error.to_string();
                None
            }
        });
        (kept.collect(), last)
    }

    /// Asks the member with these peer URLs for its versions.
    pub(crate) async fn version(self, urls: &[String], limit: Duration) -> Result<Versions, ClusterError> {
        // All simulated members run Lockstep.
        if environment::is_simulated() {
            return Ok(Versions { server: lockstep_core::ETCD_VERSION.to_owned(), cluster: String::new() });
        }
        let (own, last) = self.own_urls(urls, "the version", limit).await;
        if own.is_empty() {
            return Err(ClusterError::NoAnswer { what: "the version", urls: urls.join(","), last });
        }
        ask_version(self.dialer, self.kept, &own, limit).await
    }

    /// Fails if a member of this cluster runs an [older release](older) at one of these URLs.
    pub(crate) async fn refuse_older(self, urls: impl Iterator<Item = &String>, limit: Duration) -> Result<(), String> {
        let ask = async |url: &String| {
            let Ok(parsed) = url.parse() else { return Ok(()) };
            match older::answers_at(self.dialer, &parsed, limit).await && self.check(url, limit).await.is_ok() {
                true => Err(format!("the member at {url} {}", older::REFUSAL)),
                false => Ok(()),
            }
        };
        join_all(urls.map(ask)).await.into_iter().collect()
    }

    /// Whether a member of this cluster answers at this URL. Fails if what listens there shows that the settings do not
    /// fit: it belongs to another cluster, or one side refuses the other's certificate.
    pub(crate) async fn admits(self, url: &str, limit: Duration) -> Result<bool, String> {
        let Err(error) = self.check(url, limit).await else { return Ok(true) };
        let is_rejection = match &error {
            RequestError::Incompatible(_) => true,
            RequestError::Dial(error) => error.kind() == ErrorKind::InvalidData,
            // A server judges the client's certificate after the client has completed the handshake.
            RequestError::Http(error) => error.is_parse() || url.starts_with("https:"),
            _ => false,
        };
        if is_rejection { Err(error.to_string()) } else { Ok(false) }
    }

    /// Fails if nothing answers at this URL, or a member of another cluster.
    pub(super) async fn check(self, url: &str, limit: Duration) -> Result<(), RequestError> {
        let url = url.parse::<PeerUrl>().map_err(|_| RequestError::NoUrl)?;
        match get_over(self.dialer, self.kept, &url, "/members", limit).await {
            Ok((headers, _)) => self.check_answer(&headers),
            // A proxy before the peer port may pass on only some paths.
            Err(RequestError::Refused { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Fails if the headers of a response name another cluster, or another history.
    pub(super) fn check_answer(self, headers: &HeaderMap) -> Result<(), RequestError> {
        let (cluster_id, history) = (self.cluster_id, border::history_in(headers));
        match text(headers, &X_ETCD_CLUSTER_ID).and_then(parse_hex) {
            Some(other) if other != cluster_id => Err(RequestError::Incompatible(format!(
                "cluster ID mismatch: the process at this URL belongs to cluster {other:x}, not {cluster_id:x}; \
                 {DOCTOR}"
            ))),
            _ if history.differs(self.history) => {
                Err(RequestError::Incompatible(border::mismatch(self.history, history)))
            }
            _ => Ok(()),
        }
    }
}
