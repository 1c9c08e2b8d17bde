//! Starts the gRPC proxy: opens the ports, connects to the members, and serves clients until a signal arrives.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use lockstep_host::client::channel::Dialing;
use lockstep_host::client::credentials::Identity;
use lockstep_host::client::{self, Client, Log};
use lockstep_host::net::dialer::without_user;
use lockstep_host::net::tls::{Server, Settings};
use lockstep_host::net::url::Url;
use lockstep_host::os::open_files;
use lockstep_host::pflag::Flags;
use lockstep_server::connection::app::{App, Pings};
use lockstep_server::connection::limits::Limits;
use lockstep_server::connection::listen::{Listener, ServeOptions, SocketOptions, serve};
use lockstep_server::pool::workers::Workers;
use lockstep_server::start::certificates::Certificates;
use lockstep_server::start::signals::{Signals, end_by_signal};
use lockstep_server::start::systemd::Systemd;
use parking_lot::Mutex;
use tokio::sync::watch::channel;
use tracing::info;

use super::cluster::{self, Cluster, Registration};
use super::flags::{check, duration};
use super::forward::Forward;
use super::keep_alive::KeepAlives;
use super::kv::leasing::Leasing;
use super::kv::store::Store;
use super::kv::{Kv, session};
use super::namespace::Namespace;
use super::pages::Pages;
use super::payloads::Payloads;
use super::security;
use super::service::Services;
use super::upstream::{self, Upstream};
use super::watch::Watches;
use crate::command::Refusal;
use crate::discovery;

/// The length of the longest request that etcd's proxy accepts.
const REQUEST_BYTES: usize = 4 << 20;

/// Runs the proxy until a signal ends it.
pub fn run(flags: &Flags) -> Result<(), Refusal> {
    check(flags)?;
    let threads = open_files::threads();
    let max_connections = open_files::connections()?.clients;
    let workers = Workers::start(threads).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let signal = runtime.block_on(async {
        let ports = Ports::open(flags)?;
        let members = Members::connect(flags, &workers, threads).await?;
        serve_until_signal(flags, ports, members, workers, max_connections).await
    })?;
    runtime.shutdown_background();
    end_by_signal(signal);
    Ok(())
}

/// The sockets of the proxy, and the certificate for its clients.
struct Ports {
    clients: Vec<Listener>,
    metrics: Vec<Listener>,
    certificate: Option<Arc<Server>>,
    metrics_certificate: Option<Arc<Server>>,
    tls: Option<Settings>,
}

impl Ports {
    fn open(flags: &Flags) -> Result<Ports, Refusal> {
        let address = flags.text("listen-addr");
        let host = address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        let (certificate, tls) = security::for_clients(flags, host)?.unzip();
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let url = Url::parse(&format!("{scheme}://{address}"))?;
        let clients = Listener::bind_all(&[url], SocketOptions::default(), certificate.as_ref())?;
        info!(address, "listening for gRPC proxy client requests");
        let metrics_address = flags.text("metrics-addr");
        let metrics_certificate =
            tls.as_ref().filter(|_| !metrics_address.is_empty()).map(security::for_metrics).transpose()?;
        let metrics = metrics_port(&metrics_address, metrics_certificate.as_ref())?;
        Ok(Ports { clients, metrics, certificate, metrics_certificate, tls })
    }
}

fn metrics_port(address: &str, certificate: Option<&Arc<Server>>) -> Result<Vec<Listener>, Refusal> {
    if address.is_empty() {
        return Ok(Vec::new());
    }
    // As in etcd, a path does not matter, and this error has no line break.
    let end =
        address.match_indices('/').nth(2).filter(|_| address.starts_with("http")).map_or(address.len(), |(at, _)| at);
    let url = Url::parse(&address[..end]).map_err(|_| Refusal::Stderr(format!("cannot parse {address:?}")))?;
    if url.is_tls() && certificate.is_none() {
        let address = url.authority();
        return Err(format!("cannot listen on TLS for {address}: KeyFile and CertFile are not presented").into());
    }
    let listeners = Listener::bind_all(&[url], SocketOptions::default(), certificate)?;
    info!(address, "gRPC proxy listening for metrics");
    Ok(listeners)
}

