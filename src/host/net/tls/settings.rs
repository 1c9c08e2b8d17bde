//! The values of etcd's flags for TLS, and the versions and cipher suites that they select.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

/// The settings that listeners and outgoing connections have in common. As in etcd's flags, an empty text means that
/// a flag is not set.
#[derive(Clone, Debug)]
pub struct Settings {
    /// A PEM file with the own certificate, followed by those of intermediate CAs.
    pub cert_file: String,
    pub key_file: String,
    /// A PEM file with the CAs that sign the certificates of the other side. A certificate that is itself in this file
    /// is accepted, too.
    pub trusted_ca_file: String,
    /// A list of revoked certificates, in PEM or DER. No certificate with a serial number in this list is accepted,
    /// whichever CA issued it.
    pub crl_file: String,
    /// If this list is not empty, the certificate of the other side must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// If this list is not empty, the certificate of the other side must be valid for one of these host names, IP
    /// addresses or URIs. A URI, such as `spiffe://example.org/etcd`, must be the same in the certificate.
    pub allowed_hostnames: Vec<String>,
    /// `TLS1.2` or `TLS1.3`.
    pub min_version: String,
    /// `TLS1.2` or `TLS1.3`.
    pub max_version: String,
    /// The cipher suites of TLS 1.2, by the names that Go gives them. Those of TLS 1.3 cannot be chosen.
    pub cipher_suites: Vec<String>,
    /// Whether a listener speaks HTTP/2 besides HTTP/1.1.
    pub speaks_http2: bool,
    /// The maximum duration of a handshake.
    pub handshake_timeout: Duration,
}

/// The settings of one listener.
#[derive(Clone, Debug, Default)]
pub struct ServerSettings {
    pub common: Settings,
    /// Whether clients need a certificate. As in etcd, they also need one if `trusted_ca_file` is set.
    pub client_cert_auth: bool,
    /// Whether a client's certificate may name other hosts than the client's address. etcd checks the addresses of
    /// members and of those who read metrics, but not those of clients on the client port.
    pub skip_client_san_verification: bool,
}

/// The settings of outgoing connections.
#[derive(Clone, Debug, Default)]
pub struct ClientSettings {
    pub common: Settings,
    /// The name that the server's certificate must have. Empty: the host name of the endpoint.
    pub server_name: String,
    /// Whether every certificate is accepted.
    pub insecure_skip_tls_verify: bool,
}

/// What rustls needs to know about versions and cipher suites.
pub(super) struct Algorithms {
    pub provider: Arc<CryptoProvider>,
    pub versions: Vec<&'static SupportedProtocolVersion>,
}

/// etcd's names of the versions, in ascending order.
static VERSIONS: [(&str, &SupportedProtocolVersion); 2] = [("TLS1.2", &TLS12), ("TLS1.3", &TLS13)];

/// The cipher suites that Go has and rustls lacks, because they are weak.
const WEAK: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            cert_file: String::new(),
            key_file: String::new(),
            trusted_ca_file: String::new(),
            crl_file: String::new(),
            allowed_common_names: Vec::new(),
            allowed_hostnames: Vec::new(),
            min_version: String::new(),
            max_version: String::new(),
            cipher_suites: Vec::new(),
            speaks_http2: true,
            // etcd's limit since CVE-2026-73500.
            handshake_timeout: Duration::from_secs(10),
        }
    }
}

impl Settings {
    /// The files that these settings name.
    pub(super) fn files(&self) -> Vec<String> {
        let files = [&self.cert_file, &self.key_file, &self.trusted_ca_file, &self.crl_file];
        files.into_iter().filter(|file| !file.is_empty()).cloned().collect()
    }

