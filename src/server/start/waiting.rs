//! The pages of a member that waits before its boot: why it waits, and how far its files are.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Json, Router};
use lockstep_core::member::life_cycle::recovery::{Facts, Page};
use lockstep_core::member::remains::Remains;
use lockstep_core::member::repair::boot_repair::Waiting;
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::{DOCTOR, Obstacle, with_doctor};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::advice::Advice;
use crate::http::{self, health, recovery};
use crate::node::upkeep::{Settings, free_bytes_of};
use crate::pool::blocking::run_blocking;
use crate::telemetry::metrics::Metrics;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For each of two reads of the disk. `lockstepctl` waits 3 s for the page.
const READ_LIMIT: Duration = Duration::from_millis(1_200);

#[derive(Clone)]
pub(super) struct Pages {
    settings: Arc<Settings>,
    metrics: Arc<Metrics>,
    /// Stays true until the boot: a liveness probe that was answered once must be answered during a long boot, too.
    waits: watch::Sender<bool>,
    known: watch::Sender<Known>,
}

#[derive(Clone, Default)]
struct Known {
    waiting: Waiting,
    remains: Remains,
    facts: Facts,
    is_read: bool,
}

impl Pages {
    pub(super) fn new(settings: Arc<Settings>, metrics: Arc<Metrics>) -> Pages {
        Pages { settings, metrics, waits: Default::default(), known: Default::default() }
    }

    pub(super) fn watch(&self) -> watch::Receiver<bool> {
        self.waits.subscribe()
    }

    pub(super) fn for_metrics(&self) -> Router {
        let known = self.known.subscribe();
        let probes = health::before_boot(move || (true, with_doctor(format!("WAITING: {}", known.borrow().reason()))));
        let pages = Router::new().route("/metrics", any(metrics)).route("/version", get(http::version::before_boot));
        let paths = ["/health", "/livez", "/livez/{check}", "/readyz", "/readyz/{check}", "/status"];
        let probes = axum::routing::any_service(probes);
        paths.iter().fold(pages.with_state(self.clone()), |pages, path| pages.route(path, probes.clone()))
    }

    pub(super) fn for_clients(&self) -> Router {
        let refuse = || async {
            recovery::refuse(StatusCode::SERVICE_UNAVAILABLE, &with_doctor("this member waits for a repair"))
        };
        let pages = Router::new().route(recovery::PATH, get(describe).post(refuse));
        pages.route("/status.json", get(describe)).with_state(self.clone()).merge(self.for_metrics())
    }

    /// Keeps the pages current. Drop the future when the member has booted.
    pub(super) async fn follow(&self, waiting: &Mutex<Option<Waiting>>, files: &Files, advice: &Advice) -> Infallible {
        // The files are read while this value exists.
        let mut _reading;
        loop {
            sleep(POLL_INTERVAL).await;
            let now = waiting.lock().clone();
            let Some(waiting) = now else {
                self.known.send_modify(|known| known.waiting.reason = "it is booting".to_owned());
                continue;
            };
            let kind = waiting.kind;
            if kind == self.known.borrow().waiting.kind {
                self.known.send_modify(|known| known.waiting = waiting);
                continue;
            }
            info!(kind = json!(kind).as_str(), advice = advice.complete(DOCTOR), "this member cannot boot yet");
            _reading = Arc::new(());
            self.known.send_replace(Known { waiting, ..Known::default() });
            let (known, files, reading) = (self.known.clone(), files.clone(), Arc::downgrade(&_reading));
            tokio::task::spawn_blocking(move || read(&files, &known, || reading.strong_count() > 0));
            self.waits.send_replace(true);
        }
    }
}

impl Known {
    /// Nobody can log in here, and the errors of a store may name keys.
    fn reason(&self) -> &str {
        match self.waiting.kind == Obstacle::Store && !self.remains.shows_auth_off {
            true => "the store of this member is damaged; its log has the details",
            false => &self.waiting.reason,
        }
    }
}

fn read(files: &Files, known: &watch::Sender<Known>, is_wanted: impl Fn() -> bool) {
    let noted = files.history().unwrap_or_default();
    let show = |remains: &Remains, is_read| {
        known.send_modify(|known| {
            if is_wanted() {
                let facts = Facts::of_history(remains.membership.history().or_later(noted));
                (known.remains, known.facts, known.is_read) = (remains.clone(), facts, is_read);
            }
        });
    };
    // Later rows add only to the revision.
    let mut news = 0..2;
    let remains = Remains::read(files, |so_far| {
        if news.next().is_some() {
            show(so_far, false);
        }
        is_wanted()
    });
    show(&remains, true);
}

async fn metrics(State(pages): State<Pages>) -> Response {
    http::metrics::before_boot(&pages.metrics)
}

/// With the status 503, an earlier `lockstepctl` does not take this member for a survivor.
async fn describe(State(pages): State<Pages>) -> Response {
    let _ = timeout(READ_LIMIT, pages.known.subscribe().wait_for(|known| known.is_read)).await;
    let settings = pages.settings.clone();
    let free = timeout(READ_LIMIT, run_blocking(move || free_bytes_of(&settings))).await;
    let [disk_free_bytes, log_disk_free_bytes] = free.ok().and_then(Result::ok).unwrap_or_default();
    let known = pages.known.borrow().clone();
    let Known { waiting: Waiting { kind, .. }, remains, .. } = &known;
    let facts = Facts {
        settings: (*pages.settings).clone(),
        disk_free_bytes,
        log_disk_free_bytes,
        log_damage: (*kind == Obstacle::Log).then(|| known.reason().to_owned()),
        ..known.facts.clone()
    };
    let reason = known.reason().to_owned();
    let page = Page {
        last_term: remains.last_term,
        last_index: remains.last_index,
        revision: remains.revision,
        is_corrupt: *kind != Obstacle::Empty,
        waiting: Some(Waiting { reason, ..known.waiting.clone() }),
        facts,
        ..Page::of(remains.cluster_id, remains.member_id).with_members(&remains.membership)
    };
    (StatusCode::SERVICE_UNAVAILABLE, Json(page)).into_response()
}
