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

pub fn router(node: Arc<Node>, transport: Transport) -> Router {
    Router::new().route("/metrics", any(page)).with_state((node, transport))
}

async fn page(State((node, transport)): State<(Arc<Node>, Transport)>) -> Response {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], node.telemetry.metrics.page(&node, &transport)).into_response()
}

impl Metrics {
    /// The page `/metrics` of a member, in Prometheus' text format.
    pub fn page(&self, node: &Node, transport: &Transport) -> Vec<u8> {
        let peers = page::peers(&format!("{:x}", node.member_id), &transport.reports());
        self.page_with([page::member(node), peers, page::detours(node)].concat())
    }
}