    /// Names the settings that restrict whose certificates are accepted. They have no effect where certificates are
    /// not verified at all.
    pub(super) fn restrictions(&self) -> impl Iterator<Item = &'static str> {
        let lists = [
            (!self.crl_file.is_empty(), "the list of revoked certificates"),
            (!self.allowed_common_names.is_empty(), "the list of allowed common names"),
            (!self.allowed_hostnames.is_empty(), "the list of allowed host names"),
        ];
        lists.into_iter().filter_map(|(is_set, name)| is_set.then_some(name))
    }

    /// Checks the versions and the names of the cipher suites. Like etcd, the server does this even if it uses no TLS.
    pub fn check_algorithms(&self) -> Result<(), String> {
        self.versions()?;
        if self.cipher_suites.is_empty() {
            return Ok(());
        }
        let all = aws_lc_rs::default_provider().cipher_suites;
        self.cipher_suites.iter().try_for_each(|name| find(name, &all).map(drop))
    }

    pub(super) fn algorithms(&self, warnings: &mut Vec<String>) -> Result<Algorithms, String> {
        let versions = self.versions()?;
        let mut provider = aws_lc_rs::default_provider();
        if !self.cipher_suites.is_empty() {
            provider.cipher_suites = choose(&self.cipher_suites, &provider.cipher_suites, warnings)?;
        }
        Ok(Algorithms { provider: Arc::new(provider), versions })
    }

    fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
        let (min, max) = (version(&self.min_version, 0)?, version(&self.max_version, VERSIONS.len() - 1)?);
        if min > max {
            let (min, max) = (&self.min_version, &self.max_version);
            return Err(format!("min version ({min}) is greater than max version ({max})"));
        }
        if VERSIONS[min].0 == "TLS1.3" && !self.cipher_suites.is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
        }
        Ok(VERSIONS[min..=max].iter().map(|(_, version)| *version).collect())
    }
}

/// The index in [`VERSIONS`] of the version with this name.
fn version(name: &str, default: usize) -> Result<usize, String> {
    if name.is_empty() {
        return Ok(default);
    }
    let found = VERSIONS.iter().position(|(known, _)| *known == name);
    found.ok_or_else(|| format!("unexpected TLS version {name:?} (must be one of: TLS1.2, TLS1.3)"))
}

/// Returns all cipher suites of TLS 1.3, because Go does not let users choose among them, and the named ones of
/// TLS 1.2.
fn choose(
    names: &[String],
    all: &[SupportedCipherSuite],
    warnings: &mut Vec<String>,
) -> Result<Vec<SupportedCipherSuite>, String> {
    let mut chosen: Vec<_> = all.iter().filter(|suite| suite.version() == &TLS13).copied().collect();
    let mut weak = Vec::new();
    for name in names {
        match find(name, all)? {
            Some(suite) if !chosen.contains(&suite) => chosen.push(suite),
            Some(_) => {}
            None => weak.push(name.as_str()),
        }
    }
    let weak_names = weak.join(", ");
    if weak.len() == names.len() {
        let supported: Vec<String> = all.iter().filter(|suite| suite.version() == &TLS12).map(go_name).collect();
        let supported = supported.join(", ");
        return Err(format!("weak cipher suites are not supported: {weak_names}; choose from {supported}"));
    }
    if !weak.is_empty() {
        warnings.push(format!("weak cipher suites are not supported and will not be used: {weak_names}"));
    }
    Ok(chosen)
}

/// Finds a cipher suite by the name that Go gives it. `None`: it is one of [`WEAK`].
fn find(name: &str, all: &[SupportedCipherSuite]) -> Result<Option<SupportedCipherSuite>, String> {
    let full_name = match name {
        // etcd also accepts the names that Go used before its version 1.14.
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" | "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => format!("{name}_SHA256"),
        _ => name.to_owned(),
    };
    match all.iter().find(|suite| go_name(suite) == full_name) {
        None if !WEAK.contains(&full_name.as_str()) => Err(format!("unexpected TLS cipher suite {name:?}")),
        found => Ok(found.copied()),
    }
}

fn go_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}
