//! `/metrics`, for the client port and for `--listen-metrics-urls`.

mod page;

use std::io::Read;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use flate2::Compression;
use flate2::bufread::GzEncoder;

use crate::node::Node;
use crate::peer::Transport;
use crate::telemetry::metrics::Metrics;

const KIND: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) fn router(node: Arc<Node>, transport: Transport) -> Router {
    Router::new().route("/metrics", any(page)).with_state((node, transport))
}

/// The page of a member that waits before its boot.
pub(crate) fn before_boot(metrics: &Metrics) -> Response {
    ([(header::CONTENT_TYPE, KIND)], metrics.page_with(page::presence(true, false))).into_response()
}

async fn page(State((node, transport)): State<(Arc<Node>, Transport)>, asked: HeaderMap) -> Response {
    let page = node.telemetry.metrics.page(&node, &transport);
    let accepted = asked.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_gzip = |item: &str| match item.trim().split_once(";q=") {
        Some((name, weight)) => name == "gzip" && weight.parse() != Ok(0.0),
        None => item.trim() == "gzip",
    };
    let mut packed = Vec::new();
    if accepted.split(',').any(is_gzip)
        && GzEncoder::new(&page[..], Compression::fast()).read_to_end(&mut packed).is_ok()
    {
        return ([(header::CONTENT_TYPE, KIND), (header::CONTENT_ENCODING, "gzip")], packed).into_response();
    }
    ([(header::CONTENT_TYPE, KIND)], page).into_response()
}

impl Metrics {
    /// The page `/metrics` of a member, in Prometheus' text format.
    pub(crate) fn page(&self, node: &Node, transport: &Transport) -> Vec<u8> {
        let peers = page::peers(&format!("{:x}", node.member_id), &transport.reports());
        let roles = page::roles(node, transport);
        self.page_with(
            [page::member(node), page::troubles(node, transport), peers, page::detours(node), roles].concat(),
        )
    }
}
