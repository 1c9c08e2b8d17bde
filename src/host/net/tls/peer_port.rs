//! Whether a member's settings keep its clients off the peer port, where users and roles do not apply.

use std::net::IpAddr;

use super::{Details, Settings};
use crate::net::url::Url;

const HARM: &str = "and its callers can read and change all data";

/// The warning for a member whose clients have certificates, and are admitted at its peer port, too. `urls` are those
/// on which that port listens, if they are known. A port with an automatic certificate has no trusted CA.
pub fn warning(clients: &Settings, peers: &Settings, urls: &[Url]) -> Option<String> {
    let of_clients = Details::read(&clients.trusted_ca_file).ok()?;
    let is_open = |url: &&Url| (!url.is_tls() || peers.trusted_ca_file.is_empty()) && !is_local(url);
    if let Some(url) = urls.iter().find(is_open) {
        return Some(format!(
            "clients need a certificate, but the peer port {url} demands none, {HARM}: use https://, \
             --peer-cert-file and --peer-trusted-ca-file"
        ));
    }
    let has_tls = urls.is_empty() || urls.iter().any(Url::is_tls);
    let of_peers = Details::read(&peers.trusted_ca_file).ok().filter(|_| has_tls)?;
    // Unrelated roots may have the same name.
    let covers = |trusted: &Details, ca: &Details| {
        trusted.public_key == ca.public_key || ca.issuer != ca.subject && ca.issuer == trusted.subject
    };
    let shared = of_clients.iter().find(|ca| of_peers.iter().any(|trusted| covers(trusted, ca)))?;
    (peers.allowed_common_names.is_empty() && peers.allowed_hostnames.is_empty()).then(|| {
        format!(
            "the peer port accepts the certificates of clients, which the CA {} signs, {HARM}: set \
             --peer-cert-allowed-hostname or --peer-cert-allowed-cn to names that only members have (for \
             `lockstepctl pki`: --peer-cert-allowed-hostname=localhost), or give that port a CA of its own",
            shared.certificate.name()
        )
    })
}

fn is_local(url: &Url) -> bool {
    let host = url.host_port().0;
    url.is_unix() || host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}
