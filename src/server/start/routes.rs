//! Which services and pages the ports for clients and for metrics have.

use std::sync::Arc;

use axum::Router;
use tracing::warn;

use super::running::Running;
use crate::api::{self, Services};
use crate::config::Config;
use crate::config::flags::without_secrets;
use crate::connection::direct::Direct;
use crate::connection::kind::unknown_service;
use crate::status::{self, Status};
use crate::telemetry::{log, log_limits};
use crate::v2::v2v3::V3Keys;
use crate::{http, v2};

/// The gRPC services, and the other pages for clients.
pub(super) fn client_routes(config: &Config, member: &Running) -> ((Router, Option<Direct>), Router) {
    let node = &member.node;
    log_limits::enable_if(config.client_tls.client_cert_auth);
    let Services { router: services, direct, kv } =
        api::services(node.clone(), member.reconfigure.clone(), config.max_txn_ops as usize);
    let mut guarded = http::log_level::router().merge(http::backups::router(member.backups.clone()));
    guarded = guarded.merge(http::moments::router(node.clone()));
    if config.enable_pprof || config.log.level == log::LogLevel::Debug {
        guarded = guarded.merge(http::debug::pprof());
    }
    let guarded = guarded.layer(axum::middleware::from_fn_with_state(node.clone(), http::access::root_only));
    let vars = http::debug::vars_with(node.clone(), without_secrets(&Vec::from_iter(std::env::args())));
    let mut pages = metrics_routes(config, member).merge(vars).merge(guarded);
    let recovery = http::recovery::Recovery {
        node: node.clone(),
        log: member.log.clone(),
        transport: member.transport.clone(),
        archive_settings: config.archive_settings.iter().cloned().collect(),
        settings: member.settings.clone(),
        searched: Default::default(),
    };
    pages = pages.merge(recovery.router());
    if config.enable_status_page {
        let (settings, backups, archive) = (member.settings.clone(), member.backups.clone(), member.archive.clone());
        let status = Arc::new(Status::new(node.clone(), member.transport.clone(), settings, backups, archive));
        tokio::spawn(status.clone().run());
        pages = pages.merge(status::router(status));
    }
    if config.enable_grpc_gateway {
        // If the gateway calls a service that does not exist, it gets gRPC's error for that.
        let called = services.clone().fallback(unknown_service);
        pages = pages.merge(http::gateway::router_with(
            called,
            api::max_message_bytes(node),
            node.telemetry.metrics.clone(),
        ));
    }
    if config.enable_v2 {
        let stats = Arc::new(v2::stats::Stats::new(config.name.clone(), member.transport.clone()));
        tokio::spawn(stats.clone().run(node.clone()));
        let prefix = config.v2v3_prefix.as_deref();
        let v3_keys = prefix.map(|prefix| V3Keys::new(node.clone(), kv, prefix));
        pages = pages.merge(v2::router(node.clone(), member.reconfigure.clone(), stats, v3_keys));
    } else if config.v2v3_prefix.is_some() {
        warn!("--experimental-enable-v2v3 has no effect without --enable-v2");
    }
    pages = http::guarded(pages, config.access());
    // A certificate names a user only with `--client-cert-auth`.
    if config.enable_grpc_gateway && config.client_tls.client_cert_auth {
        pages = pages.layer(axum::middleware::from_fn_with_state(node.clone(), http::access::refuse_named));
    }
    ((services, direct), pages)
}

/// Routes that the client port and `--listen-metrics-urls` share.
pub(super) fn metrics_routes(config: &Config, member: &Running) -> Router {
    let Running { node, transport, .. } = member;
    let metrics = &node.telemetry.metrics;
    metrics.features(&config.feature_gates);
    if config.extensive_metrics {
        metrics.enable_extensive();
    }
    http::router_with(node.clone(), node.request_timeout, metrics.clone())
        .merge(http::metrics::router(node.clone(), transport.clone()))
}
