//! `--experimental-enable-grpc-logging`: all requests and responses in the log, without values, passwords and tokens.

use lockstep_proto::schema::Method;
use lockstep_server::telemetry::request_text::text;
use tracing::info;

#[derive(Clone, Copy, Default)]
pub(super) struct Payloads {
    pub are_logged: bool,
}

impl Payloads {
    pub(super) fn received(self, path: &str, message: &[u8]) {
        if let Some((method, [service, name])) = self.logged(path) {
            let content = text(method.input, message);
            info!(
                "grpc.request.content" = content,
                "grpc.service" = service,
                "grpc.method" = name,
                "received payload logged as grpc.request.content field"
            );
        }
    }

    pub(super) fn returned(self, path: &str, message: &[u8]) {
        if let Some((method, [service, name])) = self.logged(path) {
            let content = text(method.output, message);
            info!(
                "grpc.response.content" = content,
                "grpc.service" = service,
                "grpc.method" = name,
                "returned response payload logged as grpc.response.content field"
            );
        }
    }

    pub(super) fn failed(self, path: &str, status: &tonic::Status) {
        if let Some((_, [service, name])) = self.logged(path) {
            info!(
                "grpc.response.error" = status.message(),
                "grpc.service" = service,
                "grpc.method" = name,
                "returned response payload logged as grpc.response.content field"
            );
        }
    }

    /// The method, with the names of its service and its own, if payloads are logged.
    fn logged(self, path: &str) -> Option<(&'static Method, [&'static str; 2])> {
        let method = Method::find(path).filter(|_| self.are_logged)?;
        let (service, name) = method.path.trim_start_matches('/').split_once('/')?;
        Some((method, [service, name]))
    }
}
