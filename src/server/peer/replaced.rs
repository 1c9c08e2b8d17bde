//! `POST /lockstep/replaced/MARK`: a cluster that `cluster recover` has made of an archive tells the old members to
//! stop.
//!
//! Those dial only each other, so after their return they would elect a leader, and acknowledge writes. The mark names
//! one history, so another cluster at these URLs is not affected. An etcd answers 404.

use std::time::Duration;

use http::{HeaderMap, Method, Response, StatusCode};
use lockstep_host::datadir::replaced::Replaced;
use tokio::time::sleep;

use super::client::post;
use super::conn::PeerUrl;
use super::http::{Answer, only};
use super::identity::{hex, parse_hex};
use super::{READ_TIMEOUT, Shared, Transport};

pub(super) const PREFIX: &str = "/lockstep/replaced/";
/// About the time that returning members need for an election.
const INTERVAL: Duration = Duration::from_secs(1);

/// `rest` follows the prefix in the path.
pub(super) fn serve(shared: &Shared, method: &Method, rest: &str) -> Response<Answer> {
    if let Err(answer) = only(Method::POST, method) {
        return *answer;
    }
    // Until a history is named, its mark also fits a new cluster with the same flags.
    let history = shared.handler.claim(0).map(|own| own.history).filter(|history| history.is_named());
    if history.is_none_or(|history| parse_hex(rest) != Some(history.mark(shared.identity.cluster_id))) {
        return Answer::refuse(StatusCode::PRECONDITION_FAILED, "this member has another history");
    }
    shared.handler.replaced();
    shared.handler.removed_from_cluster(0);
    Answer::ok("text/plain", Vec::new())
}

impl Transport {
    /// Calls each old member until the transport stops: it may return at any time.
    pub(crate) fn stop_replaced(&self, replaced: Replaced) {
        for url in replaced.peer_urls.iter().filter_map(|url| url.parse::<PeerUrl>().ok()) {
            let (dialer, mut stopped) = (self.shared.dialer.clone(), self.shared.stopped.subscribe());
            let path = format!("{PREFIX}{}", hex(replaced.mark));
            self.shared.runtime.spawn(async move {
                let calling = async {
                    loop {
                        let _ = post(&dialer, &url, &path, HeaderMap::new(), READ_TIMEOUT).await;
                        sleep(INTERVAL).await;
                    }
                };
                tokio::select! {
                    () = calling => {}
                    _ = stopped.wait_for(|stopped| *stopped) => {}
                }
            });
        }
    }
}
