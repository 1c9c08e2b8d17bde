//! `/health`, `/livez` and `/readyz`, for load balancers, kubelets and operators.
//!
//! `/livez` and `/readyz` each have a list of checks. The list determines the sub-paths of the page, the names that
//! `?exclude=` accepts, and the lines that `?verbose` prints.
//!
//! The checks `keeps_up` and `store_intact` are not etcd's. They have a line only if they fail or are asked for by
//! their sub-paths, so the pages of a healthy member equal etcd's. They are no part of `/livez`, or of the serializable
//! `/health` that older liveness probes use: a restart cures neither, and a damaged member may not start again.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use lockstep_core::member::raft::Lag;
use lockstep_core::member::repair::with_doctor;
use serde::Serialize;

use super::{AlarmType, Answer, Health, only, plain, query_values};
use crate::telemetry::log;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::process::METRICS;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    KeepsUp,
    StoreIntact,
}

use Check::{DataCorruption, KeepsUp, LinearizableRead, NonLearner, SerializableRead, StoreIntact};

const LIVEZ: &[Check] = &[SerializableRead];
const READYZ: &[Check] = &[DataCorruption, SerializableRead, LinearizableRead, NonLearner, KeepsUp, StoreIntact];
/// While a linearizable read waits, the member's lag is checked at this interval.
const LAG_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Probed {
    metrics: Arc<Metrics>,
    member: Arc<dyn Health>,
    request_limit: Duration,
}

/// The body of `/health`.
#[derive(Serialize)]
struct HealthPage {
    health: &'static str,
    reason: String,
}

pub(super) fn router(member: Arc<dyn Health>, request_limit: Duration, metrics: Arc<Metrics>) -> Router {
    let mut router = Router::new().route("/health", any(health));
    for (path, checks) in [("/livez", LIVEZ), ("/readyz", READYZ)] {
        let page = move |State(probed), method: Method, RawQuery(query)| {
            checks_page(path.to_string(), checks, probed, method, query, true)
        };
        router = router.route(path, any(page));
        for (at, check) in checks.iter().enumerate() {
            let path = format!("{path}/{}", check.name());
            let name = path.clone();
            let page = move |State(probed), method: Method, RawQuery(query)| {
                checks_page(name.clone(), &checks[at..=at], probed, method, query, false)
            };
            router = router.route(&path, any(page));
        }
    }
    router.with_state(Probed { metrics, member, request_limit })
}

async fn health(State(probed): State<Probed>, method: Method, RawQuery(query): RawQuery) -> Response {
    if let Err(refused) = only(Method::GET, &method) {
        return *refused;
    }
    let excluded = query_values(query.as_deref(), "exclude");
    let serializable = query_values(query.as_deref(), "serializable").first().is_some_and(|v| v == "true");
    let outcome = probed.health(&excluded, serializable).await;
    counted_page(&probed.metrics, outcome)
}

/// All pages of a member that cannot boot yet. `state` tells whether the process makes progress, and what it does. The
/// probes for liveness succeed while it does.
pub(crate) fn before_boot(state: impl Fn() -> (bool, String) + Clone + Send + Sync + 'static) -> Router {
    Router::new().fallback(move |uri: Uri| {
        let (is_alive, doing) = state();
        let serializable = query_values(uri.query(), "serializable").first().is_some_and(|v| v == "true");
        std::future::ready(match uri.path() {
            "/health" => health_page(if is_alive && serializable { Ok(()) } else { Err(doing) }),
            "/livez" | "/livez/serializable_read" if is_alive => plain(StatusCode::OK, format!("{doing}\n")),
            _ => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{doing}\n")),
        })
    })
}

/// The page `/health` of a proxy. If the check has failed, the outcome is the reason.
pub fn health_page(outcome: Result<(), String>) -> Response {
    counted_page(&METRICS, outcome)
}

fn counted_page(metrics: &Metrics, outcome: Result<(), String>) -> Response {
    let counter = if outcome.is_ok() { &metrics.health_success } else { &metrics.health_failures };
    counter.inc();
    let page = match &outcome {
        Ok(()) => HealthPage { health: "true", reason: String::new() },
        Err(reason) => HealthPage { health: "false", reason: reason.clone() },
    };
    let body = serde_json::to_string(&page).unwrap_or_default();
    match outcome {
        // etcd sets no content type here, so Go derives this one from the text.
        Ok(()) => (StatusCode::OK, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response(),
        Err(_) => {
            tracing::warn!(output = body.as_str(), "status-code" = 503, "/health error");
            plain(StatusCode::SERVICE_UNAVAILABLE, format!("{body}\n"))
        }
    }
}

async fn checks_page(
    path: String,
    checks: &'static [Check],
    probed: Probed,
    method: Method,
    query: Option<String>,
    excludable: bool,
) -> Response {
    if let Err(refused) = only(Method::GET, &method) {
        return *refused;
    }
    let mut excluded = if excludable { query_values(query.as_deref(), "exclude") } else { Vec::new() };
    excluded.retain(|name| !name.is_empty());
    let mut report = String::new();
    let mut failed = false;
    let wanted: Vec<Check> = checks.iter().copied().filter(|check| !check.is_in(&excluded)).collect();
    for (check, outcome) in probed.run_all(&wanted).await {
        let page = path.trim_start_matches('/').split('/').next().unwrap_or_default();
        // These metrics equal etcd's. The other checks have metrics of their own.
        if check.is_etcds() {
            probed.metrics.health_checked(page, check.name(), outcome.is_ok());
        }
        match outcome {
            Ok(()) if !check.is_etcds() && checks.len() > 1 => {}
            Ok(()) => report.push_str(&format!("[+]{} ok\n", check.name())),
            Err(e) => {
                failed = true;
                report.push_str(&format!("[-]{} failed: {e}\n", check.name()));
            }
        }
    }
    excluded.retain(|name| !checks.iter().any(|c| c.name() == name));
    if !excluded.is_empty() {
        let missing = log::json(&excluded);
        tracing::warn!("missing-health-checks" = ?missing, "some health checks cannot be excluded");
    }
    if failed {
        tracing::error!(path, reason = report.as_str(), "status-code" = 503, "Health check error");
        return plain(StatusCode::SERVICE_UNAVAILABLE, format!("{report}\n"));
    }
    let verbose = query.is_some_and(|q| url::form_urlencoded::parse(q.as_bytes()).any(|(key, _)| key == "verbose"));
    plain(StatusCode::OK, if verbose { format!("{report}ok\n") } else { "ok\n".to_string() })
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            DataCorruption => "data_corruption",
            SerializableRead => "serializable_read",
            LinearizableRead => "linearizable_read",
            NonLearner => "non_learner",
            KeepsUp => "keeps_up",
            StoreIntact => "store_intact",
        }
    }

    fn is_etcds(self) -> bool {
        !matches!(self, KeepsUp | StoreIntact)
    }

    fn is_in(self, names: &[String]) -> bool {
        names.iter().any(|name| name == self.name())
    }
}

