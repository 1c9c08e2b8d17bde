//! Decides what a request is: a call of gRPC, or a request for a page. Nothing else may look at the protocol, the
//! content type or the path for that.
//!
//! The services trust the name in a client's certificate, and know neither `Host` nor `Origin`. That is safe only
//! because a browser or a proxy for HTTP/1 cannot send a call: it needs HTTP/2, and a content type for which a browser
//! must ask first. etcd draws the same line.

use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, StatusCode, Version, header};
use axum::response::Response;
use lockstep_http2::{Head, MalformedTimeout, grpc_timeout};
use tonic::Status;

const GRPC: &[u8] = b"application/grpc";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Call,
    /// Every other request, whatever its path is.
    Page,
}

impl Kind {
    pub(crate) fn of<B>(request: &Request<B>) -> Kind {
        Kind::decide(request.version(), request.headers())
    }

    pub(crate) fn of_head(head: &Head) -> Kind {
        Kind::decide(Version::HTTP_2, &head.headers)
    }

    fn decide(version: Version, headers: &HeaderMap) -> Kind {
        if version == Version::HTTP_2 && has_grpc_type(headers) { Kind::Call } else { Kind::Page }
    }
}

/// Whether the content type is gRPC's, with or without a subtype. That of gRPC-Web is not.
pub(crate) fn has_grpc_type(headers: &HeaderMap) -> bool {
    let rest = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(GRPC));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Refuses a call that grpc-go does not pass to a service.
pub(super) fn check_call(method: &Method, headers: &HeaderMap) -> Result<(), Box<Response>> {
    let refuse = |code, status: Status| {
        let mut response = status.into_http();
        *response.status_mut() = code;
        Err(Box::new(response))
    };
    match grpc_timeout(headers) {
        Err(MalformedTimeout(value)) => {
            let text = format!("malformed grpc-timeout: {value:?} is not up to 8 digits and one of the units HMSmun");
            refuse(StatusCode::BAD_REQUEST, Status::internal(text))
        }
        _ if method != Method::POST => {
            let text = format!("Received a HEADERS frame with :method {:?} which should be POST", method.as_str());
            refuse(StatusCode::METHOD_NOT_ALLOWED, Status::internal(text))
        }
        Ok(Some(limit)) if limit.is_zero() => {
            refuse(StatusCode::OK, Status::deadline_exceeded("context deadline exceeded"))
        }
        Ok(_) => Ok(()),
    }
}

/// Answers a call that matches no service.
pub async fn unknown_service(request: Request<Body>) -> Response {
    let path = request.uri().path();
    let message = match path.strip_prefix('/').and_then(|p| p.rsplit_once('/')) {
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    Status::unimplemented(message).into_http()
}
