//! The flags about certificates. The client port and the peer port have the same ones.

use lockstep_host::net::tls::{ClientSettings, ServerSettings, Settings};
use lockstep_host::net::url::Url;

use super::Config;
use super::flags::FlagSet;

/// The values of the flags for one port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFlags {
    pub cert_file: String,
    pub key_file: String,
    /// The certificate for outgoing connections. Empty: `cert_file` and `key_file` are used.
    pub client_cert_file: String,
    pub client_key_file: String,
    pub trusted_ca_file: String,
    pub crl_file: String,
    pub client_cert_auth: bool,
    pub allowed_common_names: Vec<String>,
    pub allowed_hostnames: Vec<String>,
    /// `--auto-tls` or `--peer-auto-tls`.
    pub is_automatic: bool,
    pub skip_client_san_verification: bool,
    pub min_version: String,
    pub max_version: String,
    pub cipher_suites: Vec<String>,
}

impl TlsFlags {
    /// Reads the flags of the client port.
    pub(crate) fn of_clients(flags: &FlagSet) -> TlsFlags {
        let text = |name| flags.text(name).to_owned();
        TlsFlags {
            cert_file: text("cert-file"),
            key_file: text("key-file"),
            client_cert_file: text("client-cert-file"),
            client_key_file: text("client-key-file"),
            trusted_ca_file: text("trusted-ca-file"),
            crl_file: text("client-crl-file"),
            client_cert_auth: flags.bool("client-cert-auth"),
            allowed_common_names: list(flags, "client-cert-allowed-cn"),
            allowed_hostnames: list(flags, "client-cert-allowed-hostname"),
            is_automatic: flags.bool("auto-tls"),
            // As in etcd, the address of a client does not matter.
            skip_client_san_verification: true,
            min_version: text("tls-min-version"),
            max_version: text("tls-max-version"),
            cipher_suites: list(flags, "cipher-suites"),
        }
    }

    /// Reads the flags of the peer port.
    pub(crate) fn of_peers(flags: &FlagSet) -> TlsFlags {
        let text = |name| flags.text(name).to_owned();
        TlsFlags {
            cert_file: text("peer-cert-file"),
            key_file: text("peer-key-file"),
            client_cert_file: text("peer-client-cert-file"),
            client_key_file: text("peer-client-key-file"),
            trusted_ca_file: text("peer-trusted-ca-file"),
            crl_file: text("peer-crl-file"),
            client_cert_auth: flags.bool("peer-client-cert-auth"),
            allowed_common_names: list(flags, "peer-cert-allowed-cn"),
            allowed_hostnames: list(flags, "peer-cert-allowed-hostname"),
            is_automatic: flags.bool("peer-auto-tls"),
            skip_client_san_verification: flags.bool("peer-skip-client-san-verification"),
            ..TlsFlags::of_clients(flags)
        }
    }

    /// Whether there is neither a certificate nor a key. Then the port cannot use TLS.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_empty() && self.key_file.is_empty()
    }

    /// Whether certificates are to be made automatically. Given files take precedence.
    pub(crate) fn makes_certificate(&self) -> bool {
        self.is_automatic && self.is_empty()
    }

    fn common(&self) -> Settings {
        Settings {
            cert_file: self.cert_file.clone(),
            key_file: self.key_file.clone(),
            trusted_ca_file: self.trusted_ca_file.clone(),
            crl_file: self.crl_file.clone(),
            allowed_common_names: self.allowed_common_names.clone(),
            allowed_hostnames: self.allowed_hostnames.clone(),
            min_version: self.min_version.clone(),
            max_version: self.max_version.clone(),
            cipher_suites: self.cipher_suites.clone(),
            ..Settings::default()
        }
    }

    pub fn server(&self) -> ServerSettings {
        ServerSettings {
            common: self.common(),
            client_cert_auth: self.client_cert_auth,
            skip_client_san_verification: self.skip_client_san_verification,
        }
    }

    /// The settings for connections to other servers of the same kind.
    pub fn client(&self) -> ClientSettings {
        let mut common = self.common();
        if !self.client_cert_file.is_empty() {
            common.cert_file = self.client_cert_file.clone();
            common.key_file = self.client_key_file.clone();
        }
        ClientSettings { common, ..ClientSettings::default() }
    }

    /// The files, as etcd logs them.
    pub(crate) fn summary(&self) -> String {
        format!(
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            self.cert_file,
            self.key_file,
            self.client_cert_file,
            self.client_key_file,
            self.trusted_ca_file,
            self.client_cert_auth,
            self.crl_file
        )
    }
}

/// Checks what can be checked without the files.
pub fn check(config: &Config) -> Result<(), String> {
    let Config { client_tls, peer_tls, listen_metrics_urls, listen_peer_urls, .. } = config;
    let client_urls = [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
    client_tls.common().check_algorithms()?;
    let encrypted = |urls: &[Url]| urls.iter().find(|url| url.is_tls()).cloned();
    let lacks_certificate = |tls: &TlsFlags| tls.is_empty() && !tls.is_automatic;
    if let Some(url) = encrypted(listen_peer_urls).filter(|_| lacks_certificate(peer_tls)) {
        let address = url.authority();
        return Err(format!("cannot listen on TLS for {address}: KeyFile and CertFile are not presented"));
    }
    if let Some(url) = encrypted(&client_urls).filter(|_| lacks_certificate(client_tls)) {
        return Err(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
        ));
    }
    if encrypted(listen_metrics_urls).is_some() && lacks_certificate(client_tls) {
        let error = "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url";
        return Err(error.to_owned());
    }
    // Without a trusted CA, etcd accepts every client with a certificate of a public CA.
    let lacks_ca = |tls: &TlsFlags| tls.client_cert_auth && tls.trusted_ca_file.is_empty() && !tls.makes_certificate();
    for (urls, tls, prefix) in
        [(listen_peer_urls, peer_tls, "peer-"), (&client_urls, client_tls, ""), (listen_metrics_urls, client_tls, "")]
    {
        if encrypted(urls).is_some() && lacks_ca(tls) {
            return Err(format!(
                "--{prefix}client-cert-auth needs --{prefix}trusted-ca-file: set it to the CA that signs the \
                 certificates of clients"
            ));
        }
    }
    Ok(())
}

fn list(flags: &FlagSet, name: &str) -> Vec<String> {
    flags.list(name).into_iter().filter(|item| !item.is_empty()).collect()
}