impl Probed {
    /// Makes the checks of `/health`, in this order: alarms, a full disk, damage, lag, a leader, a read.
    async fn health(&self, excluded: &[String], serializable: bool) -> Result<(), String> {
        for (_, alarm) in self.member.alarms() {
            if excluded.iter().any(|name| name == alarm.as_str_name()) {
                continue;
            }
            return Err(match alarm {
                AlarmType::Nospace => "ALARM NOSPACE".to_string(),
                AlarmType::Corrupt => "ALARM CORRUPT".to_string(),
                AlarmType::None => "ALARM UNKNOWN".to_string(),
            });
        }
        // etcd does not check for a full disk, because it exits when its disk is full.
        if let Some(place) = self.member.full_disk() {
            return Err(format!("NO SPACE LEFT ON DISK: {place}"));
        }
        if !serializable && !StoreIntact.is_in(excluded) {
            self.run(StoreIntact).await.map_err(|why| format!("DATA DAMAGED: {why}"))?;
        }
        let read = async {
            let leaderless = || (!serializable && !self.member.has_leader()).then(|| self.no_leader());
            let read = if serializable { self.member.serializable_read() } else { self.member.linearizable_read() };
            unless(leaderless, self.limited(read)).await?.map_err(|e| format!("RANGE ERROR:{e}"))
        };
        if serializable || KeepsUp.is_in(excluded) {
            return read.await;
        }
        unless(|| self.member.lag(), read).await.unwrap_or_else(|lag| Err(format!("DOES NOT KEEP UP: {lag}")))
    }

    fn no_leader(&self) -> String {
        match self.member.has_strangers() {
            true => with_doctor("RAFT NO LEADER: other members have another history, as after a partial restore"),
            false => "RAFT NO LEADER".to_owned(),
        }
    }

    /// The outcomes of these checks. If `keeps_up` fails, the linearizable read is left out, because it could take
    /// until its time limit.
    async fn run_all(&self, checks: &[Check]) -> Vec<(Check, Result<(), String>)> {
        let (mut outcomes, mut lag) = (Vec::new(), None::<Lag>);
        for &check in checks {
            match (check, lag) {
                (LinearizableRead, _) if checks.contains(&KeepsUp) => {
                    match unless(|| self.member.lag(), self.run(check)).await {
                        Ok(outcome) => outcomes.push((check, outcome)),
                        Err(found) => lag = Some(found),
                    }
                }
                (KeepsUp, Some(lag)) => outcomes.push((check, Err(lag.to_string()))),
                _ => outcomes.push((check, self.run(check).await)),
            }
        }
        outcomes
    }

    async fn run(&self, check: Check) -> Result<(), String> {
        match check {
            DataCorruption if self.member.alarms().iter().any(|(_, kind)| *kind == AlarmType::Corrupt) => {
                Err("alarm activated: CORRUPT".to_string())
            }
            NonLearner if self.member.is_learner() => Err("not supported for learner".to_string()),
            StoreIntact if self.member.has_lost_files() => {
                Err(with_doctor("this member's files were deleted or replaced"))
            }
            StoreIntact if self.member.is_damaged() => Err(with_doctor("a part of this member's store is damaged")),
            DataCorruption | NonLearner | StoreIntact => Ok(()),
            KeepsUp => self.member.lag().map_or(Ok(()), |lag| Err(lag.to_string())),
            SerializableRead => self.limited(self.member.serializable_read()).await,
            LinearizableRead => self.limited(self.member.linearizable_read()).await,
        }
    }

    async fn limited(&self, read: Answer<'_>) -> Result<(), String> {
        match tokio::time::timeout(self.request_limit, read).await {
            Ok(outcome) => outcome,
            Err(_) => Err("etcdserver: request timed out".to_string()),
        }
    }
}

/// Abandons `check` as soon as there is an obstacle.
async fn unless<T, E>(obstacle: impl Fn() -> Option<E>, check: impl Future<Output = T>) -> Result<T, E> {
    let mut check = std::pin::pin!(check);
    loop {
        if let Some(found) = obstacle() {
            return Err(found);
        }
        if let Ok(outcome) = tokio::time::timeout(LAG_INTERVAL, &mut check).await {
            return Ok(outcome);
        }
    }
}
