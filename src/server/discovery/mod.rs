//! Finds the members of a new cluster that `--initial-cluster` does not name.
//!
//! ```text
//! dns         from SRV records: --discovery-srv
//! registry    what the next two have in common
//! service     through the store of another cluster: --discovery-endpoints, --discovery-token
//! v2          through the v2 API of another cluster: --discovery
//! ```

mod dns;
mod registry;
mod service;
mod v2;

use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::initial_cluster;
use lockstep_host::net::url::strings;
use tracing::{info, warn};

use self::registry::Entry;
use crate::config::Config;
use crate::config::discovery::Discovery;
use crate::telemetry::log;

/// Why a server does not start, or does not go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// All places in the new cluster are taken.
    #[error("failed to join discovery cluster (discovery: cluster is full)")]
    ClusterIsFull,
    #[error("{0}")]
    Other(String),
}

impl From<String> for Error {
    fn from(error: String) -> Error {
        Error::Other(error)
    }
}

/// Returns the configuration, with the members that were found in `initial_cluster`. Call this only for a member that
/// has no log yet: others know their cluster.
pub(crate) async fn find_members(config: &Config, dialer: &Dialer) -> Result<Config, Error> {
    let mut found = config.clone();
    match &config.discovery {
        None => {}
        Some(Discovery::Dns { domain, .. }) if domain.is_empty() => return Err(no_domain(&config.name).into()),
        Some(Discovery::Dns { domain, name }) => {
            let members = dns::members(domain, name, &config.name, &config.initial_advertise_peer_urls).await;
            found.initial_cluster = members.map_err(|why| format!("error setting up initial cluster: {why}"))?;
            expect_domain(config, dialer, domain, &found.initial_cluster);
        }
        Some(Discovery::Service(_) | Discovery::Url(_)) if config.joins => {
            warn!("to join a running cluster, name its members in --initial-cluster, and omit the flags for discovery");
            let error = "discovery URL should not be set when joining existing initial cluster";
            return Err(error.to_owned().into());
        }
        Some(Discovery::Service(service)) => {
            let own = register_as(&mut found, &service.token)?;
            found.initial_cluster = joined(config, service::find(service, Some(&own)).await)?;
        }
        Some(Discovery::Url(service)) => {
            let own = register_as(&mut found, &service.url)?;
            found.initial_cluster = joined(config, v2::find(service, Some(&own)).await)?;
        }
    }
    Ok(found)
}

/// Returns the peer URLs of the cluster that a proxy belongs to.
pub async fn find_peers(config: &Config, dialer: &Dialer) -> Result<Vec<String>, String> {
    let found = match &config.discovery {
        None => config.initial_cluster.clone(),
        Some(Discovery::Dns { domain, .. }) if domain.is_empty() => return Err(no_domain(&config.name)),
        Some(Discovery::Dns { domain, name }) => {
            let members = dns::all(domain, name, &config.name, &config.initial_advertise_peer_urls).await;
            let members = members.map_err(|why| format!("error setting up initial cluster: {why}"))?.join(",");
            expect_domain(config, dialer, domain, &members);
            members
        }
        Some(Discovery::Service(service)) => service::find(service, None).await.map_err(|error| error.to_string())?,
        Some(Discovery::Url(service)) => v2::find(service, None).await.map_err(|error| error.to_string())?,
    };
    let members = initial_cluster::parse(&found).map_err(|why| format!("error setting up initial cluster: {why}"))?;
    let urls = members.into_values().flat_map(|urls| strings(&urls)).collect::<Vec<_>>();
    info!("peer-urls" = ?log::json(&urls), "proxy using peer URLS");
    Ok(urls)
}

fn no_domain(name: &str) -> String {
    warn!("--discovery-srv-name has no effect without --discovery-srv, the domain in which to search");
    format!("couldn't find local name {name:?} in the initial cluster configuration")
}

/// As in etcd, certificates must name the domain if any CA of the operating system can issue them.
fn expect_domain(config: &Config, dialer: &Dialer, domain: &str, members: &str) {
    let is_tls = members.contains("https://");
    if let Some(tls) = dialer.tls.as_ref().filter(|_| is_tls && config.peer_tls.trusted_ca_file.is_empty()) {
        tls.expect_server_name(domain);
    }
}

/// Makes this member the only one of the new cluster, and returns what it registers. As in etcd, the IDs depend on
/// `token`, and not on `--initial-cluster-token`.
fn register_as(found: &mut Config, token: &str) -> Result<Entry, String> {
    let own_urls = strings(&found.initial_advertise_peer_urls);
    let own_urls: Vec<String> = own_urls.iter().map(|url| format!("{}={url}", found.name)).collect();
    found.initial_cluster = own_urls.join(",");
    found.initial_cluster_token = token.to_owned();
    Ok(Entry { id: format!("{:x}", found.bootstrap()?.local_id), member: found.initial_cluster.clone() })
}

fn joined(config: &Config, members: Result<String, Error>) -> Result<String, Error> {
    members.map_err(|error| match error {
        Error::ClusterIsFull => {
            if !config.proxy.replaces_member {
                warn!(
                    "all members of this token have been registered: use a new token for another cluster, and \
                     --initial-cluster-state=existing to join the running one"
                );
            }
            Error::ClusterIsFull
        }
        Error::Other(why) => Error::Other(format!("failed to join discovery cluster ({why})")),
    })
}
