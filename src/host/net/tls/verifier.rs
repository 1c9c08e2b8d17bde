//! Decides whether the certificate of the other side is accepted, for all ports, proxies and tools.
//!
//! First come Go's rules for chains and host names. Then come the restrictions that users configure: revoked serial
//! numbers, and allowed names.

use std::collections::HashSet;
use std::iter::once;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::certificate::Certificate;
use super::chain::{self, Context, Link, Peer};
use super::errors::{go_list, refusal, wrong_name};
use super::material::Findings;
use super::settings::Settings;
use super::signature::{Version, verify_handshake};
use super::{hello, names};

#[derive(Debug)]
pub(super) struct Verifier {
    algorithms: WebPkiSupportedAlgorithms,
    trusted: Vec<Link>,
    /// The names of the trusted CAs. They are sent to clients, which choose their certificate by them.
    ca_names: Vec<DistinguishedName>,
    revoked: Arc<HashSet<Vec<u8>>>,
    allowed: Allowed,
}

/// Verifies the certificate of one server. rustls could pass the name on, but it refuses some that Go accepts.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub algorithms: WebPkiSupportedAlgorithms,
    /// `None`: every certificate is accepted, for `--insecure-skip-tls-verify`. The server must still have its key.
    pub verifier: Option<Arc<Verifier>>,
    pub host: String,
}

/// The names of which the other side must have one. If all lists are empty, every name is allowed.
#[derive(Debug)]
struct Allowed {
    common_names: Vec<String>,
    hosts: Vec<String>,
    uris: Vec<String>,
}

impl Verifier {
    pub(super) fn new(
        settings: &Settings,
        provider: &CryptoProvider,
        found: &mut Findings,
    ) -> Result<Verifier, String> {
        let allowed = Allowed::new(settings, &mut found.warnings)?;
        let trusted = found.trusted(&settings.trusted_ca_file)?;
        let revoked = found.revoked(&settings.crl_file)?;
        let ca_names = trusted.iter().map(|link| link.subject.clone().into()).collect();
        Ok(Verifier { algorithms: provider.signature_verification_algorithms, trusted, ca_names, revoked, allowed })
    }

    /// `host` is the host name or IP address for which the certificate must be valid, if there is one.
    pub(super) fn verify(
        &self,
        peer: Peer,
        host: Option<&str>,
        end_entity: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let leaf = Link::parse(end_entity).map_err(refusal)?;
        let mut seen = HashSet::new();
        let intermediates = others.iter().filter(|der| seen.insert(*der)).map(|der| Link::parse(der));
        let intermediates = &intermediates.collect::<Result<Vec<_>, _>>().map_err(refusal)?;
        let Verifier { algorithms, trusted, .. } = self;
        chain::verify(&leaf, &Context { trusted, intermediates, algorithms, peer, now })?;
        // Like etcd, this looks for the serial numbers of all certificates that the other side has sent.
        if once(&leaf).chain(intermediates).any(|link| self.revoked.contains(&link.certificate.serial)) {
            return Err(CertificateError::Revoked);
        }
        self.allowed.check(&leaf.certificate).map_err(refusal)?;
        match host {
            Some(host) if !names::is_valid_for(&leaf.certificate, host) => {
                let presented = leaf.certificate.hosts();
                Err(match ServerName::try_from(host.to_owned()) {
                    Ok(expected) => CertificateError::NotValidForNameContext { expected, presented },
                    Err(_) => refusal(wrong_name(host, &presented)),
                })
            }
            _ => Ok(()),
        }
    }
}

impl Allowed {
    fn new(settings: &Settings, warnings: &mut Vec<String>) -> Result<Allowed, String> {
        let (common_names, names) = (settings.allowed_common_names.clone(), &settings.allowed_hostnames);
        if !common_names.is_empty() && !names.is_empty() {
            let (common_names, names) = (go_list(&common_names), go_list(names));
            return Err(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common_names}, hostnames={names})"
            ));
        }
        let (uris, hosts): (Vec<String>, Vec<String>) = names.iter().cloned().partition(|name| name.contains("://"));
        for host in hosts.iter().filter(|host| !names::is_host(host)) {
            warnings.push(format!(
                "allowed host name {host:?}: this is neither a host name, an IP address nor a URI, so it only matches \
                 a certificate with exactly this DNS name"
            ));
        }
        Ok(Allowed { common_names, hosts, uris })
    }

    fn check(&self, certificate: &Certificate) -> Result<(), String> {
        let common_name = &certificate.common_name;
        if (self.common_names.is_empty() && self.hosts.is_empty() && self.uris.is_empty())
            || (!common_name.is_empty() && self.common_names.contains(common_name))
            || self.hosts.iter().any(|host| names::is_valid_for(certificate, host))
            || self.uris.iter().any(|uri| certificate.uris.contains(uri))
        {
            return Ok(());
        }
        let names: Vec<String> = certificate.hosts().into_iter().chain(certificate.uris.iter().cloned()).collect();
        Err(format!(
            "client certificate authentication failed: neither the common name {common_name:?} nor one of the names {} \
             is allowed",
            go_list(&names)
        ))
    }
}

/// The methods of [`ClientCertVerifier`] and [`ServerCertVerifier`] that verify signatures in handshakes. `signed12`
/// turns what rustls has recorded into the bytes that the other side has signed with TLS 1.2.
macro_rules! signatures {
    ($signed12:expr) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(&self.algorithms, Version::Tls12, certificate, &$signed12(message), signature)?;
            Ok(HandshakeSignatureValid::assertion())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(&self.algorithms, Version::Tls13, certificate, message, signature)?;
            Ok(HandshakeSignatureValid::assertion())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.ca_names
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(Peer::Client, None, end_entity, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!(hello::as_sent);
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(verifier) = &self.verifier {
            verifier.verify(Peer::Server, Some(&self.host), end_entity, intermediates, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signatures!(std::borrow::Cow::Borrowed);
}
