//! The members behind the proxy: who they are, and which one gets the next request.
//!
//! All requests go to the same member until it fails, so that clients read what they have written. Each proxy has its
//! own random order, so that many proxies use all members.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use lockstep_host::net::dialer::Dialer;
use lockstep_server::peer::{ClusterError, RemoteCluster, get_cluster_from_peers};
use lockstep_server::telemetry::log;
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::{info, warn};

use super::directory::ClusterFile;
use super::member::{Member, Upstream};

/// How long each peer URL may take to return the members, as in etcd.
const ASK_LIMIT: Duration = Duration::from_secs(10);
/// The time between two attempts while no member is known, and the shortest interval of updates.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Members {
    upstream: Arc<Upstream>,
    /// For the peer URLs, at which the members list themselves.
    to_peers: Dialer,
    peer_urls: Mutex<Vec<String>>,
    /// The cluster that has answered last.
    cluster_id: Mutex<Option<u64>>,
    file: ClusterFile,
    all: Mutex<Vec<Arc<Member>>>,
    order: RandomState,
}

impl Members {
    pub(super) fn new(upstream: Upstream, to_peers: Dialer, mut peer_urls: Vec<String>, file: ClusterFile) -> Members {
        peer_urls.sort();
        Members {
            upstream: Arc::new(upstream),
            to_peers,
            peer_urls: Mutex::new(peer_urls),
            cluster_id: Mutex::default(),
            file,
            all: Mutex::default(),
            order: RandomState::new(),
        }
    }

    /// The members in the order in which a request tries them: first those that have not failed.
    pub(super) fn in_order(&self) -> Vec<Arc<Member>> {
        let mut all = self.all.lock().clone();
        // The sort is stable.
        all.sort_by_key(|member| !member.is_available());
        all
    }

    /// Asks the members who they are.
    pub(super) async fn update(&self) {
        let known = self.peer_urls.lock().clone();
        let found = match self.ask(&known).await {
            Ok(found) => {
                *self.cluster_id.lock() = Some(found.cluster_id);
                found.members
            }
            Err(error) => {
                let urls = log::json(&known);
                return warn!("peer-urls" = ?urls, %error, "failed to get cluster from remote peers");
            }
        };
        let sorted = |urls: Vec<&String>| {
            let mut urls: Vec<String> = urls.into_iter().cloned().collect();
            urls.sort();
            urls.dedup();
            urls
        };
        self.remember(known, sorted(found.iter().flat_map(|member| &member.peer_urls).collect()));
        let urls = sorted(found.iter().flat_map(|member| &member.client_urls).collect());
        let mut all = self.all.lock();
        let mut updated: Vec<_> = urls
            .into_iter()
            .map(|url| match all.iter().find(|member| member.url == url) {
                Some(member) => member.clone(),
                None => Member::start(url, self.upstream.clone()),
            })
            .collect();
        updated.sort_by_key(|member| self.order.hash_one(&member.url));
        *all = updated;
    }

    /// Returns the first answer of the known cluster. That of another cluster counts only if there is no such answer,
    /// as after a restore.
    async fn ask(&self, urls: &[String]) -> Result<RemoteCluster, ClusterError> {
        let first = get_cluster_from_peers(&self.to_peers, urls, ASK_LIMIT).await?;
        let known = *self.cluster_id.lock();
        let Some(known) = known.filter(|known| *known != first.cluster_id) else { return Ok(first) };
        for url in urls.chunks(1) {
            match get_cluster_from_peers(&self.to_peers, url, ASK_LIMIT).await {
                Ok(found) if found.cluster_id == known => return Ok(found),
                _ => {}
            }
        }
        Ok(first)
    }

    fn remember(&self, from: Vec<String>, to: Vec<String>) {
        if from != to {
            info!("from" = ?log::json(&from), "to" = ?log::json(&to), "proxy updated peer URLs");
        }
        if (from != to || !matches!(self.file.read(), Ok(Some(_))))
            && let Err(error) = self.file.write(&to)
        {
            warn!(error, "proxy failed to write cluster file");
        }
        *self.peer_urls.lock() = to;
    }

    /// Keeps the list up to date.
    pub(super) async fn follow(self: Arc<Members>, interval: Duration) {
        loop {
            let is_empty = self.all.lock().is_empty();
            sleep(if is_empty { RETRY_INTERVAL } else { interval.max(RETRY_INTERVAL) }).await;
            self.update().await;
        }
    }
}
