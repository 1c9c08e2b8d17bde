//! `/lockstep/recovery`, for `lockstepctl cluster recover`. It is served without a quorum, too.
//!
//! GET says how far this member's log is. POST with `?cluster=ID&bump=N` restarts the member as a cluster of its own,
//! and with `?cluster=ID&leave` ends it. Both are refused while the member has a leader.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use lockstep_core::member::bump::MOST_AMOUNT;
use lockstep_core::member::membership::Member;
use lockstep_core::mvcc::read::Read;
use lockstep_core::wal;
use lockstep_host::text::time;
use serde_json::json;
use tracing::warn;

use super::access::root_only;
use crate::node::{Clearance, Node};
use crate::pool::blocking::run_blocking;

pub(crate) fn router(node: Arc<Node>, log: wal::Reader) -> Router {
    let guarded = post(order).layer(axum::middleware::from_fn_with_state(node.clone(), root_only));
    Router::new().route("/lockstep/recovery", get(describe).merge(guarded)).with_state((node, log))
}

async fn describe(State((node, log)): State<(Arc<Node>, wal::Reader)>) -> Response {
    let (view, membership) = (node.newest(Clearance::MEMBER), node.membership());
    let last = run_blocking(move || {
        let index = log.last_index();
        log.term(index).ok().map(|term| (term, index))
    });
    // After a snapshot, the log is empty.
    let (last_term, last_index) = last.await.ok().flatten().unwrap_or((view.term(), view.applied_index()));
    let applied_ms = node.views.moments().after(0).last().map(|moment| moment.unix_ms);
    let member = |member: &Member| {
        let (id, name) = (format!("{:x}", member.id), member.shown());
        json!({ "id": id, "name": name, "is_learner": member.is_learner, "client_urls": member.client_urls })
    };
    Json(json!({
        "cluster_id": format!("{:x}", node.cluster_id),
        "member_id": format!("{:x}", node.member_id),
        "has_leader": node.status().leader != 0,
        "last_term": last_term,
        "last_index": last_index,
        "revision": view.rev(),
        "idle_ms": applied_ms.map_or(0, |applied_ms| time::unix_ms().saturating_sub(applied_ms)),
        "members": membership.members().map(member).collect::<Vec<_>>(),
    }))
    .into_response()
}

async fn order(State((node, _)): State<(Arc<Node>, wal::Reader)>, RawQuery(query): RawQuery) -> Response {
    let refuse = |status, text: &str| (status, Json(json!({ "error": text }))).into_response();
    let query = query.unwrap_or_default();
    let Some(order) = query.strip_prefix(&format!("cluster={:x}&", node.cluster_id)) else {
        return refuse(StatusCode::BAD_REQUEST, "the query must begin with the id of this member's cluster");
    };
    if node.status().leader != 0 {
        return refuse(StatusCode::CONFLICT, "this member has a leader, so its cluster needs no recovery");
    }
    match order
        .strip_prefix("bump=")
        .and_then(|amount| amount.parse::<u64>().ok())
        .filter(|amount| *amount <= MOST_AMOUNT)
    {
        Some(amount) => {
            warn!("bump-amount" = amount, "restarting as a cluster of its own, as `cluster recover` has asked");
            node.lifecycle.request_recovery(amount);
        }
        None if order == "leave" => {
            warn!("stopping, because `cluster recover` has made a new cluster without this member");
            node.leave();
        }
        None => return refuse(StatusCode::BAD_REQUEST, "the order must be bump=NUMBER or leave"),
    }
    Json(json!({})).into_response()
}
