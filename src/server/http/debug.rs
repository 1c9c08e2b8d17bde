//! `/debug/vars`, and `/debug/pprof/` with `--enable-pprof` or `--log-level=debug`.
//!
//! The pages `cmdline` and `profile` (the CPU profile) are the same as in Go. Profiles of Go's runtime do not exist
//! here. Requests for them get the status 501, not an empty profile.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use lockstep_host::os::open_files;
use serde_json::json;

use super::{plain, query_values};
use crate::node::Node;
use crate::telemetry::profile::Sampling;

/// Profiles that show Go's runtime, which this server does not have.
const OF_GO: [&str; 8] = ["allocs", "block", "goroutine", "heap", "mutex", "symbol", "threadcreate", "trace"];
const INDEX: &str = "cmdline\nprofile?seconds=30\n";

/// Go's default for the length of a CPU profile.
const DEFAULT_SECONDS: u64 = 30;
const MAX_SECONDS: u64 = 3600;

/// The page needs no user, so `cmdline` must have no secrets.
pub(crate) fn vars_with(node: Arc<Node>, cmdline: Vec<String>) -> Router {
    Router::new().route("/debug/vars", any(variables)).with_state((node, cmdline))
}

pub fn pprof() -> Router {
    Router::new()
        .route("/debug/pprof", any(async || (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, "/debug/pprof/")])))
        .route("/debug/pprof/", any(async || plain(StatusCode::OK, INDEX.to_owned())))
        .route("/debug/pprof/{profile}", any(profile))
}

/// Answers `/debug/vars` in the format of Go's package `expvar`, with the variables of etcd and with `cmdline`.
/// `memstats` is missing, because it describes Go's runtime.
async fn variables(State((node, cmdline)): State<(Arc<Node>, Vec<String>)>) -> Response {
    let status = node.status();
    let id = |id: u64| format!("{id:x}");
    let state = if status.leader == node.member_id { "StateLeader" } else { "StateFollower" };
    let lines = [
        ("cmdline", json!(cmdline)),
        ("file_descriptor_limit", json!(open_files::limit(libc::RLIMIT_NOFILE).unwrap_or_default())),
        (
            "raft.status",
            json!({
                "id": id(node.member_id), "term": status.term, "vote": id(status.vote), "commit": status.commit,
                "lead": id(status.leader), "raftState": state, "applied": status.applied,
                "leadtransferee": id(status.transferee),
            }),
        ),
    ];
    let lines: Vec<String> = lines.iter().map(|(name, value)| format!("\"{name}\": {value}")).collect();
    let body = format!("{{\n{}\n}}\n", lines.join(",\n"));
    ([(header::CONTENT_TYPE, "application/json; charset=utf-8")], body).into_response()
}

async fn profile(Path(profile): Path<String>, RawQuery(query): RawQuery) -> Response {
    match profile.as_str() {
        "cmdline" => plain(StatusCode::OK, std::env::args().collect::<Vec<_>>().join("\0")),
        "profile" => cpu_profile(query.as_deref()).await,
        known if OF_GO.contains(&known) => {
            let body =
                format!("{known}: not available: this server is not a Go program; there is /debug/pprof/profile\n");
            plain(StatusCode::NOT_IMPLEMENTED, body)
        }
        _ => refuse(StatusCode::NOT_FOUND, "Unknown profile"),
    }
}

/// Takes a CPU profile of the requested length. The profile ends early if the client disconnects.
async fn cpu_profile(query: Option<&str>) -> Response {
    let asked = query_values(query, "seconds").first().and_then(|text| text.parse::<i64>().ok());
    let seconds = asked.and_then(|s| u64::try_from(s).ok()).filter(|s| *s > 0).unwrap_or(DEFAULT_SECONDS);
    if seconds > MAX_SECONDS {
        return refuse(StatusCode::BAD_REQUEST, &format!("profile duration exceeds {MAX_SECONDS} seconds"));
    }
    let length = Duration::from_secs(seconds);
    let sampling = match Sampling::start(length) {
        Ok(sampling) => sampling,
        Err(reason) => {
            let text = format!("Could not enable CPU profiling: {reason}");
            return refuse(StatusCode::INTERNAL_SERVER_ERROR, &text);
        }
    };
    tokio::time::sleep(length).await;
    match tokio::task::spawn_blocking(|| sampling.finish()).await {
        Ok(Ok(profile)) => {
            let headers = [
                (header::CONTENT_TYPE, "application/octet-stream"),
                (header::CONTENT_DISPOSITION, "attachment; filename=\"profile\""),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            ];
            (headers, profile).into_response()
        }
        Ok(Err(error)) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to write the profile: {error}")),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to write the profile: {error}")),
    }
}

fn refuse(status: StatusCode, text: &str) -> Response {
    let mut response = plain(status, format!("{text}\n"));
    response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
    response
}
