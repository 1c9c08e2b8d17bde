//! Puts the requests of the v2 API into the audit log, and into the statistics of callers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use lockstep_host::golang::unescape_url;

use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::http::{after, plain};
use crate::telemetry::Telemetry;
use crate::telemetry::audit::{self, Audit};
use crate::telemetry::load::Load;

/// An extension of a request, in which the check of its rights leaves the result.
#[derive(Default)]
pub(super) struct Checked {
    /// The user whose password is right.
    pub user: OnceLock<Caller>,
    pub has_right: AtomicBool,
}

/// Reports when it is dropped, so also if the client leaves.
struct Record {
    telemetry: Arc<Telemetry>,
    checked: Arc<Checked>,
    account: Option<Account>,
    began: Instant,
    /// The method and the path of a change.
    audited: Option<String>,
    status: Option<StatusCode>,
}

pub(super) async fn record<F: Future<Output = Response>>(
    telemetry: Arc<Telemetry>,
    mut request: Request,
    answer: impl FnOnce(Request) -> F,
) -> Response {
    let path = request.uri().path();
    let key = unescape_url(path.as_bytes(), false).ok().and_then(|path| Some(path.strip_prefix(b"/v2/keys")?.to_vec()));
    let is_covered = |key: Vec<u8>| match *request.method() {
        // A directory goes with all that it has.
        Method::DELETE => telemetry.audit.covers(&key, &[&key[..], b"\xff"].concat()),
        _ => telemetry.audit.covers(&key, b""),
    };
    let is_audited = telemetry.audit.is_on() && !request.method().is_safe() && key.is_none_or(is_covered);
    let audited = is_audited.then(|| format!("{} {path}", request.method()));
    if is_audited && let Err(error) = telemetry.audit.check() {
        return after(request, plain(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))).await;
    }
    let account = request.extensions().get().cloned();
    let mut record =
        Record { telemetry, checked: Arc::default(), account, began: Instant::now(), audited, status: None };
    request.extensions_mut().insert(record.checked.clone());
    let response = answer(request).await;
    record.status.replace(response.status());
    response
}

impl Drop for Record {
    fn drop(&mut self) {
        let telemetry = &self.telemetry;
        let who = self.checked.user.get().unwrap_or(&Caller::Client).who(self.account.as_ref());
        telemetry.load.count(
            who,
            None,
            Load { requests: 1, time_us: self.began.elapsed().as_micros() as u64, ..Load::default() },
        );
        let Some(method) = &self.audited else { return };
        let result = match self.status {
            // It has a line as a denied request.
            Some(StatusCode::UNAUTHORIZED) => return,
            Some(status) if status.is_success() => return telemetry.audit.note(who, method, String::new, audit::OK),
            Some(status) => &status.to_string(),
            None => audit::UNKNOWN,
        };
        // Anybody can send a request that fails before its rights are checked.
        let log = if self.checked.has_right.load(Ordering::Relaxed) { Audit::note } else { Audit::denial };
        log(&telemetry.audit, who, method, String::new, result);
    }
}
