//! `/lockstep/backups`: GET lists the backups in this member's backup directory, and POST takes a backup now.
//!
//! `lockstepctl backups` uses this page. etcd has no such page. Responses are JSON, and an error is `{"error": …}`.
//! Only the error for a wrong method is plain text.

use std::io::ErrorKind;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use serde_json::{Value, json};

use super::only;
use crate::jobs::backups::{Backup, Backups, Error};

type Asked = State<Option<Arc<Backups>>>;

/// `backups` is `None` if scheduled backups are disabled.
pub(crate) fn router(backups: Option<Arc<Backups>>) -> Router {
    Router::new().route("/lockstep/backups", any(answer)).with_state(backups)
}

async fn answer(State(backups): Asked, request: Request) -> Response {
    let takes = *request.method() == Method::POST;
    if !takes && let Err(refused) = only(Method::GET, request.method()) {
        return *refused;
    }
    let Some(backups) = backups else {
        let text = "scheduled backups are disabled: this member runs without --backup-dir";
        return page(StatusCode::NOT_FOUND, json!({ "error": text }));
    };
    let work = move |backups: &Backups| {
        if takes {
            backups.take_on_request().map(|taken| shown(&taken))
        } else {
            backups.list().map(|list| list.iter().map(shown).collect())
        }
    };
    match backups.on_request(work).await {
        Ok(value) => page(StatusCode::OK, value),
        Err(error) => {
            let status = match &error {
                Error::NotLeader(_) => StatusCode::MISDIRECTED_REQUEST,
                Error::Busy(_) => StatusCode::CONFLICT,
                Error::TooSoon { .. } => StatusCode::TOO_MANY_REQUESTS,
                Error::NoSpace { .. } => StatusCode::INSUFFICIENT_STORAGE,
                Error::Io { source, .. } if source.kind() == ErrorKind::TimedOut => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            page(status, json!({ "error": error.to_string() }))
        }
    }
}

fn shown((backup, bytes): &(Backup, u64)) -> Value {
    json!({ "name": backup.to_string(), "taken": backup.taken(), "revision": backup.revision, "bytes": bytes })
}

fn page(status: StatusCode, body: Value) -> Response {
    let mut response = (status, format!("{body}\n")).into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
