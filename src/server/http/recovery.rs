//! `/lockstep/recovery`, for `lockstepctl cluster recover` and `member replace`. It is served without a quorum, too.
//!
//! GET says how far this member's log is. POST with `?cluster=ID&member=ID&bump=N` restarts the member as a cluster of
//! its own, and with `?cluster=ID&member=ID&leave` ends it; `member` is optional. Both are refused while the member has
//! a leader. `N` has no effect: the new cluster skips revisions by itself.
//! GET with `?verify` first has the log verified, and waits briefly for the result.
//!
//! With users, a client that has not logged in learns only the two IDs, and that there is a leader. Without a leader
//! nobody can log in, so every client gets what a recovery by hand needs, and all of them share one verification.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use lockstep_core::member::life_cycle::recovery::Page;
use lockstep_core::member::repair::with_doctor;
use lockstep_core::member::{boot, skip};
use lockstep_core::mvcc::read::Read;
use lockstep_core::wal;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::AlarmType;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::warn;

use super::access::root_only;
use super::facts::facts;
use super::query_values;
use crate::auth::caller::ClientAt;
use crate::node::upkeep::Settings;
use crate::node::{Clearance, Node};
use crate::peer::Transport;
use crate::pool::blocking::run_blocking;

pub(crate) const PATH: &str = "/lockstep/recovery";
/// For a step that needs a quorum. `lockstepctl` waits 3 s for the page.
const QUORUM_LIMIT: Duration = Duration::from_secs(1);
const LOOK_LIMIT: Duration = Duration::from_millis(500);
const VERIFY_LIMIT: Duration = Duration::from_millis(1_500);
const SEARCH_BYTES: u64 = 1 << 20;

pub(crate) struct Recovery {
    pub node: Arc<Node>,
    pub log: wal::Reader,
    pub transport: Transport,
    pub settings: Arc<Settings>,
    /// The variables that give another member this member's archive.
    pub archive_settings: BTreeMap<String, String>,
    /// The end of the log that was last searched for this member's removal, and the result.
    pub searched: Mutex<((u64, u64), bool)>,
}

impl Recovery {
    pub(crate) fn router(self) -> Router {
        let guarded = post(order).layer(axum::middleware::from_fn_with_state(self.node.clone(), root_only));
        Router::new().route(PATH, get(describe).merge(guarded)).with_state(Arc::new(self))
    }

    /// Whether an entry that is not applied yet removes this member. Anybody may ask, so each log is searched once.
    async fn is_leaving(&self) -> bool {
        let mut searched = self.searched.lock().await;
        let (log, status) = (self.log.clone(), self.node.status());
        let known = *searched;
        let search = run_blocking(move || {
            let (mut next, last) = (status.applied + 1, log.last_index());
            let end = (log.term(last).unwrap_or_default(), last);
            while end != known.0 && next <= last {
                // A log that cannot be read cannot become a cluster either. The next question tries it again.
                let Ok(entries) = log.read(next, last + 1, SEARCH_BYTES) else { return (Default::default(), true) };
                if boot::removes(&entries, status.id) {
                    return (end, true);
                }
                next += entries.len() as u64;
            }
            (end, end == known.0 && known.1)
        });
        *searched = search.await.unwrap_or(known);
        searched.1
    }

    /// Without `--early-election`, a learner never forgets a silent leader, and needs other evidence.
    async fn has_leader(&self) -> bool {
        let (leader, membership) = (self.node.shown_status().leader, self.node.membership());
        if leader == 0 || !self.node.is_learner() {
            return leader != 0;
        }
        let is_connected = |id| self.transport.active_since(id).is_some();
        let connected = membership.voters().filter(|voter| is_connected(voter.id)).count();
        2 * connected > membership.voters().count()
            || (is_connected(leader) && matches!(timeout(QUORUM_LIMIT, self.node.confirm()).await, Ok(Ok(_))))
    }
}

