//! Recognises the releases of Lockstep before the previous one, with which this release forms no cluster.
//!
//! They report the version of an etcd, and their announcement in the store may be outdated. So two paths tell. An etcd
//! redirects the first, and a supported release knows the second.

use std::time::Duration;

use http::StatusCode;
use lockstep_host::net::dialer::Dialer;

use super::client::{RequestError, get};
use super::conn::PeerUrl;
use super::log_sample;

pub(crate) const REFUSAL: &str = "runs a release of Lockstep before 0.6.0, and forms no cluster with this one: upgrade \
                                  all members to 0.6.0 first, or stop all members that run that release";

/// `false` if nothing answers.
pub(super) async fn answers_at(dialer: &Dialer, url: &PeerUrl, limit: Duration) -> bool {
    let is_unknown = async |path| match get(dialer, url, path, limit).await {
        Err(RequestError::Refused { status: StatusCode::NOT_FOUND, body }) => body == "404 page not found",
        _ => false,
    };
    is_unknown(log_sample::PREFIX).await && is_unknown("/raft/stream").await
}
