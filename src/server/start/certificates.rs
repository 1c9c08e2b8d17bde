//! The member's certificates: for its ports, and for its connections to other members. Their files are read again when
//! they change, and when the process receives SIGHUP.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::calendar;
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::tls::{Client, LoadedCertificate, Reload, Server, ServerSettings, peer_port, self_signed};
use lockstep_host::net::url::Url;
use lockstep_host::os::open_files::Connections;
use prometheus::{IntCounter, IntGaugeVec};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use super::systemd::Systemd;
use crate::config::Config;
use crate::config::tls::TlsFlags;
use crate::pool::beat;
use crate::telemetry::log;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::process::METRICS;

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time between the first change and the reading of the files.
const SETTLING_TIME: Duration = Duration::from_millis(500);
/// A certificate that expires within this time is reported in the log, once a day.
const EXPIRY_WARNING_S: i64 = 30 * 86_400;
const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// `None` for a port without `https` URLs.
#[derive(Debug, Default)]
pub struct Certificates {
    pub clients: Option<Arc<Server>>,
    pub metrics: Option<Arc<Server>>,
    pub peers: Option<Arc<Server>>,
    outgoing: Option<Arc<Client>>,
    /// For the client ports of members, to which only a proxy connects.
    to_clients: Option<Arc<Client>>,
    /// Receives SIGHUP. `None`: there are no files, and the signal keeps its default action, which ends the process.
    /// So such a process ends with its terminal. Under systemd it has no terminal, and `systemctl reload` must not end
    /// it.
    hangups: Option<Signal>,
    meters: Meters,
}

/// The metrics about certificates. The default, which proxies use, is those of the process.
#[derive(Clone, Debug)]
struct Meters {
    expiry_s: IntGaugeVec,
    reload_failures: IntCounter,
}

/// Files that are reloaded together, and the port that uses them.
struct Source {
    port: &'static str,
    files: Arc<dyn Reload>,
}

impl Meters {
    fn of(metrics: &Metrics) -> Meters {
        Meters {
            expiry_s: metrics.certificate_expiry_s.clone(),
            reload_failures: metrics.certificate_reload_failures.clone(),
        }
    }
}

impl Default for Meters {
    fn default() -> Meters {
        Meters::of(&METRICS)
    }
}

