//! Recognises the releases of Lockstep before the previous one, with which this release forms no cluster.
//!
//! They report the version of an etcd, and their announcement in the store may be outdated. A stream's response has
//! the release in [`X_RELEASE`], except from an etcd and from releases before 0.8.0. For those, two paths tell: 0.7.0
//! knows the first, and an etcd redirects the second.

use std::time::Duration;

use http::{HeaderName, StatusCode};
use lockstep_host::net::dialer::Dialer;

use super::client::{RequestError, get};
use super::conn::PeerUrl;
use super::replaced;

pub(super) const X_RELEASE: HeaderName = HeaderName::from_static("x-lockstep-release");
pub(crate) const REFUSAL: &str = "runs a release of Lockstep before 0.7.0, and forms no cluster with this one: upgrade \
                                  all members to 0.7.0 first, or stop all members that run that release";

/// `false` if nothing answers.
pub(super) async fn answers_at(dialer: &Dialer, url: &PeerUrl, limit: Duration) -> bool {
    let is_unknown = async |path| match get(dialer, url, path, limit).await {
        Err(RequestError::Refused { status: StatusCode::NOT_FOUND, body }) => body == "404 page not found",
        _ => false,
    };
    is_unknown(replaced::PREFIX).await && is_unknown("/raft/stream").await
}