/// The members behind the proxy.
struct Members {
    endpoints: Vec<String>,
    dialing: Dialing,
    upstream: Arc<Upstream>,
    store: Arc<Store>,
    /// The length of the longest request that they get.
    max_request: usize,
}

impl Members {
    async fn connect(flags: &Flags, workers: &Workers, threads: usize) -> Result<Members, Refusal> {
        let discovered = discovery::endpoints(flags, &flags.text("cacert")).await?;
        let mut endpoints: Vec<String> = discovered.into_iter().map(|found| found.endpoint).collect();
        if endpoints.is_empty() {
            endpoints = flags.list("endpoints").iter().map(|endpoint| without_user(endpoint.trim())).collect();
        }
        if endpoints.is_empty() {
            return Err("etcdclient: no available endpoints".to_owned().into());
        }
        let dialing = security::to_members(flags, &endpoints)?;
        let bytes = |name| usize::try_from(flags.int(name)).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
        let (send_bytes_max, receive_bytes_max) = (bytes("max-send-bytes"), bytes("max-recv-bytes"));
        let settings = upstream::Settings { dialing: dialing.clone(), send_bytes_max, receive_bytes_max };
        let upstream = Upstream::start(settings, endpoints.clone(), threads, workers);
        let namespace = Namespace::new(flags.text("namespace"));
        let is_ordered = flags.bool("experimental-serializable-ordering");
        let store = Arc::new(Store::new(upstream.clone(), namespace, is_ordered));
        store.recover().await;
        let max_request = send_bytes_max.clamp(REQUEST_BYTES, i32::MAX as usize);
        Ok(Members { endpoints, dialing, upstream, store, max_request })
    }

    /// A client for the proxy's own leases and watches.
    fn client(&self) -> Result<Client, String> {
        own_client(self.dialing.clone(), self.endpoints.clone(), Log::Command)
    }
}

/// A client that the proxy itself uses.
fn own_client(dialing: Dialing, endpoints: Vec<String>, log: Log) -> Result<Client, String> {
    let settings = client::Settings {
        endpoints: endpoints.clone(),
        command_timeout: Duration::from_secs(5),
        dialing,
        identity: Identity::default(),
        send_bytes_max: REQUEST_BYTES,
        receive_bytes_max: i32::MAX as usize,
        report: |line| tracing::debug!(line, "the proxy's own client"),
    };
    Client::new(&settings, endpoints, log)
}

/// Serves clients, and returns the number of the signal that has ended this.
async fn serve_until_signal(
    flags: &Flags,
    ports: Ports,
    members: Members,
    workers: Workers,
    max_connections: usize,
) -> Result<i32, Refusal> {
    let systemd = Systemd::from_env();
    let Ports { clients, metrics, certificate, metrics_certificate, tls } = ports;
    let registration = register(flags, &members)?;
    let leasing = lease_keys(flags, &members)?;
    let pages = pages(flags, &members, tls.as_ref())?;
    let services = services(flags, &members, registration.clone(), leasing.clone());
    let limits = Arc::new(Limits::default());
    let app = limits.apply_to(App::of_services(None, services, pages.clone(), Pings::Limited));
    follow_members(flags, &members.upstream);
    let (stop, stopping) = channel(false);
    let mut signals = Signals::listen()?;
    let certificates =
        Certificates::of_grpc_proxy(certificate, metrics_certificate, members.dialing.dialer.tls, &systemd)?;
    tokio::spawn(certificates.keep_current(stopping.clone(), systemd.clone()));
    let options = serve_options(flags, max_connections);
    tokio::spawn(serve(metrics, limits.apply_to(App::of_pages(pages)), options, workers.clone(), stopping.clone()));
    let serving = tokio::spawn(serve(clients, app, options, workers, stopping));
    info!(address = flags.text("listen-addr"), "started gRPC proxy");
    systemd.ready("serving clients");

    let signal = signals.next().await;
    info!(signal, "received signal; shutting down");
    systemd.stopping();
    signals.exit_on_second();
    let registered = registration.map(|registration| *registration.lease.lock());
    let leases = registered.into_iter().chain(leasing.map(|leasing| leasing.lease()));
    cluster::leave(&members.upstream, leases).await;
    stop.send_replace(true);
    // Calls that are under way may end.
    let _ = serving.await;
    Ok(signal)
}

