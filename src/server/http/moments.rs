//! `/lockstep/moments`: the link between times and revisions, as far as this process has seen them.
//!
//! `?time=UNIX_MS` answers `{"revision": N}`, the revision at that time. `?revisions=7,9` answers `{"times": […]}`, the
//! Unix milliseconds at which they were written. What this process does not know is `null`.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};

use crate::node::Node;

const MOST_REVISIONS: usize = 1_000;

pub(crate) fn router(node: Arc<Node>) -> Router {
    Router::new().route("/lockstep/moments", get(page)).with_state(node)
}

async fn page(State(node): State<Arc<Node>>, RawQuery(query): RawQuery) -> Response {
    let error = format!("ask with ?time=UNIX_MS, or with ?revisions= and up to {MOST_REVISIONS} numbers");
    match query.and_then(|query| answer(&node, &query)) {
        Some(answer) => Json(answer).into_response(),
        None => (StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response(),
    }
}

fn answer(node: &Node, query: &str) -> Option<Value> {
    match query.split_once('=')? {
        ("time", unix_ms) => {
            let moment = node.views.moments().at(unix_ms.parse().ok()?);
            Some(json!({ "revision": moment.map(|moment| moment.revision) }))
        }
        ("revisions", list) if list.split(',').count() <= MOST_REVISIONS => {
            let time = |revision: &str| Some(node.views.moments().time_of(revision.parse().ok()?));
            Some(json!({ "times": list.split(',').map(time).collect::<Option<Vec<_>>>()? }))
        }
        _ => None,
    }
}
