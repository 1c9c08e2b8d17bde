//! Verifies a certificate file without a connection, by the rules that the other side of a connection would apply.

use rustls::pki_types::UnixTime;

use super::chain::{Link, Peer};
use super::client::certified_name;
use super::errors;
use super::material::Findings;
use super::pem;
use super::settings::Settings;
use super::verifier::Verifier;

/// Whose certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<'a> {
    Client,
    /// A server, whatever its name is.
    Server,
    /// A server that clients reach by this host name or IP address.
    ServerAt(&'a str),
}

/// Reads a certificate as a verifier does, with all its extensions. The error says why it is malformed.
pub fn check_syntax(der: &[u8]) -> Result<(), String> {
    Link::parse(der).map(drop)
}

/// Verifies the first certificate in `cert_file`, with the others as intermediate CAs. `settings` are those of the
/// other side. The error is the one that a handshake would have.
pub fn verify(cert_file: &str, role: Role<'_>, settings: &Settings) -> Result<(), String> {
    let mut found = Findings::default();
    let provider = settings.algorithms(&mut found.warnings)?.provider;
    let verifier = Verifier::new(settings, &provider, &mut found)?;
    let chain = pem::certificates(cert_file)?;
    let (certificate, others) = chain.split_first().ok_or_else(|| format!("{cert_file} contains no certificate"))?;
    let (peer, host) = match role {
        Role::Client => (Peer::Client, None),
        Role::Server => (Peer::Server, None),
        Role::ServerAt(host) => (Peer::Server, Some(certified_name(host)?)),
    };
    let verified = verifier.verify(peer, host.as_deref(), certificate, others, UnixTime::now());
    verified.map_err(|error| errors::text(&error.into()))
}
