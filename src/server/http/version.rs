//! `/version` reports etcd's versions, not Lockstep's, because clients decide by these versions which features they
//! use.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use lockstep_core::ETCD_VERSION;
use serde::Serialize;

use super::{Health, only};

#[derive(Serialize)]
struct Versions {
    etcdserver: &'static str,
    etcdcluster: String,
    storage: String,
}

pub(super) fn router(member: Arc<dyn Health>) -> Router {
    Router::new().route("/version", any(version)).with_state(member)
}

async fn version(State(member): State<Arc<dyn Health>>, method: Method) -> Response {
    if let Err(refused) = only(Method::GET, &method) {
        return *refused;
    }
    page(member.cluster_version(), member.storage_version())
}

pub(crate) async fn before_boot() -> Response {
    page(None, None)
}

fn page(cluster: Option<String>, storage: Option<String>) -> Response {
    let versions = Versions {
        etcdserver: ETCD_VERSION,
        etcdcluster: cluster.unwrap_or_else(|| "not_decided".to_string()),
        storage: storage.unwrap_or_else(|| "unknown".to_string()),
    };
    let body = serde_json::to_string(&versions).unwrap_or_default();
    (StatusCode::OK, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}
