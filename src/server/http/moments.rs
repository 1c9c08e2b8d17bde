//! `/lockstep/moments`: the link between times and revisions, as far as this process has seen them.
//!
//! `?time=UNIX_MS` answers `{"revision": N}`, the revision at that time. `?revisions=7,9` answers `{"times": […]}`, the
//! Unix milliseconds at which they were written. What this process does not know is `null`.
//!
//! Further fields let a client judge the answer. `steady` is the same answer, had the wall clock always been set as it
//! is `now`; it differs only if the clock has `jumped`. `current` says whether this member was following a leader then,
//! and `backlog` whether entries were waiting in its log.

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
    let (all, mut doubts) = (node.views.moments(), node.views.doubts());
    let now = doubts.unix_ms(|| node.views.read_clocks());
    match query.split_once('=')? {
        ("time", unix_ms) => {
            let unix_ms = i64::try_from(unix_ms.parse::<u64>().ok()?).unwrap_or(i64::MAX);
            let at = doubts.at_time(&all, unix_ms);
            Some(json!({
                "revision": at.revision,
                "steady": at.steady,
                "current": at.was_current,
                "backlog": at.had_backlog,
                "blur_ms": all.blur_ms(unix_ms as u64),
                "now": now,
                "jumped": doubts.has_jumped(),
                "member": format!("{:x}", node.member_id),
                "cluster": format!("{:x}", node.cluster_id),
            }))
        }
        ("revisions", list) if list.split(',').count() <= MOST_REVISIONS => {
            let (mut times, mut steady, mut current) = (Vec::new(), Vec::new(), Vec::new());
            for revision in list.split(',') {
                let moment = doubts.moment_of(&all, revision.parse().ok()?);
                let steady_unix_ms = moment.and_then(|moment| doubts.steady_unix_ms(moment));
                times.push(moment.map(|moment| moment.unix_ms));
                steady.push(steady_unix_ms);
                current.push(steady_unix_ms.is_some_and(|unix_ms| doubts.was_current(unix_ms)));
            }
            Some(json!({ "times": times, "steady": steady, "current": current }))
        }
        _ => None,
    }
}
