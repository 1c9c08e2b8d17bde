//! Puts the requests of the v2 API into the audit log, and into the statistics of callers.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use lockstep_host::golang::unescape_url;

use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::http::{after, plain};
use crate::telemetry::audit;
use crate::telemetry::load::{self, Load};

/// An extension of a request, which gets the user once the password has been checked.
#[derive(Clone, Default)]
pub(super) struct Identified(pub Arc<OnceLock<Caller>>);

/// Reports when it is dropped, so also if the client leaves.
struct Record {
    user: Identified,
    account: Option<Account>,
    began: Instant,
    /// The method and the path of a change.
    audited: Option<String>,
    status: Option<StatusCode>,
}

pub(super) async fn record(mut request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let key = unescape_url(path.as_bytes(), false).ok().and_then(|path| Some(path.strip_prefix(b"/v2/keys")?.to_vec()));
    let is_covered = |key: Vec<u8>| match *request.method() {
        // A directory goes with all that it has.
        Method::DELETE => audit::covers(&key, &[&key[..], b"\xff"].concat()),
        _ => audit::covers(&key, b""),
    };
    let is_audited = audit::is_on() && !request.method().is_safe() && key.is_none_or(is_covered);
    let audited = is_audited.then(|| format!("{} {path}", request.method()));
    if is_audited && let Err(error) = audit::check() {
        return after(request, plain(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))).await;
    }
    let account = request.extensions().get().cloned();
    let mut record = Record { user: Identified::default(), account, began: Instant::now(), audited, status: None };
    request.extensions_mut().insert(record.user.clone());
    let response = next.run(request).await;
    record.status.replace(response.status());
    response
}

impl Drop for Record {
    fn drop(&mut self) {
        let who = self.user.0.get().unwrap_or(&Caller::Client).who(self.account.as_ref());
        load::count(
            who,
            None,
            Load { requests: 1, time_us: self.began.elapsed().as_micros() as u64, ..Load::default() },
        );
        let Some(method) = &self.audited else { return };
        match self.status {
            // It has a line as a denied request.
            Some(StatusCode::UNAUTHORIZED) => {}
            Some(status) if status.is_success() => audit::note(who, method, String::new, audit::OK),
            Some(status) => audit::note(who, method, String::new, &status.to_string()),
            None => audit::note(who, method, String::new, audit::UNKNOWN),
        }
    }
}
