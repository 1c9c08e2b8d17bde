//! Compares the address of a client with the names in its certificate, as etcd does for members: a stolen certificate
//! is of little use on another machine.

use std::net::IpAddr;

use tokio::net::lookup_host;
use tokio::task::spawn_blocking;

use super::certificate::Certificate;
use super::errors::go_list;
use super::names::has_address;
use crate::net::srv::names_of;
use crate::os::host_name::host_name_of;

/// Checks that a certificate names this address, or a host with this address. A certificate without names is valid
/// everywhere. The error is that of etcd.
pub(super) async fn check(certificate: &Certificate, address: IpAddr) -> Result<(), String> {
    let Certificate { ip_addresses, dns_names, .. } = certificate;
    if (ip_addresses.is_empty() && dns_names.is_empty()) || has_address(certificate, address) {
        return Ok(());
    }
    if dns_names.is_empty() {
        let valid: Vec<String> = ip_addresses.iter().map(IpAddr::to_string).collect();
        return Err(format!("x509: certificate is valid for {}, not {address}", valid.join(", ")));
    }
    // A wildcard can only be compared with the names of the address. Any other name can also be resolved.
    let is_named = |host: &str| {
        let host = host.trim_end_matches('.');
        dns_names.iter().any(|name| match name.strip_prefix('*') {
            Some(domain) => domain.starts_with('.') && host.ends_with(domain),
            None => name == host,
        })
    };
    // The operating system tells one name. A pod has one for each of its services, and etcd looks at all.
    if let Some(first) = spawn_blocking(move || host_name_of(address)).await.ok().flatten()
        && (is_named(&first) || names_of(address).await.iter().any(|host| is_named(host)))
    {
        return Ok(());
    }
    for name in dns_names.iter().filter(|name| !name.starts_with("*.")) {
        let mut found = lookup_host((name.as_str(), 0)).await.into_iter().flatten();
        if found.any(|found| found.ip().to_canonical() == address) {
            return Ok(());
        }
    }
    Err(format!("tls: \"{address}\" does not match any of DNSNames {}", go_list(dns_names)))
}