fn serve_options(flags: &Flags, max_connections: usize) -> ServeOptions {
    let [interval, timeout, min_time] =
        ["grpc-keepalive-interval", "grpc-keepalive-timeout", "grpc-keepalive-min-time"]
            .map(|name| duration(flags, name));
    ServeOptions {
        max_concurrent_streams: u32::try_from(flags.int("max-concurrent-streams")).unwrap_or(u32::MAX),
        ..ServeOptions::with_pings(max_connections, interval, timeout, min_time)
    }
}

/// `--resolver-prefix`: keeps the proxy registered.
fn register(flags: &Flags, members: &Members) -> Result<Option<Arc<Registration>>, String> {
    let prefix = flags.text("resolver-prefix");
    if prefix.is_empty() {
        return Ok(None);
    }
    let (ttl_s, url) = (flags.int("resolver-ttl"), flags.text("advertise-client-url"));
    let (store, client, lease) = (members.store.clone(), members.client()?, Mutex::new(0));
    let registration = Arc::new(Registration { prefix, ttl_s, url, store, client, lease });
    tokio::spawn(registration.clone().keep());
    Ok(Some(registration))
}

/// `--experimental-leasing-prefix`: lets the proxy own keys.
fn lease_keys(flags: &Flags, members: &Members) -> Result<Option<Arc<Leasing>>, String> {
    let prefix = flags.text("experimental-leasing-prefix");
    if prefix.is_empty() {
        return Ok(None);
    }
    let leasing = Arc::new(Leasing::new(members.store.clone(), prefix));
    tokio::spawn(session::keep(leasing.clone(), members.client()?));
    Ok(Some(leasing))
}

/// `--endpoints-auto-sync-interval`: follows changes of the cluster.
fn follow_members(flags: &Flags, upstream: &Arc<Upstream>) {
    let interval = duration(flags, "endpoints-auto-sync-interval");
    if !interval.is_zero() {
        tokio::spawn(cluster::follow_members(upstream.clone(), interval));
    }
}

fn services(
    flags: &Flags,
    members: &Members,
    registration: Option<Arc<Registration>>,
    leasing: Option<Arc<Leasing>>,
) -> Router {
    let (store, upstream, namespace) = (&members.store, &members.upstream, &members.store.namespace);
    let payloads = Payloads { are_logged: flags.bool("experimental-enable-grpc-logging") };
    let services = Services {
        payloads,
        kv: Kv::new(store.clone(), leasing),
        watches: Watches::new(upstream.clone(), namespace.clone()).logging(payloads),
        keep_alives: Arc::new(KeepAlives::new(upstream.clone(), payloads)),
        cluster: Cluster::new(store.clone(), flags.text("advertise-client-url"), registration),
        forward: Forward { upstream: upstream.clone(), namespace: namespace.clone() },
        max_request: members.max_request,
    };
    Arc::new(services).router()
}

/// The pages for people and monitors. `tls` belongs to the port for clients.
fn pages(flags: &Flags, members: &Members, tls: Option<&Settings>) -> Result<Router, String> {
    let url = flags.text("advertise-client-url");
    let own_client = match url.is_empty() {
        true => None,
        false => Some(own_client(security::to_itself(tls, &url)?, vec![url], Log::Health)?),
    };
    let pages = Pages { store: members.store.clone(), to_members: members.dialing.clone(), own_client };
    Ok(Arc::new(pages).router(flags.bool("enable-pprof")))
}
