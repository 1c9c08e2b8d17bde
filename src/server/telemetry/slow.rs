//! Warns about slow requests, with etcd's messages and fields. `--warning-apply-duration` is the limit for applying a
//! log entry or reading from the store, `--warning-unary-request-duration` that for answering a client.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockstep_core::calendar::Civil;
use lockstep_core::member::apply::Reply;
use lockstep_proto::raftpb::{Entry, EntryType};
use lockstep_proto::schema;
use parking_lot::Mutex;
use tracing::warn;

use super::request_text::text;
use super::stages::Stage;
use super::{Who, slow_requests};

/// The limits of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub apply: Duration,
    pub unary: Duration,
}

static LIMITS: OnceLock<Limits> = OnceLock::new();
/// At most this many lines are written in a second, because a member that is overloaded has many slow requests.
const LINES_PER_S: u64 = 1_000;

/// Sets the limits. Only the first call has an effect.
pub(crate) fn set_limits(limits: Limits) {
    let _ = LIMITS.set(limits);
}

/// Whether applying an entry, or a read, was slow.
pub(crate) fn is_slow_apply(took: Duration) -> bool {
    LIMITS.get().is_some_and(|limits| took > limits.apply)
}

/// Whether a client has waited long for its answer.
pub(crate) fn is_slow_answer(took: Duration) -> bool {
    LIMITS.get().is_some_and(|limits| took > limits.unary)
}

/// What a request was, and what came of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub request: String,
    /// The size of the response in bytes, and for a range the number of its keys.
    pub response: String,
    pub error: Option<String>,
}

impl Outcome {
    /// Describes an applied log entry and the answer to its request.
    pub(crate) fn of(entry: &Entry, reply: Option<&Reply>) -> Outcome {
        let request = match entry.r#type() {
            EntryType::EntryNormal => {
                text(&schema::ETCDSERVERPB_INTERNALRAFTREQUEST, entry.data.as_deref().unwrap_or_default())
            }
            _ => "membership change".to_owned(),
        };
        let (response, error) = match reply.map(|reply| &reply.result) {
            Some(Ok(response)) => (format!("size:{}", response.encoded_len()), None),
            Some(Err(error)) => (String::new(), Some(error.to_string())),
            None => (String::new(), None),
        };
        Outcome { request, response, error }
    }
}

/// Reports a log entry that took long to apply, or a slow read, if [`may_write`] allows it. `prefix` is empty for a log
/// entry. `stage` is what took the time.
pub(crate) fn applied(took: Duration, stage: Stage, who: Who<'_>, prefix: &'static str, outcome: &Outcome) {
    let limit = LIMITS.get().map_or(Duration::ZERO, |limits| limits.apply);
    let Outcome { request, response, error } = outcome;
    slow_requests::applied(took, stage, who, prefix, request, error.as_deref());
    warn!(
        took = ?took,
        "expected-duration" = ?limit,
        prefix,
        request,
        response,
        error,
        user = known(who.user),
        remote = known(who.remote),
        "apply request took too long"
    );
}

fn known(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Sizes of a request and its response. -1 stands for an unknown number, as in etcd.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// The number of keys that the request writes, and its size.
    pub request: (i64, i64),
    /// The number of keys in the response, and its size.
    pub response: (i64, i64),
}

impl Sizes {
    pub(crate) const UNKNOWN: Sizes = Sizes { request: (-1, -1), response: (-1, -1) };
}

/// Reports a request whose client has waited long, if [`may_write`] allows it. `method` is its path, such as
/// `/etcdserverpb.KV/Put`, and `stage` is what took the time. The log does not say the error, as in etcd.
pub(crate) fn answered(
    began: Instant,
    stage: Stage,
    who: Who<'_>,
    method: &str,
    sizes: Sizes,
    request: &str,
    error: Option<&str>,
) {
    let took = began.elapsed();
    slow_requests::answered(took, stage, who, method, request, error);
    let start = (SystemTime::now() - took).duration_since(UNIX_EPOCH).unwrap_or_default();
    let start = format!("{}.{:06}Z", Civil::of_unix(start.as_secs() as i64), start.subsec_micros());
    warn!(
        "start time" = start,
        "time spent" = ?took,
        remote = who.remote,
        "response type" = method,
        "request count" = sizes.request.0,
        "request size" = sizes.request.1,
        "response count" = sizes.response.0,
        "response size" = sizes.response.1,
        "request content" = request,
        user = known(who.user),
        "request stats"
    );
}

/// Whether one more request may be reported in this second. Ask this before the request is described, which takes time.
/// The first line after a flood says how many were left out.
pub(crate) fn may_write() -> bool {
    static WRITTEN: Mutex<(Option<Instant>, u64)> = Mutex::new((None, 0));
    let mut written = WRITTEN.lock();
    if written.0.is_none_or(|second| second.elapsed() >= Duration::from_secs(1)) {
        let missing = written.1.saturating_sub(LINES_PER_S);
        if missing > 0 {
            warn!(missing, "there were too many slow requests to log them all");
        }
        *written = (Some(Instant::now()), 0);
    }
    written.1 += 1;
    written.1 <= LINES_PER_S
}
