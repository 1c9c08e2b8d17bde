//! `--experimental-enable-grpc-logging`: all requests and responses in the log, without values, passwords and tokens.

use std::sync::atomic::{AtomicBool, Ordering};

use lockstep_proto::schema::Method;
use lockstep_server::telemetry::request_text::text;
use tracing::info;

static IS_ON: AtomicBool = AtomicBool::new(false);

pub(super) fn enable() {
    IS_ON.store(true, Ordering::Relaxed);
}

pub(super) fn are_logged() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

pub(super) fn received(path: &str, message: &[u8]) {
    if let Some((method, [service, name])) = logged(path) {
        let content = text(method.input, message);
        info!(
            "grpc.request.content" = content,
            "grpc.service" = service,
            "grpc.method" = name,
            "received payload logged as grpc.request.content field"
        );
    }
}

pub(super) fn returned(path: &str, message: &[u8]) {
    if let Some((method, [service, name])) = logged(path) {
        let content = text(method.output, message);
        info!(
            "grpc.response.content" = content,
            "grpc.service" = service,
            "grpc.method" = name,
            "returned response payload logged as grpc.response.content field"
        );
    }
}

pub(super) fn failed(path: &str, status: &tonic::Status) {
    if let Some((_, [service, name])) = logged(path) {
        info!(
            "grpc.response.error" = status.message(),
            "grpc.service" = service,
            "grpc.method" = name,
            "returned response payload logged as grpc.response.content field"
        );
    }
}

/// The method, with the names of its service and its own, if payloads are logged.
fn logged(path: &str) -> Option<(&'static Method, [&'static str; 2])> {
    let method = Method::find(path).filter(|_| are_logged())?;
    let (service, name) = method.path.trim_start_matches('/').split_once('/')?;
    Some((method, [service, name]))
}