impl Certificates {
    /// Reads all files. `--auto-tls` and `--peer-auto-tls` create theirs in the data directory.
    pub(crate) fn of_member(
        config: &Config,
        connections: Connections,
        systemd: &Systemd,
        metrics: &Metrics,
    ) -> Result<Certificates, String> {
        let is_tls = |urls: &[Url]| urls.iter().any(Url::is_tls);
        let server = |settings: ServerSettings, connections| -> Result<_, String> {
            Ok(Some(Arc::new(Server::new(settings)?.with_connections(connections))))
        };
        let mut certificates = Certificates { meters: Meters::of(metrics), ..Certificates::default() };
        let peers = with_files(config, "peer", &config.peer_tls, &config.listen_peer_urls)?;
        if is_tls(&config.listen_peer_urls) || !peers.is_empty() {
            check_client_pair(&peers)?;
        }
        if is_tls(&config.listen_peer_urls) {
            announce("starting with peer TLS", &peers);
            let mut settings = peers.server();
            // A client that offers both versions would choose HTTP/2, which the peer port does not speak.
            settings.common.speaks_http2 = false;
            certificates.peers = server(settings, connections.peers)?;
        }
        // Other members may change to `https` before this one does.
        let is_automatic = config.peer_tls.makes_certificate();
        certificates.outgoing = outgoing(&peers, is_automatic, certificates.peers.is_some())?;
        let urls = [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
        let clients = with_files(config, "client", &config.client_tls, &urls)?;
        if is_tls(&urls) || is_tls(&config.listen_metrics_urls) {
            check_client_pair(&clients)?;
        }
        if is_tls(&urls) {
            announce("starting with client TLS", &clients);
            let (of_clients, of_peers) = (clients.server().common, peers.server().common);
            if let Some(warning) = peer_port::warning(&of_clients, &of_peers, &config.listen_peer_urls) {
                warn!("{warning}");
                metrics.peer_port_admits_clients.set(1);
            }
            // With ports for HTTP alone, each kind of port gets half of the connections.
            let kinds = 1 + usize::from(!config.listen_client_http_urls.is_empty());
            certificates.clients = server(clients.server(), connections.clients / kinds)?;
        }
        if is_tls(&config.listen_metrics_urls) {
            let settings = TlsFlags { skip_client_san_verification: false, ..clients };
            certificates.metrics = server(settings.server(), connections.metrics)?;
        }
        warn_of_plain_urls(config);
        certificates.announced(systemd)
    }

    /// The certificates of `grpc-proxy`: for its clients, for its metrics, and for its connections to members.
    pub fn of_grpc_proxy(
        clients: Option<Arc<Server>>,
        metrics: Option<Arc<Server>>,
        outgoing: Option<Arc<Client>>,
        systemd: &Systemd,
    ) -> Result<Certificates, String> {
        Certificates { clients, metrics, outgoing, ..Certificates::default() }.announced(systemd)
    }

    /// The certificates of a proxy for the v2 API: for its clients, and for its connections to the peer ports and the
    /// client ports of members.
    pub fn of_v2_proxy(config: &Config, connections: usize, systemd: &Systemd) -> Result<Certificates, String> {
        let urls = &config.listen_client_urls;
        let (peers, clients) = (&config.peer_tls, with_files(config, "client", &config.client_tls, urls)?);
        let mut certificates = Certificates::default();
        if urls.iter().any(Url::is_tls) {
            check_client_pair(&clients)?;
            announce("starting with client TLS", &clients);
            certificates.clients = Some(Arc::new(Server::new(clients.server())?.with_connections(connections)));
        }
        certificates.outgoing = outgoing(peers, peers.makes_certificate(), false)?;
        // As in etcd, the flags of the peer port also serve for client ports if there are no others.
        let of_clients = &config.client_tls;
        let has_own = !of_clients.is_empty() || !of_clients.trusted_ca_file.is_empty() || of_clients.is_automatic;
        let mut to_clients = if has_own { of_clients.clone() } else { peers.clone() };
        // These flags are about the certificates of clients.
        to_clients.allowed_common_names.clear();
        to_clients.allowed_hostnames.clear();
        certificates.to_clients = outgoing(&to_clients, to_clients.makes_certificate(), false)?;
        certificates.announced(systemd)
    }

    /// Reports the certificates in the log and the metrics, and listens for SIGHUP.
    fn announced(mut self, systemd: &Systemd) -> Result<Certificates, String> {
        let sources = self.sources();
        sources.iter().for_each(Source::report);
        export(&sources, &self.meters);
        if !sources.is_empty() && !systemd.is_embedded || systemd.is_listening() {
            // A member can take long to start. A signal that arrives in this time must not end it.
            let hangups = signal(SignalKind::hangup()).map_err(|error| format!("listening for signals: {error}"))?;
            self.hangups = Some(hangups);
        }
        Ok(self)
    }

    /// Opens connections to other members, from `local_address` if it is set.
    pub fn dialer(&self, local_address: Option<IpAddr>) -> Dialer {
        Dialer { tls: self.outgoing.clone(), local_address, ..Dialer::default() }
    }

    /// Opens connections to the client ports of members.
    pub fn dialer_to_clients(&self, timeout: Option<Duration>) -> Dialer {
        Dialer { timeout, tls: self.to_clients.clone(), ..Dialer::default() }
    }

    /// Reads the files again whenever they have changed, until the member stops. If a new file is broken, the old
    /// certificates stay in use.
    pub async fn keep_current(self, mut stopping: watch::Receiver<bool>, systemd: Systemd) {
        let sources = Arc::new(self.sources());
        let mut hangups = self.hangups;
        if hangups.is_none() && sources.is_empty() {
            return;
        }
        let mut warned = Instant::now();
        loop {
            let is_asked = tokio::select! {
                _ = beat::sleep_about(CHECK_INTERVAL) => false,
                Some(()) = async { hangups.as_mut()?.recv().await } => true,
                _ = stopping.wait_for(|stopping| *stopping) => return,
            };
            if warned.elapsed() >= WARNING_INTERVAL {
                warned = Instant::now();
                sources.iter().for_each(Source::warn_of_expiry);
            }
            if !is_asked {
                let have_changed = |sources: &[Source]| sources.iter().any(|source| source.files.files_have_changed());
                if on_files(&sources, have_changed).await != Some(true) {
                    continue;
                }
                // A certificate and its key are replaced one after the other.
                sleep(SETTLING_TIME).await;
            } else {
                systemd.reloading();
            }
            let meters = self.meters.clone();
            on_files(&sources, move |sources| reload(sources, &meters, is_asked)).await;
            if is_asked {
                systemd.reloaded();
            }
        }
    }

    fn sources(&self) -> Vec<Source> {
        let server = |port, server: &Option<Arc<Server>>| {
            server.clone().map(|files| Source { port, files: files as Arc<dyn Reload> })
        };
        let servers = [server("client", &self.clients), server("metrics", &self.metrics), server("peer", &self.peers)];
        let outgoing = [&self.outgoing, &self.to_clients].into_iter().flatten().cloned();
        let outgoing = outgoing.map(|files| Source { port: "outgoing", files: files as Arc<dyn Reload> });
        let has_files = |source: &Source| !source.files.certificates().is_empty();
        servers.into_iter().flatten().chain(outgoing).filter(has_files).collect()
    }
}

/// Runs `work` on a thread of its own. A file system can take long to answer, and the thread of the caller also serves
/// the other members. `None`: the process is about to end.
async fn on_files<T: Send + 'static>(
    sources: &Arc<Vec<Source>>,
    work: impl FnOnce(&[Source]) -> T + Send + 'static,
) -> Option<T> {
    let sources = sources.clone();
    tokio::task::spawn_blocking(move || work(&sources)).await.ok()
}

