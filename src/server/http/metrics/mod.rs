//! `/metrics`, for the client port and for `--listen-metrics-urls`.

mod page;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::any;

use crate::node::Node;
use crate::peer::Transport;
use crate::telemetry::metrics::Metrics;

const KIND: &str = "text/plain; version=0.0.4; charset=utf-8";

pub fn router(node: Arc<Node>, transport: Transport) -> Router {
    Router::new().route("/metrics", any(page)).with_state((node, transport))
}

/// The page of a member that waits before its boot.
pub(crate) fn before_boot(metrics: &Metrics) -> Response {
    ([(header::CONTENT_TYPE, KIND)], metrics.page_with(page::presence(true, false))).into_response()
}

async fn page(State((node, transport)): State<(Arc<Node>, Transport)>) -> Response {
    ([(header::CONTENT_TYPE, KIND)], node.telemetry.metrics.page(&node, &transport)).into_response()
}

impl Metrics {
    /// The page `/metrics` of a member, in Prometheus' text format.
    pub fn page(&self, node: &Node, transport: &Transport) -> Vec<u8> {
        let peers = page::peers(&format!("{:x}", node.member_id), &transport.reports());
        let roles = page::roles(node, transport);
        self.page_with(
            [page::member(node), page::troubles(node, transport), peers, page::detours(node), roles].concat(),
        )
    }
}
