//! `--discovery-srv`: the endpoints of the cluster behind a proxy, from DNS.
//!
//! Anyone who can change DNS records could lead the proxy to another server. So endpoints without TLS are ignored,
//! unless `--insecure-discovery` is set. With a file of trusted CAs, an endpoint must also prove that it belongs to the
//! cluster.

use std::sync::Arc;
use std::time::Duration;

use lockstep_host::client::discovery::{Found, discover};
use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::tls::{Client, ClientSettings, Protocol, Settings};
use lockstep_host::pflag::Flags;
use lockstep_server::telemetry::log;
use tracing::{info, warn};

/// How long an endpoint may take to answer.
const DIAL_LIMIT: Duration = Duration::from_secs(5);

/// Returns the endpoints that the flags of a proxy lead to. `trusted_ca` is the file with the CAs of the cluster. The
/// list is empty without `--discovery-srv`, and if no endpoint can be used.
pub(crate) async fn endpoints(flags: &Flags, trusted_ca: &str) -> Result<Vec<Found>, String> {
    let domain = flags.text("discovery-srv");
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let mut found = discover(&domain, &flags.text("discovery-srv-name")).await?;
    let names = |found: &[Found]| log::json(&found.iter().map(|found| found.endpoint.clone()).collect::<Vec<_>>());
    info!("srv-server" = domain, "endpoints" = ?names(&found), "discovered cluster from SRV");
    if flags.bool("insecure-discovery") {
        return Ok(found);
    }
    info!("srv-server" = domain, "endpoints" = ?names(&found), "validating discovered SRV endpoints");
    let mut errors = Vec::new();
    let mut valid = Vec::new();
    for found in found.drain(..) {
        match check(&found.endpoint, &domain, trusted_ca).await {
            Ok(()) => valid.push(found),
            Err(why) => errors.push(format!("{:?} {why}", found.endpoint)),
        }
    }
    if errors.is_empty() {
        info!("srv-server" = domain, "endpoints" = ?names(&valid), "using validated discovered SRV endpoints");
    } else {
        let error = errors.join(",");
        warn!("srv-server" = domain, "endpoints" = ?names(&valid), error, "failed to validate discovered endpoints");
    }
    Ok(valid)
}

/// Checks that there is a server at this endpoint. If there are trusted CAs, its certificate must be valid for the
/// domain or for the host.
async fn check(endpoint: &str, domain: &str, trusted_ca: &str) -> Result<(), String> {
    let mut address = Address::of(endpoint, false);
    if !address.is_tls {
        return Err("is insecure".to_owned());
    }
    address.is_tls = !trusted_ca.is_empty();
    let mut error = String::new();
    for server_name in [domain, ""] {
        let common = Settings { trusted_ca_file: trusted_ca.to_owned(), ..Settings::default() };
        let settings = ClientSettings { common, server_name: server_name.to_owned(), ..ClientSettings::default() };
        let tls = if address.is_tls { Some(Arc::new(Client::new(settings)?)) } else { None };
        let dialer = Dialer { timeout: Some(DIAL_LIMIT), tls, ..Dialer::default() };
        match dialer.dial(&address, Protocol::Http2).await {
            Ok(_) => return Ok(()),
            Err(why) => error = format!("failed to dial ({why})"),
        }
    }
    Err(error)
}
