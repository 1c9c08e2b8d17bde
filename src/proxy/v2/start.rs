//! Starts the proxy: finds the members, opens the ports, and serves clients until a signal arrives.

use std::sync::Arc;

use lockstep_host::net::dialer::Dialer;
use lockstep_host::os::open_files::{self, Connections};
use lockstep_server::config::Config;
use lockstep_server::config::proxy::Mode;
use lockstep_server::connection::listen::{Listener, ServeOptions, SocketOptions, serve};
use lockstep_server::discovery;
use lockstep_server::pool::workers::Workers;
use lockstep_server::start::certificates::Certificates;
use lockstep_server::start::signals::{Signals, end_by_signal};
use lockstep_server::start::systemd::Systemd;
use lockstep_server::telemetry::log;
use tokio::sync::watch::channel;
use tracing::{info, warn};

use super::directory::ClusterFile;
use super::forward;
use super::member::Upstream;
use super::members::Members;

/// Runs the proxy until a signal ends it.
pub(super) fn run(config: &Config) -> Result<(), String> {
    info!("v2 API proxy starting");
    let threads = open_files::threads();
    let connections = open_files::connections()?;
    let workers = Workers::start(threads).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let signal = runtime.block_on(serve_until_signal(config, workers, connections))?;
    runtime.shutdown_background();
    end_by_signal(signal);
    Ok(())
}

/// Returns the number of the signal that has ended the proxy.
async fn serve_until_signal(config: &Config, workers: Workers, connections: Connections) -> Result<i32, String> {
    let systemd = Systemd::from_env();
    systemd.status("starting");
    // Each client takes two descriptors: one for its connection, and one for that to the member.
    let max_connections = (connections.clients / 2).max(1);
    let certificates = Certificates::of_v2_proxy(config, max_connections, &systemd)?;
    let sockets = SocketOptions::from(config);
    let listeners = Listener::bind_all(&config.listen_client_urls, sockets, certificates.clients.as_ref())?;
    let file = ClusterFile::open(config)?;
    let to_peers = Dialer { timeout: config.proxy.dial_timeout, ..certificates.dialer(None) };
    let peer_urls = peer_urls(config, &to_peers, &file).await?;
    let dialer = certificates.dialer_to_clients(config.proxy.dial_timeout);
    let upstream = Upstream { dialer, flags: config.proxy.clone() };
    let members = Arc::new(Members::new(upstream, to_peers, peer_urls, file));

    let mut signals = Signals::listen()?;
    tokio::select! {
        () = members.update() => {}
        signal = signals.next() => return Ok(signal),
    }
    tokio::spawn(members.clone().follow(config.proxy.refresh_interval));
    let (stop, stopping) = channel(false);
    tokio::spawn(certificates.keep_current(stopping.clone(), systemd.clone()));
    let app = forward::app(members, config.access(), config.proxy.mode == Mode::Readonly);
    for listener in &listeners {
        info!(host = listener.address(), "v2 proxy started listening on client requests");
    }
    let serving = tokio::spawn(serve(listeners, app, ServeOptions::new(config, max_connections), workers, stopping));
    systemd.ready("serving clients");

    let signal = signals.next().await;
    info!(signal, "received signal; shutting down");
    systemd.stopping();
    signals.exit_on_second();
    stop.send_replace(true);
    // Requests that are under way may end.
    let _ = serving.await;
    Ok(signal)
}

/// The peer URLs of the cluster: those that this proxy has known last, or at the first start those that the flags lead
/// to.
async fn peer_urls(config: &Config, to_peers: &Dialer, file: &ClusterFile) -> Result<Vec<String>, String> {
    let Some(known) = file.read()? else { return discovery::find_peers(config, to_peers).await };
    if config.discovery.is_some() {
        warn!("cluster-file" = file.name(), "discovery ignored since the proxy has already been initialized");
    }
    let urls = log::json(&known);
    info!("peer-urls" = ?urls, "cluster-file" = file.name(), "proxy using peer URLS from cluster file");
    Ok(known)
}
