//! The registry of a discovery service, whatever its API: a member registers, and waits until there are as many as the
//! operator has written. The members that registered first form the cluster, so all of them agree on it. A member that
//! comes later is refused.

use std::collections::BTreeSet;
use std::time::Duration;

use lockstep_host::net::initial_cluster;
use tokio::time::sleep;
use tracing::{info, warn};

use super::Error;

/// The time between two reads of the registry while members are missing. With a watch, a lost connection would not show
/// in the log.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pauses after failures, as in etcd.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(256);

pub(super) const SIZE_INVALID: &str = "discovery: size key is bad";

/// A member in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The member's ID in hexadecimal digits.
    pub id: String,
    /// The member in the format of `--initial-cluster`.
    pub member: String,
}

pub(super) enum Failure {
    /// The service refuses this member.
    Refused(Error),
    /// The service does not answer. It may do so later.
    Passing {
        /// What has failed, in etcd's words.
        what: &'static str,
        error: String,
        /// The details, which `error` may lack.
        cause: String,
    },
}

pub(super) fn refused(error: impl Into<String>) -> Failure {
    Failure::Refused(Error::Other(error.into()))
}

/// The keys of one token.
pub(super) trait Registry {
    /// etcd's error for a member whose URL is invalid.
    const INVALID_URL: &str;

    /// Returns the size of the new cluster as it was written.
    async fn size(&self) -> Result<String, Failure>;

    /// Returns the members in the order in which they have registered.
    async fn members(&self) -> Result<Vec<Entry>, Failure>;

    /// Adds a member. It is no error if this member has already registered.
    async fn register(&self, own: &Entry) -> Result<(), Failure>;

    /// The error for two members with the same name.
    fn same_name(name: &str) -> String;
}

/// Waits until all members have registered, and returns them in the format of `--initial-cluster`. `own` is this
/// member, which registers, too. `None`: this server is a proxy. While the service does not answer, this tries again
/// without a time limit, as etcd does. `place` is where the service is, for the log.
pub(super) async fn find<R: Registry>(
    place: &str,
    open: impl AsyncFn() -> Result<R, Failure>,
    own: Option<&Entry>,
) -> Result<String, Error> {
    let mut pause = PAUSE_MIN;
    loop {
        match attempt(&open, own).await {
            Ok(cluster) => return Ok(cluster),
            Err(Failure::Refused(error)) => return Err(error),
            Err(Failure::Passing { what, error, cause }) => {
                warn!("discovery-endpoints" = place, error, cause, "retry-in" = ?pause, "{what}");
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Each attempt uses a new client. All steps can be repeated.
async fn attempt<R: Registry>(
    open: &impl AsyncFn() -> Result<R, Failure>,
    own: Option<&Entry>,
) -> Result<String, Failure> {
    let registry = open().await?;
    let mut unregistered = own;
    let mut count = 0;
    loop {
        let size = registry.size().await?.parse().ok();
        let size = size.filter(|size| *size > 0).ok_or_else(|| refused(SIZE_INVALID))?;
        let members = registry.members().await?;
        if let Some(own) = own {
            let place = members.iter().position(|member| member.id == own.id).unwrap_or(members.len());
            if place >= size {
                return Err(Failure::Refused(Error::ClusterIsFull));
            }
        }
        // The first look at the registry has shown that there is a place for this member.
        if let Some(own) = unregistered.take() {
            registry.register(own).await?;
            continue;
        }
        if members.len() >= size {
            return cluster::<R>(&members[..size]).map_err(refused);
        }
        if count != members.len() {
            count = members.len();
            info!("clusterSize" = size, "found-peers" = count, "waiting for peers from discovery service");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Joins what the members have registered.
fn cluster<R: Registry>(members: &[Entry]) -> Result<String, String> {
    let members: Vec<_> = members.iter().map(|entry| entry.member.as_str()).collect();
    let mut names = BTreeSet::new();
    for member in &members {
        let name = member.split('=').next().unwrap_or_default();
        if !names.insert(name) {
            // etcd would take both for one member, and its cluster would never start.
            return Err(R::same_name(name));
        }
    }
    let cluster = members.join(",");
    initial_cluster::parse(&cluster).map_err(|_| R::INVALID_URL)?;
    Ok(cluster)
}
