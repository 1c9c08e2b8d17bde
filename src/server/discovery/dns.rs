//! The members of a new cluster from DNS: `_etcd-server-ssl._tcp.DOMAIN` lists their peer URLs with `https`, and
//! `_etcd-server._tcp.DOMAIN` those with `http`.
//!
//! The records contain no names. The record with the address of this member gets its name, and the others get numbers.
//! So each member knows the others by other names, until they have published their own. The IDs are computed from the
//! URLs only.

use std::net::SocketAddr;

use lockstep_host::net::initial_cluster::address_of;
use lockstep_host::net::srv;
use lockstep_host::net::url::{Url, strings};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::telemetry::log;

/// Returns the members in the format of `--initial-cluster`. `suffix` is the value of `--discovery-srv-name`; `name`
/// and `advertised` are the name and the peer URLs of this member, which must be one of them.
pub(super) async fn members(domain: &str, suffix: &str, name: &str, advertised: &[Url]) -> Result<String, String> {
    let members = all(domain, suffix, name, advertised).await?;
    let own = format!("{name}=");
    if !members.iter().any(|member| member.starts_with(&own)) {
        warn!("one of the records must lead to the address and port of a URL in --initial-advertise-peer-urls");
        return Err(format!("cannot find local etcd member {name:?} in SRV records"));
    }
    Ok(members.join(","))
}

/// Returns the members, each as `name=url`. This server need not be one of them.
pub(super) async fn all(domain: &str, suffix: &str, name: &str, advertised: &[Url]) -> Result<Vec<String>, String> {
    let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
    let mut members = Vec::new();
    let mut errors = Vec::new();
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = format!("{service}{suffix}");
        let found = members_of(scheme, &service, domain, name, advertised).await;
        let (found, error) = found.map_or_else(|error| (Vec::new(), Some(error)), |found| (found, None));
        info!(
            "service-name" = service,
            "discovery-srv" = domain,
            "advertise-peer-urls" = ?log::json(&strings(advertised)),
            "found-cluster" = ?log::json(&found),
            error = error.as_deref(),
            "looked up the members of a new cluster in DNS"
        );
        members.extend(found);
        errors.extend(error);
    }
    if members.is_empty() { Err(errors.join("\n")) } else { Ok(members) }
}

/// Returns the members in the records of one service, each as `name=url`.
async fn members_of(
    scheme: &str,
    service: &str,
    domain: &str,
    name: &str,
    advertised: &[Url],
) -> Result<Vec<String>, String> {
    let mut own = Vec::new();
    for url in advertised {
        let (host, port) = url.host_port();
        own.push((address(host, port.parse().unwrap_or(0)).await?, url));
    }
    let failed = |why: String| format!("error querying DNS SRV records for _{service} {why}");
    let mut members = Vec::new();
    let mut unnamed = 0..;
    let mut last_error = String::new();
    for record in srv::lookup(service, domain).await.map_err(failed)? {
        let host = record.target.trim_end_matches('.');
        let url = format!("{scheme}://{host}:{}", record.port);
        let own_url = match address(&record.target, record.port).await {
            Ok(address) => own.iter().find(|(own, _)| *own == address).map(|(_, url)| *url),
            Err(error) => {
                // As in etcd, the cluster does without this member.
                warn!(url, error, "ignored an SRV record, because its host has no address");
                last_error = error;
                continue;
            }
        };
        match own_url {
            None => members.extend(unnamed.next().map(|number| format!("{number}={url}"))),
            Some(own_url) if own_url.is_tls() == (scheme == "https") => members.push(format!("{name}={url}")),
            Some(own_url) => {
                last_error = format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {own_url}"
                );
            }
        }
    }
    if members.is_empty() { Err(failed(last_error)) } else { Ok(members) }
}

async fn address(host: &str, port: u16) -> Result<SocketAddr, String> {
    let host = host.to_owned();
    spawn_blocking(move || address_of(&host, port)).await.map_err(|error| error.to_string())?
}
