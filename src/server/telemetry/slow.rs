//! Warns about slow requests, with etcd's messages and fields. `--warning-apply-duration` is the limit for applying a
//! log entry or reading from the store, `--warning-unary-request-duration` that for answering a client.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockstep_core::calendar;
use lockstep_core::member::apply::Reply;
use lockstep_proto::raftpb::{Entry, EntryType};
use lockstep_proto::schema;
use parking_lot::Mutex;
use tracing::warn;

use super::Who;
use super::request_text::text;
use super::slow_requests::{SlowRequest, SlowRequests};
use super::stages::Stage;

/// A request that takes longer is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub apply: Duration,
    pub unary: Duration,
}

impl Limits {
    pub(super) const NONE: Limits = Limits { apply: Duration::MAX, unary: Duration::MAX };
}

/// The slow requests of one member.
pub(crate) struct SlowLog {
    limits: Limits,
    requests: SlowRequests,
    /// When the current second began, and its number of slow requests.
    written: Mutex<(Option<Instant>, u64)>,
}

/// At most this many lines are written in a second, because a member that is overloaded has many slow requests.
const LINES_PER_S: u64 = 1_000;

/// What a request was, and what came of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub request: String,
    /// The size of the response in bytes, and for a range the number of its keys.
    pub response: String,
    pub error: Option<String>,
}

impl Outcome {
    /// An outcome whose response is not described.
    pub(crate) fn new(request: String, error: Option<&str>) -> Outcome {
        Outcome { request, response: String::new(), error: error.map(str::to_owned) }
    }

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

impl SlowLog {
    pub(crate) fn new(limits: Limits) -> SlowLog {
        SlowLog { limits, requests: SlowRequests::default(), written: Mutex::default() }
    }

    /// The last slow requests, oldest first.
    pub(crate) fn last(&self) -> Vec<SlowRequest> {
        self.requests.last()
    }

    /// Whether applying an entry, or a read, was slow.
    pub(crate) fn is_slow_apply(&self, took: Duration) -> bool {
        took > self.limits.apply
    }

    /// Whether a client has waited long for its answer.
    pub(crate) fn is_slow_answer(&self, took: Duration) -> bool {
        took > self.limits.unary
    }

    /// Reports a log entry that took long to apply, or a slow read, if [`Self::may_write`] allows it. `prefix` is empty
    /// for a log entry. `stage` is what took the time.
    pub(crate) fn applied(&self, took: Duration, stage: Stage, who: Who<'_>, prefix: &'static str, outcome: &Outcome) {
        let limit = self.limits.apply;
        let Outcome { request, response, error } = outcome;
        self.requests.applied(took, stage, who, prefix, request, error.as_deref());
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

    /// Reports a request whose client has waited long, if [`Self::may_write`] allows it. `method` is its path, such as
    /// `/etcdserverpb.KV/Put`, and `stage` is what took the time. The log does not say the error, as in etcd.
    pub(crate) fn answered(
        &self,
        began: Instant,
        stage: Stage,
        who: Who<'_>,
        method: &str,
        sizes: Sizes,
        outcome: &Outcome,
    ) {
        let (request, error) = (outcome.request.as_str(), outcome.error.as_deref());
        let took = began.elapsed();
        self.requests.answered(took, stage, who, method, request, error);
        let start = (SystemTime::now() - took).duration_since(UNIX_EPOCH).unwrap_or_default();
        let start = format!("{}.{:06}Z", calendar::of_unix(start.as_secs() as i64), start.subsec_micros());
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

    /// Whether one more request may be reported in this second. Ask this before the request is described, which takes
    /// time. The first line after a flood says how many were left out.
    pub(crate) fn may_write(&self) -> bool {
        let mut written = self.written.lock();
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
}

fn known(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
