//! The status page: `/status` for people, and `/status.json` with the same data for programs such as `lockstepctl top`.
//!
//! ```text
//! report          what the member knows about its cluster; the JSON is this, field by field
//! problems        what an operator should look at first
//! page            the report in HTML
//! chart, html     its charts, and how text gets into it
//! latencies       fsyncs and applied requests in the last ten minutes
//! callers         who causes the load, and what takes the space
//! access          who may open the page
//! ```
//!
//! The page must help when the cluster does not work. So a report waits for nothing: it has what this member knows,
//! which may differ from what others know.

mod access;
mod callers;
mod chart;
mod html;
mod latencies;
mod page;
mod problems;
mod report;

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use parking_lot::Mutex;

use self::latencies::Latencies;
use self::report::report;
use crate::http::only;
use crate::jobs::archive::Archiving;
use crate::jobs::backups::Backups;
use crate::node::Node;
use crate::node::upkeep::Settings;
use crate::peer::Transport;

pub(crate) struct Status {
    node: Arc<Node>,
    transport: Transport,
    settings: Arc<Settings>,
    backups: Option<Arc<Backups>>,
    archive: Option<Arc<Archiving>>,
    latencies: Latencies,
    largest: Arc<callers::Largest>,
    laggards: callers::Laggards,
    /// The leader's id, or 0, and since when.
    leader: Mutex<(u64, Instant)>,
}

impl Status {
    pub(crate) fn new(
        node: Arc<Node>,
        transport: Transport,
        settings: Arc<Settings>,
        backups: Option<Arc<Backups>>,
        archive: Option<Arc<Archiving>>,
    ) -> Status {
        let now = Instant::now();
        node.telemetry.stages.election.begin(now);
        let latencies = Latencies::new(&node.telemetry.metrics);
        Status {
            node,
            transport,
            settings,
            backups,
            archive,
            latencies,
            largest: Arc::default(),
            laggards: callers::Laggards::default(),
            leader: Mutex::new((0, now)),
        }
    }

    /// Follows the leader, the latencies and slow watchers, until the member stops.
    pub(crate) async fn run(self: Arc<Status>) {
        let (mut leader, mut stopping) = (self.node.watch_leader(), self.node.watch_stopping());
        let first = tokio::time::Instant::now() + latencies::INTERVAL;
        let mut intervals = tokio::time::interval_at(first, latencies::INTERVAL);
        intervals.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let now = *leader.borrow_and_update();
            self.follow(now);
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = leader.changed() => {}
                _ = intervals.tick() => {
                    self.latencies.tick(&self.node.telemetry.metrics);
                    self.laggards.look(&self.node);
                }
            }
        }
    }

    fn follow(&self, leader: u64) {
        let (mut known, now) = (self.leader.lock(), Instant::now());
        if known.0 == leader {
            return;
        }
        match (known.0, leader) {
            (0, _) => self.node.telemetry.stages.election.end(now - known.1),
            (_, 0) => self.node.telemetry.stages.election.begin(now),
            _ => {}
        }
        *known = (leader, now);
    }
}

/// Serves both pages to everybody while there are no users, and otherwise to those with the role `root`.
pub(crate) fn router(status: Arc<Status>) -> Router {
    let pages = Router::new().route("/status", any(page)).route("/status.json", any(json)).with_state(status.clone());
    pages.layer(axum::middleware::from_fn_with_state(status, access::root_only))
}

async fn page(State(status): State<Arc<Status>>, request: Request) -> Response {
    if let Err(refused) = only(Method::GET, request.method()) {
        return *refused;
    }
    let mut response = answer("text/html; charset=utf-8", page::html(&report(&status).await));
    let policy = HeaderValue::from_str(&page::POLICY).expect("a header value");
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
    response.headers_mut().insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

async fn json(State(status): State<Arc<Status>>, request: Request) -> Response {
    if let Err(refused) = only(Method::GET, request.method()) {
        return *refused;
    }
    let report = serde_json::to_string(&report(&status).await).expect("texts and numbers");
    answer("application/json", report + "\n")
}

fn answer(kind: &'static str, body: String) -> Response {
    let mut response = body.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
