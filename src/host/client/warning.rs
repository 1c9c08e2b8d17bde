//! The warning that etcd's Go client prints for each failed attempt, with Go's names of status codes.

use tonic::{Code, Status};

use crate::golang::{log_string, now_iso8601};

/// Which of the Go client's two loggers a warning comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Log {
    Command,
    /// The logger of `endpoint health`.
    Health,
}

/// The connection that an attempt used, if there was one.
pub type Peer = Option<Connected>;

#[derive(Clone, Debug)]
pub struct Connected {
    pub remote: String,
    pub local: String,
    pub is_encrypted: bool,
}

/// The warning about a failed attempt. `target` is the client's first endpoint; `object` is the address of the
/// client in memory.
pub(crate) fn warning(
    log: Log,
    object: usize,
    target: &str,
    peer: &Peer,
    method: &str,
    attempt: u32,
    status: &Status,
) -> String {
    let ts = log_string(now_iso8601().as_bytes());
    let logger = if log == Log::Command { "etcd-client" } else { "client" };
    // Go's client prints the address of its client object in memory, so this warning has the address of ours.
    let target = log_string(format!("etcd-endpoints://0xc{:09x}/{target}", object & 0xf_ffff_ffff).as_bytes());
    let peer = match peer {
        Some(Connected { remote, local, is_encrypted }) => {
            let security = if *is_encrypted { "tls" } else { "insecure" };
            format!("Peer{{Addr: '{remote}', LocalAddr: '{local}', AuthInfo: '{security}'}}")
        }
        None => "Peer{Addr: <nil>, LocalAddr: <nil>, AuthInfo: <nil>}".to_owned(),
    };
    let (peer, error) = (log_string(peer.as_bytes()), log_string(rpc_error(status).as_bytes()));
    format!(
        "{{\"level\":\"warn\",\"ts\":{ts},\"logger\":\"{logger}\",\"caller\":\"v3/retry_interceptor.go:68\",\
         \"msg\":\"retrying of unary invoker failed\",\"target\":{target},\"peer\":{peer},\"method\":\"{method}\",\
         \"attempt\":{attempt},\"error\":{error}}}"
    )
}

/// Formats a status like Go's gRPC.
pub(crate) fn rpc_error(status: &Status) -> String {
    let code = match status.code() {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}
