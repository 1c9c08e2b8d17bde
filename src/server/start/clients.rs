//! The ports for clients: from the start of the member they answer health checks, and later everything.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::context::Context;
use crate::config::Config;
use crate::connection::app::{App, Pings};
use crate::connection::direct::Direct;
use crate::connection::early::Early;
use crate::connection::listen::{Announcement, Listener, ServeOptions, serve};
use crate::http;
use crate::http::access::Access;
use crate::node::Node;
use crate::pool::workers::Workers;

/// Time limit for requests that are in flight at shutdown. The caller of [`Clients::stop`] has a shorter one.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

pub(super) struct Clients {
    ports: Vec<Announcement>,
    serving: watch::Sender<bool>,
    stop: watch::Sender<bool>,
    done: JoinHandle<()>,
}

impl Clients {
    /// Accepts connections, and answers only what [`Early`] allows. `listeners` are those of `--listen-client-urls` and
    /// of `--listen-client-http-urls`. If there are any of the latter, the former serve only gRPC. `routes` are the
    /// gRPC services, and the other pages.
    pub(super) fn start(
        config: &Config,
        context: &Context,
        node: &Arc<Node>,
        ((services, direct), pages): ((Router, Option<Direct>), Router),
        listeners: [Vec<Listener>; 2],
        max_connections: usize,
        workers: Workers,
    ) -> Clients {
        let is_split = !listeners[1].is_empty();
        let unmatched = http::guarded(Router::new().fallback(http::fallback), access(config));
        let pages = pages.fallback_service(unmatched);
        let (apps, max_connections) = if is_split {
            let grpc = App::of_services(direct, services, Router::new().fallback(http::only_grpc), Pings::Limited);
            (vec![(grpc, "grpc"), (App::of_pages(pages), "http")], max_connections.div_ceil(2))
        } else {
            (vec![(App::of_services(direct, services, pages, Pings::LimitedWithoutTls), "grpc+http")], max_connections)
        };
        let options = ServeOptions { drain: DRAIN_LIMIT, ..ServeOptions::new(config, max_connections) };
        let ((serving, is_serving), (stop, stopping)) = (watch::channel(false), watch::channel(false));
        let mut ports = Vec::new();
        let serving_ports = listeners.into_iter().zip(apps).map(|(listeners, (app, traffic))| {
            let app = context.attach(app);
            let early = Early::new(app.clone(), node.watch_leader(), is_serving.clone());
            let listeners: Vec<Listener> = listeners.into_iter().map(|listener| listener.answering(&early)).collect();
            ports.extend(listeners.iter().map(|listener| listener.announcement(traffic)));
            serve(listeners, app, options, workers.clone(), stopping.clone())
        });
        let serving_ports: Vec<_> = serving_ports.collect();
        let done = tokio::spawn(async move { drop(futures_util::future::join_all(serving_ports).await) });
        Clients { ports, serving, stop, done }
    }

    /// Answers all requests from now on.
    pub(super) fn begin(&self) {
        self.ports.iter().for_each(Announcement::log);
        self.serving.send_replace(true);
    }

    /// Accepts no connections and requests any more. The future completes when the requests in flight have ended.
    pub(super) fn stop(self) -> impl Future<Output = ()> {
        self.stop.send_replace(true);
        async move { drop(self.done.await) }
    }
}

pub(super) fn access(config: &Config) -> Access {
    Access { origins: config.cors.clone(), hosts: config.host_whitelist.clone() }
}