/// Reads the files again that have changed, or all if `is_asked`.
fn reload(sources: &[Source], meters: &Meters, is_asked: bool) {
    let changed = sources.iter().filter(|source| is_asked || source.files.files_have_changed());
    changed.for_each(|source| source.reload(meters));
    export(sources, meters);
}

impl Source {
    fn reload(&self, meters: &Meters) {
        let port = self.port;
        match self.files.reload() {
            Ok(()) => {
                info!(port, "reloaded certificates");
                self.report();
            }
            Err(why) => {
                meters.reload_failures.inc();
                error!(port, error = why, "cannot reload certificates; the old ones stay in use");
            }
        }
    }

    /// Logs the problems of the files that do not prevent their use.
    fn report(&self) {
        for warning in self.files.warnings() {
            warn!(port = self.port, "{warning}");
        }
        self.warn_of_expiry();
    }

    fn warn_of_expiry(&self) {
        for loaded in self.files.certificates() {
            let left_s = loaded.left_s();
            if (0..EXPIRY_WARNING_S).contains(&left_s) {
                let expires = format!("{}Z", calendar::of_unix(loaded.certificate.not_after_s));
                warn!(
                    port = self.port,
                    file = loaded.file,
                    certificate = loaded.certificate.name(),
                    expires,
                    "days-left" = left_s / 86_400,
                    "a certificate expires soon; replace its file, which takes effect without a restart"
                );
            }
        }
    }
}

/// Updates the metrics with the expiry dates. While a CA is replaced, a file can contain two certificates with the same
/// name. Then the metric has the earlier date.
fn export(sources: &[Source], meters: &Meters) {
    let mut expiries = BTreeMap::new();
    for Source { port, files } in sources {
        for LoadedCertificate { file, certificate } in files.certificates() {
            // The name has quotes, for messages.
            let name = certificate.name().trim_matches('"').to_owned();
            let expiry_s = expiries.entry((*port, file, name)).or_insert(certificate.not_after_s);
            *expiry_s = certificate.not_after_s.min(*expiry_s);
        }
    }
    meters.expiry_s.reset();
    for ((port, file, name), expiry_s) in expiries {
        meters.expiry_s.with_label_values(&[port, &*file, &*name]).set(expiry_s);
    }
}

