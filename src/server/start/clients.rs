//! The ports for clients: from the start of the member they answer health checks, and later everything.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::future::join_all;
use lockstep_core::member::repair::departure::{Intent, Report};
use lockstep_host::net::initial_cluster;
use lockstep_host::net::url::strings;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::context::Context;
use super::repair::Repairs;
use super::waiting::Pages;
use crate::config::Config;
use crate::connection::app::{App, Pings};
use crate::connection::direct::Direct;
use crate::connection::diversion::Reason;
use crate::connection::early::Early;
use crate::connection::listen::{Announcement, Listener, ServeOptions, serve};
use crate::http;
use crate::node::Node;
use crate::peer::repair::ask_for_report;
use crate::pool::workers::Workers;

/// Time limit for requests that are in flight at shutdown. The caller of [`Clients::stop`] has a shorter one.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);
/// How long a shutdown waits for distant or busy clients to learn of it. A frozen one never does.
const NOTICE_LIMIT: Duration = Duration::from_secs(1);
/// Clients wait this long for a quick repair.
const REPAIR_PATIENCE: Duration = Duration::from_secs(2);

/// The gRPC services, and the other pages.
type Routes = ((Router, Option<Direct>), Router);

pub(super) struct Clients {
    ports: Vec<Announcement>,
    /// One for each of [`apps`].
    early: Vec<Early>,
    serving: watch::Sender<bool>,
    stop: watch::Sender<bool>,
    askers: Arc<()>,
    done: JoinHandle<()>,
}

impl Clients {
    /// Accepts connections, and answers only what [`Early`] allows. `listeners` are those of `--listen-client-urls` and
    /// of `--listen-client-http-urls`. If there are any of the latter, the former serve only gRPC.
    pub(super) fn open(
        config: &Config,
        context: &Context,
        waiting: &Pages,
        listeners: [Vec<Listener>; 2],
        max_connections: usize,
        workers: Workers,
        diverted: &watch::Sender<Reason>,
    ) -> Clients {
        let apps = apps(config, ((Router::new(), None), http::guarded(waiting.for_clients(), config.access())));
        let max_connections = max_connections.div_ceil(apps.len());
        let options = ServeOptions { drain: DRAIN_LIMIT, ..ServeOptions::new(config, max_connections) };
        let ((serving, is_serving), (stop, stopping)) = (watch::channel(false), watch::channel(false));
        let (mut ports, mut all_early) = (Vec::new(), Vec::new());
        let askers = Arc::new(());
        let serving_ports = listeners.into_iter().zip(apps).map(|(listeners, (app, traffic))| {
            let app = context.attach(app);
            let early = Early::before_boot(app.clone(), waiting.watch(), is_serving.clone());
            let prepare =
                |listener: Listener| listener.answering(&early).diverting(diverted.subscribe()).counting(&askers);
            let listeners: Vec<Listener> = listeners.into_iter().map(prepare).collect();
            ports.extend(listeners.iter().map(|listener| listener.announcement(traffic)));
            all_early.push(early);
            serve(listeners, app, options, workers.clone(), stopping.clone())
        });
        let serving_ports: Vec<_> = serving_ports.collect();
        let done = tokio::spawn(async move { drop(join_all(serving_ports).await) });
        Clients { ports, early: all_early, serving, stop, askers, done }
    }

    /// Passes the ports and their connections to the booted member.
    pub(super) fn boot(&self, config: &Config, context: &Context, node: &Node, routes: Routes) {
        for (early, (app, _)) in self.early.iter().zip(apps(config, routes)) {
            early.boot(context.attach(app), node.watch_leader());
        }
    }

    pub(super) fn watch_serving(&self) -> watch::Receiver<bool> {
        self.serving.subscribe()
    }

    /// Answers all requests from now on.
    pub(super) fn begin(&self) {
        if !*self.serving.borrow() {
            self.ports.iter().for_each(Announcement::log);
        }
        self.serving.send_replace(true);
    }

    /// A function that tells the clients to leave. Requests that are under way go on.
    pub(super) fn dismissal(&self) -> impl FnOnce() + use<> {
        let stop = self.stop.clone();
        move || _ = stop.send_replace(true)
    }

    /// Tells the clients to leave, and waits for the requests that they have sent before they knew that.
    pub(super) async fn give_notice(&self) {
        self.stop.send_replace(true);
        let began = tokio::time::Instant::now();
        while Arc::strong_count(&self.askers) > 1 && began.elapsed() < NOTICE_LIMIT {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Accepts no connections and requests any more. The future completes when the requests in flight have ended.
    pub(super) fn stop(self) -> impl Future<Output = ()> {
        self.stop.send_replace(true);
        async move { drop(self.done.await) }
    }
}

/// Diverts the clients of a member that waits for its data, while another member serves. The booted member takes over.
pub(super) async fn divert_before_boot(repairs: &Repairs<'_>, diverted: &watch::Sender<Reason>) -> Infallible {
    let mut others = initial_cluster::parse(&repairs.config.initial_cluster).unwrap_or_default();
    others.remove(&repairs.config.name);
    let mut had_others = false;
    loop {
        tokio::time::sleep(REPAIR_PATIENCE).await;
        if repairs.waiting.lock().is_none() {
            continue;
        }
        let mut urls = BTreeSet::from_iter(others.values().flat_map(|urls| strings(urls)));
        urls.extend(repairs.files.peers().into_iter().flat_map(|peers| peers.peer_urls));
        let of_etcd = Report { linked: Vec::new(), serves: true, intent: Intent::Stays };
        let asking = urls.iter().map(|url| ask_for_report(repairs.dialer, std::slice::from_ref(url), of_etcd.clone()));
        let has_others = join_all(asking).await.iter().flatten().any(|report| report.serves);
        // A repair often ends soon after the others have got their quorum.
        diverted.send_replace((has_others && had_others).then_some("it waits for its data"));
        had_others = has_others;
    }
}

/// The app of each kind of port, and its traffic.
fn apps(config: &Config, ((services, direct), pages): Routes) -> Vec<(App, &'static str)> {
    let pages = pages.fallback_service(http::guarded(Router::new().fallback(http::fallback), config.access()));
    if config.listen_client_http_urls.is_empty() {
        return vec![(App::of_services(direct, services, pages, Pings::LimitedWithoutTls), "grpc+http")];
    }
    let grpc = App::of_services(direct, services, Router::new().fallback(http::only_grpc), Pings::Limited);
    vec![(grpc, "grpc"), (App::of_pages(pages), "http")]
}