async fn describe(State(recovery): State<Arc<Recovery>>, request: Parts) -> Response {
    let (node, log) = (&recovery.node, recovery.log.clone());
    let identifying = node.identify(&ClientAt(&request.headers, request.extensions.get(), PATH));
    let caller = timeout(QUORUM_LIMIT, identifying).await.ok().and_then(Result::ok);
    let public = Page { has_leader: recovery.has_leader().await, ..Page::of(node.cluster_id, node.member_id) };
    if public.has_leader && caller.as_ref().is_none_or(|caller| node.require_user(caller).is_err()) {
        return Json(public).into_response();
    }
    let is_root = caller.is_some_and(|caller| node.require_root(&caller).is_ok());
    let shows_facts = is_root || !public.has_leader;
    if shows_facts {
        node.upkeep.looks.ask(LOOK_LIMIT).await;
    }
    let verifies = shows_facts && !query_values(request.uri.query(), "verify").is_empty();
    if verifies && is_root {
        tokio::join!(node.upkeep.log_passes.ask(VERIFY_LIMIT), node.upkeep.store_passes.ask(VERIFY_LIMIT));
    }
    let verifies_no_more = verifies && !is_root && node.upkeep.verify_once(node.status().applied, VERIFY_LIMIT).await;
    let last = run_blocking(move || {
        let index = log.last_index();
        (log.term(index).ok(), index)
    });
    let last = last.await;
    let (view, membership) = (node.newest(Clearance::MEMBER), node.membership());
    let facts = facts(node, &recovery.transport, &recovery.settings);
    let (last_term, last_index) = match last {
        Ok((Some(term), index)) => (term, index),
        // After a snapshot, the log is empty.
        Ok((None, index)) if index <= view.applied_index() => (view.term(), view.applied_index()),
        Ok((None, index)) if facts.log_damage.is_some() => (view.term(), index),
        _ => {
            return refuse(
                StatusCode::INTERNAL_SERVER_ERROR,
                &with_doctor("this member cannot read the end of its log"),
            );
        }
    };
    let is_leaving = !public.has_leader && recovery.is_leaving().await;
    let applied_ms = node.views.moments().after(0).last().map(|moment| moment.unix_ms);
    let alarms = node.raised_alarms();
    let has_alarm = alarms.iter().any(|one| one.member_id == node.member_id && one.alarm() == AlarmType::Corrupt);
    Json(Page {
        last_term,
        last_index,
        revision: view.rev(),
        idle_ms: applied_ms.map_or(0, |applied_ms| time::unix_ms().saturating_sub(applied_ms)),
        is_corrupt: has_alarm || view.known_damage() > 0 || node.upkeep.prevents_restart(),
        is_leaving,
        plans_skip: skip::is_planned(&view),
        verifies_no_more,
        facts: if shows_facts { facts } else { Default::default() },
        archive: (is_root && !node.cannot_tell_root()).then(|| recovery.archive_settings.clone()),
        ..public.with_members(&membership)
    })
    .into_response()
}

async fn order(State(recovery): State<Arc<Recovery>>, RawQuery(query): RawQuery) -> Response {
    let (node, query) = (&recovery.node, query.unwrap_or_default());
    let Some(order) = query.strip_prefix(&format!("cluster={:x}&", node.cluster_id)) else {
        return refuse(StatusCode::BAD_REQUEST, "the query must begin with the id of this member's cluster");
    };
    let order = order.strip_prefix(&format!("member={:x}&", node.member_id)).unwrap_or(order);
    if order.starts_with("member=") {
        return refuse(StatusCode::BAD_REQUEST, "the order is for another member: do not send it through a balancer");
    }
    if recovery.has_leader().await {
        return refuse(StatusCode::CONFLICT, "this member has a leader, so its cluster needs no recovery");
    }
    match order.strip_prefix("bump=").and_then(|amount| amount.parse::<u64>().ok()) {
        Some(_) if recovery.is_leaving().await => {
            return refuse(StatusCode::CONFLICT, &with_doctor("its log ends its own membership"));
        }
        Some(_) if node.upkeep.prevents_restart() => {
            return refuse(StatusCode::CONFLICT, &with_doctor("its files are lost or damaged, so it cannot restart"));
        }
        Some(_) => {
            warn!("restarting as a cluster of its own, as `cluster recover` has asked");
            node.lifecycle.request_recovery();
        }
        None if order == "leave" => {
            warn!("stopping, because `cluster recover` has made a new cluster without this member");
            node.lifecycle.set_left_out();
            node.leave();
        }
        None => return refuse(StatusCode::BAD_REQUEST, "the order must be bump=NUMBER or leave"),
    }
    Json(json!({})).into_response()
}

pub(crate) fn refuse(status: StatusCode, text: &str) -> Response {
    (status, Json(json!({ "error": text }))).into_response()
}