/// Returns the flags with the files that `--auto-tls` or `--peer-auto-tls` creates.
fn with_files(config: &Config, port: &str, tls: &TlsFlags, urls: &[Url]) -> Result<TlsFlags, String> {
    if !tls.is_automatic {
        return Ok(tls.clone());
    }
    if !tls.is_empty() {
        warn!("ignoring {port} auto TLS since certs given");
        return Ok(tls.clone());
    }
    let hosts: Vec<String> = urls.iter().map(|url| url.host_port().0.to_owned()).collect();
    let directory = config.data_dir.join("fixtures").join(port);
    let (cert_file, key_file) = self_signed::files(&directory, &hosts, config.self_signed_cert_validity)?;
    let (min_version, max_version) = (tls.min_version.clone(), tls.max_version.clone());
    let cipher_suites = tls.cipher_suites.clone();
    let skip_client_san_verification = true;
    Ok(TlsFlags {
        cert_file,
        key_file,
        min_version,
        max_version,
        cipher_suites,
        skip_client_san_verification,
        ..TlsFlags::default()
    })
}

/// The certificates for connections to members with these flags. `is_automatic`: the members have automatic
/// certificates, which no CA has signed. `is_needed`: this server uses TLS itself.
fn outgoing(tls: &TlsFlags, is_automatic: bool, is_needed: bool) -> Result<Option<Arc<Client>>, String> {
    let mut settings = tls.client();
    settings.insecure_skip_tls_verify = is_automatic;
    let is_needed = is_needed || !tls.is_empty() || !tls.trusted_ca_file.is_empty();
    match Client::new(settings) {
        Ok(client) => Ok(Some(Arc::new(client))),
        Err(error) if is_needed => Err(error),
        // Without any flags, the client would trust the CAs of the operating system. There may be none.
        Err(_) => Ok(None),
    }
}

/// Refuses an unusable certificate for outgoing connections, as etcd does. That of the client port is checked, too,
/// although this server opens no connections to client ports.
fn check_client_pair(tls: &TlsFlags) -> Result<(), String> {
    let (cert_file, key_file) = (&tls.client_cert_file, &tls.client_key_file);
    if cert_file.is_empty() != key_file.is_empty() {
        return Err(format!(
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key_file}, cert: {cert_file}]"
        ));
    }
    if !cert_file.is_empty() {
        let mut settings = tls.client();
        // This needs no trusted CA, so only the certificate and its key are read.
        settings.insecure_skip_tls_verify = true;
        Client::new(settings)?;
    }
    Ok(())
}

fn announce(message: &str, tls: &TlsFlags) {
    info!("tls-info" = tls.summary(), "cipher-suites" = ?log::json(&tls.cipher_suites), "{message}");
}

/// Flags for certificates have no effect on URLs without TLS.
fn warn_of_plain_urls(config: &Config) {
    let plain = |urls: &[Url]| urls.iter().filter(|url| !url.is_tls()).map(Url::to_string).collect::<Vec<_>>();
    for url in plain(&config.listen_peer_urls) {
        if !config.peer_tls.is_empty() {
            warn!("peer-url" = url, "scheme is HTTP while key and cert files are present; ignoring key and cert files");
        }
        if config.peer_tls.client_cert_auth {
            warn!(
                "peer-url" = url,
                "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
    for url in plain(&[&config.listen_client_urls[..], &config.listen_client_http_urls].concat()) {
        if !config.client_tls.is_empty() {
            warn!(
                "client-url" = url,
                "scheme is http or unix while key and cert files are present; ignoring key and cert files"
            );
        }
        if config.client_tls.client_cert_auth {
            warn!(
                "client-url" = url,
                "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
}
