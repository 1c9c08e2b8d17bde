//! The client's side of TLS, for connections to members and to other servers.

use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rustls::RootCertStore;
use rustls::client::{ClientConfig, Resumption};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::errors::{explained_handshake, late};
use super::material::{Findings, LoadedCertificate};
use super::names::{address_in, is_host};
use super::reload::{Epoch, HasEpoch, Reload, Reloadable};
use super::settings::{Algorithms, ClientSettings};
use super::stream::{Protocol, TlsStream};
use super::verifier::{ServerVerifier, Verifier};
use crate::net::stream::Stream;

pub struct Client {
    settings: ClientSettings,
    loaded: Reloadable<Loaded>,
    /// The name that the certificates of all servers must have. Not set: each needs the host name of its endpoint.
    server_name: OnceLock<String>,
    is_nameless: AtomicBool,
}

/// For a proxy. A member would take the name in its certificate for a user, whose rights all its clients would have.
pub trait Nameless {
    /// Fails if the certificate has a common name. From now on, so does each reload.
    fn stay_nameless(&self) -> Result<(), String>;
}

struct Loaded {
    /// Each connection has a copy with its own [`ServerVerifier`].
    config: ClientConfig,
    verifier: Option<Arc<Verifier>>,
    found: Findings,
}

impl AsRef<Findings> for Loaded {
    fn as_ref(&self) -> &Findings {
        &self.found
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Reload for Client {
    fn reload(&self) -> Result<(), String> {
        self.loaded.reload(|| load(&self.settings).and_then(|new| self.check_name(&new).map(|()| new)))
    }

    fn files_have_changed(&self) -> bool {
        self.loaded.has_changed()
    }

    fn certificates(&self) -> Vec<LoadedCertificate> {
        self.loaded.current().found.certificates.clone()
    }

    fn warnings(&self) -> Vec<String> {
        self.loaded.current().found.warnings.clone()
    }
}

impl Nameless for Client {
    fn stay_nameless(&self) -> Result<(), String> {
        self.is_nameless.store(true, Ordering::Relaxed);
        self.check_name(&self.loaded.current())
    }
}

impl HasEpoch for Client {
    fn epoch(&self) -> Epoch {
        self.loaded.epoch(|loaded| &loaded.found.certificates)
    }
}

impl Client {
    /// Reads the files. The error names the file and the way out.
    pub fn new(settings: ClientSettings) -> Result<Client, String> {
        let loaded = Reloadable::new(settings.common.files(), || load(&settings))?;
        let client = Client { settings, loaded, server_name: OnceLock::new(), is_nameless: AtomicBool::new(false) };
        if !client.settings.server_name.is_empty() {
            client.expect_server_name(&client.settings.server_name);
        }
        Ok(client)
    }

    /// Sets the name that the certificates of all servers must have from now on. If there is such a name already, this
    /// does nothing.
    pub fn expect_server_name(&self, name: &str) {
        let _ = self.server_name.set(name.to_owned());
    }

    fn check_name(&self, loaded: &Loaded) -> Result<(), String> {
        let file = &self.settings.common.cert_file;
        let own = loaded.found.certificates.iter().filter(|it| it.file == *file);
        let name = own.map(|it| &it.certificate.common_name).find(|name| !name.is_empty());
        match name.filter(|_| self.is_nameless.load(Ordering::Relaxed)) {
            Some(name) => Err(format!("cert has non empty Common Name ({name}): {file}")),
            None => Ok(()),
        }
    }

    /// Performs the handshake on a new connection. `host` is the host name or IP address of the endpoint. The server's
    /// certificate must be valid for it, unless the settings have another name. `protocol` is the only protocol that
    /// the client offers to speak.
    pub async fn connect(&self, stream: Stream, host: &str, protocol: Protocol) -> io::Result<TlsStream> {
        let host = self.server_name.get().map_or(host, String::as_str);
        let host =
            certified_name(host).map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, format!("tls: {why}")))?;
        // The name is sent to the server, unless it is an address. So an address stands for one that rustls refuses.
        let sent = ServerName::try_from(host.clone()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let loaded = self.loaded.current();
        let mut config = loaded.config.clone();
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        let verifier = ServerVerifier { algorithms, verifier: loaded.verifier.clone(), host };
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        config.alpn_protocols = vec![protocol.id()];
        let handshake = TlsConnector::from(Arc::new(config)).connect(sent, stream);
        let limit = self.settings.common.handshake_timeout;
        let stream = timeout(limit, handshake).await.map_err(|_| late(limit))?.map_err(explained_handshake)?;
        Ok(TlsStream::new(stream.into(), &self.settings.common, self.loaded.watch()))
    }
}

/// The name that the certificate of a host must have. An IPv6 address may be in brackets and have a zone, as in
/// `[fe80::1%eth0]`. Neither is a part of certificates.
pub(super) fn certified_name(host: &str) -> Result<String, String> {
    let without_zone = host.split_once('%').map_or(host, |(address, _)| address.trim_start_matches('['));
    match address_in(without_zone) {
        Some(address) => Ok(address.to_string()),
        None if is_host(host) => Ok(host.to_owned()),
        None => Err(format!("{host:?} is neither a host name nor an IP address")),
    }
}

fn load(settings: &ClientSettings) -> Result<Loaded, String> {
    let common = &settings.common;
    let mut found = Findings::default();
    let Algorithms { provider, versions } = common.algorithms(&mut found.warnings)?;
    let identity = found.identity(common, &provider)?;
    let verifier = if settings.insecure_skip_tls_verify {
        for restriction in common.restrictions() {
            found.warnings.push(format!("{restriction} has no effect: the certificates of servers are not verified"));
        }
        None
    } else {
        Some(Arc::new(Verifier::new(common, &provider, &mut found)?))
    };
    let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions);
    let config = config.map_err(|error| error.to_string())?.with_root_certificates(RootCertStore::empty());
    let mut config = match identity {
        Some(identity) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => config.with_no_client_auth(),
    };
    // A resumed session would skip the verification of the server's certificate.
    config.resumption = Resumption::disabled();
    Ok(Loaded { config, verifier, found })
}
